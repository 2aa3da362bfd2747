//! The root side: the verbs of `org.lockkeeper1.Executor`, one file each.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

use jiff::Timestamp;

use crate::{
    adapters::{
        containers::ContainerError,
        kexec::KexecError,
        layout::Layout,
        node::NodeError,
        packages::PackageError,
        stale::LookError,
        state_file::StateFileError,
        systemd::{
            Systemd, SystemdError,
            boot::{BootError, BootIdError},
        },
    },
    config::{
        self,
        rate::Rate,
        settings::{
            Channel, Containers, Download, Packages, Resurrected, Services, Settings, Workloads,
        },
    },
    core::workloads::{cluster::Managers, record::Record, tries::Tries, workload_state::Restarts},
};

pub mod channel;
pub mod container_images;
pub mod cycle;
pub mod images;
pub mod lock;
pub mod packages;
pub mod reboot;
pub mod serve;
mod service;
pub mod workloads;

mod answer;
mod calls;
mod own_unit;

/// Where the executor keeps its files on an installed system (root, 0755).
pub const STATE: &str = "/var/lib/lockkeeper-executor";

/// What is being brought back.
#[derive(Debug, Default)]
struct Bringing {
    /// What was tried, and what was answered.
    tries: Tries,
    /// What was down at the last look.
    down: BTreeSet<String>,
    /// When all of it had been tried once.
    restored: Option<Timestamp>,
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
    /// The file that says which containers are made anew from newer images.
    pub recreated: PathBuf,
    /// Where what is known of the release channel is.
    pub channel: channel::Places,
    /// What [`verify`] saw last, as long as this process lives.
    seen: Mutex<Option<Restarts>>,
    /// What is being brought back, as long as this process lives.
    bringing: Mutex<Bringing>,
    /// Held while the admin's checks run: what was reported of those that do not count.
    checking: tokio::sync::Mutex<Vec<String>>,
    /// Held while users are asked: each has one process of ours.
    asking: tokio::sync::Mutex<()>,
    /// Held while names of images move.
    moving: tokio::sync::Mutex<()>,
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
            moving: tokio::sync::Mutex::default(),
        }
    }

    /// The same with other `[services]` than the built-in ones.
    #[must_use]
    pub fn with_services(self, services: Services) -> Self {
        Self { services, ..self }
    }

    /// The same with other `[workloads]` than the built-in ones.
    #[must_use]
    pub fn with_workloads(self, workloads: Workloads) -> Self {
        let Workloads { ignore, resurrected, users, start_anyway } = workloads;
        Self { ignore, resurrected, users, start_anyway, ..self }
    }

    /// `record`, in which nothing is to be restored that is not lockkeeper's to start.
    async fn spared(&self, record: Record) -> Record {
        record.spared(&self.managers().await, &self.start_anyway).lenient_to_orphans()
    }

    async fn managers(&self) -> Managers {
        match &self.managers {
            Some(told) => told.clone(),
            None => self.systemd.managers().await,
        }
    }

    fn bringing(&self) -> MutexGuard<'_, Bringing> {
        self.bringing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What systemd and the engines said when something was to be started, and was not.
    fn said(&self) -> BTreeMap<String, String> {
        self.bringing().tries.said()
    }

    /// When what had run was brought back in this boot, as far as this process knows.
    fn restored(&self) -> Option<Timestamp> {
        self.bringing().restored
    }

    /// Remembers counts of automatic restarts; answers with those remembered before, if any.
    fn remember(&self, now: Restarts) -> Option<Restarts> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner).replace(now)
    }
}

/// What is configured about packages.
#[derive(Debug)]
pub struct Rules {
    /// `[packages]`
    pub packages: Packages,
    /// `canary.follow`
    pub follow: Option<String>,
    /// Identity of all that packages are chosen by.
    pub choice: String,
    /// `[containers]`
    pub containers: Containers,
    /// `[channel]`
    pub channel: Option<Channel>,
    /// `[download]`
    pub download: Download,
}

impl Rules {
    /// `layout`, with the limit of these rules to what is fetched.
    #[must_use]
    pub fn limited(&self, layout: &Layout) -> Layout {
        layout.clone().limited(self.download.limit.map(Rate::bytes))
    }

    /// The rules of the configuration under `root`. `None` when it cannot be read.
    #[must_use]
    pub fn read(root: &Path) -> Option<Self> {
        match config::load(root) {
            Ok(config::Loaded { settings, .. }) => Some(Self {
                choice: settings.choice(),
                follow: settings.canary.follow,
                packages: settings.packages,
                containers: settings.containers,
                channel: settings.channel,
                download: settings.download,
            }),
            Err(errors) => {
                tracing::warn!("the configuration cannot be read: {errors}");
                None
            }
        }
    }
}

/// Why recording, restoring, verifying or rebooting did not work.
#[derive(Debug, thiserror::Error)]
pub enum WorkloadError {
    /// The boot id.
    #[error(transparent)]
    BootId(#[from] BootIdError),
    /// The boot we are in.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// systemd or logind.
    #[error(transparent)]
    Systemd(#[from] SystemdError),
    /// The next kernel.
    #[error(transparent)]
    Kexec(#[from] KexecError),
    /// What uses old files.
    #[error(transparent)]
    Stale(#[from] LookError),
    /// The plan.
    #[error(transparent)]
    Plan(#[from] PackageError),
    /// A container engine.
    #[error(transparent)]
    Containers(#[from] ContainerError),
    /// Who this node is.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// What a hook is to be told.
    #[error("what hooks are told cannot be written")]
    Document(#[source] serde_json::Error),
    /// What runs.
    #[error("the processes cannot be seen")]
    Processes(#[source] std::io::Error),
    /// A file of ours.
    #[error(transparent)]
    Record(#[from] StateFileError),
    /// What a user runs.
    #[error("what {user} runs without root cannot be seen: {why}")]
    User {
        /// Whose.
        user: String,
        /// Why not.
        why: String,
    },
    /// A registry has sent something else than it was asked for.
    #[error("{name} is not there after it was pulled")]
    NoImage {
        /// Repository and digest.
        name: String,
    },
    /// Names of images are being moved.
    #[error("images are being pulled: ask again when that has ended")]
    Pulling,
    /// An upgrade of the distribution is not done.
    #[error("{0}")]
    Upgrade(String),
    /// A slot could not be written.
    #[error("{0}")]
    Slots(String),
    /// Checks of the admin's own cannot be made: without them nothing is begun.
    #[error("{0}")]
    Checks(String),
}
