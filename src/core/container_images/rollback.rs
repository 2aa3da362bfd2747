//! Decides whether to retry a failed rollback of a container image. Retries are limited, and stop
//! as soon as an administrator has intervened, because another attempt would revert the manual fix.

use super::recreate::{Change, Maker, Step};
use crate::workloads::record::Record;

pub const TRIES: u32 = 5;

/// The state of an image change's reference, containers and units after a failed rollback attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// The id of the image that the reference currently points to.
    pub stands_for: Option<String>,
    /// Whether the old image still exists locally.
    pub old_is_here: bool,
    /// The name and image id of each affected container that still exists.
    pub containers: Vec<(String, String)>,
    /// The units that should recreate the containers but are not loaded in systemd.
    pub not_loaded: Vec<String>,
}

/// How to proceed after a failed attempt to roll back a container image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Attempt the rollback again now.
    Again,
    /// Wait, because the container engine is not running and nothing can be inspected or changed.
    Later,
    /// Give up on the rollback for the given reason, and leave everything as it is.
    Leave(String),
}

/// Decides how to proceed with an unfinished rollback. `observed` is `None` if the container engine
/// is not running. `record` lists the workloads that ran before the update.
#[must_use]
pub fn next(change: &Change, record: &Record, seen: Option<&Seen>) -> Next {
    let Some(seen) = seen else { return without_engine(change, record) };
    let Change { old, new, step, .. } = change;
    let ours = |id: &String| id == old || id == new;
    let other = seen.containers.iter().find(|(_, id)| !ours(id)).map(|(name, _)| name);
    let why = match (&seen.stands_for, other, seen.not_loaded.first()) {
        _ if !seen.old_is_here => "the old image is gone".to_owned(),
        (None, ..) => "the image name no longer refers to any image".to_owned(),
        (Some(id), ..) if !ours(id) => "the image name now refers to neither the old nor the new image".to_owned(),
        (_, Some(container), _) => format!("{container} uses neither the old nor the new image"),
        (.., Some(unit)) => format!("{unit} is no longer loaded"),
        _ if matches!(step, Step::GoingBack { tries, .. } if *tries >= TRIES) => {
            format!("{TRIES} attempts have failed")
        }
        _ => return Next::Again,
    };
    Next::Leave(why)
}

/// Waits for a stopped engine only if the workload record lists containers of that engine. An
/// engine that was removed for good has none in later records.
fn without_engine(change: &Change, record: &Record) -> Next {
    let engine = change.engine;
    if record.containers.iter().any(|own| own.engine == engine) {
        Next::Later
    } else {
        Next::Leave(format!("{engine} is not running, and had no running containers before"))
    }
}

impl Change {
    /// Returns the systemd units that recreate the containers of this change.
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
        assert_eq!(after(TRIES, |_| ()), Next::Leave("5 attempts have failed".to_owned()));
    }

    #[test]
    fn what_somebody_else_has_changed_is_left_to_them() {
        let leave = |why: &str| Next::Leave(why.to_owned());
        let gone = after(1, |seen| seen.old_is_here = false);
        assert_eq!(gone, leave("the old image is gone"));
        let unnamed = after(1, |seen| seen.stands_for = None);
        assert_eq!(unnamed, leave("the image name no longer refers to any image"));
        let moved = after(1, |seen| seen.stands_for = Some("third".to_owned()));
        assert_eq!(moved, leave("the image name now refers to neither the old nor the new image"));
        let fixed = after(1, |seen| seen.containers[0].1 = "third".to_owned());
        assert_eq!(fixed, leave("web uses neither the old nor the new image"));
        let dropped = after(1, |seen| seen.not_loaded = vec!["web.service".to_owned()]);
        assert_eq!(dropped, leave("web.service is no longer loaded"));
    }

    #[test]
    fn an_engine_that_is_not_at_work_is_waited_for_unless_nothing_ran_in_it() {
        assert_eq!(next(&change(TRIES), &record(&["web"]), None), Next::Later);
        let gone = Next::Leave("docker is not running, and had no running containers before".to_owned());
        assert_eq!(next(&change(1), &record(&[]), None), gone);
    }
}
