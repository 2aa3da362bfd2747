//! Detects workloads in a restart loop. A workload that was already looping before an update will
//! keep doing so afterwards, so only new restarts count against the update.

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::unit::RESTART_LOOP_WINDOW;

/// Returns whether a workload was restarted automatically more than once, and so recently that it
/// will probably restart again.
#[must_use]
pub(crate) fn is_in_restart_loop(restarts: u32, since: Option<Timestamp>, now: Timestamp) -> bool {
    restarts > 1 && since.is_some_and(|since| now.duration_since(since) < RESTART_LOOP_WINDOW)
}

/// The number of automatic restarts, by workload name.
pub type RestartCounts = BTreeMap<String, u32>;

/// Returns a name and a message for each workload that was restarted automatically between two
/// polls. Such a workload can be running at every poll and still not stay up.
///
/// A workload that is absent from `before` counts from zero. Names in `ignored` are not reported.
#[must_use]
pub fn find_newly_restarted_workloads(
    before: &RestartCounts,
    now: &RestartCounts,
    ignored: &[String],
) -> Vec<(String, String)> {
    let increased = now.iter().filter(|(name, count)| {
        **count > before.get(*name).copied().unwrap_or_default() && !ignored.contains(name)
    });
    let sentence = |(name, count): (&String, &u32)| {
        (name.clone(), format!("{name} was restarted automatically ({count} times so far)"))
    };
    increased.map(sentence).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_loop_requires_repeated_and_recent_restarts() {
        for (restarts, up_for, expected) in
            [(3, 11, true), (1, 11, false), (9, 3600, false), (0, 5, false)]
        {
            let (since, now) = (Timestamp::UNIX_EPOCH, Timestamp::from_second(up_for).unwrap());
            assert_eq!(
                is_in_restart_loop(restarts, Some(since), now),
                expected,
                "{restarts} {up_for}"
            );
        }
        assert!(!is_in_restart_loop(3, None, Timestamp::UNIX_EPOCH));
    }

    #[test]
    fn rising_restart_count_is_a_failure_but_a_constant_one_is_not() {
        let count = |list: &[(&str, u32)]| {
            list.iter().map(|(n, c)| ((*n).to_owned(), *c)).collect::<RestartCounts>()
        };
        let before =
            count(&[("a.service", 1), ("b.service", 9), ("c.service", 3), ("old.service", 0)]);
        let now = count(&[
            ("a.service", 2),
            ("b.service", 9),
            ("c.service", 0),
            ("new.service", 5),
            ("old.service", 1),
        ]);
        let restarted = find_newly_restarted_workloads(&before, &now, &["old.service".to_owned()]);
        assert_eq!(
            restarted.into_iter().map(|(_, sentence)| sentence).collect::<Vec<_>>(),
            [
                "a.service was restarted automatically (2 times so far)",
                "new.service was restarted automatically (5 times so far)",
            ]
        );
    }
}
