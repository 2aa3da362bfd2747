//! The executor's D-Bus interface `org.lockkeeper1.Executor`: its documents and methods.
//!
//! Each document travels as one JSON text: the two programs come from one package, and a text shows
//! up readable in `busctl monitor`.

use lockkeeper_core::{
    channel::{followed, paced::Paced},
    container_images::pull,
    cycle::{progress::Progress, state::Cause, verdict::Verdict},
    images::Name,
    packages::{
        canary::Ripe,
        choice::KeptBack,
        denied::{Denials, Lift},
        plan::{Plan, PlanId},
        stalled::Script,
        unfinished::Unfinished,
    },
    reboot::stale::Report,
    workloads::{
        health::{Awaited, Evidence, HealthReport},
        outlook::Outlook,
    },
};
use semver::Version;
use serde::{Deserialize, Serialize};

use crate::{Json, JsonOrEmpty, error::Error, interface::interface, rollback::RollbackPreview};

/// Answer of `Check`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckReport {
    /// What to install; `None` when the node is up to date.
    pub plan: Option<Plan>,
    /// What has a newer version and is left as it is.
    pub kept_back: Vec<KeptBack>,
    /// Is a reboot pending already (for whatever reason)?
    pub reboot: Evidence,
    /// The rules that the packages were chosen by.
    pub choice: String,
    /// What uses files that were replaced; `None` when that could not be seen.
    #[serde(default)]
    pub stale: Option<Report>,
    /// What the release channel has for this node, where one is followed.
    #[serde(default)]
    pub release: Option<followed::Report>,
    /// What people should know of, and nothing is decided by.
    #[serde(default)]
    pub notes: Vec<Verdict>,
}

/// Answer of `Describe`: what the staging of a plan has found out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanDetails {
    /// Which plan.
    pub id: PlanId,
    /// The release of a channel that it is of.
    #[serde(default)]
    pub release: Option<Version>,
    /// The slot that its system lies in.
    #[serde(default)]
    pub slot: Option<Name>,
    /// Each of its packages, in its order.
    pub packages: Vec<PackageDetails>,
    /// Those cannot roll back: package, version and why.
    pub without_way_back: Vec<String>,
    /// Packages of kernels that nobody needs, which are removed once it is confirmed.
    #[serde(default)]
    pub old_kernels: Vec<String>,
}

/// What is known of a package of a staged plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackageDetails {
    /// Binary package name, without architecture.
    pub name: String,
    /// Debian architecture.
    pub arch: String,
    /// Why it is in the plan ([`Why::word`](lockkeeper_core::packages::plan::Why::word)).
    pub why: String,
    /// What in the plan needs or recommends it, if it was not installed.
    pub needed_by: Vec<String>,
    /// What it replaces is in use until a reboot.
    pub asks_for_reboot: bool,
    /// How it would be rolled back; `None` when that is not known (any more).
    pub way_back: Option<Back>,
}

/// How a package would be rolled back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "by")]
pub enum Back {
    /// It is removed: it was not there.
    Remove,
    /// The archive's own package.
    Archive,
    /// A package made of what was installed.
    Repacked,
    /// There is no way.
    Missing {
        /// Why not.
        why: String,
    },
}

/// An answer of `Changelogs`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changelog {
    /// Binary package name, without architecture.
    pub name: String,
    /// Debian architecture.
    pub arch: String,
    /// The most urgent of its entries (`low` to `critical`).
    pub urgency: Option<String>,
    /// What is new since the version installed; `None` when nobody has it.
    pub text: Option<String>,
}

/// Answer of `Apply`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "outcome")]
pub enum ApplyReport {
    /// Every package of the plan is installed and configured.
    Applied,
    /// Nothing was changed: the stage is gone or damaged, another package manager is at work, …
    Refused {
        /// Why.
        reason: String,
    },
    /// The system was, or may have been, changed, and the plan is not fully installed.
    Failed {
        /// What apt, dpkg or the transaction runner said, short.
        reason: String,
        /// Packages have failed by themselves, and are left out from now on: the machine is not to blame,
        /// nor are all others.
        #[serde(default)]
        alone: bool,
    },
}

/// Answer of `Undo`. Version 0.1 sends and reads only the [`UndoReport`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoAnswer {
    /// How the rollback ended.
    #[serde(flatten)]
    pub report: UndoReport,
    /// Files, users and packages that the rollback left in place, and bookkeeping errors: a sentence each.
    #[serde(default)]
    pub notes: Vec<String>,
    /// The rollback's log, as a shell pattern.
    #[serde(default)]
    pub log: Option<String>,
}

impl From<UndoReport> for UndoAnswer {
    fn from(report: UndoReport) -> Self {
        Self { report, notes: Vec::new(), log: None }
    }
}

/// How a rollback ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "outcome")]
pub enum UndoReport {
    /// The node has exactly the packages it had before.
    Undone,
    /// Nothing was changed: there is no rollback, another package manager is at work, …
    Impossible {
        /// Why.
        reason: String,
    },
    /// The system was, or may have been, changed, and is not as it was before.
    Failed {
        /// What is not.
        reason: String,
    },
}

/// Answer of `Reboot`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "outcome")]
pub enum RebootReport {
    /// logind took the request: the reboot happens now or a little later.
    Accepted,
    /// The boot id given is not the running one: that reboot has happened already.
    AlreadyHappened,
    /// What the next boot was to install cannot be installed; no reboot is under way.
    NotReady {
        /// Why.
        reason: String,
    },
    /// logind or an inhibitor said no: no reboot is under way.
    Refused {
        /// By whom and why.
        reason: String,
    },
}

/// Answer of `Lacks`: what of an image must be fetched.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Lacks {
    /// It is in a slot already.
    Nothing,
    /// The numbers of its pieces, in runs without their ends.
    Pieces(Vec<(u32, u32)>),
}

/// The cycle, as hooks are told of it: argument of `RunHooks`. Words for people, but for the plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cycle {
    /// [`Phase::word`](lockkeeper_core::cycle::state::Phase::word)
    pub phase: String,
    /// The plan it is about, if it is about one.
    pub plan: Option<PlanId>,
    /// Why.
    pub reason: String,
    /// The plan is rolled back on an administrator's request.
    #[serde(default)]
    pub rollback: bool,
    /// It is to reboot, whatever comes of the plan.
    pub reboots: bool,
    /// What failed, if something did.
    pub cause: Option<Cause>,
    /// That in words.
    pub failing: Option<String>,
}

impl Cycle {
    /// Longest text of a field.
    const LONGEST: usize = 4096;

    /// The same with its texts cut to a length that nobody minds.
    #[must_use]
    pub fn bounded(self) -> Self {
        let cut = |text: String| text.chars().take(Self::LONGEST).collect();
        Self {
            phase: cut(self.phase),
            reason: cut(self.reason),
            failing: self.failing.map(cut),
            ..self
        }
    }

    /// Whether what ran before has just been started again.
    #[must_use]
    pub fn restores(&self) -> bool {
        self.phase == "restoring"
    }
}

/// Answer of `RunHooks`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "outcome")]
pub enum HooksReport {
    /// All have run, or have run before, and none that has a say has failed.
    Done,
    /// One said no, could not be run, or took too long.
    Refused {
        /// Which, and what it said.
        reason: String,
    },
}

interface! {
    name: "org.lockkeeper1.Executor", service: "org.lockkeeper1.Executor", path: "/org/lockkeeper1/Executor",
    error: Error, client: Executor, methods: ExecutorMethods, object: ExecutorObject;

    /// Refreshes private package lists and says what to install. `verified`: what the canary group allows, if one
    /// is followed. `paced`: what a server lets this node have next, if one is asked.
    fn check(verified: JsonOrEmpty<Ripe>, paced: JsonOrEmpty<Paced>) -> Json<CheckReport>;
    /// What is remembered of releases.
    fn releases() -> Json<followed::Memory>;
    /// What failed here and is not tried again.
    fn denied() -> Json<Denials>;
    /// Lets it be tried again. The plans in `lift` are the agent's.
    fn allow(lift: Json<Lift>);
    /// Does not hold it against the node any more that these are missing or failing: names as `Verify` has
    /// them.
    fn excuse(names: Vec<&str>);
    /// What the staging of a plan has found out.
    fn describe(plan: &str) -> Json<PlanDetails>;
    /// What is new in a package of a plan (empty: in all of them).
    fn changelogs(plan: &str, package: &str) -> Json<Vec<Changelog>>;
    /// Downloads, verifies and publishes the stage of a plan that `Check` has answered. Idempotent.
    fn stage(plan: &str);
    /// What must be fetched for a plan that is an image. What the slots have of it is copied, which takes a while.
    fn lacks(plan: &str) -> Json<Lacks>;
    /// Takes in the pieces of an image through a pipe, in the format of `lockkeeper_pieces::wire`, and publishes
    /// its slot.
    fn take_image(plan: &str, pieces: zbus::OwnedFd);
    /// Pulls the images that running containers name, as far as the configuration says so. What the names stand
    /// for does not change.
    fn pull_images() -> Json<pull::Report>;
    /// Cancels every running or waiting `Check`, `Stage` and `PullImages`, whoever called it, and returns when they
    /// have stopped. Also waits for `Lacks`, and for `TakeImage`, which ends when its pipe is closed.
    fn cancel_downloads();
    /// How far work on a plan has come.
    fn progress(plan: &str) -> Json<Option<Progress>>;
    /// The maintainer script that an installation, a rollback or a repair runs now.
    fn running_script() -> Json<Option<Script>>;
    /// What the rules in force, or its release, have against beginning a plan, or else (`plan` is empty) what
    /// slots have against a reboot: a sentence.
    fn against(plan: &str) -> Json<Option<String>>;
    /// Who installs packages now, and what was left half done.
    fn unfinished() -> Json<Unfinished>;
    /// Finishes what dpkg was cut off in, as far as it goes, in a transient unit, and waits for it.
    fn repair();
    /// Installs exactly a staged plan in a transient unit and waits for it; attaches to it when it
    /// runs already; answers again when it has ended.
    fn apply(plan: &str) -> Json<ApplyReport>;
    /// As `Reboot`, into a boot that installs exactly a staged plan and then reboots.
    fn apply_at_boot(plan: &str, boot_id: &str) -> Json<RebootReport>;
    /// What has come of a plan that a boot was to install; what was cut off there is finished as by `Apply`.
    fn finish(plan: &str) -> Json<ApplyReport>;
    /// Goes back from a plan to exactly what was installed before, in a transient unit, as `Apply` does.
    fn undo(plan: &str) -> Json<UndoAnswer>;
    /// Previews the rollback of the last confirmed update.
    fn preview_rollback() -> Json<RollbackPreview>;
    /// As `Undo`, for the last confirmed update. Its versions are denied.
    fn roll_back(plan: &str) -> Json<UndoAnswer>;
    /// Is a reboot needed?
    fn reboot_evidence() -> Json<Evidence>;
    /// Tells whoever is logged in that the machine is about to be disturbed, in so many seconds.
    fn announce(secs: u64);
    /// What becomes of everything that runs in a reboot.
    fn workloads() -> Json<Outlook>;
    /// Writes down durably what is running; replaces the last record.
    fn record();
    /// Runs the hooks of a [`Point`](lockkeeper_core::cycle::hook::Point), as far as they are due, each within
    /// its limit.
    fn run_hooks(point: &str, cycle: Json<Cycle>) -> Json<HooksReport>;
    /// Whether the admin's programs in `gone.d` know that a machine that is not heard is gone for good: a sentence.
    fn gone(node: &str, name: &str, instance: &str) -> Json<Option<String>>;
    /// After an update without a reboot: restarts the services that use files which `plan` has
    /// replaced, and waits for each, the agent last. Answers with what is left.
    fn restart_stale(plan: &str) -> Json<Report>;
    /// Starts what the record has and what does not run, waiting for each; answers with the names
    /// it started. `grace_secs`: how long to let systemd and the engines do it.
    fn restore(grace_secs: u64) -> Json<Vec<String>>;
    /// Starts once more what was down at the last `Verify`, each after a pause that grows; answers with the
    /// names it started.
    fn restore_again() -> Json<Vec<String>>;
    /// Compares the node with the record (and `plan`, when not empty, with the installed versions;
    /// `or_undone`: it is well, too, when all its packages are what they were before).
    fn verify(plan: &str, or_undone: bool) -> Json<HealthReport>;
    /// What systemd and the container engines still wait for, which an undo or a reboot would interrupt.
    fn awaited() -> Json<Vec<Awaited>>;
    /// What is at work and would be cut off if the node were disturbed now, jobs and deployments too: sentences.
    fn at_work() -> Json<Vec<String>>;
    /// The node is good on `plan` (may be empty): forget the stage and the record.
    fn confirm(plan: &str);
    /// Reboots through logind, if `boot_id` is still the running boot. `by_hand`: somebody asks for it, so it is
    /// a full one whatever is allowed.
    fn reboot(boot_id: &str, by_hand: bool) -> Json<RebootReport>;
}
