//! The conditions that an agent reports. docs/verdicts.md is generated from this table.
//!
//! A row has the code, the level, the label, and the columns that differ from [`Condition::new`]. The kind of
//! its problem follows the name, unless it is `Blocked`.

use crate::{
    condition::{
        Claim::{Counted, Patched, UpToDate},
        Condition, Level,
        Subject::Channel,
        Work::{Cycle, Reboot, Updates},
    },
    problems::ProblemKind,
};

macro_rules! verdict_codes {
    ($($(#[$doc:meta])* $word:ident $(: $kind:ident)? = $code:literal, $level:ident, $label:literal
        $(, $column:ident($($value:expr),*))*;)*) => {
        /// The stable code of a verdict.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum VerdictCode {
            $($(#[$doc])* $word,)*
        }

        impl VerdictCode {
            /// All verdict codes.
            pub const ALL: &[Self] = &[$(Self::$word),*];

            /// Returns `None` for an unknown code, which comes from a newer version of lockkeeper.
            #[must_use]
            pub fn parse(code: &str) -> Option<Self> {
                match code { $($code => Some(Self::$word),)* _ => None }
            }

            /// Returns the code as it appears in output, such as `window-closed`.
            #[must_use]
            pub const fn code(self) -> &'static str {
                match self { $(Self::$word => $code,)* }
            }

            #[must_use]
            pub const fn condition(self) -> Condition {
                match self { $(Self::$word => Condition::new(Level::$level, $label)$(.$column($($value),*))*,)* }
            }

            #[must_use]
            pub const fn problem_kind(self) -> ProblemKind {
                match self { $($(Self::$word => ProblemKind::$kind,)?)* _ => ProblemKind::Blocked }
            }
        }
    };
}

verdict_codes! {
    // # Nothing disturbs the machine

    /// lockkeeper has not checked for updates since its installation. The first check comes a few
    /// minutes after the agent's start.
    NotChecked = "not-checked", Normal, "not checked";
    /// lockkeeper is checking for updates.
    Checking = "checking", Normal, "checking";
    /// The same, for more than five minutes. It is stopped after half an hour at the latest, and
    /// tried again.
    CheckSlow = "check-slow", Warning, "the check is slow", not(&[Counted]),
        ends("the check is stopped after half an hour, and tried again");
    /// An update is being downloaded and verified.
    Staging = "staging", Normal, "downloading";
    /// At the last check, there was nothing to install and no reboot was pending.
    UpToDate = "up-to-date", Normal, "up to date";
    /// The staged update was chosen by rules (`[packages]`, `[canary]`) that are no longer in
    /// effect, or not yet: after you change configuration files, run `systemctl reload
    /// lockkeeperd`. The update is not installed; the next check replaces it.
    RulesChanged = "rules-changed", Normal, "rules changed";
    /// There is something to do, and it may begin now: the machine is about to queue for a slot.
    Ready = "ready", Normal, "waiting for its turn";
    /// The last check failed. It is retried after 20 s; the delay then doubles, up to six times
    /// `check.interval` and at most four hours. `rebootctl check` checks at once.
    CheckFailed = "check-failed", Lapse, "the check for updates fails", not(&[Counted]);
    /// An update could not be downloaded or verified. The next check tries again.
    StageFailed = "stage-failed", Transient, "the download fails", holding(Cycle);
    /// The connection is metered, or NetworkManager does not respond, and `download.on_metered` is
    /// `"wait"`. So nothing is checked or staged. lockkeeper retries every five minutes, or every
    /// `check.interval` if that is less.
    Metered = "metered", Transient, "on a metered connection", not(&[Counted]),
        run("Use another connection, or change download.on_metered. To apply that", "systemctl reload lockkeeperd"),
        holding(Cycle);
    /// The available update failed on this machine before. To try it again, run `rebootctl allow` with
    /// the plan's first digits.
    Denied = "denied", Stuck, "its update has failed",
        run("To see how to try it again", "rebootctl explain"), holding(Cycle);
    /// An update is kept back, because its version is in the [quarantine](quarantine.md).
    /// Everything else is installed. The text says who has put it there, why, and how to lift that.
    Quarantined: Quarantined = "quarantined", Notice, "skipping a bad version",
        ends("a newer version is installed when it appears");
    /// A service that the last update has changed has [failed
    /// since](health.md#after-the-slot-is-released). Unless it is about to be rolled back, repair it, or
    /// run `rebootctl rollback`. Other packages wait meanwhile.
    FailedLater: FailedLater = "failed-later", Urgent, "failed after an update";
    /// A probe fails, or a service or container that was running has failed, so this machine is [out of
    /// service](lock.md#machines-that-are-out-of-service). Repair it, or run `rebootctl accept`.
    OutOfService = "out-of-service", Stuck, "out of service", not(&[UpToDate]),
        run("Repair that. To go on although it stays so", "rebootctl accept");
    /// An administrator has [rolled back](rollback.md#rolling-back-an-update-later) an update. Its
    /// versions are left out until `rebootctl allow`; newer ones are installed as usual.
    RolledBack = "rolled-back", Normal, "rolled back";
    /// A requested rollback had become impossible when its turn came, and nothing was changed. The
    /// text says why. It is shown until the next update or `rebootctl cancel`.
    RollbackRefused = "rollback-refused", Warning, "rollback refused",
        run("To dismiss this", "rebootctl cancel");
    /// An update needs you, and the text says why: it [converts data](data.md), a hook or dpkg has
    /// refused it, [container images](container-images.md) or [snaps](snaps.md) cannot be
    /// installed, no [canary](canaries.md) has the package, a service is starting without a time
    /// limit, the machine has lost its `strategy`, or the version failed here before lockkeeper 0.3.
    UpdateWaits = "update-waits", Stuck, "an update needs you", holding(Updates);
    /// The agent cannot write its state. The machine stays as it is, and nothing begins until there
    /// is space.
    DiskFull = "disk-full", Stuck, "disk full", not(&[Counted]),
        run("Once there is room", "rebootctl check"), holding(Cycle);
    /// A newer version exists, but the group in `canary.follow` has not verified it, it has not
    /// passed `canary.soak`, or that group is halted. `rebootctl plan` lists all such packages.
    CanaryWaits = "canary-waits", Normal, "waiting for the canaries";
    /// A package source [is broken](installing.md#faults-during-an-update): it does not respond, or
    /// cannot be trusted. Updates from the other sources are installed. The text names the file and
    /// apt's reason.
    SourceSilent = "source-silent", Gap, "a package source is broken", not(&[UpToDate, Counted]);
    /// This machine has [no source of security fixes](packages.md#a-source-of-security-fixes), so it is
    /// not known to be patched. The text names what is missing, or the mirror that is out of date.
    NoSecuritySource = "no-security-source", Risk, "no source of security fixes",
        not(&[UpToDate, Counted]);
    /// No machine of the group in `canary.follow` reports, so no new version will be verified. The
    /// canaries are gone, or the name is wrong.
    CanarySilent = "canary-silent", Warning, "no canary reports",
        run("Start a canary, or correct canary.follow. To apply that", "systemctl reload lockkeeperd"),
        holding(Updates);
    /// An update [does not fit on the disk](small-servers.md#batches), or not even a check does. The
    /// updates that fit are installed. The text says on which file system, and how much must be free.
    NoRoom = "no-room", Stuck, "no room for an update",
        run("Once there is room", "rebootctl check"), holding(Updates);
    /// Packages of the staged update [cannot be rolled back](rollback.md#a-package-cannot-be-saved),
    /// for example because the disk has no room to save them. It is installed anyway.
    NoRollback = "no-rollback", Warning, "no rollback",
        run("To see the packages, and why", "rebootctl plan");
    /// An update is younger than its [minimum age](urgent.md#a-minimum-age), or the last
    /// [batch](small-servers.md#batches) is younger than an hour.
    AgeWaits = "age-waits", Normal, "waiting for a minimum age";
    /// Nothing will be installed, but a security update is available: your rules or a canary keep
    /// it back. Or it is installed, and a service still [runs the old code](audit.md#what-fixed-means).
    SecurityPending = "security-pending", Normal, "security pending";
    /// The machine cannot [report to its fleet](audit.md#looking-before-updating). Its updates go
    /// on.
    ReportFailed = "report-failed", Warning, "cannot report to the fleet";
    /// A security update is kept back: it is on hold or pinned, would remove another package, or
    /// has an unavailable dependency. The text says which and why.
    SecurityWaits: SecurityKeptBack = "security-waits", Risk, "security updates kept back",
        run("To see what keeps them back", "rebootctl plan"), holding(Updates);
    /// dpkg was interrupted, or a package's script fails. The text names the packages, and the
    /// command to run. Updates complete them first, if possible; other reboots wait. Packages that
    /// were already broken at the last boot block nothing, unless they are kernels.
    PackagesBroken = "packages-broken", Warning, "packages broken",
        run("Repair what the script reports. To complete the packages", "dpkg --configure -a; apt-get --fix-broken install"),
        holding(Cycle);
    /// This machine is being upgraded to another distribution release, or its sources name one.
    /// Nothing of that release is installed until you run `rebootctl allow` with its codename, to
    /// confirm that the upgrade is complete. See
    /// [packages](packages.md#an-upgrade-to-the-next-release).
    NewRelease = "new-release", Stuck, "a release upgrade is under way",
        not(&[UpToDate, Counted]), holding(Updates);
    /// A reboot is needed, and waits for [its own times](reboots.md#when-the-machine-reboots), for
    /// you, or for the end of [Livepatch](kernels.md#livepatch)'s cover.
    RebootPending = "reboot-pending", Note, "reboot pending",
        run("To reboot in its turn, with health checks", "rebootctl reboot --now");
    /// A reboot has been pending for longer than `reboot.overdue_after`. Run `rebootctl reboot`.
    RebootOverdue = "reboot-overdue", Stuck, "reboot overdue", following(),
        run("To reboot in its turn, with health checks", "rebootctl reboot --now"), holding(Reboot);
    /// lockkeeper cannot tell whether a reboot is needed, so it does not reboot.
    RebootUnknown = "reboot-unknown", Stuck, "unknown whether to reboot", not(&[Patched]);
    /// The machine was rebooted for these reasons, but they are still there. There is no second
    /// reboot for the same reasons, or some of them.
    RebootDidNotHelp = "reboot-did-not-help", Normal, "reboot did not help";

    // # In addition to the others

    /// These services use files that were replaced, or have a configuration file newer than their process.
    /// They are restarted with the next update. See [restarts](restarts.md).
    StaleRestart = "stale-restart", Normal, "stale restart";
    /// These services use files that were replaced, and cannot be restarted. So they are a reason
    /// for a reboot.
    StaleReboot = "stale-reboot", Normal, "stale reboot";
    /// These processes use replaced files, but lockkeeper leaves them alone. The text says why.
    StaleLeft = "stale-left", Normal, "stale left";
    /// A running service [would not start again](restarts.md#configuration-tests); the text quotes
    /// its configuration test. It is not restarted, and its updates and all reboots wait. Fix the
    /// configuration, or add `config UNIT` to `verify.ignore`.
    ConfigTestFailed = "config-test-failed", Stuck, "config test failed", holding(Cycle);
    /// The next kernel [would not boot](kernels.md#checks-before-the-reboot), so reboots wait. The
    /// text says what it lacks, or who has quarantined it.
    KernelNotReady = "kernel-not-ready", Stuck, "kernel not ready", not(&[UpToDate]),
        holding(Cycle);
    /// The boot loader is [pinned](kernels.md#the-pin) to the running kernel until lockkeeper has
    /// tried the new one.
    KernelPinned = "kernel-pinned", Note, "kernel pinned", not(&[UpToDate]),
        run("To try the new kernel", "rebootctl reboot");
    /// A kernel has [failed its trial](kernels.md#when-the-kernel-fails) and is still installed, so
    /// the pin stays.
    KernelFailed = "kernel-failed", Warning, "kernel failed", not(&[UpToDate]),
        ends("a newer kernel gets its own trial when it appears"), holding(Reboot);
    /// A new kernel would [get no trial boot](kernels.md#where-there-is-no-trial) here. The text
    /// says why.
    NoKernelTrial = "no-kernel-trial", Note, "no kernel trial",
        run("To see whether a kernel is waiting", "rebootctl plan");
    /// The pending reboot will be a [soft-reboot](reboots.md#soft-reboots): it is allowed, and
    /// enough.
    RebootSoft = "reboot-soft", Normal, "reboot soft";
    /// The pending reboot will be made by [kexec](reboots.md#kexec): it is allowed, and enough. The
    /// text names the kernel.
    RebootKexec = "reboot-kexec", Normal, "reboot kexec";
    /// Quicker kinds of reboot are allowed, but the pending reboot will be a full one. The text
    /// says why.
    RebootFull = "reboot-full", Normal, "reboot full";
    /// A registry has newer [images](container-images.md) than these containers run, or newer tags
    /// than a pinned one. The text says for each container whether it is recreated in the next
    /// cycle, or why not.
    ImagesNewer = "images-newer", Normal, "images newer";
    /// These images could not be pulled, or snapd could not look for refreshes; the text says why.
    /// The next check tries again.
    ImagesNotPulled = "images-not-pulled", Normal, "images not pulled";
    /// Which release of the machine's [channel](channels.md#nodes) runs here, and which one is
    /// offered.
    Release = "release", Normal, "release";
    /// Releases that are not installed here, each with the reason: this machine's place in a
    /// rollout and about when its turn comes, a barrier, `channel.within`, a dead end, … It lists
    /// newer releases, and the running one if it was recalled.
    ReleaseHeld = "release-held", Normal, "release held";
    /// Nothing of the offered release is installed, because some of its packages cannot be; the
    /// text says why. If the archives have dropped them, publish a release with
    /// [`--keep-packages`](channels.md#where-packages-come-from).
    ReleaseIncomplete = "release-incomplete", Stuck, "release incomplete", not(&[UpToDate]),
        run("Publish a release that mends this. To see what it needs", "rebootctl plan"),
        holding(Updates);
    /// This machine runs a [recalled](rollouts.md) release and cannot leave it, or some packages
    /// stay as that release has left them.
    ReleaseRecalled = "release-recalled", Stuck, "release recalled", not(&[UpToDate]),
        run("Publish a release that mends this. To see what it needs", "rebootctl plan");
    /// Updates wait, and no release will bring them: the channel has none, or the newer ones have
    /// no set for this system or a condition that it does not meet.
    ReleaseBlocked = "release-blocked", Warning, "release blocked", not(&[UpToDate]),
        run("Publish or promote a release that this machine can install. To see what it needs", "rebootctl plan"),
        holding(Updates);
    /// Installed packages that the release does not list have updates. A channel's timer adds
    /// them to its next release. Without one, add a set from such a machine.
    NotInRelease = "not-in-release", Warning, "not in release", not(&[UpToDate]),
        run("Publish a release that mends this. To see what it needs", "rebootctl plan"),
        holding(Updates);
    /// A [signature](publishing.md#keys-and-signatures) of the channel that this machine follows or
    /// publishes is in the last third of its lifetime.
    ChannelExpires: Signatures = "channel-expires", Notice, "channel must be signed again",
        about(Channel), run("To sign it again, before you publish it", "rebootctl channel refresh");
    /// The channel's signatures have expired, so nothing is installed.
    ChannelExpired: Signatures = "channel-expired", Urgent, "channel must be signed again",
        not(&[UpToDate]),
        about(Channel), run("To sign it again, before you publish it", "rebootctl channel refresh"),
        holding(Updates);
    /// This machine publishes [channels that run by themselves](publishing.md#when-a-release-waits). A
    /// release is not promoted yet, or a version is left out, and the text says why.
    ChannelWaits = "channel-waits", Normal, "a release waits";
    /// The timer of the channels that this machine publishes has failed, or something keeps it from
    /// making or promoting releases.
    ChannelStalled = "channel-stalled", Warning, "releases are held up",
        about(Channel),
        run("Repair that. To try again at once", "systemctl start --all 'lockkeeper-channel@*.service'");
    /// The channel gets no more releases. Change `channel.name`.
    ChannelEnded = "channel-ended", Stuck, "channel ended", not(&[UpToDate]),
        run("Change channel.name. To apply that", "systemctl reload lockkeeperd"), holding(Updates);
    /// The channel has a new name. The old one keeps working.
    ChannelRenamed = "channel-renamed", Note, "channel renamed",
        run("Change channel.name. To apply that", "systemctl reload lockkeeperd");
    /// The channel cannot be read or verified; the text names the file and the likely cause. The
    /// last verified metadata applies until it expires. After that, nothing is installed.
    ChannelProblem = "channel-problem", Warning, "channel problem", not(&[UpToDate]),
        holding(Updates);
    /// The configuration files are not in effect: they have errors, were changed without `systemctl
    /// reload lockkeeperd`, or name another lock while this machine still has a slot of the old
    /// one. Or the machine cannot read or store a [shared setting](schedules.md#changing-a-value).
    ConfigurationPending = "configuration-pending", Stuck, "configuration not in effect",
        run("Correct the files if they have errors. To apply them", "systemctl reload lockkeeperd");
    /// A requested reboot, rehearsal, rollback or immediate installation is waiting; the text says
    /// why.
    RebootRequested = "reboot-requested", Normal, "a request is waiting";
    /// An update failed on this machine, and another one is staged. It is installed after
    /// `rebootctl resume`.
    CureStaged = "cure-staged", Normal, "cure staged";
    /// An administrator has accepted this machine as it was after a failure (`rebootctl accept`):
    /// who, why, and what was missing. This is shown until the next cycle ends.
    Accepted = "accepted", Normal, "accepted";
    /// In the last week, this machine of a fleet [rebooted or lost power without a
    /// slot](by-hand.md#a-bare-reboot).
    DownWithoutSlot = "down-without-slot", Normal, "down without slot";
    /// This disk was [copied from another machine](lock.md#clones) during a cycle. This machine
    /// neither continues that cycle nor releases its slot. Shown until it asks for a slot itself.
    CycleAbandoned = "cycle-abandoned", Normal, "cycle abandoned";
    /// Another machine [has the same machine id](lock.md#clones). The text names both, and the
    /// commands that give a clone its own.
    DuplicateMachineId = "duplicate-machine-id", Stuck, "duplicate machine id",
        run("To get the command that gives a clone its own id", "rebootctl doctor");
    /// A reboot was [rehearsed](reboots.md#rehearsing-one), and everything that ran before it came
    /// back.
    Rehearsed = "rehearsed", Normal, "rehearsed";
    /// These services were restarted at the end of the last update, because it had replaced files
    /// that they used. Or systemd has [killed one](blockers.md#workers-and-busy-runners) that was slow to stop.
    Restarted = "restarted", Normal, "restarted";

    // # Something is to be done, but not now

    /// The strategy is `off`: lockkeeper looks for updates and stages them, nothing else.
    StrategyOff = "strategy-off", Normal, "only reporting";
    /// No maintenance window is open. This applies to the beginning of an update, and to its
    /// reboot.
    WindowClosed = "window-closed", Normal, "waiting for its window";
    /// A window is open, but not for long enough to begin.
    WindowTooShort = "window-too-short", Normal, "waiting for its window";
    /// The window is open, but this machine's time within `schedule.spread` has not come yet.
    Spread = "spread", Normal, "waiting for its turn";
    /// Today is a freeze date.
    Frozen = "frozen", Normal, "in a freeze";
    /// The machine has just booted and its clock is not synchronised yet. It waits for that, for at
    /// most ten minutes after the boot.
    ClockUnset = "clock-unset", Normal, "clock unset";
    /// A process holds a shutdown inhibitor, or the reboot was refused; the text says why.
    Inhibited = "inhibited", Transient, "shutdown is inhibited",
        run("End what inhibits it. To update now", "rebootctl apply"),
        holding(Cycle);
    /// A user is logged in, and `blockers.users` is `"wait"`.
    UsersLoggedIn = "users-logged-in", Transient, "users logged in",
        run("To go on although they are logged in", "rebootctl apply"), holding(Cycle);
    /// A job (such as a backup) or a Compose deployment is running, or a service is still starting.
    /// The text says which, and how long lockkeeper waits for it.
    AtWork = "at-work", Transient, "waiting for a job",
        run("End it if it hangs. To update now", "rebootctl apply"), holding(Cycle);
    /// A unit in `blockers.units` is running.
    UnitRunning = "unit-running", Transient, "waiting for a unit",
        run("Stop it, or change blockers.units. To update now", "rebootctl apply"), holding(Cycle);
    /// An image is being tried by hand (`rebootctl slots`): the next boot will start it, or it is
    /// running but not confirmed yet. A reboot by lockkeeper would interfere.
    ImageTried = "image-tried", Transient, "image tried",
        run("Reboot to leave the image. To keep it", "rebootctl slots confirm"), holding(Cycle);
    /// The staged update would be refused: its release was recalled or failed here, its channel has
    /// expired or cannot be read, the clock has jumped backwards, or other rules have chosen it. The
    /// machine is not drained for it, and the next successful check replaces it.
    PlanRefused = "plan-refused", Transient, "plan refused", holding(Cycle);
    /// There is [too little memory](small-servers.md#memory) to install the update without the risk
    /// that the kernel kills a service. It begins as soon as there is enough.
    LowMemory = "low-memory", Stuck, "too little memory",
        run("Add swap, or stop a service (`rebootctl doctor` helps). Then, to update now", "rebootctl apply"),
        holding(Cycle);
    /// The machine runs on battery, and `blockers.battery` is `"wait"`.
    OnBattery = "on-battery", Transient, "on battery",
        run("Connect the power. To update now", "rebootctl apply"), holding(Cycle);
    /// Alerts fire at `blockers.alerts_url`.
    AlertsFiring = "alerts-firing", Transient, "alerts firing",
        run("End or silence them. To update now", "rebootctl apply"), holding(Cycle);
    /// Another program is installing or removing packages. The text names it and its process.
    /// lockkeeper waits for it.
    PackagesAtWork = "packages-at-work", Transient, "waiting for another installation",
        run("End it if it hangs. To update now", "rebootctl apply"), holding(Cycle);
    /// Another program changed packages in the last five minutes, and may continue. A reboot that
    /// is needed only for packages waits.
    PackagesChanged = "packages-changed", Transient, "packages changed",
        run("To reboot without waiting", "rebootctl reboot --now"), holding(Cycle);
    /// The machine was rebooted within the last hour, and no update was installed since. The next
    /// reboot waits until the hour is over. To reboot at once, run `rebootctl reboot`.
    RebootTooSoon = "reboot-too-soon", Normal, "reboot too soon";
    /// There were three reboots without an update in between, and something requires another one.
    /// Find out what it is, then run `rebootctl reboot`.
    RebootLimit = "reboot-limit", Stuck, "reboot limit",
        run("Find out what keeps requesting reboots. To reboot once more", "rebootctl reboot"),
        holding(Cycle);
    /// An administrator has cancelled the update (`rebootctl cancel`) before anything was changed.
    /// The next one can begin an hour later, or with `rebootctl reboot`. Or a freeze has ended a
    /// request that was waiting; that is shown for a day.
    CalledOff = "called-off", Normal, "called off";
    /// A member of etcd runs on this machine, and another one is not healthy or is being replaced, or too
    /// few would be left. `rebootctl doctor` says what to do.
    QuorumAtRisk = "quorum-at-risk", Transient, "quorum at risk",
        run("To see how to repair etcd", "rebootctl doctor"), holding(Cycle);
    /// Other machines of the group are [out of service](lock.md#machines-that-are-out-of-service), and
    /// too few would be left, or one of them goes first. The text names the command that ends the wait.
    GroupDegraded = "group-degraded", Stuck, "waiting for a machine that is down", following(),
        holding(Cycle);
    /// Another machine is the [first to try](quarantine.md#one-first-trial) a version that this one needs.
    FirstUse = "first-trial", Transient, "waiting for the first trial", following(), holding(Cycle);
    /// lockkeeper cannot tell whether there is a blocker, so it does not begin.
    ProbeUnknown = "probe-unknown", Stuck, "cannot check for blockers", holding(Cycle);
    /// The server is not a usable lock store, or it refuses this machine. lockkeeper retries after
    /// half a minute.
    LockStoreUnusable = "lock-store-unusable", Stuck, "cannot use the lock", holding(Cycle);
    /// The machine could not be drained. It released its slot before anything was changed. It tries
    /// again [less and less often](hooks.md#what-you-can-rely-on), or after `rebootctl check`.
    DrainFailed = "drain-failed", Stuck, "drain failed", holding(Cycle);
    /// lockkeeper could not record what is running, or a [check](health.md) cannot be run.
    /// Nothing was changed. If the machine was drained, it tries again [less and less
    /// often](hooks.md#what-you-can-rely-on), or after `rebootctl check`.
    RecordFailed = "record-failed", Stuck, "record failed", holding(Cycle);
    /// A [hook](hooks.md) has failed, or could not be run; the text names it. Nothing was changed.
    /// If the machine had a slot, it released it.
    HookFailed = "hook-failed", Warning, "hook failed", holding(Cycle);
    /// The installation was refused before anything was changed. The update is staged again.
    ApplyRefused = "apply-refused", Warning, "installation refused", holding(Cycle);

    // # In the queue

    /// The machine is waiting for a slot. The text says who holds the slots.
    Queued = "queued", Normal, "waiting for its turn";
    /// The group is halted after a failed update, or by an administrator. No machine gets a slot
    /// until `rebootctl resume`, or until a failed machine's halt [ends by
    /// itself](quarantine.md#going-on-without-a-halt).
    Halted = "halted", Stuck, "halted", run("To let the updates go on", "rebootctl resume"),
        holding(Cycle);
    /// The lock store cannot be reached, or has no quorum. Nothing begins until it is back.
    LockStoreUnreachable = "lock-store-unreachable", Stuck, "cannot reach the lock", holding(Cycle);
    /// etcd has raised an alarm, as when its database is full. No machine can take or release a slot.
    EtcdAlarm = "etcd-alarm", Stuck, "etcd has an alarm",
        run("To see how to repair etcd", "rebootctl doctor"), holding(Cycle);
    /// A certificate on which the lock depends [expires soon](etcd-fleet.md#certificates-that-expire), or has
    /// expired. The text says which one.
    CertificateExpires = "certificate-expires", Notice, "a certificate must be renewed",
        run("Renew it, with `etcd-setup renew` if that has made it. To look at it again", "rebootctl check");

    // # In a cycle

    /// The machine is about to queue for a slot: lockkeeper checks for blockers, and runs the
    /// `pre-lock` hooks.
    Probing = "probing", Normal, "checking for blockers";
    /// The machine gives up its place in the queue.
    Leaving = "leaving", Normal, "leaving";
    /// The machine has a slot. lockkeeper checks for blockers again.
    Preflight = "preflight", Normal, "checking for blockers";
    /// The machine has announced that it is going out of service, and waits for load balancers and
    /// for the hooks that drain it.
    Draining = "draining", Normal, "draining";
    /// lockkeeper records what is running.
    Recording = "recording", Normal, "recording what runs";
    /// The staged update is being installed.
    Applying = "applying", Normal, "installing";
    /// The machine is drained, and a command of [`rebootctl run`](by-hand.md) is running.
    Running = "running", Normal, "running";
    /// `rebootctl run` has exited without reporting the end of its command. The slot is kept until
    /// you run `rebootctl cancel`, or the machine reboots.
    CommandLost = "command-lost", Stuck, "command lost",
        run("Once the command has ended", "rebootctl cancel");
    /// lockkeeper checks whether a reboot is needed.
    Deciding = "deciding", Normal, "checking for a reboot";
    /// A reboot was requested, or waits for the next window to be requested again.
    Rebooting = "rebooting", Normal, "rebooting";
    /// lockkeeper starts the recorded workloads that are not running.
    Restoring = "restoring", Normal, "starting its services";
    /// The machine is healthy so far. lockkeeper watches it for `verify.settle`.
    Verifying = "verifying", Normal, "checking its health";
    /// A recorded workload is not running yet, or a [check](health.md) fails. The text names it.
    NotHealthy = "not-healthy", Normal, "not healthy";
    /// systemd or a container engine still waits for a workload to start. Meanwhile lockkeeper's
    /// timeouts are paused, and neither a rollback nor a reboot [interrupts
    /// it](health.md#what-is-still-starting).
    StillStarting = "still-starting", Normal, "still starting";
    /// The update was successful, and is being made permanent.
    Confirming = "confirming", Normal, "cleaning up";
    /// The machine goes back into service, before it releases its slot.
    Returning = "returning", Normal, "returning to service";
    /// The machine releases its slot. If that fails, the text says why.
    Releasing = "releasing", Normal, "ending its turn";
    /// The update has failed here, or an administrator has requested its rollback, and the previous
    /// packages are being installed again.
    Undoing = "undoing", Normal, "rolling back";
    /// A package's script [seems to hang](installing.md#a-script-that-hangs). The text names the
    /// package, the script, the process, and the command that ends it.
    ScriptStalled: ScriptStalled = "script-stalled", Urgent, "script stalled",
        run("To see what the script waits for", "systemctl status 'lockkeeper-*'");
    /// Notes of the last rollback, such as a file that stays because it was changed after the
    /// update. This is shown for a week, or until a good update leaves no package quarantined. The
    /// journal of `lockkeeper-executor` has the whole list.
    RollbackNotes = "rollback-notes", Normal, "rollback notes";
    /// The update has failed here, or the machine is not healthy after a reboot. The machine keeps
    /// its slot, and the group is halted, until you repair the machine or [accept it as it
    /// is](failed-update.md) (`rebootctl accept`).
    Failed: Down = "failed", Urgent, "failed";
    /// The current step has failed and is being repeated. The text says how often, and why.
    Retrying = "retrying", Normal, "retrying";
}
