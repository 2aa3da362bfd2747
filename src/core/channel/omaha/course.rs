//! Tracks the release that an Omaha server has offered to a node and the node's progress with it,
//! and derives the events to report to the server.

use std::collections::BTreeSet;

use semver::Version;
use serde::{Deserialize, Serialize};

use super::{
    news::{Event, News},
    response::Offer,
};

/// The schema version of [`TrackedOffer`].
pub const SCHEMA: u32 = 1;

/// An Omaha server's update offer and the node's progress with it. Stored on disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Course {
    /// The format version, always [`SCHEMA`].
    pub schema: u32,
    /// The server, application and track that the offer came from.
    #[serde(rename = "with")] pub with: With,
    /// The release that the node ran when the offer was made.
    pub from: Option<Version>,
    /// The release that the server offered.
    pub to: Version,
    pub stage: Stage,
}

/// The Omaha server, application and track that an offer comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct With {
    /// The Omaha server's URL.
    pub server: String,
    /// The Omaha application id.
    pub app: String,
    /// The Omaha track, which is the channel's name.
    pub track: String,
}

/// How far a node has got with an update that an Omaha server offered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    /// The server has offered the update, and the node has not started it.
    Offered,
    /// The node has reported the update as deferred.
    Deferred,
    /// The node has reported the download, so the server considers the update in progress.
    Begun,
    /// The node has reported the update as failed.
    Failed,
    /// The update has finished, and no more events are reported for it.
    Ended,
}

impl Course {
    /// Starts tracking an offer that the server has just made.
    #[must_use]
    pub const fn new(with: With, from: Option<Version>, to: Version) -> Self {
        Self { schema: SCHEMA, with, from, to, stage: Stage::Offered }
    }

    /// Returns whether the offered update has neither failed nor finished.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        matches!(self.stage, Stage::Offered | Stage::Deferred | Stage::Begun)
    }

    /// Advances the offer's stage, and returns the event to report to the server, if any.
    pub fn tell(&mut self, news: News) -> Option<Event> {
        let next = match (self.stage, news) {
            (Stage::Ended, _) => return None,
            (Stage::Failed, News::RolledBack) => Stage::Ended,
            (Stage::Failed, _) => return None,
            // While the offer is deferred, any other progress belongs to a different release.
            (Stage::Deferred, news) if !matches!(news, News::Healthy) => return None,
            (Stage::Offered, News::Deferred) => Stage::Deferred,
            (stage, News::Deferred) => stage,
            (_, News::Failed(_)) => Stage::Failed,
            (_, News::NotDownloaded | News::RolledBack | News::GivenUp | News::Healthy) => {
                Stage::Ended
            }
            (_, News::Begun | News::Downloaded | News::Installed) => Stage::Begun,
        };
        self.stage = next;
        let (kind, outcome, code) = news.numbers();
        let (previous, next) = (self.from.clone(), Some(self.to.clone()));
        Some(Event { kind, outcome, code, previous, next })
    }

    /// Reconciles the offer with a channel check, which found the running release `current` and the
    /// next release `target`. Returns the progress to report to the server, if any.
    pub fn look(&mut self, current: Option<&Version>, target: Option<&Version>) -> Option<News> {
        let to = Some(&self.to);
        match self.stage {
            Stage::Deferred if target == to => {
                self.stage = Stage::Offered;
                None
            }
            _ if current == to || target == to => None,
            // Report an error: with a deferral (event 3/9), the server would keep counting the node
            // as updating.
            Stage::Offered | Stage::Begun => Some(News::GivenUp),
            Stage::Deferred | Stage::Failed | Stage::Ended => None,
        }
    }

    /// Returns whether the node runs the offered release but has not yet reported that to the
    /// server.
    #[must_use]
    pub fn is_reached(&self, current: Option<&Version>) -> bool {
        self.is_open() && current == Some(&self.to)
    }
}

/// The actions that follow from an Omaha server's offer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The releases that the node may install next.
    pub versions: BTreeSet<Version>,
    /// An explanation for administrators of why only these releases, or none, are allowed.
    pub why: Option<String>,
    /// A new offer that must be stored.
    pub course: Option<Course>,
    /// An event to send to the server in response.
    pub tell: Option<Event>,
}

/// Decides how to act on a server's offer, given the stored offer from that server and the running
/// release `current`.
#[must_use]
pub fn decide(
    offer: Offer,
    course: Option<&Course>,
    with: &With,
    current: Option<&Version>,
) -> Decision {
    let open = course.filter(|course| course.is_open()).map(|course| &course.to);
    let none = Decision { versions: BTreeSet::new(), why: None, course: None, tell: None };
    match (offer, open) {
        (Offer::Release(version), open) => {
            let is_new = current < Some(&version) && open != Some(&version);
            let course = || Course::new(with.clone(), current.cloned(), version.clone());
            let course = is_new.then(course);
            let why = Some(format!("the server offers {version}"));
            Decision { versions: [version].into(), why, course, ..none }
        }
        (Offer::Underway, Some(version)) => {
            let why = Some(format!("the server offered {version} earlier"));
            Decision { versions: [version.clone()].into(), why, ..none }
        }
        (Offer::Underway, None) => {
            let why = "the server considered an update to be in progress on this node, and was notified that none is";
            let tell = Some(Event::given_up(current));
            Decision { why: Some(why.to_owned()), tell, ..none }
        }
        (Offer::Nothing(why), _) => Decision { why: why.map(str::to_owned), ..none },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        channel::omaha::event::{Code, Kind, Outcome},
        cycle::state::Cause,
    };

    fn course() -> Course {
        let [server, app, track] = ["http://x.example.com/", "app", "stable"].map(str::to_owned);
        let [one, two] = [1, 2].map(|major| Version::new(major, 0, 0));
        Course::new(With { server, app, track }, Some(one), two)
    }

    fn told(course: &mut Course, news: &[News]) -> Vec<(Kind, Outcome, Option<Code>)> {
        let events = news.iter().filter_map(|news| course.tell(*news));
        events.map(|event| (event.kind, event.outcome, event.code)).collect()
    }

    #[test]
    fn an_update_is_told_from_its_download_to_its_end_and_no_further() {
        let mut course = course();
        let news = [News::Begun, News::Downloaded, News::Installed, News::Healthy, News::Healthy];
        let said = told(&mut course, &news);
        assert_eq!(
            said,
            [
                (Kind::DownloadStarted, Outcome::Success, None),
                (Kind::DownloadFinished, Outcome::Success, None),
                (Kind::Installed, Outcome::Success, None),
                (Kind::Update, Outcome::SuccessRebooted, None),
            ]
        );
        assert!(!course.is_open());
        assert_eq!(told(&mut course, &[News::Begun]), [], "later progress belongs to another update");
    }

    #[test]
    fn a_failure_is_told_and_then_only_that_it_was_undone() {
        let mut course = course();
        let failed = News::Failed(Cause::Health);
        let said =
            told(&mut course, &[News::Begun, failed, failed, News::Deferred, News::RolledBack]);
        let error = |code| (Kind::Update, Outcome::Error, Some(code));
        assert_eq!(said[1..], [error(Code::Other), error(Code::RolledBack)]);
        assert_eq!(course.stage, Stage::Ended);
    }

    #[test]
    fn what_the_channel_does_not_want_is_given_up_once() {
        let [one, two, three] = [1, 2, 3].map(|major| Version::new(major, 0, 0));
        let error = (Kind::Update, Outcome::Error, Some(Code::Other));
        for begun in [false, true] {
            let mut course = course();
            assert_eq!(course.look(Some(&one), Some(&two)), None);
            assert_eq!(course.look(Some(&two), None), None, "the offered release is running");
            if begun {
                course.tell(News::Begun).unwrap();
            }
            let news = course.look(Some(&one), Some(&three)).unwrap();
            assert_eq!(told(&mut course, &[news]), [error]);
            assert_eq!(course.look(Some(&one), None), None, "the abandonment was already reported");
            assert_eq!(told(&mut course, &[News::Begun]), [], "this progress belongs to another release");
            assert!(!course.is_reached(Some(&two)), "the end of the update was already reported");
        }
    }

    #[test]
    fn what_the_node_gives_back_is_put_off_until_it_is_wanted_again() {
        let [one, two] = [1, 2].map(|major| Version::new(major, 0, 0));
        let mut course = course();
        assert_eq!(
            told(&mut course, &[News::Deferred, News::Deferred]),
            [(Kind::Update, Outcome::Deferred, None)]
        );
        assert_eq!(course.look(Some(&one), Some(&two)), None);
        assert_eq!(course.stage, Stage::Offered);
    }

    #[test]
    fn an_offer_is_remembered_until_it_is_over_and_the_node_goes_on_with_it() {
        let with = course().with;
        let [one, two, three] = [1, 2, 3].map(|major| Version::new(major, 0, 0));
        let offer = |version: &Version| Offer::Release(version.clone());
        let found = decide(offer(&two), None, &with, Some(&one));
        assert_eq!((found.versions.first(), &found.course), (Some(&two), &Some(course())));
        // During the update, the server repeats its offer and then offers a different release.
        let mut begun = course();
        begun.tell(News::Begun).unwrap();
        assert_eq!(decide(offer(&two), Some(&begun), &with, Some(&one)).course, None);
        let other = decide(offer(&three), Some(&begun), &with, Some(&one));
        assert_eq!(other.course.unwrap().to, three);
        // The server is waiting for the result of its earlier offer.
        let on = decide(Offer::Underway, Some(&begun), &with, Some(&one));
        assert_eq!((on.versions.first(), on.tell), (Some(&two), None));
        begun.tell(News::Failed(Cause::Apply)).unwrap();
        let stuck = decide(Offer::Underway, Some(&begun), &with, Some(&one));
        assert_eq!((stuck.versions.first(), stuck.tell), (None, Some(Event::given_up(Some(&one)))));
        // A failed release that is offered again is tracked as a new offer.
        assert!(decide(offer(&two), Some(&begun), &with, Some(&one)).course.is_some());
        // An offer of the running release or an older one is not an update.
        assert_eq!(decide(offer(&one), None, &with, Some(&two)).course, None);
        let held = decide(Offer::Nothing(Some("because")), None, &with, Some(&one));
        assert_eq!((held.versions.len(), held.why.as_deref()), (0, Some("because")));
    }
}
