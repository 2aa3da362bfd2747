//! Keeps track of whether this machine is in service between its cycles, and answers the roll calls of its
//! groups. The executor looks at the workloads; it is started only if something may have changed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use jiff::Timestamp;
use lockkeeper_api::executor::ExecutorProxy;
use lockkeeper_core::{cycle::service::ServiceReport, error::format_error_chain};
use lockkeeper_fleet::outage::OutageKind;
use lockkeeper_host::clock;
use lockkeeper_lock::turn::ROLL_CALL_INTERVAL;
use lockkeeper_systemd::Systemd;
use tokio::sync::{mpsc::UnboundedSender, watch};

use super::{
    executor_calls::{none_if_unknown_method, query_with_timeout},
    input::DriverInput,
    snapshot::AgentSnapshot,
};

const POLL_INTERVAL: Duration = Duration::from_secs(20);
/// Counting restarts takes a request for each service, and containers and probes need the executor.
const POLLS_BETWEEN_FULL_LOOKS: u32 = 6;
/// The probes take five minutes at most.
const REPORT_TIMEOUT: Duration = Duration::from_secs(360);

/// Asks the executor, and sends the answer to the driver.
pub(super) async fn look_at_services(
    (bus, inputs): (&zbus::Connection, &UnboundedSender<DriverInput>),
    watches_all: bool,
    answered: Option<BTreeSet<String>>,
) -> Result<ServiceReport, String> {
    let report = async {
        let executor = ExecutorProxy::new(bus).await?;
        query_with_timeout(REPORT_TIMEOUT, executor.report_service(watches_all)).await
    };
    let report = none_if_unknown_method(report.await).transpose();
    let report = report.ok_or("the executor from before the upgrade is still running")?;
    let report = report.map_err(|error| {
        format!("its services cannot be inspected: {}", format_error_chain(&error))
    });
    let _ = inputs.send(DriverInput::Service(Box::new(report.clone()), answered));
    report
}

/// The state of the services, as far as the agent can read it from systemd itself.
#[derive(Clone, Default, PartialEq)]
struct UnitSigns {
    failing: BTreeSet<String>,
    restarts: BTreeMap<String, u32>,
    /// The services that have ever been seen running; for a template, its name.
    started: BTreeSet<String>,
    /// The services that are active without a process, as an init script is after its daemon has died.
    exited: Vec<String>,
    /// A cycle may have started a service that is down again by the next poll.
    last_cycle: Option<Timestamp>,
}

/// Looks at the services whenever systemd's failures or the settings change, and now and then while anything is wrong.
pub(super) async fn watch_services(
    bus: zbus::Connection,
    snapshots: watch::Receiver<AgentSnapshot>,
    inputs: UnboundedSender<DriverInput>,
) {
    let (systemd, mut signs) = (Systemd::new(bus.clone()), UnitSigns::default());
    let mut seen_settings = snapshots.borrow().settings.clone();
    for poll in (0..POLLS_BETWEEN_FULL_LOOKS).cycle() {
        let (is_watching, watches_all, is_due) = {
            let AgentSnapshot { state, settings, service, .. } = &*snapshots.borrow();
            let watches_all = settings.watches_service();
            let age =
                state.last.as_ref().map(|last| clock::wall_clock_now().duration_since(last.at));
            let is_kept =
                age.is_some_and(|age| age.unsigned_abs() < settings.packages.keep_rollback);
            // A loop, a start and a probe's failure end without any sign.
            let is_due = match (service.needs_polling, &service.outage) {
                (None, None) => true,
                (Some(_), Some(outage)) if outage.kind == OutageKind::Unsure => true,
                (Some(needs_polling), None) => needs_polling && poll == 0,
                (_, Some(_)) => poll % (POLLS_BETWEEN_FULL_LOOKS / 2) == 0,
            };
            let is_of_interest =
                watches_all || is_kept || state.late_failure.is_some() || service.outage.is_some();
            (is_of_interest && state.phase.job_holding_slot().is_none(), watches_all, is_due)
        };
        if is_watching {
            let before = signs.clone();
            let list = async |states: &[&str]| {
                systemd.list_unit_names(states, &["*.service"]).await.unwrap_or_default()
            };
            signs.failing = list(&["failed", "auto-restart"]).await.into_iter().collect();
            if watches_all {
                let running = list(&["running"]).await;
                signs.started.extend(
                    running.iter().filter_map(|name| name.split('@').next()).map(str::to_owned),
                );
            }
            signs.exited = list(&["exited"]).await;
            signs.exited.retain(|name| !name.starts_with("lockkeeper") && !name.contains('@'));
            signs.exited.sort();
            signs.last_cycle = snapshots.borrow().state.last.as_ref().map(|last| last.at);
            if poll == 0 {
                signs.restarts = systemd.auto_restart_counts().await.unwrap_or_default();
            }
            let settings = snapshots.borrow().settings.clone();
            if is_due || signs != before || !Arc::ptr_eq(&settings, &seen_settings) {
                seen_settings = settings;
                let _ = look_at_services((&bus, &inputs), watches_all, None).await;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(super) async fn answer_roll_calls(
    bus: zbus::Connection,
    snapshots: watch::Receiver<AgentSnapshot>,
    inputs: UnboundedSender<DriverInput>,
) {
    loop {
        let (store, groups, answered) = {
            let AgentSnapshot { state, store, settings, service, .. } = &*snapshots.borrow();
            let is_asked = settings.watches_service() && state.phase.job_holding_slot().is_none();
            (
                store.clone(),
                is_asked.then(|| settings.lock.groups.clone()),
                service.answered.clone(),
            )
        };
        if let Some(groups) = groups
            && let Ok(calls) = Box::pin(store.read_roll_calls(&groups)).await
            && !calls.is_subset(&answered)
        {
            let _ = look_at_services((&bus, &inputs), true, Some(calls)).await;
        }
        tokio::time::sleep(ROLL_CALL_INTERVAL).await;
    }
}
