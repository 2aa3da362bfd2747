//! The settings, state file paths and in-memory state that the executor's D-Bus methods share.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError, atomic::AtomicBool},
    time::Duration,
};

use jiff::Timestamp;
use lockkeeper_config::settings::{
    HealthVerifySettings, ResurrectedPolicy, ServiceRestartSettings, Settings, WorkloadSettings,
};
use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_host::{clock, command::own_executable, layout::SystemPathLayout};
use lockkeeper_systemd::Systemd;
use lockkeeper_workloads::{
    baseline::guest::Guest,
    cluster::ClusterManagers,
    fail_fast::FailureStreaks,
    record::{ContainerEngine, WorkloadRecord},
    start_attempts::StartAttempts,
    workload_state::RestartCounts,
};

use super::{
    channel, container_images::rootless_protocol::UserImageRules, rules::UpdateSettings,
    work_lock::WorkLock,
};

/// The progress of restoring workloads after an update.
#[derive(Debug, Default)]
pub(super) struct RestoreProgress {
    /// The start attempts for each workload, with their error messages.
    pub(super) tries: StartAttempts,
    /// The workloads that were down at the last health check and should be started again.
    pub(super) down: BTreeSet<String>,
    /// When the first restore pass over all workloads finished.
    pub(super) restored_at: Option<Timestamp>,
    /// When the newest of the recorded file systems was mounted, as of the last health check.
    pub(super) newest_mount: Option<Timestamp>,
    /// The plan that has been rolled back in this cycle and this boot.
    pub(super) rollback: Option<PlanId>,
    /// The main process of each service when that rollback began.
    pub(super) processes_before_rollback: BTreeMap<String, u32>,
    /// The workloads and checks that failed at the last health check.
    pub(super) unhealthy: BTreeSet<String>,
    /// Those that have had their one restart since the rollback.
    pub(super) restarted_unhealthy: BTreeSet<String>,
}

/// The health polls' memory of the baseline. It is reset whenever workloads are restored.
#[derive(Debug, Default)]
pub(super) struct BaselinePollMemory {
    /// The names of the probed facts that have held, and are not probed again.
    pub(super) proven: BTreeSet<String>,
    /// The engines whose test container had no network at the last poll.
    pub(super) failing_engines: BTreeSet<ContainerEngine>,
    /// The engines whose test container had no network at the last two polls.
    pub(super) engines_to_repair: BTreeSet<ContainerEngine>,
    /// The engines that have had their one repair.
    pub(super) repaired: BTreeSet<ContainerEngine>,
    /// A table no longer dropped packets at the last poll.
    pub(super) lacks_firewall: bool,
    pub(super) has_repaired_firewall: bool,
    /// The services that did not run before the reboot, and hold the port of one that has failed since.
    pub(super) port_rivals: BTreeSet<String>,
    /// The guests that have to run, and did not at the last poll.
    pub(super) stopped_guests: Vec<Guest>,
    pub(super) streaks: FailureStreaks,
}

/// The settings, paths and in-memory state shared by the executor's D-Bus methods.
#[derive(Debug)]
pub struct ExecutorContext {
    /// The paths of the package system and of the stored plans.
    pub layout: SystemPathLayout,
    /// The path of the workload record, which lists what ran before the update.
    pub record_file: PathBuf,
    /// The client for systemd and logind.
    pub systemd: Systemd,
    /// `workloads.ignore`: glob patterns of units and containers that are neither restored nor
    /// verified.
    pub ignore: Vec<String>,
    /// `workloads.resurrected`: how to treat stopped containers that their engine starts again at
    /// boot.
    pub resurrected: ResurrectedPolicy,
    /// `workloads.users`: glob patterns of users whose rootless workloads are restored and
    /// verified.
    pub users: Vec<String>,
    /// `workloads.start_anyway`: glob patterns of workloads to start even if a cluster manager is
    /// present.
    pub start_anyway: Vec<String>,
    /// The machine's cluster managers, as passed to a per-user helper process. `None` in the root
    /// process, which queries systemd instead.
    pub managers: Option<ClusterManagers>,
    /// In a per-user helper process, these replace the configuration and the rules for images.
    pub(crate) user_images: Option<UserImageRules>,
    /// The root directory under which configuration files are looked up.
    pub config_root: PathBuf,
    /// The path of the executor binary, set only by tests that run the executor in their own
    /// process.
    pub(crate) program: Option<PathBuf>,
    /// The `[services]` settings, which control restarts of services that use replaced files.
    pub services: ServiceRestartSettings,
    /// The state file that tracks which hooks have run in this cycle.
    pub hooks_file: PathBuf,
    /// The state file that lists the services restarted for this update.
    pub restarted_file: PathBuf,
    /// The state file that describes the last requested soft-reboot.
    pub soft_reboot_file: PathBuf,
    /// The state file that describes the last requested kexec reboot.
    pub kexec_file: PathBuf,
    /// The state file that names the container image tag that a running pull may change.
    pub retag_file: PathBuf,
    /// The state file that tracks pulled container images, and the update that is under way.
    pub image_journal_file: PathBuf,
    pub channel: channel::ChannelDirs,
    /// The automatic restart counts of workloads at the previous `Verify` call. Not persisted.
    pub(super) last_restart_counts: Mutex<Option<RestartCounts>>,
    /// The progress of restoring workloads. Not persisted.
    pub(super) restore_progress: Mutex<RestoreProgress>,
    /// Held while health checks run. Contains the failures of optional checks that were already
    /// logged.
    pub(super) health_check_lock: tokio::sync::Mutex<Vec<String>>,
    /// Held while the baseline is measured, because its helper has a fixed unit name.
    pub(super) baseline_state: tokio::sync::Mutex<BaselinePollMemory>,
    /// Held while per-user helper processes run, so that each user has only one at a time.
    pub(super) user_helper_lock: tokio::sync::Mutex<()>,
    /// Held while the kernel trial's helper runs, because it has a fixed unit name.
    pub(super) kernel_helper_lock: tokio::sync::Mutex<()>,
    /// Whether the agent was last told that workloads are still starting.
    pub(super) has_starting_workloads: AtomicBool,
    /// Held while the memory of what the machine has been running is read and changed.
    pub(super) service_memory_lock: tokio::sync::Mutex<()>,
    /// Held while the list of losses is changed.
    pub(super) losses_lock: Mutex<()>,
    /// Held while container image tags are being changed.
    pub(super) retag_lock: WorkLock,
}

impl ExecutorContext {
    /// Creates a context with default settings whose state files are in the directory `state`.
    #[must_use]
    pub fn new(state: &Path, systemd: Systemd, ignore: Vec<String>, config: &Path) -> Self {
        Self {
            layout: SystemPathLayout::for_running_system(state),
            record_file: state.join("record.json"),
            systemd,
            ignore,
            resurrected: Settings::default().workloads.resurrected,
            users: Vec::new(),
            start_anyway: Vec::new(),
            managers: None,
            user_images: None,
            config_root: config.to_owned(),
            program: None,
            services: Settings::default().services,
            hooks_file: state.join("hooks.json"),
            restarted_file: state.join("restarted.json"),
            soft_reboot_file: state.join("soft-reboot.json"),
            kexec_file: state.join("kexec.json"),
            retag_file: state.join("images.json"),
            image_journal_file: state.join("recreated.json"),
            channel: channel::ChannelDirs::for_installed_system(state),
            last_restart_counts: Mutex::default(),
            restore_progress: Mutex::default(),
            health_check_lock: tokio::sync::Mutex::default(),
            baseline_state: tokio::sync::Mutex::default(),
            user_helper_lock: tokio::sync::Mutex::default(),
            kernel_helper_lock: tokio::sync::Mutex::default(),
            has_starting_workloads: AtomicBool::default(),
            service_memory_lock: tokio::sync::Mutex::default(),
            losses_lock: Mutex::default(),
            retag_lock: WorkLock::default(),
        }
    }

    /// Replaces the default `[services]` settings.
    #[must_use]
    pub fn with_service_restart_settings(self, services: ServiceRestartSettings) -> Self {
        Self { services, ..self }
    }

    /// Sets the executor binary that runs network probes, for tests that serve the D-Bus interface
    /// in their own process.
    #[must_use]
    pub fn with_executor_binary(self, program: &Path) -> Self {
        Self { program: Some(program.to_owned()), ..self }
    }

    /// Replaces the default `[workloads]` settings.
    #[must_use]
    pub fn with_workload_settings(self, workloads: WorkloadSettings) -> Self {
        let WorkloadSettings { ignore, resurrected, users, start_anyway } = workloads;
        Self { ignore, resurrected, users, start_anyway, ..self }
    }

    /// Returns the path of the executor's binary.
    pub(super) fn executor_binary_path(&self) -> std::io::Result<PathBuf> {
        self.program.clone().map_or_else(own_executable, Ok)
    }

    /// Reads the settings again, because the executor never exits while a failed node is polled.
    /// Returns the defaults if the configuration is invalid.
    pub(super) fn current_settings(&self) -> Settings {
        lockkeeper_config::load_config(&self.config_root).map_or_default(|loaded| loaded.settings)
    }

    /// Returns the settings for container images, or `None` if the configuration cannot be read.
    pub(super) fn image_settings(&self) -> Option<UpdateSettings> {
        self.user_images
            .as_ref()
            .map(UserImageRules::settings)
            .or_else(|| UpdateSettings::read(&self.config_root))
    }

    pub(super) fn current_verify_settings(&self) -> HealthVerifySettings {
        self.current_settings().verify
    }

    /// Notes that the workloads `names` fail at this poll. Returns whether one has for `verify.fail_fast`.
    pub(super) async fn keeps_failing(&self, names: &[String]) -> bool {
        let failures: Vec<_> = names.iter().map(|name| (name.clone(), String::new())).collect();
        self.keeps_failing_alike(&failures, Duration::MAX).await
    }

    /// Like [`Self::keeps_failing`], for names with their errors. A different error starts the time again.
    /// `at_most` shortens the time.
    pub(super) async fn keeps_failing_alike(
        &self,
        failures: &[(String, String)],
        at_most: Duration,
    ) -> bool {
        let limit = self.current_verify_settings().fail_fast.min(at_most);
        let streaks = &mut self.baseline_state.lock().await.streaks;
        let lengths = failures
            .iter()
            .map(|(name, error)| streaks.record_failure(name, error, clock::monotonic_now()));
        lengths.max().is_some_and(|longest| !limit.is_zero() && longest >= limit)
    }

    /// Adjusts a workload record for restoring: workloads that a cluster manager owns are not
    /// started, and orphaned workloads may stay down without failing the update.
    pub(super) async fn apply_restore_exemptions(&self, record: WorkloadRecord) -> WorkloadRecord {
        let record = record
            .with_foreign_workloads_skipped(&self.cluster_managers().await, &self.start_anyway)
            .with_orphans_as_best_effort();
        match self.systemd.read_units(&record.mount_unit_names()).await {
            Ok(mounts) => record.with_missing_mounts_lost(&mounts),
            // The caller's next question to systemd reports the error.
            Err(_) => record,
        }
    }

    pub(super) async fn cluster_managers(&self) -> ClusterManagers {
        match &self.managers {
            Some(managers) => managers.clone(),
            None => self.systemd.cluster_managers().await,
        }
    }

    pub(super) fn lock_restore_progress(&self) -> MutexGuard<'_, RestoreProgress> {
        self.restore_progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the errors from systemd and the container engines for workloads that failed to
    /// start.
    pub(super) fn start_errors(&self) -> BTreeMap<String, String> {
        self.lock_restore_progress().tries.last_errors()
    }

    /// Returns when this process finished restoring workloads, if it has.
    pub(super) fn workloads_restored_at(&self) -> Option<Timestamp> {
        self.lock_restore_progress().restored_at
    }

    /// Stores the workloads' automatic restart counts and returns the previous counts, if any.
    pub(super) fn replace_restart_counts(&self, now: RestartCounts) -> Option<RestartCounts> {
        self.last_restart_counts.lock().unwrap_or_else(PoisonError::into_inner).replace(now)
    }
}
