//! The points in the update cycle at which the executor runs hooks, which are programs that an
//! administrator has installed.

use serde::{Deserialize, Serialize};

/// A point in the update cycle at which hooks run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HookPoint {
    /// Hooks here can veto the cycle. They run before the node queues, and again when it has the
    /// lock slot.
    PreLock,
    /// Hooks here drain the node. The lock slot is held, and nothing has been changed yet.
    PreApply,
    /// Runs immediately before the reboot is requested.
    PreReboot,
    /// Runs after the workloads are restored, and before the node's health is verified.
    PostBoot,
    /// Runs before the containers of a project or unit get new images. A failure leaves them as they
    /// are.
    PreContainers,
    /// Hooks here reverse the drain, just before the lock slot is released.
    InService,
    /// Runs after an update has failed.
    OnFailure,
}

impl HookPoint {
    /// All hook points, in the order in which a cycle reaches them.
    pub const ALL: [Self; 7] = [
        Self::PreLock,
        Self::PreApply,
        Self::PreReboot,
        Self::PostBoot,
        Self::PreContainers,
        Self::InService,
        Self::OnFailure,
    ];

    /// Returns the hook point's name, which is also the name of its hook directory.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::PreLock => "pre-lock",
            Self::PreApply => "pre-apply",
            Self::PreReboot => "pre-reboot",
            Self::PostBoot => "post-boot",
            Self::PreContainers => "pre-containers",
            Self::InService => "in-service",
            Self::OnFailure => "on-failure",
        }
    }

    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|point| point.name() == name)
    }

    /// Returns whether a failing hook at this point affects the cycle. `on-failure` hooks are only
    /// advisory.
    #[must_use]
    pub const fn is_enforced(self) -> bool {
        !matches!(self, Self::OnFailure)
    }

    /// Returns whether the remaining hooks are skipped after one fails. Once the machine has been
    /// disrupted, every hook must run regardless of the others.
    #[must_use]
    pub const fn stops_at_first_failure(self) -> bool {
        matches!(self, Self::PreLock | Self::PreApply | Self::PreReboot | Self::PreContainers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hook_point_names_round_trip_and_match_json() {
        for point in HookPoint::ALL {
            assert_eq!(HookPoint::from_name(point.name()), Some(point));
            assert_eq!(serde_json::to_value(point).unwrap(), point.name());
        }
        assert_eq!(HookPoint::from_name("pre-boot"), None);
    }
}
