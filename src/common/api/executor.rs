//! The executor's D-Bus interface `org.lockkeeper1.Executor`: its documents and methods.
//!
//! Each document is sent as one JSON string: the agent and the executor ship in the same package,
//! and JSON is readable in `busctl monitor`.

use std::collections::BTreeSet;

use lockkeeper_core::{
    change::Change,
    cycle::{
        blocker::CycleBlockerKind, progress::UpdateTaskProgress, service::ServiceReport,
        state::FailureCause, verdict::Verdict,
    },
    disturbance::Disturbance,
    health::{Evidence, HealthReport, StartingWorkload},
    packages::{
        kept_back::KeptBackPackage,
        named::NamedPackages,
        old_code::OldCode,
        plan::{Plan, PlanId},
        stalled::MaintainerScriptSample,
        unfinished::UnfinishedPackages,
        version::NamedVersion,
    },
    quarantine::{Quarantine, QuarantineEntry, proof::RetryFacts, retry::Versions},
    reboot::stale::StaleUnitsReport,
};
use lockkeeper_fleet::{esm::EsmFixes, pending::CvesByPackage, shared_settings::SharedSettings};
use lockkeeper_image_slots::ImageSlotName;
use lockkeeper_releases::{
    pacing::PacerResponse,
    release_state::{ChannelNode, NodeReleaseState},
    report::ChannelCheckReport,
};
use lockkeeper_selection::{
    canary::SoakedVersions,
    denied::{DenialsToLift, DeniedUpdates},
};
use lockkeeper_workloads::{
    container_images::pull, outlook::RebootOutlook, remote_commands::Callers,
};
use semver::Version;
use serde::{Deserialize, Serialize};

use crate::{Json, JsonOrEmpty, error::Error, interface::interface, rollback::RollbackPreview};

/// The reply to the executor's `Check`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateCheckReport {
    /// The update to install, or `None` if the node is up to date.
    pub plan: Option<Plan>,
    /// When the next batch is due.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check_again_at: Option<jiff::Timestamp>,
    /// The plan has packages, and they are not staged.
    #[serde(default)]
    pub needs_staging: bool,
    /// Packages that have a newer version but are not being upgraded.
    pub kept_back: Vec<KeptBackPackage>,
    /// The fixes that this machine cannot get without Ubuntu Pro.
    #[serde(default, skip_serializing_if = "EsmFixes::is_empty")]
    pub esm_fixes: EsmFixes,
    /// Whether a reboot is already pending, for any reason.
    pub reboot: Evidence,
    /// Identifies the package selection rules that produced the plan.
    pub choice: String,
    /// The services that still use replaced files, or `None` if that could not be determined.
    #[serde(default)]
    pub stale: Option<StaleUnitsReport>,
    /// The release channel's offer for this node, if the node follows a channel.
    #[serde(default)]
    pub release: Option<ChannelCheckReport>,
    /// Informational verdicts for administrators. They affect no decision.
    #[serde(default)]
    pub notes: Vec<Verdict>,
    /// The check was for named packages, of which none is installed.
    #[serde(default)]
    pub none_installed: bool,
    /// What those names have matched.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub named: Option<NamedPackages>,
    /// The entries of the quarantine of which newer versions are installed.
    #[serde(default)]
    pub superseded: BTreeSet<String>,
    /// The entries of the quarantine whose own versions are installed. Agents of 0.4 read this.
    #[serde(default)]
    pub installed: BTreeSet<String>,
    /// The installed binary packages whose versions are quarantined, each after the id of its entry.
    #[serde(default)]
    pub quarantined: BTreeSet<(String, NamedVersion)>,
}

/// The reply to `Review`: how the updates that are installed have turned out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InstalledReview {
    /// `None` if that cannot be determined.
    pub old_code: Option<OldCode>,
    /// Says that the boot loader is pinned, and why.
    pub kernel_pin: Option<Verdict>,
    /// The versions of a kernel that has failed its trial outside a cycle.
    #[serde(default)]
    pub failed_kernel: Option<QuarantineEntry>,
    /// Which releases of the channel are installed. `None` if that cannot be read.
    pub releases: Option<NodeReleaseState>,
}

/// The reply to `FreeSpace`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FreedSpace {
    /// Nothing was deleted, because a check or a download is running.
    Busy,
    /// The reserve is back, or nothing is left to delete.
    Done,
    /// The same, and the staged update is gone.
    StageDeleted,
}

/// The reply to `Describe`: the details that were gathered while a plan was staged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StagedPlanDetails {
    pub id: PlanId,
    /// The channel release that the plan installs, if any.
    #[serde(default)]
    pub release: Option<Version>,
    /// The image slot that holds the plan's system image, if it has one.
    #[serde(default)]
    pub slot: Option<ImageSlotName>,
    /// The details of each package, in the plan's order.
    pub packages: Vec<PackageDetails>,
    /// The packages that cannot be rolled back, each with its version and the reason.
    #[serde(rename = "without_way_back")]
    pub without_rollback: Vec<String>,
    /// A sentence for each path in `/etc` that is beyond the limits of saving.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped_files: Vec<String>,
    /// Obsolete kernel packages, which are removed once the update is confirmed.
    #[serde(default)]
    pub old_kernels: Vec<String>,
    /// Whether the plan's kernel gets a trial boot, or why not, as a sentence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kernel_trial: Option<String>,
    /// The disk space that the plan's packages take.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<PlanDiskSpace>,
}

/// The bytes that a staged plan takes on all file systems together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanDiskSpace {
    /// The new and the saved packages.
    pub staged: u64,
    /// An estimate of what the installation takes besides, at its peak.
    pub installation: u64,
}

/// The details of one package in a staged plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackageDetails {
    /// Binary package name, without architecture.
    pub name: String,
    /// Debian architecture.
    pub arch: String,
    /// Why the package is in the plan ([`PackageInclusionReason`](lockkeeper_core::packages::plan::PackageInclusionReason)).
    pub why: String,
    /// For a newly installed package, the packages in the plan that depend on it or recommend it.
    pub needed_by: Vec<String>,
    /// Whether the old version stays in use until the machine reboots.
    pub asks_for_reboot: bool,
    /// How the package would be rolled back, or `None` if that is not, or no longer, known.
    #[serde(rename = "way_back")]
    pub rollback: Option<PackageRollbackMethod>,
}

/// How a package would be rolled back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "by")]
pub enum PackageRollbackMethod {
    /// The rollback removes the package, because it was not installed before.
    Remove,
    /// The rollback installs the previous version as downloaded from the archive.
    Archive,
    /// The rollback installs a package that was rebuilt from the previously installed files.
    Repacked,
    /// The package cannot be rolled back.
    Missing { why: String },
}

/// One package's entry in the reply to `Changelogs`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changelog {
    /// Binary package name, without architecture.
    pub name: String,
    /// Debian architecture.
    pub arch: String,
    /// The highest urgency among the new changelog entries (`low` to `critical`).
    pub urgency: Option<String>,
    /// The changelog entries since the installed version, or `None` if no changelog is available.
    pub text: Option<String>,
}

/// The reply to `Apply` and `FinishApplyAtBoot`: how an installation ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "outcome")]
pub enum InstallReport {
    /// Every package of the plan is installed and configured.
    Applied,
    /// Nothing was changed, for example because the staged files are missing or damaged, or another
    /// package manager is running.
    Refused { reason: String },
    /// The plan is not fully installed, and the system may have been changed.
    Failed {
        /// A short error message from apt, dpkg or the transaction runner.
        reason: String,
        /// The sources of the plan's packages that have failed, which may be none. `None` if the
        /// package manager has named no package.
        #[serde(default)]
        suspects: Option<Vec<NamedVersion>>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        disturbances: Vec<Disturbance>,
    },
}

impl InstallReport {
    /// Returns a failure of which only the `reason` is known.
    #[must_use]
    pub fn failed(reason: String) -> Self {
        Self::Failed { reason, suspects: None, disturbances: Vec::new() }
    }
}

/// The reply to `Undo` and `RollBack`. Version 0.1 sends and reads only the [`RollbackReport`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackReply {
    #[serde(flatten)]
    pub report: RollbackReport,
    /// Files, users and packages that the rollback left in place, and bookkeeping errors. One
    /// sentence each.
    #[serde(default)]
    pub notes: Vec<String>,
    /// A shell glob that matches the rollback's log files.
    #[serde(default)]
    pub log: Option<String>,
    /// The packages that only go forward and have stayed, with those that they need.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub staying: BTreeSet<String>,
}

impl From<RollbackReport> for RollbackReply {
    fn from(report: RollbackReport) -> Self {
        Self { report, notes: Vec::new(), log: None, staying: BTreeSet::new() }
    }
}

/// How a rollback ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "outcome")]
pub enum RollbackReport {
    /// The rollback succeeded: the node has exactly the packages it had before the update.
    Undone,
    /// Nothing was changed, for example because no rollback was prepared, or another package
    /// manager is running.
    Impossible { reason: String },
    /// The rollback did not restore the previous state, and may have changed the system.
    Failed {
        /// How the system differs from its state before the update.
        reason: String,
    },
}

/// The reply to `Reboot` and `ApplyAtBoot`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "outcome")]
pub enum RebootReport {
    /// logind accepted the request. The reboot happens immediately or shortly after.
    Accepted,
    /// The given boot id is not the current one, so the requested reboot has already happened.
    AlreadyHappened,
    /// The plan cannot be installed during the next boot, so no reboot was started.
    NotReady { reason: String },
    /// logind or a shutdown inhibitor refused the reboot, so none was started.
    Refused(Refusal),
}

/// Why the executor would not install a plan, or would not reboot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    pub reason: String,
    /// Set if the agent treats this cause differently from others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<CycleBlockerKind>,
}

impl Refusal {
    #[must_use]
    pub fn new(kind: CycleBlockerKind, reason: String) -> Self {
        Self { reason, kind: Some(kind) }
    }

    #[must_use]
    pub fn other(reason: &impl ToString) -> Self {
        Self { reason: reason.to_string(), kind: None }
    }
}

/// The reply to `MissingImageData`: the parts of a system image that still have to be downloaded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MissingImageData {
    /// The complete image is already in an image slot.
    Nothing,
    /// The indices of the missing chunks, as half-open ranges.
    #[serde(rename = "pieces")]
    Chunks(Vec<(u32, u32)>),
}

/// The description of the current cycle that `RunHooks` passes to hooks. Its texts are only
/// informational; `plan` is the exception.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookCycleInfo {
    /// The name of the current phase ([`Phase::name`](lockkeeper_core::cycle::state::Phase::name)).
    pub phase: String,
    /// The plan that the cycle installs or rolls back, if any.
    pub plan: Option<PlanId>,
    /// A human-readable reason for the cycle.
    pub reason: String,
    /// Whether the cycle rolls back the plan at an administrator's request.
    #[serde(default)]
    pub rollback: bool,
    /// Whether the cycle installs nothing but container images.
    #[serde(default)]
    pub only_containers: bool,
    /// Whether the cycle will reboot even if the plan does not require it.
    pub reboots: bool,
    /// The step at which the cycle failed, if it did.
    pub cause: Option<FailureCause>,
    /// A human-readable description of the failure, if the cycle failed.
    pub failing: Option<String>,
}

impl HookCycleInfo {
    /// The maximum length of each text field, in characters.
    const MAX_FIELD_CHARS: usize = 4096;

    /// Truncates each text field to `MAX_FIELD_CHARS` characters.
    #[must_use]
    pub fn with_truncated_fields(self) -> Self {
        let cut = |text: String| text.chars().take(Self::MAX_FIELD_CHARS).collect();
        Self {
            phase: cut(self.phase),
            reason: cut(self.reason),
            failing: self.failing.map(cut),
            ..self
        }
    }

    /// Returns whether the cycle is in the `restoring` phase, in which the workloads have just been
    /// restarted.
    #[must_use]
    pub fn is_restoring(&self) -> bool {
        self.phase == "restoring"
    }
}

/// The reply to `RunHooks`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "outcome")]
pub enum HooksReport {
    /// All hooks have run, now or earlier, and only advisory ones have failed, if any.
    Done,
    /// A hook failed, could not be run, or timed out.
    Refused {
        /// The name of the hook that failed, and its error output.
        reason: String,
    },
}

interface! {
    name: "org.lockkeeper1.Executor", service: "org.lockkeeper1.Executor", path: "/org/lockkeeper1/Executor",
    error: Error, client: Executor, methods: ExecutorMethods, object: ExecutorObject;

    /// Refreshes the executor's private package lists, and returns the update to install.
    /// `verified` lists the versions that the canary group allows, if the node follows one. `paced`
    /// is the release that an update server offers next, if one is configured.
    fn check_for_updates as "Check"(verified: JsonOrEmpty<SoakedVersions>, paced: JsonOrEmpty<PacerResponse>) -> Json<UpdateCheckReport>;
    /// Like `Check`, but the update has only the packages named in `only`, and skips soak times.
    fn check_for_named_updates as "CheckNamed"(verified: JsonOrEmpty<SoakedVersions>, paced: JsonOrEmpty<PacerResponse>, only: Vec<&str>) -> Json<UpdateCheckReport>;
    /// Returns who waits for a cycle, the commands over SSH that are younger than `limit_secs`, and
    /// the jobs that a reboot waits for.
    fn find_callers as "Callers"(limit_secs: u64) -> Json<Callers>;
    /// Returns those jobs, if `Restore` would restart a service under them, or start one that they may have stopped.
    fn endangered_jobs() -> Json<Vec<String>>;
    /// Returns the executor's stored state about channel releases, and what else decides the node's release.
    fn channel_release_state as "Releases"() -> Json<ChannelNode>;
    /// Verifies the channel's metadata again, just before `plan` is installed. Returns the reason if the channel
    /// has withdrawn the release that the last check allowed.
    fn reread_channel(plan: &str) -> Json<Option<String>>;
    /// Returns the updates that failed on this machine and are not retried.
    fn list_denied_updates as "Denied"() -> Json<DeniedUpdates>;
    /// Allows denied updates to be tried again. The agent, not the executor, handles the plan ids
    /// in `lift`.
    fn allow_denied_updates as "Allow"(lift: Json<DenialsToLift>);
    /// Replaces the versions that checks and container updates leave out.
    fn set_quarantine as "Quarantine"(quarantine: Json<Quarantine>);
    /// Replaces the machine's copy of the windows, freezes and denied packages of its groups.
    fn set_shared_settings as "SharedSettings"(settings: Json<SharedSettings>);
    /// Stops counting the named workloads and checks as failures of this node. The names are those
    /// that `Verify` reports.
    fn excuse_workloads as "Excuse"(names: Vec<&str>);
    /// Returns the details that were gathered while `plan` was staged.
    fn describe_staged_plan as "Describe"(plan: &str) -> Json<StagedPlanDetails>;
    /// Returns the new changelog entries of `package` in a plan, or of all its packages if
    /// `package` is empty.
    fn staged_changelogs as "Changelogs"(plan: &str, package: &str) -> Json<Vec<Changelog>>;
    /// Returns the CVE ids in the new changelog entries of these `packages` of a staged plan.
    fn staged_cves as "Cves"(plan: &str, packages: Vec<&str>) -> Json<CvesByPackage>;
    /// Downloads and verifies a plan that `Check` has returned, and marks it as staged. Idempotent.
    fn stage_plan as "Stage"(plan: &str);
    /// Returns the chunks of an image plan that must be downloaded. Chunks that already exist in an
    /// image slot are copied first, which takes a while.
    fn missing_image_chunks as "Lacks"(plan: &str) -> Json<MissingImageData>;
    /// Receives an image's chunks through a pipe, in the format of `lockkeeper_chunks::wire`, and
    /// makes its image slot available.
    fn receive_image_chunks as "TakeImage"(plan: &str, pieces: zbus::OwnedFd);
    /// Pulls newer images for the running containers, as far as the configuration allows. Local
    /// tags keep pointing to the same images.
    fn pull_container_images as "PullImages"() -> Json<pull::ImagePullReport>;
    /// Like `Apply`, for a change that `PullImages` has reported. Earlier agents call this.
    fn update_containers(update: Json<Change>, cycle: Json<HookCycleInfo>) -> Json<InstallReport>;
    /// Like `Undo`, for the change of this cycle's `UpdateContainers`.
    fn roll_back_containers as "UndoContainers"() -> Json<RollbackReport>;
    /// Cancels every running or waiting `Check`, `Stage` and `PullImages`, whoever called it, and returns when they
    /// have stopped. Also waits for `MissingImageData`, and for `TakeImage`, which ends when its pipe is closed.
    fn cancel_downloads();
    /// Deletes stages and kept rollbacks, for as long as the disk has less free than the services' reserve.
    fn free_space() -> Json<FreedSpace>;
    /// Returns the progress of staging, installing or rolling back a plan.
    fn plan_progress as "Progress"(plan: &str) -> Json<Option<UpdateTaskProgress>>;
    /// Returns the maintainer script that an installation, a rollback or a repair is currently
    /// running.
    fn running_maintainer_script as "RunningScript"() -> Json<Option<MaintainerScriptSample>>;
    /// Returns why the current selection rules or the plan's release forbid installing `plan`. If
    /// `plan` is empty, returns why the image slots or the next kernel forbid a reboot. Otherwise
    /// returns the failing configuration tests of the services that the plan or reboot would stop.
    fn find_refusal(plan: &str) -> Json<Option<Refusal>>;
    /// Like `FindRefusal`, but returns only the reason.
    fn describe_refusal as "Against"(plan: &str) -> Json<Option<String>>;
    /// Reports any running package manager, and any half-installed packages.
    fn unfinished_package_work as "Unfinished"() -> Json<UnfinishedPackages>;
    /// Completes an interrupted dpkg run as far as possible, in a transient unit, and waits for the
    /// result.
    fn repair_unfinished_packages as "Repair"();
    /// Installs exactly the staged plan, or the change that `PullImages` has reported, and waits for the result. A repeated
    /// call attaches to the running installation, or returns the result of the finished one.
    fn install_plan as "Apply"(plan: &str) -> Json<InstallReport>;
    /// Like `Reboot`, but the next boot installs the staged plan offline and then reboots again.
    fn install_plan_at_boot as "ApplyAtBoot"(plan: &str, boot_id: &str) -> Json<RebootReport>;
    /// Returns the result of an installation during boot. An interrupted installation is first
    /// completed, as by `Apply`.
    fn finish_install_after_boot as "Finish"(plan: &str) -> Json<InstallReport>;
    /// Rolls back a change to exactly the versions that were installed before it.
    fn roll_back_failed_plan as "Undo"(plan: &str) -> Json<RollbackReply>;
    /// Previews `Undo`, or `RollBack` for one of `Kept`.
    fn preview_failed_rollback as "PreviewUndo"(plan: &str) -> Json<RollbackPreview>;
    /// Forgets that the rollback of `plan` has failed, or has undone only the suspects, so that
    /// the next `Undo` or `RollBack` continues it.
    fn reopen_rollback(plan: &str);
    /// Returns the confirmed changes of images and snaps that can be rolled back, oldest first.
    fn kept_changes as "Kept"() -> Json<Vec<Change>>;
    /// Previews the rollback of the last confirmed update of packages.
    fn preview_rollback() -> Json<RollbackPreview>;
    /// Like `Undo`, but for a confirmed change. Also denies its versions.
    fn roll_back_confirmed_plan as "RollBack"(plan: &str) -> Json<RollbackReply>;
    /// Returns whether the machine needs a reboot, and why.
    fn reboot_evidence() -> Json<Evidence>;
    /// Warns logged-in users that maintenance starts in `secs` seconds.
    fn warn_logged_in_users as "Announce"(secs: u64);
    /// Predicts what a reboot would do to each running workload.
    fn predict_reboot_impact as "Workloads"() -> Json<RebootOutlook>;
    /// Saves the list of running workloads to disk, replacing the previous workload record.
    fn record_workloads as "Record"();
    /// Runs the hooks that are due at a [`HookPoint`](lockkeeper_core::cycle::hook::HookPoint),
    /// each with its own timeout.
    fn run_hooks(point: &str, cycle: Json<HookCycleInfo>) -> Json<HooksReport>;
    /// Asks the administrator's programs in `gone.d` whether a machine that has stopped reporting
    /// is permanently gone. Returns an explanation if it is.
    fn ask_if_machine_is_gone as "Gone"(node: &str, name: &str, instance: &str) -> Json<Option<String>>;
    /// Lists the services that use replaced files, and what an update would do with each.
fn stale_services() -> Json<StaleUnitsReport>;
/// Restarts the services that use files replaced by `plan`.
    /// Waits for each restart, and restarts the agent last. Returns the services that are still
    /// stale.
    fn restart_stale_services as "RestartStale"(plan: &str) -> Json<StaleUnitsReport>;
    /// Starts the recorded workloads that are not running, waits for each, and returns their names.
    /// First gives systemd and the container engines `grace_secs` seconds to start them.
    fn restore_workloads as "Restore"(grace_secs: u64) -> Json<Vec<String>>;
    /// Tries again to start the workloads that were down at the last `Verify`, each with a growing
    /// back-off. Returns the names of those it started.
    fn retry_workload_restore as "RestoreAgain"() -> Json<Vec<String>>;
    /// Checks the node's health against the workload record and, unless `plan` is empty, its
    /// installed versions against the plan. With `or_undone`, a complete rollback to the previous
    /// versions also passes.
    fn verify_health_and_versions as "Verify"(plan: &str, or_undone: bool) -> Json<HealthReport>;
    /// Returns the workloads that systemd and the container engines are still starting, which a
    /// rollback or a reboot would interrupt.
    fn still_starting_workloads as "Awaited"() -> Json<Vec<StartingWorkload>>;
    /// Returns the running work, including jobs and deployments, that taking the node down now
    /// would interrupt. One sentence each.
    fn running_jobs as "AtWork"() -> Json<Vec<String>>;
    /// Returns a sentence for each required health check whose files show that it cannot be run.
    fn unrunnable_checks() -> Json<Vec<String>>;
    /// Confirms that the node is healthy with `plan` (which may be empty), and deletes the staged
    /// files and the workload record.
    fn confirm_update as "Confirm"(plan: &str);
    /// Returns the versions of the images and snaps that lockkeeper looks after.
    fn running_versions as "Running"() -> Json<Vec<NamedVersion>>;
    /// Returns which old code still runs, and what has become of the kernel's trial.
    fn review_installed as "Review"() -> Json<InstalledReview>;
    /// Returns which services of the last update have failed since. With `watches_all`, also returns
    /// all other faults that keep the machine out of service.
    fn report_service as "Service"(watches_all: bool) -> Json<ServiceReport>;
    /// Stops counting the named faults, until each has worked again.
    fn accept_faults as "AcceptFaults"(names: Vec<&str>);
    /// Restarts those of the named services that are recorded, and that may be restarted for a library.
    fn restart_services as "RestartRecorded"(names: Vec<&str>);
    /// Measures whether the workloads and checks `names` work, and which of the `versions` are installed.
    fn measure_for_retries as "RetryFacts"(names: Vec<&str>, versions: Json<Versions>) -> Json<RetryFacts>;
    /// Adds the services of a late failure to the workload record.
    fn expect_failed_services as "ExpectFailed"();
    /// Reboots through logind, if `boot_id` is still the current boot. `by_hand` marks an
    /// administrator's request, which always gets a full reboot, even if faster kinds are allowed.
    fn request_reboot as "Reboot"(boot_id: &str, by_hand: bool) -> Json<RebootReport>;
}
