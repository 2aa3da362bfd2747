//! Answers "is this machine patched?" for the totals of the page and of `rebootctl nodes`.

use jiff::Timestamp;
use lockkeeper_core::cycle::verdict::VerdictCode;

use super::{overview::FleetMachine, wording::Tone};

/// A machine has at least one state. `Patched` and `Unknown` exclude all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchState {
    /// Its checks work, and no security update or reboot is pending.
    Patched,
    SecurityWaiting,
    NeedsReboot,
    /// It is out of service after a failure.
    Failed,
    Silent,
    /// It has not checked yet, its last check is old or has failed, it lacks a source of fixes, or it is being updated.
    Unknown,
}

impl PatchState {
    pub const ALL: [Self; 6] = [
        Self::Patched,
        Self::SecurityWaiting,
        Self::NeedsReboot,
        Self::Failed,
        Self::Silent,
        Self::Unknown,
    ];

    /// Returns the word that selects the state in the page's address.
    #[must_use]
    pub const fn code(self) -> &'static str {
        match self {
            Self::Patched => "patched",
            Self::SecurityWaiting => "security",
            Self::NeedsReboot => "reboot",
            Self::Failed => "failed",
            Self::Silent => "silent",
            Self::Unknown => "unknown",
        }
    }

    /// Returns the words that follow a number of machines.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::SecurityWaiting => "with security updates",
            Self::NeedsReboot => "to reboot",
            other => other.code(),
        }
    }

    #[must_use]
    pub const fn tone(self) -> Tone {
        match self {
            Self::Patched => Tone::Good,
            Self::SecurityWaiting | Self::NeedsReboot => Tone::Warning,
            Self::Failed | Self::Silent => Tone::Bad,
            Self::Unknown => Tone::Plain,
        }
    }

    /// Counts the `machines` in each state.
    pub fn totals<'a>(
        machines: impl Iterator<Item = &'a FleetMachine>,
        now: Timestamp,
    ) -> [(Self, usize); 6] {
        let mut totals = Self::ALL.map(|state| (state, 0));
        for states in machines.map(|machine| machine.patch_states(now)) {
            for (state, count) in &mut totals {
                *count += usize::from(states.contains(state));
            }
        }
        totals
    }
}

impl FleetMachine {
    #[must_use]
    pub fn patch_states(&self, now: Timestamp) -> Vec<PatchState> {
        let report = self.report();
        let has_failed = ["failed", "undoing"].contains(&self.record.phase.as_str())
            || self.find_verdict(VerdictCode::FailedLater).is_some()
            || self.find_verdict(VerdictCode::OutOfService).is_some()
            || report.is_some_and(|report| report.failed_since.is_some());
        let open = [
            (PatchState::SecurityWaiting, self.security_updates() > 0),
            (PatchState::NeedsReboot, report.is_some_and(|report| !report.reboot.is_empty())),
            (PatchState::Failed, has_failed),
            (PatchState::Silent, self.silent_secs.is_some()),
        ];
        let open: Vec<_> = open.into_iter().filter_map(|(state, is)| is.then_some(state)).collect();
        if !open.is_empty() {
            return open;
        }
        let is_in_doubt = self.verdicts().any(|(code, ..)| !code.condition().rules_out.is_empty());
        // Its own time is earlier than `now` if its last check is overdue.
        let is_known = self.are_checks_working()
            && !is_in_doubt
            && self.own_time(now) >= now
            && report.is_some_and(|report| report.source_broken_since.is_none());
        vec![if is_known { PatchState::Patched } else { PatchState::Unknown }]
    }

    /// Counts the security updates that are staged, kept back, or installed while their old code runs.
    #[must_use]
    pub fn security_updates(&self) -> usize {
        self.report().map_or(0, |report| match &report.security {
            Some(wait) => wait.count,
            None => report.staged.security.saturating_add(report.kept_back.security),
        })
    }
}
