//! A verdict says why the agent is acting or waiting. It has a stable code for scripts and a
//! sentence for administrators.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// How urgently a verdict needs an administrator's attention, judged by whether it keeps updates
/// from being installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConcernLevel {
    /// Normal operation: the machine is idle, is making progress, or is waiting for a window, for a
    /// lock slot or on purpose.
    None,
    /// A temporary blocker or an intermittent failure. It counts as a problem after it has lasted a
    /// day.
    Transient,
    /// A fault that may clear by itself. It gets a warning immediately, and counts as a problem
    /// after a day.
    Warning,
    /// Updates are stuck until an administrator acts.
    NeedsAction,
}

macro_rules! verdict_codes {
    ($($word:ident = $code:literal, $concern:ident;)*) => {
        /// The stable code of a verdict. docs/verdicts.md explains each one.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum VerdictCode {
            $(#[doc = concat!("`", $code, "`")] $word,)*
        }

        impl VerdictCode {
            /// All verdict codes.
            pub const ALL: &[Self] = &[$(Self::$word),*];

            /// Returns the code as it appears in output, such as `window-closed`.
            #[must_use]
            pub const fn code(self) -> &'static str {
                match self { $(Self::$word => $code,)* }
            }

            /// Returns how urgently a verdict with this code needs an administrator's attention.
            #[must_use]
            pub const fn concern(self) -> ConcernLevel {
                match self { $(Self::$word => ConcernLevel::$concern,)* }
            }
        }
    };
}

verdict_codes! {
    NotChecked = "not-checked", None;
    Checking = "checking", None;
    Staging = "staging", None;
    UpToDate = "up-to-date", None;
    RulesChanged = "rules-changed", None;
    Ready = "ready", None;
    CheckFailed = "check-failed", Transient;
    StageFailed = "stage-failed", Transient;
    Metered = "metered", Transient;
    Denied = "denied", NeedsAction;
    Quarantined = "quarantined", Warning;
    FailedLater = "failed-later", NeedsAction;
    RolledBack = "rolled-back", None;
    RollbackRefused = "rollback-refused", Warning;
    UpdateWaits = "update-waits", Warning;
    SecurityWaits = "security-waits", Warning;
    SecurityPending = "security-pending", None;
    CheckSlow = "check-slow", Warning;
    CanaryWaits = "canary-waits", None;
    AgeWaits = "age-waits", None;
    CanarySilent = "canary-silent", Warning;
    DiskFull = "disk-full", NeedsAction;
    SourceSilent = "source-silent", Transient;
    NoRoom = "no-room", NeedsAction;
    ConfigTestFailed = "config-test-failed", NeedsAction;
    KernelNotReady = "kernel-not-ready", NeedsAction;
    KernelFailed = "kernel-failed", Warning;
    KernelPinned = "kernel-pinned", None;
    NoKernelTrial = "no-kernel-trial", None;
    PackagesBroken = "packages-broken", Warning;
    NewRelease = "new-release", NeedsAction;
    RebootPending = "reboot-pending", None;
    RebootOverdue = "reboot-overdue", NeedsAction;
    RebootUnknown = "reboot-unknown", NeedsAction;
    RebootDidNotHelp = "reboot-did-not-help", None;
    StaleRestart = "stale-restart", None;
    StaleReboot = "stale-reboot", None;
    StaleLeft = "stale-left", None;
    RebootSoft = "reboot-soft", None;
    RebootKexec = "reboot-kexec", None;
    RebootFull = "reboot-full", None;
    ImagesNewer = "images-newer", None;
    ImagesNotPulled = "images-not-pulled", None;
    Release = "release", None;
    ReleaseHeld = "release-held", None;
    ReleaseIncomplete = "release-incomplete", NeedsAction;
    ReleaseRecalled = "release-recalled", NeedsAction;
    ReleaseBlocked = "release-blocked", Warning;
    NotInRelease = "not-in-release", Warning;
    ChannelProblem = "channel-problem", Warning;
    ChannelExpires = "channel-expires", Warning;
    ChannelExpired = "channel-expired", NeedsAction;
    ChannelEnded = "channel-ended", NeedsAction;
    ChannelRenamed = "channel-renamed", None;
    RebootRequested = "reboot-requested", None;
    CureStaged = "cure-staged", None;
    Accepted = "accepted", None;
    DownWithoutSlot = "down-without-slot", None;
    CycleAbandoned = "cycle-abandoned", None;
    DuplicateMachineId = "duplicate-machine-id", NeedsAction;
    Rehearsed = "rehearsed", None;
    Restarted = "restarted", None;
    ConfigurationPending = "configuration-pending", NeedsAction;
    ReportFailed = "report-failed", Warning;
    StrategyOff = "strategy-off", None;
    WindowClosed = "window-closed", None;
    WindowTooShort = "window-too-short", None;
    Spread = "spread", None;
    Frozen = "frozen", None;
    ClockUnset = "clock-unset", None;
    Inhibited = "inhibited", Transient;
    UsersLoggedIn = "users-logged-in", Transient;
    AtWork = "at-work", Transient;
    UnitRunning = "unit-running", Transient;
    ImageTried = "image-tried", Transient;
    PlanRefused = "plan-refused", Transient;
    OnBattery = "on-battery", Transient;
    AlertsFiring = "alerts-firing", Transient;
    PackagesAtWork = "packages-at-work", Transient;
    PackagesChanged = "packages-changed", Transient;
    RebootTooSoon = "reboot-too-soon", None;
    RebootLimit = "reboot-limit", NeedsAction;
    CalledOff = "called-off", None;
    QuorumAtRisk = "quorum-at-risk", Transient;
    ProbeUnknown = "probe-unknown", NeedsAction;
    LockStoreUnusable = "lock-store-unusable", NeedsAction;
    DrainFailed = "drain-failed", NeedsAction;
    RecordFailed = "record-failed", NeedsAction;
    HookFailed = "hook-failed", Warning;
    ApplyRefused = "apply-refused", Warning;
    Queued = "queued", None;
    Halted = "halted", NeedsAction;
    LockStoreUnreachable = "lock-store-unreachable", NeedsAction;
    Probing = "probing", None;
    Leaving = "leaving", None;
    Preflight = "preflight", None;
    Draining = "draining", None;
    Recording = "recording", None;
    Running = "running", None;
    CommandLost = "command-lost", NeedsAction;
    Applying = "applying", None;
    Deciding = "deciding", None;
    Rebooting = "rebooting", None;
    Restoring = "restoring", None;
    Verifying = "verifying", None;
    NotHealthy = "not-healthy", None;
    StillStarting = "still-starting", None;
    Confirming = "confirming", None;
    Returning = "returning", None;
    Releasing = "releasing", None;
    Undoing = "undoing", None;
    ScriptStalled = "script-stalled", NeedsAction;
    RollbackNotes = "rollback-notes", None;
    Failed = "failed", NeedsAction;
    Retrying = "retrying", None;
}

/// One reason why the agent is acting or waiting, as shown by the CLI, D-Bus and the journal.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Verdict {
    /// The stable verdict code, such as `window-closed`. docs/verdicts.md lists all codes.
    pub code: String,
    /// The explanation for administrators.
    pub text: String,
    /// Since when the verdict has applied, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
}

impl Verdict {
    /// Creates a verdict without a start time.
    #[must_use]
    pub fn new(code: VerdictCode, text: impl Into<String>) -> Self {
        Self { code: code.code().to_owned(), text: text.into(), since: None }
    }

    /// Parses the verdict's code. Returns `None` for an unknown code, which comes from a newer
    /// version of lockkeeper.
    #[must_use]
    pub fn known_code(&self) -> Option<VerdictCode> {
        VerdictCode::ALL.iter().copied().find(|word| word.code() == self.code)
    }

    #[must_use]
    pub fn has_code(&self, code: VerdictCode) -> bool {
        self.code == code.code()
    }

    #[must_use]
    pub fn may_block_updates(&self) -> bool {
        self.known_code().is_some_and(|code| code.concern() != ConcernLevel::None)
    }

    /// Returns whether this verdict takes the place of `up-to-date`, which would be misleading beside it.
    #[must_use]
    pub fn contradicts_up_to_date(&self) -> bool {
        use VerdictCode as Code;
        self.known_code().is_some_and(|code| {
            matches!(
                code,
                Code::SourceSilent
                    | Code::FailedLater
                    | Code::KernelPinned
                    | Code::KernelFailed
                    | Code::KernelNotReady
                    | Code::ReleaseIncomplete
                    | Code::ReleaseRecalled
                    | Code::ReleaseBlocked
                    | Code::NotInRelease
                    | Code::ChannelProblem
                    | Code::ChannelExpired
                    | Code::ChannelEnded
            )
        })
    }

    /// Returns whether every update check reports this blocker too, and notices when it is gone.
    #[must_use]
    pub fn is_reported_by_checks(&self) -> bool {
        self.has_code(VerdictCode::ConfigTestFailed) || self.has_code(VerdictCode::KernelNotReady)
    }

    #[must_use]
    pub fn is_about_kernel_pin(&self) -> bool {
        self.has_code(VerdictCode::KernelPinned) || self.has_code(VerdictCode::KernelFailed)
    }

    /// Sets the time since which the verdict has applied.
    #[must_use]
    pub fn with_start_time(mut self, at: Timestamp) -> Self {
        self.since = Some(at);
        self
    }
}
