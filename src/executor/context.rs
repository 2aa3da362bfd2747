//! What the executor's methods share.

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

/// What is being brought back.
#[derive(Debug, Default)]
pub(super) struct Bringing {
    /// What was tried, and what was answered.
    pub(super) tries: Tries,
    /// What was down at the last look.
    pub(super) down: BTreeSet<String>,
    /// When all of it had been tried once.
    pub(super) restored: Option<Timestamp>,
}

/// What the verbs share.
#[derive(Debug)]
pub struct Context {
    /// The packages' system, and where plans are kept.
    pub layout: Layout,
    /// The file of the record.
    pub record: PathBuf,
    /// systemd and logind.
    pub systemd: Systemd,
    /// Units and containers nobody restores or verifies (`workloads.ignore`, globs with `*`).
    pub ignore: Vec<String>,
    /// `workloads.resurrected`
    pub resurrected: Resurrected,
    /// `workloads.users`: users (globs with `*`) whose workloads count as the node's own.
    pub users: Vec<String>,
    /// `workloads.start_anyway`: what is started beside a cluster manager, too (globs with `*`).
    pub start_anyway: Vec<String>,
    /// The machine's cluster managers, where this is a user's process and was told.
    pub managers: Option<Managers>,
    /// The root of the configuration.
    pub config: PathBuf,
    /// The executor's program, if this process is another one.
    pub(crate) program: Option<PathBuf>,
    /// `[services]`
    pub services: Services,
    /// The file that says which hooks have run in this cycle.
    pub hooks: PathBuf,
    /// The file that names what was restarted for the update.
    pub restarted: PathBuf,
    /// The file of the last soft-reboot that was asked for.
    pub soft_reboot: PathBuf,
    /// The file of the last reboot by kexec that was asked for.
    pub kexec: PathBuf,
    /// The file that says which name of an image a pull is moving.
    pub images: PathBuf,
    /// The file that says which containers are recreated from newer images.
    pub recreated: PathBuf,
    /// Where what is known of the release channel is.
    pub channel: channel::Places,
    /// What [`verify`] saw last, as long as this process lives.
    pub(super) seen: Mutex<Option<Restarts>>,
    /// What is being brought back, as long as this process lives.
    pub(super) bringing: Mutex<Bringing>,
    /// Held while the admin's checks run: what was reported of those that do not count.
    pub(super) checking: tokio::sync::Mutex<Vec<String>>,
    /// Held while users are asked: each has one process of ours.
    pub(super) asking: tokio::sync::Mutex<()>,
    /// Held while names of images move.
    pub(super) moving: WorkLock,
}

impl Context {
    /// A context that has seen nothing yet; its files are under `state`.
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

    /// The same with other `[services]` than the built-in ones.
    #[must_use]
    pub fn with_services(self, services: Services) -> Self {
        Self { services, ..self }
    }

    /// For a test that serves the executor's interface itself: the program that makes network probes.
    #[must_use]
    pub fn with_program(self, program: &Path) -> Self {
        Self { program: Some(program.to_owned()), ..self }
    }

    /// The same with other `[workloads]` than the built-in ones.
    #[must_use]
    pub fn with_workloads(self, workloads: Workloads) -> Self {
        let Workloads { ignore, resurrected, users, start_anyway } = workloads;
        Self { ignore, resurrected, users, start_anyway, ..self }
    }

    /// `record`, in which nothing is to be restored that is not lockkeeper's to start.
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

    /// What systemd and the engines said when something was to be started, and was not.
    pub(super) fn said(&self) -> BTreeMap<String, String> {
        self.bringing().tries.said()
    }

    /// When what had run was brought back in this boot, as far as this process knows.
    pub(super) fn restored(&self) -> Option<Timestamp> {
        self.bringing().restored
    }

    /// Remembers counts of automatic restarts; answers with those remembered before, if any.
    pub(super) fn remember(&self, now: Restarts) -> Option<Restarts> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner).replace(now)
    }
}
