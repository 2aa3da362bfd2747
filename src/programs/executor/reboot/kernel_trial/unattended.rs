//! The trial of a kernel whose reboot is deferred, when a person or a power cut starts it.
//!
//! No cycle has recorded the workloads just before such a boot, and the person may have changed them.
//! So the kernel fails only if the default route is gone, or a service that ran has failed.

use std::{collections::BTreeSet, fs, path::PathBuf, time::Duration};

use lockkeeper_boot::trial_timer::{self, Heartbeat};
use lockkeeper_core::{glob::matches_any_glob, reboot::kernel_trial::TrialStage};
use lockkeeper_host::{layout::SystemPathLayout, state_file};
use lockkeeper_systemd::Systemd;
use lockkeeper_workloads::workload_state::{RestartCounts, find_newly_restarted_workloads};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::store;
use crate::error::KernelTrialError;

const STANDBY_SCHEMA: u32 = 1;
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The machine's state at the last check before the boot.
#[derive(Default, Serialize, Deserialize)]
struct Standby {
    schema: u32,
    services: BTreeSet<String>,
    /// The services that systemd was already restarting, such as workers that exit by design.
    #[serde(default)]
    restarting: Vec<String>,
    has_default_route: bool,
}

impl Standby {
    /// Returns the services that ran steadily before the boot, and were restarted between two polls.
    fn newly_restarted(&self, earlier: &RestartCounts, now: &RestartCounts) -> Vec<String> {
        let restarted = find_newly_restarted_workloads(earlier, now, &self.restarting);
        restarted.into_iter().map(|(name, _)| name).collect()
    }
}

fn standby_path(layout: &SystemPathLayout) -> PathBuf {
    layout.state_dir().join("kernel-standby.json")
}

pub(super) async fn connect() -> Result<Systemd, KernelTrialError> {
    Ok(Systemd::new(zbus::Connection::system().await?))
}

fn has_default_route() -> bool {
    let table = |name| fs::read_to_string(format!("/proc/net/{name}")).unwrap_or_default();
    let is_default = |destination: &str| destination.bytes().all(|digit| digit == b'0');
    table("route").lines().any(|line| line.split('\t').nth(7).is_some_and(is_default))
        || table("ipv6_route")
            .lines()
            .any(|line| line.split(' ').nth(1).is_some_and(is_default) && !line.ends_with(" lo"))
}

/// Notes what the next boot has to bring back. Returns whether a trial may be armed for it.
pub(super) async fn prepare(layout: &SystemPathLayout) -> Result<bool, KernelTrialError> {
    if !store::load_settings(layout).reboot.may_defer() {
        return Ok(false);
    }
    // The state from before the boot is needed until the trial has been judged.
    if !is_under_way(layout)? {
        let systemd = connect().await?;
        let services = systemd.list_unit_names(&["running"], &["*.service"]).await?;
        let standby = Standby {
            schema: STANDBY_SCHEMA,
            services: services.into_iter().collect(),
            restarting: systemd.auto_restart_counts().await?.into_keys().collect(),
            has_default_route: has_default_route(),
        };
        state_file::write_state_file(&standby_path(layout), &standby)?;
    }
    Ok(true)
}

pub(super) fn is_under_way(layout: &SystemPathLayout) -> Result<bool, KernelTrialError> {
    Ok(store::load_trial(layout)?
        .is_some_and(|trial| trial.is_unattended && trial.stage == TrialStage::Running))
}

/// Returns the problem that has lasted for `verify.timeout`, or `None` once there has been none for
/// `verify.settle`. A boot that never finishes is left to the timer.
pub(super) async fn wait_for_verdict(
    layout: &SystemPathLayout,
    systemd: &Systemd,
) -> Result<Option<String>, KernelTrialError> {
    let settings = store::load_settings(layout);
    let before: Standby =
        state_file::read_state_file(&standby_path(layout), STANDBY_SCHEMA)?.unwrap_or_default();
    let (mut began, mut healthy_since, mut restarts) =
        (Instant::now(), Instant::now(), systemd.auto_restart_counts().await?);
    while is_under_way(layout)? {
        sleep(POLL_INTERVAL).await;
        if !matches!(systemd.system_state().await?.as_str(), "running" | "degraded") {
            (began, healthy_since) = (Instant::now(), Instant::now());
            continue;
        }
        if let Err(error) = trial_timer::send_heartbeat(layout, Heartbeat::Working) {
            warn!("cannot extend the trial boot's timer: {error}");
        }
        let earlier = std::mem::replace(&mut restarts, systemd.auto_restart_counts().await?);
        let looping = before.newly_restarted(&earlier, &restarts);
        let failed = systemd.failing_units().await?.into_keys().chain(looping).find(|name| {
            before.services.contains(name) && !matches_any_glob(&settings.workloads.ignore, name)
        });
        let is_cut_off = before.has_default_route && !has_default_route();
        match failed
            .map(|name| format!("{name} has failed"))
            .or(is_cut_off.then(|| "there is no default route".to_owned()))
        {
            Some(problem) if began.elapsed() >= settings.verify.timeout => {
                return Ok(Some(problem));
            }
            Some(_) => healthy_since = Instant::now(),
            None if healthy_since.elapsed() >= settings.verify.settle => break,
            None => {}
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_restarts_count_against_the_kernel() {
        let before = Standby { restarting: vec!["worker".to_owned()], ..Standby::default() };
        let counts = |counts: [u32; 3]| {
            ["worker", "reset", "web"].map(str::to_owned).into_iter().zip(counts).collect()
        };
        assert_eq!(before.newly_restarted(&counts([1, 5, 1]), &counts([2, 1, 2])), ["web"]);
    }
}
