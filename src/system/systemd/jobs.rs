//! Starts and restarts units, and waits for the resulting systemd jobs to finish.

use std::{collections::BTreeMap, fmt, time::Duration};

use futures_util::StreamExt;
use lockkeeper_api::error::is_dbus_error_named;
use lockkeeper_core::error::format_error_chain;
use tokio::{sync::mpsc, task::JoinHandle, time::Instant};
use zbus::OwnedObjectPath;

use super::{
    Systemd, SystemdError,
    proxies::{JobRemovedStream, ManagerProxy},
    wrap_dbus_call_error,
};

/// The result of a systemd job that starts or restarts a unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UnitJobOutcome {
    /// The job succeeded. The unit is not necessarily running: its condition may have failed, or it
    /// may have exited at once.
    Done,
    /// The job ended with another result: `failed`, `dependency`, `timeout`, `canceled`, …
    Failed(String),
    /// systemd refused to queue the job.
    Refused(String),
    /// The job did not finish in time, and is still running.
    TimedOut,
}

impl fmt::Display for UnitJobOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("its systemd job is done"),
            Self::Failed(result) => write!(f, "its systemd job ended with the result {result}"),
            Self::Refused(why) => write!(f, "systemd refused: {why}"),
            Self::TimedOut => f.write_str("its systemd job did not finish in time"),
        }
    }
}

/// The object path and result of a finished job, from systemd's `JobRemoved` signal.
type FinishedSystemdJob = (OwnedObjectPath, String);

/// A subscription to systemd's `JobRemoved` signals. A separate task drains them, because hundreds
/// of jobs may finish during a boot, and an unread stream would block every reply on the
/// connection.
struct FinishedJobSubscription {
    removed: mpsc::UnboundedReceiver<FinishedSystemdJob>,
    task: JoinHandle<()>,
}

impl FinishedJobSubscription {
    async fn subscribe(manager: &ManagerProxy<'_>) -> Result<Self, SystemdError> {
        let stream =
            manager.receive_job_removed().await.map_err(wrap_dbus_call_error("watching jobs"))?;
        match manager.subscribe().await {
            Err(error) if is_dbus_error_named(&error, "AlreadySubscribed") => {}
            other => other.map_err(wrap_dbus_call_error("Subscribe"))?,
        }
        let (sender, removed) = mpsc::unbounded_channel();
        Ok(Self { removed, task: tokio::spawn(forward_finished_jobs(stream, sender)) })
    }
}

impl Drop for FinishedJobSubscription {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn forward_finished_jobs(
    mut stream: JobRemovedStream,
    sender: mpsc::UnboundedSender<FinishedSystemdJob>,
) {
    while let Some(signal) = stream.next().await {
        let Ok(args) = signal.args() else { continue };
        if sender.send((args.job.clone(), args.result.clone())).is_err() {
            return;
        }
    }
}

impl Systemd {
    /// Starts all units at once, leaving their ordering to systemd, and waits up to `limit` in
    /// total for the jobs. Failed units are reset first, so that their start limit does not apply.
    pub async fn start_units(
        &self,
        names: &[String],
        limit: Duration,
    ) -> Result<BTreeMap<String, UnitJobOutcome>, SystemdError> {
        self.run_unit_jobs(UnitJobKind::Start, names, limit).await
    }

    /// Stops the units, and waits for the jobs like [`Systemd::start_units`].
    pub async fn stop_units(
        &self,
        names: &[String],
        limit: Duration,
    ) -> Result<BTreeMap<String, UnitJobOutcome>, SystemdError> {
        self.run_unit_jobs(UnitJobKind::Stop, names, limit).await
    }

    /// Clears the `failed` state and the start limit of units.
    pub async fn reset_failed_units(&self, names: &[String]) -> Result<(), SystemdError> {
        let manager = self.manager_proxy().await?;
        for name in names {
            // This only fails if the unit has been unloaded, which also resets it.
            let _ = manager.reset_failed_unit(name).await;
        }
        Ok(())
    }

    /// Restarts those of the units that are running, and waits for the jobs like
    /// [`Systemd::start_units`].
    pub async fn restart_running_units(
        &self,
        names: &[String],
        limit: Duration,
    ) -> Result<BTreeMap<String, UnitJobOutcome>, SystemdError> {
        // A service's stop waits only for those of its clients whose jobs are queued already.
        let mut waiting = Vec::new();
        for name in names {
            let properties = self.read_common_unit_properties(name).await;
            let after: Vec<String> = properties.map_or_default(|all| all.get_or_default("After"));
            waiting.push((name, after));
        }
        let mut ordered = Vec::new();
        while !waiting.is_empty() {
            let has_client = |name| waiting.iter().any(|(_, after)| after.contains(name));
            let next = waiting.iter().position(|(name, _)| !has_client(name)).unwrap_or_default();
            ordered.push(waiting.remove(next).0.clone());
        }
        self.run_unit_jobs(UnitJobKind::Restart, &ordered, limit).await
    }

    async fn run_unit_jobs(
        &self,
        kind: UnitJobKind,
        names: &[String],
        limit: Duration,
    ) -> Result<BTreeMap<String, UnitJobOutcome>, SystemdError> {
        let deadline = Instant::now() + limit;
        let manager = self.manager_proxy().await?;
        let watch = FinishedJobSubscription::subscribe(&manager).await?;
        let mut outcomes = BTreeMap::new();
        let mut jobs = Vec::new();
        for name in names {
            // Ignore errors: a unit that is not loaded or has not failed needs no reset.
            let _ = manager.reset_failed_unit(name).await;
            let job = match kind {
                UnitJobKind::Start => manager.start_unit(name, "replace").await,
                UnitJobKind::Stop => manager.stop_unit(name, "replace").await,
                UnitJobKind::Restart => manager.try_restart_unit(name, "replace").await,
            };
            match job {
                Ok(job) => jobs.push((job, name.clone())),
                Err(error) => {
                    let why = format_error_chain(&error);
                    outcomes.insert(name.clone(), UnitJobOutcome::Refused(why));
                }
            }
        }
        await_unit_jobs(watch, jobs, deadline, &mut outcomes).await;
        Ok(outcomes)
    }
}

#[derive(Clone, Copy)]
enum UnitJobKind {
    Start,
    Stop,
    Restart,
}

async fn await_unit_jobs(
    mut watch: FinishedJobSubscription,
    mut jobs: Vec<(OwnedObjectPath, String)>,
    deadline: Instant,
    outcomes: &mut BTreeMap<String, UnitJobOutcome>,
) {
    while !jobs.is_empty() {
        let next = tokio::time::timeout_at(deadline, watch.removed.recv()).await;
        let Ok(Some((job, result))) = next else { break };
        let outcome =
            if result == "done" { UnitJobOutcome::Done } else { UnitJobOutcome::Failed(result) };
        for (_, name) in jobs.extract_if(.., |(path, _)| *path == job) {
            outcomes.insert(name, outcome.clone());
        }
    }
    outcomes.extend(jobs.into_iter().map(|(_, name)| (name, UnitJobOutcome::TimedOut)));
}
