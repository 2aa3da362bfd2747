//! Rate-limits automatic reboots, so that software that keeps requesting a reboot cannot cause a
//! reboot loop.

use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{
    cycle::verdict::{Verdict, VerdictCode},
    time::{BootId, Now},
};

/// The minimum time between automatic reboots when no update was installed in between.
const MIN_REBOOT_INTERVAL: Duration = Duration::from_secs(3600);
/// After this many automatic reboots without an update, only an administrator can request another.
const MAX_REBOOTS_WITHOUT_UPDATE: u32 = 3;

/// The reboots of this machine since its last update.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RebootHistory {
    /// The number of automatic reboots. Reboots that an administrator requested do not count.
    pub count: u32,
    /// The boot that followed the last reboot, whether that was automatic or requested.
    pub last: Option<CompletedReboot>,
    /// Identifies the set of installed packages at the last scan, so that updates by other tools
    /// are noticed.
    pub installed: Option<String>,
    /// The time of the last reboot before the last update.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier: Option<Timestamp>,
}

/// The boot that followed a reboot, and when the agent started in it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CompletedReboot {
    pub boot: BootId,
    /// When the agent started after the reboot.
    pub at: Now,
}

/// Whether a reboot was automatic or requested by an administrator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RebootInitiator {
    /// lockkeeper decided to reboot. The reboot counts toward the rate limit.
    Agent,
    /// An administrator requested the reboot. It does not count toward the maximum number of
    /// reboots.
    Admin,
}

impl RebootHistory {
    /// Records a completed reboot that led to `boot`.
    pub fn record_reboot(&mut self, boot: &BootId, now: Now, by: RebootInitiator) {
        self.last = Some(CompletedReboot { boot: boot.clone(), at: now });
        if by == RebootInitiator::Agent {
            self.count = self.count.saturating_add(1);
        }
    }

    /// Resets the reboot history after lockkeeper has installed or rolled back an update.
    pub fn reset_after_update(&mut self) {
        *self = Self { earlier: self.last_reboot_time(), ..Self::default() };
    }

    /// Returns when lockkeeper last rebooted this machine.
    #[must_use]
    pub fn last_reboot_time(&self) -> Option<Timestamp> {
        self.last.as_ref().map(|last| last.at.wall).or(self.earlier)
    }

    /// Resets the reboot count if the installed packages have changed, so that updates by other
    /// tools count too. The minimum interval still applies: otherwise a machine that installs
    /// something at every boot would reboot forever.
    pub(crate) fn observe_installed_packages(&mut self, installed: &str) {
        if self.installed.as_deref().is_some_and(|before| before != installed) {
            self.count = 0;
        }
        self.installed = Some(installed.to_owned());
    }

    /// Checks whether the rate limit allows another automatic reboot now. `boot` is the current
    /// boot id, and `reason` is quoted in the verdict that refuses the reboot.
    pub(crate) fn check_rate_limit(
        &self,
        boot: &BootId,
        now: Now,
        reason: &str,
    ) -> Result<(), Verdict> {
        let Some(last) = &self.last else { return Ok(()) };
        let at = last.at.wall;
        if self.count >= MAX_REBOOTS_WITHOUT_UPDATE {
            let text = format!(
                "this machine rebooted {} times without an update in between, and needs another reboot \
                    ({reason}); automatic reboots are stopped to avoid a loop: find the cause, then run `rebootctl \
                    reboot`",
                self.count
            );
            return Err(Verdict::new(VerdictCode::RebootLimit, text).with_start_time(at));
        }
        if last.has_min_interval_passed(boot, now) {
            return Ok(());
        }
        let text = format!(
            "this machine was rebooted at {at}, and no update was installed since: the next reboot ({reason}) \
                waits until an hour has passed, or run `rebootctl reboot` to skip this limit"
        );
        Err(Verdict::new(VerdictCode::RebootTooSoon, text).with_start_time(at))
    }
}

impl CompletedReboot {
    /// Returns whether the minimum interval has passed since this reboot. Under the same kernel
    /// only the monotonic clock counts, because the wall clock may jump. In a later boot, either
    /// the wall clock or the uptime is enough.
    fn has_min_interval_passed(&self, boot: &BootId, now: Now) -> bool {
        if self.boot.is_same_kernel_boot(boot) {
            return now.mono.since(self.at.mono) >= MIN_REBOOT_INTERVAL;
        }
        let since = Duration::try_from(now.wall.duration_since(self.at.wall));
        since.is_ok_and(|since| since >= MIN_REBOOT_INTERVAL)
            || Duration::from_millis(now.mono.0) >= MIN_REBOOT_INTERVAL
    }
}

/// Returns whether all of `reasons` were already among the reasons for the last reboot.
#[must_use]
pub fn already_rebooted_for(reasons: &[String], rebooted_for: &[String]) -> bool {
    reasons.iter().all(|reason| rebooted_for.contains(reason))
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::time::MonotonicTime;

    const HOUR_SECS: i64 = 3600;

    fn fake_now(wall: i64, mono: i64) -> Now {
        let wall = Timestamp::from_second(1_772_593_200 + wall).unwrap();
        Now { wall, mono: MonotonicTime(u64::try_from(mono * 1000).unwrap()) }
    }

    fn sample_boot_id(name: &str) -> BootId {
        BootId(name.to_owned())
    }

    fn rate_limit_verdict_code(reboots: &RebootHistory, in_boot: &str, at: Now) -> String {
        let result = reboots.check_rate_limit(&sample_boot_id(in_boot), at, "driver-7");
        result.map_or_else(|why| why.code, |()| "yes".to_owned())
    }

    #[test]
    fn reboots_are_an_hour_apart_even_if_the_wall_clock_jumps() {
        let mut reboots = RebootHistory::default();
        assert_eq!(rate_limit_verdict_code(&reboots, "a", fake_now(0, 5)), "yes");
        reboots.record_reboot(&sample_boot_id("b"), fake_now(0, 10), RebootInitiator::Agent);
        for wall in [-400 * HOUR_SECS, 0, 5, 400 * HOUR_SECS] {
            assert_eq!(
                rate_limit_verdict_code(&reboots, "b", fake_now(wall, 10 + HOUR_SECS - 1)),
                "reboot-too-soon",
                "{wall}"
            );
            assert_eq!(
                rate_limit_verdict_code(&reboots, "b", fake_now(wall, 10 + HOUR_SECS)),
                "yes",
                "{wall}"
            );
        }
        // The machine has been power-cycled since the recorded reboot.
        assert_eq!(rate_limit_verdict_code(&reboots, "c", fake_now(60, 10)), "reboot-too-soon");
        assert_eq!(rate_limit_verdict_code(&reboots, "c", fake_now(HOUR_SECS, 10)), "yes");
        assert_eq!(
            rate_limit_verdict_code(&reboots, "c", fake_now(-HOUR_SECS, 10)),
            "reboot-too-soon"
        );
        assert_eq!(rate_limit_verdict_code(&reboots, "c", fake_now(-HOUR_SECS, HOUR_SECS)), "yes");
    }

    #[test]
    fn automatic_reboots_stop_after_three_until_packages_change() {
        let mut reboots = RebootHistory::default();
        reboots.observe_installed_packages("v1");
        for n in 0..3 {
            assert_eq!(
                rate_limit_verdict_code(
                    &reboots,
                    "b",
                    fake_now(n * HOUR_SECS, (n + 1) * HOUR_SECS)
                ),
                "yes",
                "{n}"
            );
            reboots.record_reboot(
                &sample_boot_id("b"),
                fake_now(n * HOUR_SECS, n * HOUR_SECS),
                RebootInitiator::Agent,
            );
        }
        reboots.observe_installed_packages("v1");
        assert_eq!(
            rate_limit_verdict_code(&reboots, "b", fake_now(90 * HOUR_SECS, 90 * HOUR_SECS)),
            "reboot-limit"
        );
        // An administrator's reboot neither counts toward the limit nor resets it.
        reboots.record_reboot(
            &sample_boot_id("b"),
            fake_now(90 * HOUR_SECS, 90 * HOUR_SECS),
            RebootInitiator::Admin,
        );
        assert_eq!(
            rate_limit_verdict_code(&reboots, "b", fake_now(99 * HOUR_SECS, 99 * HOUR_SECS)),
            "reboot-limit"
        );
        reboots.observe_installed_packages("v2");
        assert_eq!(
            rate_limit_verdict_code(&reboots, "b", fake_now(90 * HOUR_SECS, 90 * HOUR_SECS)),
            "reboot-too-soon"
        );
        assert_eq!(
            rate_limit_verdict_code(&reboots, "b", fake_now(99 * HOUR_SECS, 99 * HOUR_SECS)),
            "yes"
        );
        reboots.record_reboot(&sample_boot_id("b"), fake_now(0, 0), RebootInitiator::Agent);
        reboots.reset_after_update();
        assert_eq!(rate_limit_verdict_code(&reboots, "b", fake_now(0, 1)), "yes");
    }

    #[test]
    fn subset_of_earlier_reboot_reasons_is_not_new() {
        let list =
            |names: &[&str]| -> Vec<String> { names.iter().map(ToString::to_string).collect() };
        let before = list(&["libc6", "driver"]);
        assert!(already_rebooted_for(&list(&["driver"]), &before));
        assert!(already_rebooted_for(&before, &list(&["driver", "libc6"])));
        assert!(!already_rebooted_for(&list(&["driver", "dbus"]), &before));
        assert!(!already_rebooted_for(&before, &[]));
    }
}
