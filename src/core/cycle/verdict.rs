//! Why things are as they are: a stable word for machines, a sentence for people.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// How much a verdict concerns whoever looks after the machine: does it keep updates away?
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Concern {
    /// Not at all: there is nothing to do, something is being done, or the machine waits for its time, for its
    /// turn, or because somebody wants it so.
    None,
    /// Somebody is busy, or something fails now and then: trouble once it has gone on for a day.
    Later,
    /// Something is wrong that may fix itself: worth a warning at once, and trouble after a day.
    Soon,
    /// Nothing goes on until somebody does something.
    Now,
}

macro_rules! words {
    ($($word:ident = $code:literal, $concern:ident;)*) => {
        /// Every word that a verdict may have; docs/verdicts.md says what each means.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Word {
            $(#[doc = concat!("`", $code, "`")] $word,)*
        }

        impl Word {
            /// All of them.
            pub const ALL: &[Self] = &[$(Self::$word),*];

            /// As it is written.
            #[must_use]
            pub const fn code(self) -> &'static str {
                match self { $(Self::$word => $code,)* }
            }

            /// Whether it keeps updates away.
            #[must_use]
            pub const fn concern(self) -> Concern {
                match self { $(Self::$word => Concern::$concern,)* }
            }
        }
    };
}

words! {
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

/// One reason, as CLI, D-Bus and journal show it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Verdict {
    /// Stable word (`window-closed`); docs/verdicts.md lists them all.
    pub code: String,
    /// The sentence.
    pub text: String,
    /// Since when, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
}

impl Verdict {
    /// A verdict without a time.
    #[must_use]
    pub fn new(word: Word, text: impl Into<String>) -> Self {
        Self { code: word.code().to_owned(), text: text.into(), since: None }
    }

    /// Its word; `None` when it comes from a newer version.
    #[must_use]
    pub fn word(&self) -> Option<Word> {
        Word::ALL.iter().copied().find(|word| word.code() == self.code)
    }

    /// Whether it has this word.
    #[must_use]
    pub fn is(&self, word: Word) -> bool {
        self.code == word.code()
    }

    /// The same verdict with a time.
    #[must_use]
    pub fn since(mut self, at: Timestamp) -> Self {
        self.since = Some(at);
        self
    }
}
