//! The settings, state file paths and in-memory state that the executor's D-Bus methods share.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

use jiff::Timestamp;
use lockkeeper_config::settings::{Resurrected, Services, Settings, Workloads};
use lockkeeper_core::workloads::{
    cluster::Managers, record::Record, tries::Tries, workload_state::Restarts,
};
use lockkeeper_host::layout::Layout;
use lockkeeper_systemd::Systemd;

use super::{channel, work_lock::WorkLock};

/// The progress of restoring workloads after an update.
#[derive(Debug, Default)]
pub(super) struct Bringing {
    /// The start attempts for each workload, with their error messages.
    pub(super) tries: Tries,
    /// The workloads that were down at the last health check and should be started again.
    pub(super) down: BTreeSet<String>,
    /// When the first restore pass over all workloads finished.
    pub(super) restored: Option<Timestamp>,
}

/// The settings, paths and in-memory state shared by the executor's D-Bus methods.
#[derive(Debug)]
pub struct Context {
    /// The paths of the package system and of the stored plans.
    pub layout: Layout,
    /// The path of the workload record, which lists what ran before the update.
    pub record: PathBuf,
    /// The client for systemd and logind.
    pub systemd: Systemd,
    /// `workloads.ignore`: glob patterns of units and containers that are neither restored nor
    /// verified.
    pub ignore: Vec<String>,
    /// `workloads.resurrected`: how to treat stopped containers that their engine starts again at
    /// boot.
    pub resurrected: Resurrected,
    /// `workloads.users`: glob patterns of users whose rootless workloads are restored and
    /// verified.
    pub users: Vec<String>,
    /// `workloads.start_anyway`: glob patterns of workloads to start even if a cluster manager is
    /// present.
    pub start_anyway: Vec<String>,
    /// The machine's cluster managers, as passed to a per-user helper process. `None` in the root
    /// process, which queries systemd instead.
    pub managers: Option<Managers>,
    /// The root directory under which configuration files are looked up.
    pub config: PathBuf,
    /// The path of the executor binary, set only by tests that run the executor in their own
    /// process.
    pub(crate) program: Option<PathBuf>,
    /// The `[services]` settings, which control restarts of services that use replaced files.
    pub services: Services,
    /// The state file that tracks which hooks have run in this cycle.
    pub hooks: PathBuf,
    /// The state file that lists the services restarted for this update.
    pub restarted: PathBuf,
    /// The state file that describes the last requested soft-reboot.
    pub soft_reboot: PathBuf,
    /// The state file that describes the last requested kexec reboot.
    pub kexec: PathBuf,
    /// The state file that names the container image tag that a running pull may change.
    pub images: PathBuf,
    /// The state file that tracks containers being recreated from newer images.
    pub recreated: PathBuf,
    pub channel: channel::Places,
    /// The automatic restart counts of workloads at the previous `Verify` call. Not persisted.
    pub(super) seen: Mutex<Option<Restarts>>,
    /// The progress of restoring workloads. Not persisted.
    pub(super) bringing: Mutex<Bringing>,
    /// Held while health checks run. Contains the failures of optional checks that were already
    /// logged.
    pub(super) checking: tokio::sync::Mutex<Vec<String>>,
    /// Held while per-user helper processes run, so that each user has only one at a time.
    pub(super) asking: tokio::sync::Mutex<()>,
    /// Held while container image tags are being changed.
    pub(super) moving: WorkLock,
}

impl Context {
    /// Creates a context with default settings whose state files are in the directory `state`.
    #[must_use]
    pub fn new(state: &Path, systemd: Systemd, ignore: Vec<String>, config: &Path) -> Self {
        Self {
            layout: Layout::system(state),
            record: state.join("record.json"),
            systemd,
            ignore,
            resurrected: Settings::default().workloads.resurrected,
            users: Vec::new(),
            start_anyway: Vec::new(),
            managers: None,
            config: config.to_owned(),
            program: None,
            services: Settings::default().services,
            hooks: state.join("hooks.json"),
            restarted: state.join("restarted.json"),
            soft_reboot: state.join("soft-reboot.json"),
            kexec: state.join("kexec.json"),
            images: state.join("images.json"),
            recreated: state.join("recreated.json"),
            channel: channel::Places::system(state),
            seen: Mutex::default(),
            bringing: Mutex::default(),
            checking: tokio::sync::Mutex::default(),
            asking: tokio::sync::Mutex::default(),
            moving: WorkLock::default(),
        }
    }

    /// Replaces the default `[services]` settings.
    #[must_use]
    pub fn with_services(self, services: Services) -> Self {
        Self { services, ..self }
    }

    /// Sets the executor binary that runs network probes, for tests that serve the D-Bus interface
    /// in their own process.
    #[must_use]
    pub fn with_program(self, program: &Path) -> Self {
        Self { program: Some(program.to_owned()), ..self }
    }

    /// Replaces the default `[workloads]` settings.
    #[must_use]
    pub fn with_workloads(self, workloads: Workloads) -> Self {
        let Workloads { ignore, resurrected, users, start_anyway } = workloads;
        Self { ignore, resurrected, users, start_anyway, ..self }
    }

    /// Adjusts a workload record for restoring: workloads that a cluster manager owns are not
    /// started, and orphaned workloads may stay down without failing the update.
    pub(super) async fn spared(&self, record: Record) -> Record {
        record.spared(&self.managers().await, &self.start_anyway).lenient_to_orphans()
    }

    pub(super) async fn managers(&self) -> Managers {
        match &self.managers {
            Some(told) => told.clone(),
            None => self.systemd.managers().await,
        }
    }

    pub(super) fn bringing(&self) -> MutexGuard<'_, Bringing> {
        self.bringing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the errors from systemd and the container engines for workloads that failed to
    /// start.
    pub(super) fn said(&self) -> BTreeMap<String, String> {
        self.bringing().tries.said()
    }

    /// Returns when this process finished restoring workloads, if it has.
    pub(super) fn restored(&self) -> Option<Timestamp> {
        self.bringing().restored
    }

    /// Stores the workloads' automatic restart counts and returns the previous counts, if any.
    pub(super) fn remember(&self, now: Restarts) -> Option<Restarts> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner).replace(now)
    }
}
