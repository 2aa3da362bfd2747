//! What a node that follows a channel has of it: what it remembers, and what people are shown.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use jiff::Timestamp;
use semver::Version;
use serde::{Deserialize, Serialize};

use super::{
    pins::{Images, Pin},
    release::Urgency,
};
use crate::{
    cycle::verdict::{Verdict, Word},
    packages::plan::PlanId,
};

/// Format of [`Memory`].
pub const SCHEMA: u32 = 1;

/// What a node remembers of releases. Durable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Memory {
    /// [`SCHEMA`].
    pub schema: u32,
    /// The release that it runs: all of its packages that the node has were seen to be installed.
    pub current: Option<Version>,
    /// The release that ran before `current`, for a rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<Version>,
    /// A release of which something was installed since, and not all.
    #[serde(default)]
    pub partial: Option<Version>,
    /// Releases that failed here, and were rolled back.
    pub denied: BTreeSet<Version>,
    /// The plans of those that failed.
    #[serde(default)]
    pub failed: BTreeMap<Version, BTreeSet<PlanId>>,
    /// The release whose packages may be installed, by the last look at the channel.
    #[serde(default)]
    pub allowed: Option<Version>,
    /// The images that it names, with their digests, if it says something of images.
    #[serde(default)]
    pub images: Option<BTreeMap<String, String>>,
    /// The latest time at which the channel was looked at, and believed.
    #[serde(default)]
    pub latest: Option<Timestamp>,
}

/// Why a plan that was made from a release must not be begun.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReleaseObstacle {
    /// The release failed here.
    #[error("release {0} failed on this node (`rebootctl allow {0}` lets it be tried again)")]
    Denied(Version),
    /// The last check of the channel did not allow the release.
    #[error("release {0} is not on offer here any more: check again")]
    NotOffered(Version),
    /// The channel was verified at this time, which is now in the future.
    #[error("this machine's clock has gone back: it has been {0} already")]
    ClockWentBack(Timestamp),
    /// The channel's signatures have expired.
    #[error("the channel that release {version} is of has expired at {until}: check again")]
    Expired {
        /// The plan's release.
        version: Version,
        /// When they expired.
        until: Timestamp,
    },
}

/// How far a plan had got when it was rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RolledBack {
    /// Its cycle was still running.
    BeforeConfirmation,
    /// Its release counted as running here.
    AfterConfirmation,
}

/// So far a clock may be put back without that being held against it.
const DRIFT: Duration = Duration::from_secs(60);

impl Memory {
    /// Something of a release was installed, or there was nothing to install of it; `complete`: all of
    /// it is there. What failed here is not remembered as anything else. Whether that is news.
    pub fn runs(&mut self, version: &Version, complete: bool) -> bool {
        if self.denied.contains(version) {
            return false;
        }
        let before = (self.current.clone(), self.partial.clone());
        if complete {
            if self.current.as_ref() != Some(version) {
                self.previous = self.current.take();
            }
            (self.current, self.partial) = (Some(version.clone()), None);
        } else {
            self.partial = Some(version.clone()).filter(|_| self.current.as_ref() != Some(version));
        }
        before != (self.current.clone(), self.partial.clone())
    }

    /// What the last look at the channel allows, with the images of that. Whether that is news.
    pub fn note(&mut self, allowed: Option<Version>, images: Option<&[Pin]>) -> bool {
        let before = self.clone();
        let pinned = |pin: &Pin| (pin.name.clone(), pin.digest.clone());
        self.images = images.map(|pins| pins.iter().map(pinned).collect());
        self.allowed = allowed;
        *self != before
    }

    /// The channel was believed at this time; `until`: its signatures last so long. Whether that is news.
    pub fn believed(&mut self, now: Timestamp, until: Timestamp) -> bool {
        // A later time than they last cannot have been right: nothing was believed then.
        let before = self.latest.filter(|latest| *latest < until);
        let latest = before.max(Some(now));
        std::mem::replace(&mut self.latest, latest) != latest
    }

    /// What names of images may come to stand for on this node, which follows a channel.
    #[must_use]
    pub fn images(&self) -> Images {
        match &self.images {
            _ if self.allowed.is_none() => Images::Only(BTreeMap::new()),
            Some(pins) => Images::Only(pins.clone()),
            None => Images::ByTag,
        }
    }

    /// Why a plan that was made from a release must not be begun now.
    #[must_use]
    pub fn against(&self, source: &Source, now: Timestamp) -> Option<ReleaseObstacle> {
        let Source { version, until, .. } = source;
        if self.denied.contains(version) {
            return Some(ReleaseObstacle::Denied(version.clone()));
        }
        if self.allowed.as_ref() != Some(version) {
            return Some(ReleaseObstacle::NotOffered(version.clone()));
        }
        // By a clock that was put back, nothing would ever expire.
        if let Some(latest) = self.latest.filter(|latest| now + DRIFT < *latest) {
            return Some(ReleaseObstacle::ClockWentBack(latest));
        }
        (*until <= now)
            .then(|| ReleaseObstacle::Expired { version: version.clone(), until: *until })
    }

    /// A plan of a release is rolled back: neither is tried again. If the plan had been confirmed, its release
    /// no longer runs here. Whether that is news.
    pub fn deny(&mut self, version: Version, plan: PlanId, when: RolledBack) -> bool {
        if when == RolledBack::AfterConfirmation {
            self.partial.take_if(|partial| *partial == version);
            if self.current.as_ref() == Some(&version) {
                self.current = self.previous.take();
            }
        }
        let plan = self.failed.entry(version.clone()).or_default().insert(plan);
        self.denied.insert(version) || plan
    }

    /// A release may be tried again. Whether it was denied.
    pub fn allow(&mut self, version: &Version) -> bool {
        self.failed.remove(version);
        self.denied.remove(version)
    }

    /// The releases that are denied, each with the plans that failed.
    #[must_use]
    pub fn denials(&self) -> BTreeMap<Version, BTreeSet<PlanId>> {
        let failed = |version: &Version| self.failed.get(version).cloned().unwrap_or_default();
        self.denied.iter().map(|version| (version.clone(), failed(version))).collect()
    }
}

impl Default for Memory {
    fn default() -> Self {
        Self {
            schema: SCHEMA,
            current: None,
            previous: None,
            partial: None,
            denied: BTreeSet::new(),
            failed: BTreeMap::new(),
            allowed: None,
            images: None,
            latest: None,
        }
    }
}

/// The release that a plan was made from. Durable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// Which one.
    pub version: Version,
    /// Until when the channel may be believed: afterwards the plan is not begun.
    pub until: Timestamp,
    /// With the plan all of it is installed.
    pub complete: bool,
}

/// What a look at the channel has found, for people.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The channel's name; empty where none is followed.
    pub channel: String,
    /// The release that runs here.
    pub current: Option<Version>,
    /// The release of which only a part does.
    pub partial: Option<Version>,
    /// The release to update to.
    pub target: Option<Version>,
    /// What it is about.
    pub notes: String,
    /// How urgent it is.
    pub urgency: Urgency,
    /// Why not another, one sentence each.
    pub held: Vec<String>,
    /// What the target has that cannot be had, one sentence each.
    pub lacks: Vec<String>,
    /// Why the channel could not be seen, or is not believed.
    pub problem: Option<String>,
    /// When the answer may become another by itself.
    pub again: Option<Timestamp>,
    /// How many seconds to wait until the next look, if the channel says so.
    pub wait: Option<u64>,
}

/// So many of what is lacking are named.
const NAMED: usize = 5;

impl Report {
    /// What an admin should know.
    #[must_use]
    pub fn verdicts(&self) -> Vec<Verdict> {
        let channel = &self.channel;
        if channel.is_empty() {
            return Vec::new();
        }
        let release = match (&self.current, &self.target) {
            (None, None) => format!("no release of {channel} runs here yet"),
            (Some(current), None) => format!("release {current} of {channel} runs here"),
            (current, Some(target)) => {
                let from = current.as_ref().map_or_else(
                    || "no release runs here yet".to_owned(),
                    |current| format!("{current} runs here"),
                );
                let notes =
                    if self.notes.is_empty() { String::new() } else { format!(": {}", self.notes) };
                let urgency = self.urgency.word();
                format!("release {target} of {channel} is offered ({urgency}); {from}{notes}")
            }
        };
        let release = match &self.partial {
            Some(partial) => format!("{release}; a part of {partial} is installed"),
            None => release,
        };
        let held = (!self.held.is_empty()).then(|| self.held.join("; "));
        let lacks = (!self.lacks.is_empty()).then(|| {
            let more = self.lacks.len().saturating_sub(NAMED);
            let named = self.lacks.iter().take(NAMED).map(String::as_str).collect::<Vec<_>>();
            let more = if more > 0 { format!("; and {more} more") } else { String::new() };
            format!("not all of it can be had: {}{more}", named.join("; "))
        });
        let problem = self.problem.as_ref().map(|why| format!("{channel}: {why}"));
        [
            Some(Verdict::new(Word::Release, release)),
            held.map(|text| Verdict::new(Word::ReleaseHeld, text)),
            lacks.map(|text| Verdict::new(Word::ReleaseIncomplete, text)),
            problem.map(|text| Verdict::new(Word::ChannelProblem, text)),
        ]
        .into_iter()
        .flatten()
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_of_a_release_is_remembered_until_a_whole_one_is_there() {
        let mut memory = Memory::default();
        let [one, two] = [1, 2].map(|major| Version::new(major, 0, 0));
        assert!(memory.runs(&one, true) && !memory.runs(&one, true));
        assert!(memory.runs(&two, false));
        assert_eq!((&memory.current, &memory.partial), (&Some(one.clone()), &Some(two.clone())));
        assert!(memory.runs(&two, true));
        assert_eq!((&memory.current, &memory.partial), (&Some(two.clone()), &None));
        assert!(!memory.runs(&two, false), "a package more of the one that runs");
        memory.denied.insert(one.clone());
        assert!(!memory.runs(&one, true), "it was rolled back");
    }

    #[test]
    fn after_the_rollback_of_a_confirmed_release_the_previous_one_runs() {
        let mut memory = Memory::default();
        let [one, two] = [1, 2].map(|major| Version::new(major, 0, 0));
        for version in [&one, &two, &two] {
            memory.runs(version, true);
        }
        let plan = PlanId::parse(&"a".repeat(64)).unwrap();
        for _ in 0..2 {
            memory.deny(two.clone(), plan.clone(), RolledBack::AfterConfirmation);
            assert_eq!(memory.current.as_ref(), Some(&one));
        }
    }

    #[test]
    fn what_failed_is_denied_until_it_is_allowed() {
        let (mut memory, version) = (Memory::default(), Version::new(1, 0, 0));
        let plan = PlanId::of(&[], &[]);
        assert!(memory.deny(version.clone(), plan.clone(), RolledBack::BeforeConfirmation));
        assert!(
            !memory.deny(version.clone(), plan.clone(), RolledBack::BeforeConfirmation)
                && !memory.runs(&version, true)
        );
        assert_eq!(memory.denials(), [(version.clone(), [plan].into())].into());
        assert!(memory.allow(&version) && !memory.allow(&version) && memory == Memory::default());
        memory.denied.insert(version.clone());
        assert_eq!(memory.denials(), [(version, BTreeSet::new())].into(), "by an older version");
    }

    #[test]
    fn a_plan_is_begun_while_its_release_is_on_offer_and_the_clock_goes_on() {
        let at = |second: i64| Timestamp::from_second(second).unwrap();
        let (one, two) = (Version::new(1, 0, 0), Version::new(2, 0, 0));
        let source = Source { version: one.clone(), until: at(10_000), complete: true };
        let mut memory = Memory::default();
        assert!(memory.against(&source, at(0)).unwrap().to_string().contains("not on offer"));
        assert!(memory.note(Some(one.clone()), None) && !memory.note(Some(one), None));
        let until = at(10_000);
        assert!(memory.believed(at(5000), until) && !memory.believed(at(5000), until));
        assert_eq!(memory.against(&source, at(5000)), None);
        assert_eq!(memory.against(&source, at(4970)), None, "a clock is set right now and then");
        let back = "this machine's clock has gone back: it has been 1970-01-01T01:23:20Z already";
        assert_eq!(memory.against(&source, at(4000)).unwrap().to_string(), back);
        assert!(!memory.believed(at(4000), until), "the latest time is kept");
        assert!(
            memory.against(&source, at(10_000)).unwrap().to_string().contains("has expired at")
        );
        memory.latest = Some(at(70_000));
        assert!(memory.against(&source, at(5000)).is_some());
        assert!(memory.believed(at(5000), until), "a clock that was wrong is forgotten");
        assert_eq!(memory.against(&source, at(5000)), None);
        assert!(memory.note(Some(two), None));
        assert!(memory.against(&source, at(5000)).unwrap().to_string().contains("not on offer"));
    }

    #[test]
    fn images_are_those_of_the_release_that_is_allowed() {
        let mut memory = Memory::default();
        assert_eq!(memory.images(), Images::Only(BTreeMap::new()), "no look yet");
        let one = Some(Version::new(1, 0, 0));
        assert!(memory.note(one.clone(), None));
        assert_eq!(memory.images(), Images::ByTag);
        let pin: Pin = format!("web:1@sha256:{}", "0f".repeat(32)).parse().unwrap();
        assert!(memory.note(one.clone(), Some(std::slice::from_ref(&pin))));
        assert!(!memory.note(one, Some(std::slice::from_ref(&pin))));
        assert!(memory.images().allow("web:1", Some(&pin.digest)));
        assert!(memory.note(None, None));
        assert_eq!(memory.images(), Images::Only(BTreeMap::new()), "it was recalled");
    }

    #[test]
    fn a_node_that_follows_nothing_says_nothing_and_one_that_does_says_where_it_stands() {
        assert!(Report::default().verdicts().is_empty());
        let version = |text: &str| Some(Version::parse(text).unwrap());
        let stands = Report {
            channel: "stable".to_owned(),
            current: version("1.0.0"),
            target: version("1.1.0"),
            notes: "September".to_owned(),
            held: vec!["2.0.0 is not within <2".to_owned()],
            lacks: (1..=7).map(|n| format!("p{n} 1")).collect(),
            problem: Some("timestamp: it cannot be fetched".to_owned()),
            ..Report::default()
        };
        let said: Vec<_> = stands.verdicts().into_iter().map(|v| (v.code, v.text)).collect();
        let expected = [
            ("release", "release 1.1.0 of stable is offered (medium); 1.0.0 runs here: September"),
            ("release-held", "2.0.0 is not within <2"),
            (
                "release-incomplete",
                "not all of it can be had: p1 1; p2 1; p3 1; p4 1; p5 1; and 2 more",
            ),
            ("channel-problem", "stable: timestamp: it cannot be fetched"),
        ];
        assert_eq!(said, expected.map(|(code, text)| (code.to_owned(), text.to_owned())));
        let fresh = Report { channel: "stable".to_owned(), ..Report::default() };
        assert_eq!(fresh.verdicts()[0].text, "no release of stable runs here yet");
    }
}
