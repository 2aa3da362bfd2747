//! How often this machine may be rebooted by itself: whatever asks for reboots, they have an end.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    cycle::verdict::{Verdict, Word},
    time::{BootId, Now},
};

/// Without an update in between the next one comes no sooner.
const APART: Duration = Duration::from_secs(3600);
/// And after so many there is none without a person.
const MOST: u32 = 3;

/// The reboots made here since the last update.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Reboots {
    /// How many; those that a person asked for do not count.
    pub count: u32,
    /// Where the last one led to, whoever asked for it.
    pub last: Option<Arrival>,
    /// What was installed when a check last looked ([`Unfinished::installed`]).
    ///
    /// [`Unfinished::installed`]: crate::core::packages::unfinished::Unfinished::installed
    pub installed: Option<String>,
}

/// The beginning of a boot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Arrival {
    /// Which.
    pub boot: BootId,
    /// When the agent was there.
    pub at: Now,
}

/// Who requested a reboot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestedBy {
    /// lockkeeper itself; the reboot counts toward the limit.
    Agent,
    /// An administrator.
    Person,
}

impl Reboots {
    /// A reboot that was ordered has led to `boot`.
    pub fn made(&mut self, boot: &BootId, now: Now, by: RequestedBy) {
        self.last = Some(Arrival { boot: boot.clone(), at: now });
        if by == RequestedBy::Agent {
            self.count = self.count.saturating_add(1);
        }
    }

    /// An update was installed here, or undone.
    pub fn updated(&mut self) {
        *self = Self::default();
    }

    /// A look at what is installed. Updates of others count, too; but the hour stays: a machine that
    /// installs something at each boot would never rest.
    pub(crate) fn see(&mut self, installed: &str) {
        if self.installed.as_deref().is_some_and(|before| before != installed) {
            self.count = 0;
        }
        self.installed = Some(installed.to_owned());
    }

    /// May another one be made now, in `boot`, because of `reason`?
    ///
    /// # Errors
    /// The verdict that forbids it.
    pub(crate) fn may_another(&self, boot: &BootId, now: Now, reason: &str) -> Result<(), Verdict> {
        let Some(last) = &self.last else { return Ok(()) };
        let at = last.at.wall;
        if self.count >= MOST {
            let text = format!(
                "{} reboots were made without an update in between, and another one is asked for \
                 ({reason}): something here may ask at every boot, so it is made only when a person \
                 says so (`rebootctl reboot`)",
                self.count
            );
            return Err(Verdict::new(Word::RebootLimit, text).since(at));
        }
        if last.is_over(boot, now) {
            return Ok(());
        }
        let text = format!(
            "this machine was rebooted at {at}, and no update has come since: the next reboot \
             ({reason}) is made an hour after that one, or by `rebootctl reboot` at once"
        );
        Err(Verdict::new(Word::RebootTooSoon, text).since(at))
    }
}

impl Arrival {
    /// The clock on the wall may jump, the one of a boot does not; in a later boot each of them can
    /// show that it is long enough ago.
    fn is_over(&self, boot: &BootId, now: Now) -> bool {
        if self.boot.same_kernel(boot) {
            return now.mono.since(self.at.mono) >= APART;
        }
        let since = Duration::try_from(now.wall.duration_since(self.at.wall));
        since.is_ok_and(|since| since >= APART) || Duration::from_millis(now.mono.0) >= APART
    }
}

/// Has a reboot been made for all of these `reasons` already?
#[must_use]
pub fn answered(reasons: &[String], rebooted_for: &[String]) -> bool {
    reasons.iter().all(|reason| rebooted_for.contains(reason))
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::time::Mono;

    const HOUR: i64 = 3600;

    fn now(wall: i64, mono: i64) -> Now {
        let wall = Timestamp::from_second(1_772_593_200 + wall).unwrap();
        Now { wall, mono: Mono(u64::try_from(mono * 1000).unwrap()) }
    }

    fn boot(name: &str) -> BootId {
        BootId(name.to_owned())
    }

    fn code(reboots: &Reboots, in_boot: &str, at: Now) -> String {
        let may = reboots.may_another(&boot(in_boot), at, "driver-7");
        may.map_or_else(|why| why.code, |()| "yes".to_owned())
    }

    #[test]
    fn the_next_one_is_an_hour_away_whatever_the_clock_on_the_wall_says() {
        let mut reboots = Reboots::default();
        assert_eq!(code(&reboots, "a", now(0, 5)), "yes");
        reboots.made(&boot("b"), now(0, 10), RequestedBy::Agent);
        for wall in [-400 * HOUR, 0, 5, 400 * HOUR] {
            assert_eq!(code(&reboots, "b", now(wall, 10 + HOUR - 1)), "reboot-too-soon", "{wall}");
            assert_eq!(code(&reboots, "b", now(wall, 10 + HOUR)), "yes", "{wall}");
        }
        // Somebody switched it off and on again since.
        assert_eq!(code(&reboots, "c", now(60, 10)), "reboot-too-soon");
        assert_eq!(code(&reboots, "c", now(HOUR, 10)), "yes");
        assert_eq!(code(&reboots, "c", now(-HOUR, 10)), "reboot-too-soon");
        assert_eq!(code(&reboots, "c", now(-HOUR, HOUR)), "yes");
    }

    #[test]
    fn after_the_third_there_is_none_until_packages_change() {
        let mut reboots = Reboots::default();
        reboots.see("v1");
        for n in 0..3 {
            assert_eq!(code(&reboots, "b", now(n * HOUR, (n + 1) * HOUR)), "yes", "{n}");
            reboots.made(&boot("b"), now(n * HOUR, n * HOUR), RequestedBy::Agent);
        }
        reboots.see("v1");
        assert_eq!(code(&reboots, "b", now(90 * HOUR, 90 * HOUR)), "reboot-limit");
        // What a person orders neither counts nor opens the way for more.
        reboots.made(&boot("b"), now(90 * HOUR, 90 * HOUR), RequestedBy::Person);
        assert_eq!(code(&reboots, "b", now(99 * HOUR, 99 * HOUR)), "reboot-limit");
        reboots.see("v2");
        assert_eq!(code(&reboots, "b", now(90 * HOUR, 90 * HOUR)), "reboot-too-soon");
        assert_eq!(code(&reboots, "b", now(99 * HOUR, 99 * HOUR)), "yes");
        reboots.made(&boot("b"), now(0, 0), RequestedBy::Agent);
        reboots.updated();
        assert_eq!(code(&reboots, "b", now(0, 1)), "yes");
    }

    #[test]
    fn a_part_of_what_was_asked_for_is_no_new_reason() {
        let list =
            |names: &[&str]| -> Vec<String> { names.iter().map(ToString::to_string).collect() };
        let before = list(&["libc6", "driver"]);
        assert!(answered(&list(&["driver"]), &before));
        assert!(answered(&before, &list(&["driver", "libc6"])));
        assert!(!answered(&list(&["driver", "dbus"]), &before));
        assert!(!answered(&before, &[]));
    }
}
