//! The policy: the subset of the configuration that the state machine needs for its decisions.

use std::time::Duration;

use sha2::{Digest, Sha256};

use super::verdict::{Verdict, VerdictCode};
use crate::{change::ChangeKind, window::MaintenanceSchedule};

/// Whether the agent may start cycles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Cycles may start.
    Active,
    /// `strategy = "off"`: the agent only checks and stages, and never installs or reboots.
    Off,
    /// Another lock is configured. No cycle starts until the agent has switched to it.
    SwitchingLock,
}

impl Mode {
    /// Returns why a request for a cycle is refused, if it is. `if_off` is the reason in
    /// [`Mode::Off`].
    pub(crate) fn refusal(self, if_off: &'static str) -> Option<&'static str> {
        match self {
            Self::Active => None,
            Self::Off => Some(if_off),
            Self::SwitchingLock => {
                Some("another lock is configured but not in effect yet: try again when it is")
            }
        }
    }
}

/// The settings that the state machine bases its decisions on.
#[allow(clippy::struct_excessive_bools, reason = "each is a setting of its own")]
#[derive(Clone, Debug, PartialEq)]
pub struct Policy {
    /// Whether cycles may start.
    pub mode: Mode,
    /// The maintenance windows and freezes.
    pub schedule: MaintenanceSchedule,
    /// Whether a machine that was off during a window installs its updates after the boot.
    pub catches_up: bool,
    pub unreadable_settings: UnreadableSettings,
    pub reboots: RebootSchedule,
    /// How long a reboot may be pending before it is a problem; zero for no limit.
    pub reboot_overdue_after: Duration,
    /// How long Livepatch may postpone the reboot into a new kernel.
    pub livepatch_limit: Duration,
    /// The delay between the agent's start and its first update check.
    pub first_check_delay: Duration,
    /// The time between update checks.
    pub check_interval: Duration,
    /// The maximum jitter that is added to or subtracted from the delay before an update check.
    pub check_spread: Duration,
    /// How long to wait for a requested reboot before requesting it again.
    pub reboot_timeout: Duration,
    /// How long the node must be continuously healthy before an update is confirmed.
    pub verify_settle: Duration,
    /// The update fails if the node is still unhealthy after this long.
    pub verify_timeout: Duration,
    /// Identifies the package selection rules in force. A plan that was selected under different
    /// rules is not installed.
    pub selection_rules_id: String,
    /// Whether a failed update of packages is rolled back automatically.
    pub roll_back: bool,
    /// Whether the group goes on after a rollback whose suspects are quarantined.
    pub continues_after_rollback: bool,
    /// Whether updates are installed offline during a dedicated boot, instead of while services are
    /// running.
    pub at_boot: bool,
    /// Whether new container images alone start a cycle.
    pub images_start_cycle: bool,
    /// Whether the fleet's orders for urgent fixes are carried out.
    pub accepts_orders: bool,
    /// This node's id, which also seeds its check jitter and its staggered start time.
    pub node: String,
    /// This node's host name, for messages.
    pub name: String,
}

/// The windows, freezes and denials of the fleet that apply to this machine, but that it cannot read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnreadableSettings {
    /// One for each setting.
    pub reasons: Vec<String>,
    /// A denial also binds a request that ignores the schedule.
    pub has_denial: bool,
}

impl UnreadableSettings {
    #[must_use]
    pub fn verdict(&self) -> Option<Verdict> {
        let text = format!(
            "no cycle begins, because a setting of the fleet cannot be read here ({}): correct it with \
             `rebootctl config set`, or install what it needs",
            self.reasons.first()?
        );
        Some(Verdict::new(VerdictCode::ConfigurationPending, text))
    }
}

/// When the machine may reboot without an administrator's request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum RebootSchedule {
    /// Whenever it may install updates.
    #[default]
    WithUpdates,
    Own(MaintenanceSchedule),
    Manual,
}

impl Policy {
    /// Returns whether a change of this kind starts a cycle, or only follows in one.
    pub(crate) fn starts_cycle(&self, kind: ChangeKind) -> bool {
        kind != ChangeKind::ContainerImages || self.images_start_cycle
    }

    /// Returns whether a failed change of this kind is rolled back without a request.
    pub(crate) fn rolls_back(&self, kind: ChangeKind) -> bool {
        kind != ChangeKind::Packages || self.roll_back
    }

    pub(crate) fn may_defer_reboots(&self) -> bool {
        self.reboots != RebootSchedule::WithUpdates || !self.livepatch_limit.is_zero()
    }

    /// Returns this node's position (0.0 to 1.0) in the staggered start order for `release`. It
    /// hashes the node id with the release, so that different nodes go first each time.
    #[must_use]
    pub fn staggered_start_position(&self, release: &str) -> f64 {
        hash_to_fraction(&[self.node.as_bytes(), release.as_bytes()])
    }

    /// Returns `base` plus or minus up to `spread`. The jitter is derived deterministically from
    /// `seed` and `round`.
    #[must_use]
    pub(crate) fn jittered_duration(
        base: Duration,
        spread: Duration,
        seed: &str,
        round: u64,
    ) -> Duration {
        let place = hash_to_fraction(&[seed.as_bytes(), &round.to_le_bytes()]);
        (base + spread.mul_f64(2.0 * place)).saturating_sub(spread)
    }
}

/// Hashes `parts` to a number from 0.0 to 1.0.
fn hash_to_fraction(parts: &[&[u8]]) -> f64 {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update(part);
        hash.update([0]);
    }
    let digest = hash.finalize();
    let number = u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]);
    f64::from(number) / f64::from(u32::MAX)
}
