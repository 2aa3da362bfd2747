//! What restarts over and over before an update does so after it, too.

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::unit::FRESH;

/// Whether something was restarted by itself more than once, and last so short a time ago that it is going to
/// be again.
#[must_use]
pub(crate) fn is_restless(restarts: u32, since: Option<Timestamp>, now: Timestamp) -> bool {
    restarts > 1 && since.is_some_and(|since| now.duration_since(since) < FRESH)
}

/// Counts of automatic restarts, by the name of what restarts.
pub type Restarts = BTreeMap<String, u32>;

/// Names, each with a sentence, of what was restarted by itself between two looks: it may be running at each
/// look and still not stay up. What was not running at the first look counts from zero. Nothing is said of
/// `known` names.
#[must_use]
pub fn restarted(before: &Restarts, now: &Restarts, known: &[String]) -> Vec<(String, String)> {
    let news = now.iter().filter(|(name, count)| {
        **count > before.get(*name).copied().unwrap_or_default() && !known.contains(name)
    });
    let sentence = |(name, count): (&String, &u32)| {
        (name.clone(), format!("{name} was restarted by itself ({count} times by now)"))
    };
    news.map(sentence).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_restarts_every_few_seconds_is_told_from_what_has_done_so_once() {
        for (restarts, up_for, expected) in
            [(3, 11, true), (1, 11, false), (9, 3600, false), (0, 5, false)]
        {
            let (since, now) = (Timestamp::UNIX_EPOCH, Timestamp::from_second(up_for).unwrap());
            assert_eq!(is_restless(restarts, Some(since), now), expected, "{restarts} {up_for}");
        }
        assert!(!is_restless(3, None, Timestamp::UNIX_EPOCH));
    }

    #[test]
    fn a_rising_count_of_restarts_is_a_failure_a_high_one_is_not() {
        let count = |list: &[(&str, u32)]| {
            list.iter().map(|(n, c)| ((*n).to_owned(), *c)).collect::<Restarts>()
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
        let restarted = restarted(&before, &now, &["old.service".to_owned()]);
        assert_eq!(
            restarted.into_iter().map(|(_, sentence)| sentence).collect::<Vec<_>>(),
            [
                "a.service was restarted by itself (2 times by now)",
                "new.service was restarted by itself (5 times by now)",
            ]
        );
    }
}
