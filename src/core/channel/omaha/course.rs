//! What a node remembers of its course with a server: what that has offered, and how far it is with it.

use std::collections::BTreeSet;

use semver::Version;
use serde::{Deserialize, Serialize};

use super::{
    news::{Event, News},
    response::Offer,
};

/// Format of [`Course`].
pub const SCHEMA: u32 = 1;

/// One offer, and what has become of it. Durable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Course {
    /// [`SCHEMA`].
    pub schema: u32,
    /// Whose offer it is.
    pub with: With,
    /// The release that ran when it was made.
    pub from: Option<Version>,
    /// The release that is offered.
    pub to: Version,
    /// How far the node is with it.
    pub stage: Stage,
}

/// A server, and what it was asked about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct With {
    /// The server's address.
    pub server: String,
    /// The application's id.
    pub app: String,
    /// The channel's name.
    pub track: String,
}

/// How far a node is with an offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    /// It was made.
    Offered,
    /// The server was told that it is put off.
    Deferred,
    /// The server was told of the download: it takes the node to be in the middle of it.
    Begun,
    /// The server was told that it failed.
    Failed,
    /// It is over.
    Ended,
}

impl Course {
    /// An offer that was just made.
    #[must_use]
    pub const fn new(with: With, from: Option<Version>, to: Version) -> Self {
        Self { schema: SCHEMA, with, from, to, stage: Stage::Offered }
    }

    /// Whether the node may be in the middle of it.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        matches!(self.stage, Stage::Offered | Stage::Deferred | Stage::Begun)
    }

    /// Takes news in; what the server is to be told of them, if anything.
    pub fn tell(&mut self, news: News) -> Option<Event> {
        let next = match (self.stage, news) {
            (Stage::Ended, _) => return None,
            (Stage::Failed, News::RolledBack) => Stage::Ended,
            (Stage::Failed, _) => return None,
            // What the node does meanwhile is about another release.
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

    /// Takes in what a look at the channel has come to: the release that runs, and the one that is to be next.
    /// What is to be told of that.
    pub fn look(&mut self, current: Option<&Version>, target: Option<&Version>) -> Option<News> {
        let to = Some(&self.to);
        match self.stage {
            Stage::Deferred if target == to => {
                self.stage = Stage::Offered;
                None
            }
            _ if current == to || target == to => None,
            // Put off (3/9) it would keep its place among those that are updated.
            Stage::Offered | Stage::Begun => Some(News::GivenUp),
            Stage::Deferred | Stage::Failed | Stage::Ended => None,
        }
    }

    /// The offer is what runs, and the server does not know it.
    #[must_use]
    pub fn is_reached(&self, current: Option<&Version>) -> bool {
        self.is_open() && current == Some(&self.to)
    }
}

/// What an offer leads to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The releases that the node may have next.
    pub versions: BTreeSet<Version>,
    /// Why these, or none, if there is more to say.
    pub why: Option<String>,
    /// What is to be remembered, if that is something new.
    pub course: Option<Course>,
    /// What the server is to be told in return.
    pub tell: Option<Event>,
}

/// Takes an offer in. `course`: what is remembered of this server; `current`: the release that runs.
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
            let why = Some(format!("it offers {version}"));
            Decision { versions: [version].into(), why, course, ..none }
        }
        (Offer::Underway, Some(version)) => {
            let why = Some(format!("it has offered {version} before"));
            Decision { versions: [version.clone()].into(), why, ..none }
        }
        (Offer::Underway, None) => {
            let why = "it took this node to be in the middle of an update, and is told otherwise";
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
        assert_eq!(told(&mut course, &[News::Begun]), [], "it is another update");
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
            assert_eq!(course.look(Some(&two), None), None, "it runs");
            if begun {
                course.tell(News::Begun).unwrap();
            }
            let news = course.look(Some(&one), Some(&three)).unwrap();
            assert_eq!(told(&mut course, &[news]), [error]);
            assert_eq!(course.look(Some(&one), None), None, "it was told");
            assert_eq!(told(&mut course, &[News::Begun]), [], "that is another release");
            assert!(!course.is_reached(Some(&two)), "the server heard of its end");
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
        // It is offered again while the node is at it, and another one.
        let mut begun = course();
        begun.tell(News::Begun).unwrap();
        assert_eq!(decide(offer(&two), Some(&begun), &with, Some(&one)).course, None);
        let other = decide(offer(&three), Some(&begun), &with, Some(&one));
        assert_eq!(other.course.unwrap().to, three);
        // The server waits for the end of what it has offered.
        let on = decide(Offer::Underway, Some(&begun), &with, Some(&one));
        assert_eq!((on.versions.first(), on.tell), (Some(&two), None));
        begun.tell(News::Failed(Cause::Apply)).unwrap();
        let stuck = decide(Offer::Underway, Some(&begun), &with, Some(&one));
        assert_eq!((stuck.versions.first(), stuck.tell), (None, Some(Event::given_up(Some(&one)))));
        // It failed, and is offered once more: that is another course.
        assert!(decide(offer(&two), Some(&begun), &with, Some(&one)).course.is_some());
        // What runs, or ran before, is no update.
        assert_eq!(decide(offer(&one), None, &with, Some(&two)).course, None);
        let held = decide(Offer::Nothing(Some("because")), None, &with, Some(&one));
        assert_eq!((held.versions.len(), held.why.as_deref()), (0, Some("because")));
    }
}
