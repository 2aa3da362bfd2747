//! Whether a change that could not be rolled back is tried again: not where somebody has taken the matter
//! into their own hands, and not for ever. Each try would undo what an admin has fixed.

use super::recreate::{Change, Maker, Step};
use crate::workloads::record::Record;

/// So often it is tried to go back.
pub const TRIES: u32 = 5;

/// What is there of a change, after a try that did not succeed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// The id of the image that its name stands for.
    pub stands_for: Option<String>,
    /// Whether its old image is there.
    pub old_is_here: bool,
    /// Name and image id of those of its containers that there are.
    pub containers: Vec<(String, String)>,
    /// The units that systemd has not loaded, of those that are to make its containers again.
    pub not_loaded: Vec<String>,
}

/// What to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// To go back, once more.
    Again,
    /// Nothing now: it can neither be seen nor be done.
    Later,
    /// To leave everything as it is. Why, in words.
    Leave(String),
}

/// `seen`: none when the change's engine is not at work. `record`: what ran before.
#[must_use]
pub fn next(change: &Change, record: &Record, seen: Option<&Seen>) -> Next {
    let Some(seen) = seen else { return without_engine(change, record) };
    let Change { old, new, step, .. } = change;
    let ours = |id: &String| id == old || id == new;
    let other = seen.containers.iter().find(|(_, id)| !ours(id)).map(|(name, _)| name);
    let why = match (&seen.stands_for, other, seen.not_loaded.first()) {
        _ if !seen.old_is_here => "the old image is gone".to_owned(),
        (None, ..) => "the name stands for nothing any more".to_owned(),
        (Some(id), ..) if !ours(id) => "the name stands for a third image".to_owned(),
        (_, Some(container), _) => format!("{container} is of a third image"),
        (.., Some(unit)) => format!("{unit} is not loaded any more"),
        _ if matches!(step, Step::GoingBack { tries, .. } if *tries >= TRIES) => {
            format!("it was tried {TRIES} times")
        }
        _ => return Next::Again,
    };
    Next::Leave(why)
}

/// An engine that is gone for good has nothing in a later record.
fn without_engine(change: &Change, record: &Record) -> Next {
    let engine = change.engine;
    if record.containers.iter().any(|own| own.engine == engine) {
        Next::Later
    } else {
        Next::Leave(format!("{engine} is not there, and nothing ran in it before"))
    }
}

impl Change {
    /// The units that are to make its containers again.
    #[must_use]
    pub fn units(&self) -> Vec<String> {
        let unit = |maker: &Maker| match maker {
            Maker::Unit(unit) => Some(unit.clone()),
            Maker::Compose(_) => None,
        };
        self.containers.iter().filter_map(|own| unit(&own.maker)).collect()
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::{
        container_images::recreate::Remade,
        workloads::{
            container::{Engine, testing::running},
            record::Units,
        },
    };

    fn change(tries: u32) -> Change {
        let maker = Maker::Unit("web.service".to_owned());
        Change {
            engine: Engine::Docker,
            reference: "x:1".to_owned(),
            old: "old".to_owned(),
            new: "new".to_owned(),
            containers: vec![Remade { name: "web".to_owned(), maker }],
            step: Step::GoingBack { why: Some("it is unhealthy".to_owned()), tries },
        }
    }

    fn record(of: &[&str]) -> Record {
        let containers: Vec<_> = of.iter().map(|name| running(name)).collect();
        Record::of("b".to_owned(), Timestamp::UNIX_EPOCH, &Units::new(), &containers)
    }

    fn seen(edit: impl FnOnce(&mut Seen)) -> Seen {
        let mut seen = Seen {
            stands_for: Some("new".to_owned()),
            old_is_here: true,
            containers: vec![("web".to_owned(), "new".to_owned())],
            not_loaded: Vec::new(),
        };
        edit(&mut seen);
        seen
    }

    fn after(tries: u32, edit: impl FnOnce(&mut Seen)) -> Next {
        next(&change(tries), &record(&["web"]), Some(&seen(edit)))
    }

    #[test]
    fn what_is_still_between_its_two_images_is_tried_again_a_few_times() {
        assert_eq!(after(1, |_| ()), Next::Again);
        assert_eq!(after(1, |seen| seen.stands_for = Some("old".to_owned())), Next::Again);
        assert_eq!(after(1, |seen| seen.containers[0].1 = "old".to_owned()), Next::Again);
        assert_eq!(after(TRIES - 1, |seen| seen.containers.clear()), Next::Again);
        assert_eq!(after(TRIES, |_| ()), Next::Leave("it was tried 5 times".to_owned()));
    }

    #[test]
    fn what_somebody_else_has_changed_is_left_to_them() {
        let leave = |why: &str| Next::Leave(why.to_owned());
        let gone = after(1, |seen| seen.old_is_here = false);
        assert_eq!(gone, leave("the old image is gone"));
        let unnamed = after(1, |seen| seen.stands_for = None);
        assert_eq!(unnamed, leave("the name stands for nothing any more"));
        let moved = after(1, |seen| seen.stands_for = Some("third".to_owned()));
        assert_eq!(moved, leave("the name stands for a third image"));
        let fixed = after(1, |seen| seen.containers[0].1 = "third".to_owned());
        assert_eq!(fixed, leave("web is of a third image"));
        let dropped = after(1, |seen| seen.not_loaded = vec!["web.service".to_owned()]);
        assert_eq!(dropped, leave("web.service is not loaded any more"));
    }

    #[test]
    fn an_engine_that_is_not_at_work_is_waited_for_unless_nothing_ran_in_it() {
        assert_eq!(next(&change(TRIES), &record(&["web"]), None), Next::Later);
        let gone = Next::Leave("docker is not there, and nothing ran in it before".to_owned());
        assert_eq!(next(&change(1), &record(&[]), None), gone);
    }
}
