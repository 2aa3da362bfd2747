//! Configures packages whose scripts fail only because they cannot start a service that was not running.

use std::{collections::BTreeMap, fs::File, io::Write as _};

use lockkeeper_host::layout::SystemPathLayout;

use super::{AptError, installed, program, repair};

struct Service {
    is_running: bool,
    has_failed: bool,
    /// Changes with each attempt to start the service, also with one that its start limit refuses.
    last_attempt: String,
}

/// The state of the services at one time. It is empty without systemd.
pub(crate) struct Services(BTreeMap<String, Service>);

impl Services {
    pub async fn measure(layout: &SystemPathLayout) -> Self {
        if !(program::has_systemd(layout) && layout.may_manage_services()) {
            return Self(BTreeMap::new());
        }
        let properties = "--property=Id,ActiveState,SubState,ConditionTimestampMonotonic";
        let show = program::noninteractive_command(layout, "systemctl").args([
            "show",
            "--all",
            properties,
            "*.service",
        ]);
        let shown = show.output().await.unwrap_or_default();
        Self(shown.split("\n\n").filter_map(parse_service).collect())
    }

    /// Returns the services that have failed to start since `self`, unless one of them was running then.
    fn failed_starts<'a>(&self, now: &'a Self) -> Vec<&'a str> {
        let failed = now.0.iter().filter(|(name, service)| {
            service.has_failed
                && self
                    .0
                    .get(*name)
                    .is_none_or(|before| before.last_attempt != service.last_attempt)
        });
        let names: Vec<&str> = failed.map(|(name, _)| name.as_str()).collect();
        let was_running = |name: &&str| self.0.get(*name).is_some_and(|before| before.is_running);
        if names.iter().any(was_running) { Vec::new() } else { names }
    }

    /// Like [`repair::configure_pending`]. If only services that were stopped at `self` have failed to start, runs
    /// the failed scripts once more, and lets `systemctl` ignore their requests. A script with a fault of its own
    /// fails again, and the cycle restarts and checks the services that do run.
    pub async fn configure_pending(
        &self,
        layout: &SystemPathLayout,
        log: &File,
    ) -> Result<(), AptError> {
        let mut tried = Vec::new();
        loop {
            repair::configure_pending(layout, log).await?;
            let packages = installed::query_dpkg_packages(layout).await?.into_iter();
            let failed = packages.filter(|package| package.status == "half-configured");
            let mut failed: Vec<String> =
                failed.map(|package| format!("{}:{}", package.name, package.arch)).collect();
            failed.retain(|name| !tried.contains(name));
            let services = self.failed_starts(&Self::measure(layout).await).join(", ");
            if failed.is_empty() || services.is_empty() {
                return Ok(());
            }
            let _ = writeln!(
                &*log,
                "lockkeeper: {services} did not run before, and does not start: configuring without it"
            );
            repair::configure(&layout.clone().without_services(), &failed, log).await?;
            tried.extend(failed);
        }
    }
}

fn parse_service(properties: &str) -> Option<(String, Service)> {
    let values: BTreeMap<&str, &str> =
        properties.lines().filter_map(|line| line.split_once('=')).collect();
    let (state, step) = (*values.get("ActiveState")?, *values.get("SubState")?);
    let has_failed = state == "failed" || step.starts_with("auto-restart");
    let last_attempt = (*values.get("ConditionTimestampMonotonic")?).to_owned();
    let service =
        Service { is_running: !has_failed && state != "inactive", has_failed, last_attempt };
    Some(((*values.get("Id")?).to_owned(), service))
}
