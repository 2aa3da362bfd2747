//! Starts and restarts units, and waits for the resulting systemd jobs to finish.

use std::{collections::BTreeMap, fmt, time::Duration};

use futures_util::StreamExt;
use lockkeeper_core::error::chain;
use tokio::{sync::mpsc, task::JoinHandle, time::Instant};
use zbus::OwnedObjectPath;

use super::{
    Systemd, SystemdError, failed,
    proxies::{JobRemovedStream, ManagerProxy},
};

/// The result of a systemd job that starts or restarts a unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Started {
    /// The job succeeded. The unit is not necessarily running: its condition may have failed, or it
    /// may have exited at once.
    Done,
    /// The job ended with another result: `failed`, `dependency`, `timeout`, `canceled`, …
    Ended(String),
    /// systemd refused to queue the job.
    Refused(String),
    /// The job did not finish in time, and is still running.
    Late,
}

impl fmt::Display for Started {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("its systemd job is done"),
            Self::Ended(result) => write!(f, "its systemd job ended with the result {result}"),
            Self::Refused(why) => write!(f, "systemd refused: {why}"),
            Self::Late => f.write_str("its systemd job did not finish in time"),
        }
    }
}

/// The object path and result of a finished job, from systemd's `JobRemoved` signal.
type Removed = (OwnedObjectPath, String);

/// A subscription to systemd's `JobRemoved` signals. A separate task drains them, because hundreds
/// of jobs may finish during a boot, and an unread stream would block every reply on the
/// connection.
struct JobWatch {
    removed: mpsc::UnboundedReceiver<Removed>,
    task: JoinHandle<()>,
}

impl JobWatch {
    async fn begin(manager: &ManagerProxy<'_>) -> Result<Self, SystemdError> {
        let stream = manager.receive_job_removed().await.map_err(failed("watching jobs"))?;
        match manager.subscribe().await {
            Err(zbus::Error::MethodError(name, ..)) if name.ends_with(".AlreadySubscribed") => {}
            other => other.map_err(failed("Subscribe"))?,
        }
        let (sender, removed) = mpsc::unbounded_channel();
        Ok(Self { removed, task: tokio::spawn(collect(stream, sender)) })
    }
}

impl Drop for JobWatch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn collect(mut stream: JobRemovedStream, sender: mpsc::UnboundedSender<Removed>) {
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
    pub async fn start(
        &self,
        names: &[String],
        limit: Duration,
    ) -> Result<BTreeMap<String, Started>, SystemdError> {
        self.run(Verb::Start, names, limit).await
    }

    /// Clears the `failed` state and the start limit of units.
    pub async fn reset_failed(&self, names: &[String]) -> Result<(), SystemdError> {
        let manager = self.manager().await?;
        for name in names {
            // This only fails if the unit has been unloaded, which also resets it.
            let _ = manager.reset_failed_unit(name).await;
        }
        Ok(())
    }

    /// Restarts those of the units that are running, and waits for the jobs like
    /// [`Systemd::start`].
    pub async fn restart(
        &self,
        names: &[String],
        limit: Duration,
    ) -> Result<BTreeMap<String, Started>, SystemdError> {
        self.run(Verb::Restart, names, limit).await
    }

    async fn run(
        &self,
        verb: Verb,
        names: &[String],
        limit: Duration,
    ) -> Result<BTreeMap<String, Started>, SystemdError> {
        let deadline = Instant::now() + limit;
        let manager = self.manager().await?;
        let watch = JobWatch::begin(&manager).await?;
        let mut ends = BTreeMap::new();
        let mut jobs = Vec::new();
        for name in names {
            // Ignore errors: a unit that is not loaded or has not failed needs no reset.
            let _ = manager.reset_failed_unit(name).await;
            let job = match verb {
                Verb::Start => manager.start_unit(name, "replace").await,
                Verb::Restart => manager.try_restart_unit(name, "replace").await,
            };
            match job {
                Ok(job) => jobs.push((job, name.clone())),
                Err(error) => drop(ends.insert(name.clone(), Started::Refused(chain(&error)))),
            }
        }
        await_jobs(watch, jobs, deadline, &mut ends).await;
        Ok(ends)
    }
}

#[derive(Clone, Copy)]
enum Verb {
    Start,
    Restart,
}

async fn await_jobs(
    mut watch: JobWatch,
    mut jobs: Vec<(OwnedObjectPath, String)>,
    deadline: Instant,
    ends: &mut BTreeMap<String, Started>,
) {
    while !jobs.is_empty() {
        let next = tokio::time::timeout_at(deadline, watch.removed.recv()).await;
        let Ok(Some((job, result))) = next else { break };
        let end = if result == "done" { Started::Done } else { Started::Ended(result) };
        for (_, name) in jobs.extract_if(.., |(path, _)| *path == job) {
            ends.insert(name, end.clone());
        }
    }
    ends.extend(jobs.into_iter().map(|(_, name)| (name, Started::Late)));
}
