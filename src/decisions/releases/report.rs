//! The result of a node's channel check, and its verdicts.

use std::collections::BTreeSet;

use jiff::Timestamp;
use lockkeeper_core::{
    cycle::verdict::{Verdict, VerdictCode},
    packages::forward_only::describe_staying,
    text::counted_with_verb,
};
use semver::Version;
use serde::{Deserialize, Serialize};

use super::{release::ReleaseUrgency, release_state::NodeReleaseState};

/// The result of a channel check, as shown to administrators.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelCheckReport {
    /// The channel's name. Empty if the node follows no channel.
    pub channel: String,
    /// The release that runs on this node.
    pub current: Option<Version>,
    /// A release that is only partly installed on this node.
    pub partial: Option<Version>,
    /// The releases that had passed the health checks here, and were rolled back later.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub taken_back: BTreeSet<Version>,
    /// The release to update to.
    pub target: Option<Version>,
    /// The target release's notes.
    pub notes: String,
    /// The target release's urgency.
    pub urgency: ReleaseUrgency,
    /// One message for each release that is held back, with the reason.
    pub held: Vec<String>,
    /// One message for each package of the target release that cannot be installed.
    #[serde(rename = "lacks")]
    pub unavailable: Vec<String>,
    /// How many installed packages are newer than in the release.
    #[serde(default)]
    pub newer: usize,
    /// Their names, if they all only go forward, as after a recall.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub staying: BTreeSet<String>,
    /// Further verdicts about the channel and the release, the most urgent first.
    #[serde(default)]
    pub concerns: Vec<Verdict>,
    /// Why the channel could not be fetched or verified.
    pub problem: Option<String>,
    /// When a rollout next reaches this node, which may change the chosen release.
    #[serde(rename = "again")]
    pub next_change: Option<Timestamp>,
    /// Seconds until the next channel check, if the channel or its pacing server sets an interval.
    pub wait: Option<u64>,
}

impl ChannelCheckReport {
    /// Brings the report up to date after a cycle, which may have installed its target or rolled a release back.
    pub fn follow_installed(&mut self, releases: &NodeReleaseState) {
        if self.channel.is_empty() {
            return;
        }
        (self.current, self.partial) = (releases.current.clone(), releases.partial.clone());
        self.taken_back.clone_from(&releases.taken_back);
        let is_running =
            |target: &Version| self.partial.is_none() && self.current.as_ref() == Some(target);
        self.target.take_if(|target| is_running(target) || releases.denied.contains(target));
    }

    /// Returns whether the node may be missing a release, or cannot install the one that it is offered.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        let is_stuck = |concern: &Verdict| {
            concern.has_code(VerdictCode::ReleaseIncomplete)
                || concern.has_code(VerdictCode::ReleaseRecalled)
        };
        self.problem.is_some() || self.concerns.iter().any(is_stuck)
    }

    /// Returns the verdicts about the node's release, held releases, other concerns and channel errors.
    #[must_use]
    pub fn verdicts(&self) -> Vec<Verdict> {
        let channel = &self.channel;
        if channel.is_empty() {
            return Vec::new();
        }
        let release = match (&self.current, &self.target) {
            (None, None) => format!("no release of {channel} runs here yet"),
            (Some(current), None) if !self.staying.is_empty() => format!(
                "release {current} of {channel} runs here, but {}",
                describe_staying(&self.staying)
            ),
            (Some(current), None) if self.newer > 0 => format!(
                "release {current} of {channel} runs here, but {} newer than in it",
                counted_with_verb(self.newer, "package", ("is", "are"))
            ),
            (Some(current), None) => format!("release {current} of {channel} runs here"),
            (current, Some(target)) => {
                let from = current.as_ref().map_or_else(
                    || "no release runs here yet".to_owned(),
                    |current| format!("{current} runs here"),
                );
                let notes =
                    if self.notes.is_empty() { String::new() } else { format!(": {}", self.notes) };
                let urgency = self.urgency.name();
                format!("release {target} of {channel} is offered ({urgency}); {from}{notes}")
            }
        };
        let release = match &self.partial {
            Some(partial) => format!("{release}; a part of {partial} is installed"),
            None => release,
        };
        let held = (!self.held.is_empty()).then(|| self.held.join("; "));
        let problem = self.problem.as_ref().map(|why| format!("{channel}: {why}"));
        std::iter::once(Verdict::new(VerdictCode::Release, release))
            .chain(held.map(|text| Verdict::new(VerdictCode::ReleaseHeld, text)))
            .chain(self.concerns.iter().cloned())
            .chain(problem.map(|text| Verdict::new(VerdictCode::ChannelProblem, text)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_has_verdicts_only_if_a_channel_is_followed() {
        assert!(ChannelCheckReport::default().verdicts().is_empty());
        let version = |text: &str| Some(Version::parse(text).unwrap());
        let report = ChannelCheckReport {
            channel: "stable".to_owned(),
            current: version("1.0.0"),
            target: version("1.1.0"),
            notes: "September".to_owned(),
            held: vec!["2.0.0 is not within <2".to_owned()],
            concerns: vec![Verdict::new(VerdictCode::ReleaseIncomplete, "p1 is missing")],
            problem: Some("timestamp: it cannot be fetched".to_owned()),
            ..ChannelCheckReport::default()
        };
        let verdicts: Vec<_> = report.verdicts().into_iter().map(|v| (v.code, v.text)).collect();
        let expected = [
            ("release", "release 1.1.0 of stable is offered (medium); 1.0.0 runs here: September"),
            ("release-held", "2.0.0 is not within <2"),
            ("release-incomplete", "p1 is missing"),
            ("channel-problem", "stable: timestamp: it cannot be fetched"),
        ];
        assert_eq!(verdicts, expected.map(|(code, text)| (code.to_owned(), text.into())));
        let fresh =
            ChannelCheckReport { channel: "stable".to_owned(), ..ChannelCheckReport::default() };
        assert_eq!(fresh.verdicts()[0].text, "no release of stable runs here yet");
    }
}
