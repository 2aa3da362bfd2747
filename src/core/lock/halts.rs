//! Which halts that end by themselves have lasted for their time?
//!
//! The store ends them by a lease, and etcd gives a lease its full time again with each new leader. So each
//! observer measures, on its own monotonic clock, how long it has seen one and the same halt, as it does with
//! [holders](super::overdue). One that has just started to look leaves it to the others, and to the lease.

use std::collections::BTreeMap;

use super::semaphore::{Halt, Views};
use crate::core::time::Mono;

/// What an observer remembers of the halts it sees, by group.
#[derive(Clone, Debug, Default)]
pub struct Halts(BTreeMap<String, (Halt, Mono)>);

impl Halts {
    /// Looks at the groups; answers the halts that are over, with their groups.
    pub fn look(&mut self, views: &Views, now: Mono) -> Vec<(String, Halt)> {
        let mut over = Vec::new();
        for (group, view) in views {
            let Some((halt, secs)) = view.slots.halt.as_ref().and_then(lasting) else {
                self.0.remove(group);
                continue;
            };
            let known = self.0.get(group).filter(|(known, _)| known == halt);
            let since = known.map_or(now, |(_, since)| *since);
            self.0.insert(group.clone(), (halt.clone(), since));
            if now.since(since).as_secs() >= secs {
                over.push((group.clone(), halt.clone()));
            }
        }
        over
    }
}

/// A halt that ends by itself, with the seconds it was made for. Both times are of one clock.
fn lasting(halt: &Halt) -> Option<(&Halt, u64)> {
    let secs = halt.expires?.as_second() - halt.since.as_second();
    Some((halt, u64::try_from(secs).ok().filter(|secs| *secs > 0)?))
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::core::lock::semaphore::{Slots, SlotsView};

    fn halt(secs: Option<i64>) -> Halt {
        Halt {
            reason: "a sale".into(),
            by: "an admin".into(),
            since: Timestamp::UNIX_EPOCH,
            release: None,
            expires: secs.map(|secs| Timestamp::from_second(secs).unwrap()),
        }
    }

    fn over(halts: &mut Halts, halt: Option<Halt>, secs: u64) -> bool {
        let slots = Slots { halt, ..Slots::default() };
        let views = [("g".to_owned(), SlotsView { slots, ..SlotsView::default() })].into();
        !halts.look(&views, Mono(secs * 1000)).is_empty()
    }

    #[test]
    fn a_halt_is_over_after_its_time_by_the_observers_clock() {
        let mut observer = Halts::default();
        assert!(!over(&mut observer, Some(halt(Some(60))), 1000));
        assert!(!over(&mut observer, Some(halt(Some(60))), 1059));
        assert!(over(&mut observer, Some(halt(Some(60))), 1060));
        assert!(!over(&mut Halts::default(), Some(halt(Some(60))), 1060), "a new observer waits");
        assert!(!over(&mut observer, Some(halt(Some(90))), 1060), "another halt has its own time");
        assert!(!over(&mut observer, Some(halt(None)), 1_000_000), "until somebody resumes");
        assert!(!over(&mut observer, None, 1_000_000));
    }
}
