//! A verdict says why the agent is acting or waiting. It has a stable code for scripts and a
//! sentence for administrators.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// How urgently a verdict needs an administrator's attention, judged by whether it keeps updates
/// from being installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Concern {
    /// Normal operation: the machine is idle, is making progress, or is waiting for a window, for a
    /// lock slot or on purpose.
    None,
    /// A temporary blocker or an intermittent failure. It counts as a problem after it has lasted a
    /// day.
    Later,
    /// A fault that may clear by itself. It gets a warning immediately, and counts as a problem
    /// after a day.
    Soon,
    /// Updates are stuck until an administrator acts.
    Now,
}

macro_rules! verdict_codes {
    ($($word:ident = $code:literal, $concern:ident;)*) => {
        /// The stable code of a verdict. docs/verdicts.md explains each one.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Word {
            $(#[doc = concat!("`", $code, "`")] $word,)*
        }

        impl Word {
            /// All verdict codes.
            pub const ALL: &[Self] = &[$(Self::$word),*];

            /// Returns the code as it appears in output, such as `window-closed`.
            #[must_use]
            pub const fn code(self) -> &'static str {
                match self { $(Self::$word => $code,)* }
            }

            /// Returns how urgently a verdict with this code needs an administrator's attention.
            #[must_use]
            pub const fn concern(self) -> Concern {
                match self { $(Self::$word => Concern::$concern,)* }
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
    CheckFailed = "check-failed", Later;
    StageFailed = "stage-failed", Later;
    Metered = "metered", Later;
    Denied = "denied", Now;
    RolledBack = "rolled-back", None;
    RollbackRefused = "rollback-refused", Soon;
    UpdateWaits = "update-waits", Soon;
    SecurityWaits = "security-waits", Soon;
    CheckSlow = "check-slow", Soon;
    CanaryWaits = "canary-waits", None;
    CanarySilent = "canary-silent", Soon;
    DiskFull = "disk-full", Now;
    SourceSilent = "source-silent", Later;
    NoRoom = "no-room", Now;
    PackagesBroken = "packages-broken", Soon;
    NewRelease = "new-release", Now;
    RebootUnknown = "reboot-unknown", Now;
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
    ReleaseIncomplete = "release-incomplete", None;
    ChannelProblem = "channel-problem", None;
    RebootRequested = "reboot-requested", None;
    CureStaged = "cure-staged", None;
    Accepted = "accepted", None;
    DownWithoutSlot = "down-without-slot", None;
    CycleAbandoned = "cycle-abandoned", None;
    DuplicateMachineId = "duplicate-machine-id", Now;
    Rehearsed = "rehearsed", None;
    Restarted = "restarted", None;
    ConfigurationPending = "configuration-pending", Now;
    StrategyOff = "strategy-off", None;
    WindowClosed = "window-closed", None;
    WindowTooShort = "window-too-short", None;
    Spread = "spread", None;
    Frozen = "frozen", None;
    ClockUnset = "clock-unset", None;
    Inhibited = "inhibited", Later;
    UsersLoggedIn = "users-logged-in", Later;
    AtWork = "at-work", Later;
    UnitRunning = "unit-running", Later;
    ImageTried = "image-tried", Later;
    PlanRefused = "plan-refused", Later;
    OnBattery = "on-battery", Later;
    AlertsFiring = "alerts-firing", Later;
    PackagesAtWork = "packages-at-work", Later;
    PackagesChanged = "packages-changed", Later;
    RebootTooSoon = "reboot-too-soon", None;
    RebootLimit = "reboot-limit", Now;
    CalledOff = "called-off", None;
    QuorumAtRisk = "quorum-at-risk", Later;
    ProbeUnknown = "probe-unknown", Now;
    LockStoreUnusable = "lock-store-unusable", Now;
    DrainFailed = "drain-failed", Now;
    RecordFailed = "record-failed", Now;
    HookFailed = "hook-failed", Soon;
    ApplyRefused = "apply-refused", Soon;
    Queued = "queued", None;
    Halted = "halted", Now;
    LockStoreUnreachable = "lock-store-unreachable", Now;
    Probing = "probing", None;
    Leaving = "leaving", None;
    Preflight = "preflight", None;
    Draining = "draining", None;
    Recording = "recording", None;
    Running = "running", None;
    CommandLost = "command-lost", Now;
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
    ScriptStalled = "script-stalled", Now;
    RollbackNotes = "rollback-notes", None;
    Failed = "failed", Now;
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
    pub fn new(word: Word, text: impl Into<String>) -> Self {
        Self { code: word.code().to_owned(), text: text.into(), since: None }
    }

    /// Parses the verdict's code. Returns `None` for an unknown code, which comes from a newer
    /// version of lockkeeper.
    #[must_use]
    pub fn word(&self) -> Option<Word> {
        Word::ALL.iter().copied().find(|word| word.code() == self.code)
    }

    #[must_use]
    pub fn is(&self, word: Word) -> bool {
        self.code == word.code()
    }

    /// Sets the time since which the verdict has applied.
    #[must_use]
    pub fn since(mut self, at: Timestamp) -> Self {
        self.since = Some(at);
        self
    }
}
