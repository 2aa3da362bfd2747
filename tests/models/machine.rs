//! The true state of one simulated machine, which may differ from what its agent believes. The
//! simulation in `crate::world` executes local effects on it.

use lockkeeper_core::{
    cycle::{effect::Effect, event::Outcome},
    packages::plan::{Plan, PlanId},
    reboot::reboot_kind,
    time::BootId,
    workloads::health::{Evidence, HealthReport},
};
use support::builders;

/// An update plan, with the consequences of installing it.
#[derive(Clone, Debug)]
pub struct Release {
    pub plan: Plan,
    /// Installing this release makes a reboot necessary.
    pub reboots: bool,
    /// A node that runs this release fails its health checks.
    pub bad: bool,
}

/// Builds the package release with the given version. Versions start at 1.
pub fn release(version: u32, reboots: bool, bad: bool) -> Release {
    Release { plan: builders::plan(version), reboots, bad }
}

/// Builds the system image release with the given version. Versions start at 1.
pub fn image(version: u32, bad: bool) -> Release {
    Release { plan: builders::image(version), reboots: false, bad }
}

/// A download that holds the executor's lock. It continues when the agent drops its call or
/// crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Download {
    /// An update check is refreshing the package lists.
    Lists,
    /// The release with this version is being staged.
    Release(u32),
}

/// The true state of one machine. Releases are identified by their version numbers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Machine {
    /// The number of the current boot.
    pub boot: u32,
    /// The number of soft reboots since the kernel booted.
    pub soft: u32,
    /// `CLOCK_BOOTTIME`, in milliseconds.
    pub mono: u64,
    /// The version that is completely installed.
    pub installed: u32,
    /// The newest version that was staged. Staging deletes older staged releases.
    pub staged: u32,
    /// A download that the agent no longer waits for.
    pub download: Option<Download>,
    /// The version that the running apply unit installs. The unit survives a crash of the agent.
    pub unit: Option<u32>,
    /// The version that is scheduled for installation during the next boot.
    pub ordered: Option<u32>,
    /// The current boot only installs an update: no agent runs, and the machine reboots when the
    /// apply unit ends.
    pub updating: bool,
    /// The machine runs an unconfirmed image on trial. Any reboot falls back to the previous image.
    pub trying: bool,
    /// The current image was rolled back, which takes effect with the next boot.
    pub given_up: bool,
    /// A reboot has fallen back from the trial image to the previous image.
    pub fell_back: bool,
    /// A power cut interrupted the apply or rollback unit. The transaction can be resumed.
    pub cut_short: bool,
    /// The apply unit failed, and every later request to apply returns that failure.
    pub unit_failed: bool,
    /// The rollback unit is running. It survives a crash of the agent.
    pub undoing: bool,
    /// The rollback unit failed, and every later request to roll back returns that failure.
    pub undo_failed: bool,
    /// The rollback succeeded, and the machine is as it was before the last installation.
    pub rolled_back: bool,
    /// The version that was installed before the last installation.
    pub previous: u32,
    /// The installation of a bad release was started on this machine.
    pub tried_bad: bool,
    /// The running software differs from the installed software.
    pub needs_reboot: bool,
    /// A reboot request was accepted. The reboot happens eventually, regardless of what the agent
    /// does meanwhile.
    pub reboot_pending: bool,
    /// The workload was recorded, so after a boot it stays stopped until lockkeeper restores it.
    pub record: bool,
    pub up: bool,
    /// A health check is failing temporarily.
    pub sick: bool,
    /// An admin has fixed the problem that a bad release caused.
    pub fixed: bool,
    /// lockkeeper has disrupted the machine and has not verified it as healthy since.
    pub down: bool,
    /// The node is published as draining.
    pub draining: bool,
    /// The drain hooks have run, at least in part, and the undrain hooks have not run since.
    pub drained: bool,
    /// An admin took away the node's lock slot. The lock invariants exempt the node until it
    /// releases the slot that it believes it holds.
    pub forced: bool,
    /// An admin requested a reboot that the agent has not performed yet.
    pub asked: bool,
    /// An admin requested a reboot, and the machine has not booted since for any reason.
    pub wish: bool,
}

impl Machine {
    /// Creates a healthy machine that runs release 0.
    pub fn new() -> Self {
        Self {
            boot: 1,
            soft: 0,
            mono: 0,
            installed: 0,
            staged: 0,
            download: None,
            unit: None,
            ordered: None,
            updating: false,
            trying: false,
            given_up: false,
            fell_back: false,
            cut_short: false,
            unit_failed: false,
            undoing: false,
            undo_failed: false,
            rolled_back: false,
            previous: 0,
            tried_bad: false,
            needs_reboot: false,
            reboot_pending: false,
            record: false,
            up: true,
            sick: false,
            fixed: false,
            down: false,
            draining: false,
            drained: false,
            forced: false,
            asked: false,
            wish: false,
        }
    }

    /// Returns the reasons why the machine fails verification, given the plan that should be
    /// installed.
    pub fn failing(&self, releases: &[Release], plan: Option<&PlanId>) -> Vec<String> {
        let on_bad = version_installed(releases, self.installed).is_some_and(|r| r.bad);
        let wrong = [
            (
                "the installation is not complete",
                self.busy() || self.cut_short || self.unit_failed || self.undo_failed,
            ),
            ("the system from before does not run yet", self.given_up),
            ("the workload does not run", !self.up),
            ("something is not healthy", self.sick || (on_bad && !self.fixed)),
            (
                "the plan is not installed",
                plan.is_some_and(|id| self.installed < version(releases, id) && !self.rolled_back),
            ),
        ];
        wrong.iter().filter(|(_, wrong)| *wrong).map(|(what, _)| (*what).to_owned()).collect()
    }

    /// Returns whether the machine needs a reboot.
    pub fn evidence(&self) -> Evidence {
        if self.needs_reboot {
            Evidence::Yes { reasons: vec![format!("release {} wants it", self.installed)] }
        } else {
            Evidence::No
        }
    }

    /// Records that the agent dropped its call for `effect`, whose download keeps running. If
    /// several downloads are abandoned, only the one that deletes the most staged releases is
    /// modelled.
    pub fn abandon(&mut self, releases: &[Release], effect: &Effect) {
        let download = match effect {
            Effect::Check => Download::Lists,
            Effect::Stage(plan) => Download::Release(version(releases, plan)),
            _ => return,
        };
        self.download = self.download.max(Some(download));
    }

    /// Completes the abandoned download. Returns false if there is none.
    pub fn end_download(&mut self) -> bool {
        if let Some(Download::Release(version)) = self.download {
            self.staged = version;
        }
        self.download.take().is_some()
    }

    /// Returns whether a later download has deleted the staged files of `plan`.
    pub fn has_deleted(&self, releases: &[Release], plan: Option<&PlanId>) -> bool {
        self.staged > 0 && plan.is_some_and(|plan| version(releases, plan) < self.staged)
    }

    /// Returns whether the apply unit or the rollback unit is running.
    pub fn busy(&self) -> bool {
        self.unit.is_some() || self.undoing
    }

    /// Starts the next boot, after a reboot or a power cut.
    pub fn boots(&mut self, releases: &[Release]) {
        (self.boot, self.soft) = (self.boot + 1, 0);
        self.mono = 10_000;
        self.download = None;
        self.cut_short |= self.unit.take().is_some() | std::mem::take(&mut self.undoing);
        self.needs_reboot = false;
        self.reboot_pending = false;
        self.up = !self.record;
        self.wish = false;
        self.updating = false;
        self.given_up = false;
        if std::mem::take(&mut self.trying) {
            (self.installed, self.fell_back) = (self.previous, true);
        }
        match self.ordered.take() {
            Some(version) if is_image(releases, version) => {
                self.begin(releases, version);
                self.unit = None;
                (self.trying, self.fell_back, self.installed) = (true, false, version);
            }
            Some(version) => {
                self.updating = true;
                self.begin(releases, version);
            }
            None => {}
        }
    }

    /// Restarts userspace. The kernel, its clock and all state that only a full reboot resets are
    /// kept.
    pub fn boots_softly(&mut self, helped: bool) {
        self.soft += 1;
        self.download = None;
        self.needs_reboot &= !helped;
        self.reboot_pending = false;
        self.up = !self.record;
    }

    pub fn boot_id(&self) -> BootId {
        reboot_kind::boot(&builders::boot(self.boot).0, self.soft.into())
    }

    /// Ends the running apply or rollback unit. Returns true if the machine reboots afterwards.
    pub fn unit_ends(&mut self, releases: &[Release], well: bool) -> bool {
        self.end_unit(releases, well);
        std::mem::take(&mut self.updating)
    }

    fn end_unit(&mut self, releases: &[Release], well: bool) {
        if std::mem::take(&mut self.undoing) {
            return self.undo_ends(releases, well);
        }
        let Some(version) = self.unit.take() else { return };
        if well {
            self.previous = std::mem::replace(&mut self.installed, version);
            self.cut_short = false;
            self.needs_reboot |= version_installed(releases, version).is_some_and(|r| r.reboots);
        } else {
            self.unit_failed = true;
        }
    }

    fn undo_ends(&mut self, releases: &[Release], well: bool) {
        if !well {
            self.undo_failed = true;
            return;
        }
        let left = std::mem::replace(&mut self.installed, self.previous);
        self.needs_reboot |= version_installed(releases, left).is_some_and(|r| r.reboots);
        (self.cut_short, self.unit_failed, self.rolled_back) = (false, false, true);
    }

    /// Simulates an admin who repairs the machine manually.
    pub fn fix(&mut self, releases: &[Release], plan: Option<&PlanId>) {
        if let Some(id) = plan {
            self.installed = self.installed.max(version(releases, id));
        }
        (self.trying, self.given_up, self.fell_back) = (false, false, false);
        self.cut_short = false;
        self.unit_failed = false;
        self.undo_failed = false;
        self.sick = false;
        self.up = true;
        self.fixed = true;
    }

    /// Executes an effect that involves only this machine, without faults. Returns `None` if the
    /// effect has not finished yet or is not a local one.
    pub fn carry_out(&mut self, releases: &[Release], effect: &Effect) -> Option<Outcome> {
        match effect {
            Effect::Stage(plan) => {
                self.staged = version(releases, plan);
                Some(Outcome::Staged)
            }
            Effect::Drain => {
                self.draining = true;
                self.drained = true;
                Some(Outcome::Drained)
            }
            Effect::Record => {
                self.record = true;
                Some(Outcome::Recorded)
            }
            Effect::Apply(plan) => self.apply(releases, version(releases, plan)),
            Effect::Undo(plan) if is_image(releases, version(releases, plan)) => {
                Some(self.give_up(version(releases, plan)))
            }
            Effect::Undo(_) => self.undo(),
            Effect::ReadEvidence | Effect::Repair => Some(Outcome::EvidenceRead(self.evidence())),
            Effect::Reboot(boot) if *boot == self.boot_id() => {
                self.reboot_pending = true;
                Some(Outcome::RebootAccepted)
            }
            Effect::ApplyAtBoot { boot, plan } if *boot == self.boot_id() => {
                self.ordered = Some(version(releases, plan));
                self.reboot_pending = true;
                Some(Outcome::RebootAccepted)
            }
            Effect::Reboot(_) | Effect::ApplyAtBoot { .. } => {
                Some(Outcome::Failed("that boot is over".to_owned()))
            }
            Effect::Finish(plan) if is_image(releases, version(releases, plan)) => {
                Some(self.what_came_of(version(releases, plan)))
            }
            Effect::Finish(plan) => self.finish(releases, version(releases, plan)),
            Effect::Restore => {
                self.up = true;
                Some(Outcome::Restored(Vec::new()))
            }
            Effect::Verify(plan) => {
                let failing = self.failing(releases, plan.as_ref());
                self.down &= !failing.is_empty();
                Some(Outcome::Verified(HealthReport { failing, ..HealthReport::default() }))
            }
            Effect::Confirm(_) => {
                self.record = false;
                self.trying &= self.given_up;
                Some(Outcome::Confirmed)
            }
            Effect::Undrain => {
                self.drained = false;
                Some(Outcome::Undrained)
            }
            Effect::Check
            | Effect::Probe
            | Effect::Preflight
            | Effect::AcquireSlot { .. }
            | Effect::LeaveQueue
            | Effect::Release
            | Effect::Halt(_) => None,
        }
    }

    fn apply(&mut self, releases: &[Release], version: u32) -> Option<Outcome> {
        if self.installed >= version {
            return Some(Outcome::Applied);
        }
        if self.unit_failed {
            return Some(Outcome::ApplyFailed("dpkg failed".to_owned()));
        }
        self.begin(releases, version);
        None
    }

    fn begin(&mut self, releases: &[Release], version: u32) {
        self.unit = Some(version);
        self.previous = self.installed;
        self.rolled_back = false;
        self.tried_bad |= version_installed(releases, version).is_some_and(|r| r.bad);
        self.down = true;
    }

    /// Completes an installation that began during a boot. Never starts a new installation.
    fn finish(&mut self, releases: &[Release], version: u32) -> Option<Outcome> {
        let begun = self.installed >= version || self.unit_failed || self.cut_short;
        if begun || self.busy() {
            return self.apply(releases, version);
        }
        Some(Outcome::ApplyRefused("it was never ordered".to_owned()))
    }

    /// Returns the result of booting into the trial image with this version.
    fn what_came_of(&self, version: u32) -> Outcome {
        if self.installed >= version {
            Outcome::Applied
        } else if self.fell_back {
            Outcome::ApplyFailed("it was left".to_owned())
        } else {
            Outcome::ApplyRefused("it was never ordered".to_owned())
        }
    }

    /// Rolls back an image, so that the next boot starts the previous one.
    fn give_up(&mut self, version: u32) -> Outcome {
        if self.installed >= version && !self.given_up {
            (self.given_up, self.trying, self.needs_reboot) = (true, true, true);
        }
        self.rolled_back = true;
        Outcome::Undone { notes: None }
    }

    fn undo(&mut self) -> Option<Outcome> {
        if self.rolled_back {
            return Some(Outcome::Undone { notes: None });
        }
        if self.undo_failed {
            return Some(Outcome::UndoFailed("dpkg failed".to_owned()));
        }
        self.undoing = true;
        self.down = true;
        None
    }
}

/// Returns the version of the release that has this plan id.
pub fn version(releases: &[Release], id: &PlanId) -> u32 {
    let at = releases.iter().position(|release| release.plan.id == *id).unwrap();
    u32::try_from(at + 1).unwrap()
}

fn is_image(releases: &[Release], version: u32) -> bool {
    version_installed(releases, version).is_some_and(|release| release.plan.image.is_some())
}

/// Returns the release with this version, or `None` for version 0.
pub fn version_installed(releases: &[Release], version: u32) -> Option<&Release> {
    releases.get(usize::try_from(version).unwrap().checked_sub(1)?)
}
