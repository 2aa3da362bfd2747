//! Reads the machines that follow a directory's channels from the fleet's records.

use std::{collections::BTreeMap, fmt};

use lockkeeper_core::{
    cycle::{state::SERVICE_STATUS_IN_SERVICE, verdict::VerdictCode},
    packages::kept_back::KeepBackCode,
};
use lockkeeper_fleet::{
    documents::{DocumentId, Documents, parse_inventory},
    overview::{Fleet, FleetMachine},
    pending::AvailableUpdate,
    record::NodeUpdateStatus,
};
use lockkeeper_releases::listing::ChannelListing;
use semver::Version;

/// A machine that has been silent for longer may have been down.
const LONGEST_SILENCE_SECS: u64 = 3600;
/// The releases of Ubuntu on which agents run that publish no codename.
const UBUNTU_CODENAMES: [(&str, &str); 3] =
    [("22.04", "jammy"), ("24.04", "noble"), ("26.04", "resolute")];

/// A distribution's release on one architecture. Its words are safe in a path and in apt's configuration.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct System {
    pub distribution: String,
    pub codename: String,
    pub arch: String,
}

/// Returns whether `word` can be the name of a distribution, a release, an architecture or a package.
#[must_use]
pub fn is_plain_name(word: &str) -> bool {
    word.starts_with(|c: char| c.is_ascii_alphanumeric())
        && word.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
}

impl System {
    #[must_use]
    pub fn new(distribution: &str, codename: &str, arch: &str) -> Option<Self> {
        let [distribution, codename, arch] =
            [distribution, codename, arch].map(|word| is_plain_name(word).then(|| word.to_owned()));
        Some(Self { distribution: distribution?, codename: codename?, arch: arch? })
    }
}

impl fmt::Display for System {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} ({})", self.distribution, self.codename, self.arch)
    }
}

/// Whether a machine can vouch for the release that it runs. The texts follow its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Health {
    Good,
    /// Not at this moment.
    Busy(String),
    /// Nobody knows how it is doing.
    Unknown(String),
    /// Something has failed on it.
    Bad(String),
}

#[derive(Clone, Debug)]
pub struct Follower<'a> {
    pub id: &'a str,
    pub name: &'a str,
    /// The channel's present name.
    pub channel: &'a str,
    pub release: Option<Version>,
    /// The releases that were rolled back on it after they had passed. Agents before 0.5 tell none.
    pub taken_back: Vec<Version>,
    /// Why it may lack its channel's newest release, if it says so.
    pub obstacle: Option<&'a str>,
    /// `None` until its whole inventory is known.
    pub system: Option<System>,
    pub health: Health,
    /// The ids of the quarantine's entries whose versions it is going to try again.
    pub retries: Vec<&'a str>,
    /// The parts of its inventory, which equal machines share.
    pub inventory: Vec<&'a str>,
    /// The updates that its own archives offer, and that it keeps back because its release lacks them.
    pub awaited: Vec<AvailableUpdate>,
}

impl<'a> Follower<'a> {
    /// Returns the name, the architecture and the version of each installed package.
    pub fn packages(&self) -> impl Iterator<Item = (&'a str, &'a str, &'a str)> {
        self.inventory.iter().flat_map(|part| plain_packages(part))
    }
}

/// Returns the packages of an inventory part that have plain names.
pub(crate) fn plain_packages(part: &str) -> impl Iterator<Item = (&str, &str, &str)> {
    parse_inventory(part).filter(|(name, arch, _)| is_plain_name(name) && is_plain_name(arch))
}

fn following<'a>(
    fleet: &'a Fleet,
    listings: &'a [ChannelListing],
) -> impl Iterator<Item = (&'a String, &'a FleetMachine, &'a NodeUpdateStatus, &'a str)> {
    let names: BTreeMap<&str, &str> = listings
        .iter()
        .map(|one| (&*one.channel, one.renamed_to().unwrap_or(&one.channel)))
        .collect();
    fleet.machines.iter().filter_map(move |(id, machine)| {
        let report = machine.report()?;
        Some((id, machine, report, *names.get(report.versions.channel.as_deref()?)?))
    })
}

/// Returns the documents that [`find_followers`] needs.
pub fn document_ids<'a>(
    fleet: &'a Fleet,
    listings: &'a [ChannelListing],
) -> impl Iterator<Item = DocumentId> {
    following(fleet, listings).flat_map(|(_, _, NodeUpdateStatus { documents, .. }, _)| {
        documents.inventory.iter().copied().chain(documents.pending)
    })
}

/// Returns the machines that follow one of `listings`, which includes their former names.
#[must_use]
pub fn find_followers<'a>(
    fleet: &'a Fleet,
    listings: &'a [ChannelListing],
    documents: &'a Documents,
) -> Vec<Follower<'a>> {
    let describe = |(id, machine, report, channel): (
        &'a String,
        &'a FleetMachine,
        &'a NodeUpdateStatus,
        _,
    )| {
        let parts =
            report.documents.inventory.iter().map(|id| documents.get(id).map(String::as_str));
        let retries = report.quarantine.iter().flat_map(|status| status.retries.keys());
        let pending = report.documents.pending.and_then(|id| documents.get(&id));
        let mut awaited: Vec<AvailableUpdate> =
            pending.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        awaited
            .retain(|update| update.kept_back.as_deref() == Some(KeepBackCode::Release.as_str()));
        let mut follower = Follower {
            id,
            name: &machine.record.name,
            channel,
            release: report.versions.release.as_deref().and_then(|text| text.parse().ok()),
            taken_back: report.taken_back.iter().filter_map(|text| text.parse().ok()).collect(),
            obstacle: find_obstacle(report),
            system: None,
            health: judge_health(fleet, machine, report),
            retries: retries.map(String::as_str).collect(),
            inventory: parts.collect::<Option<_>>().unwrap_or_default(),
            awaited,
        };
        let dpkg = follower.packages().find(|(name, ..)| *name == "dpkg");
        follower.system = dpkg
            .zip(distribution_of(report))
            .and_then(|((_, arch, _), (id, codename))| System::new(id, codename, arch));
        follower
    };
    following(fleet, listings).map(describe).collect()
}

fn find_obstacle(report: &NodeUpdateStatus) -> Option<&str> {
    let codes = [VerdictCode::ChannelProblem, VerdictCode::ReleaseIncomplete];
    let of_channel =
        report.other_verdicts.iter().find(|one| codes.iter().any(|code| one.has_code(*code)));
    of_channel.map(|verdict| &*verdict.text).or(report.verdict_since.map(|_| &*report.verdict))
}

/// Returns the distribution's id and codename. Agents before 0.5 publish only `PRETTY_NAME`.
fn distribution_of(report: &NodeUpdateStatus) -> Option<(&str, &str)> {
    let versions = &report.versions;
    if let Some(distribution) = &versions.distribution {
        return distribution.split_once(' ');
    }
    if let Some(number) = versions.system.strip_prefix("Ubuntu ") {
        let known = UBUNTU_CODENAMES.iter().find(|(known, _)| number.starts_with(known));
        return known.map(|(_, codename)| ("ubuntu", *codename));
    }
    Some(("debian", versions.system.strip_prefix("Debian ")?.split(['(', ')']).nth(1)?))
}

fn judge_health(fleet: &Fleet, machine: &FleetMachine, report: &NodeUpdateStatus) -> Health {
    let watched = report.availability.as_ref().filter(|availability| availability.keeps_majority);
    let outage = watched.and_then(|availability| availability.outage.as_ref());
    let is_halted =
        |group: &&String| fleet.groups.get(*group).is_some_and(|view| view.slots.halt.is_some());
    if machine.silent_secs.is_some_and(|secs| secs > LONGEST_SILENCE_SECS) {
        Health::Unknown("does not report".to_owned())
    } else if let Some(group) = report.groups.iter().find(is_halted) {
        Health::Bad(format!("is in group {group}, which is halted"))
    } else if machine.service() != SERVICE_STATUS_IN_SERVICE || report.failed_since.is_some() {
        Health::Busy("is in an update, or has failed in one".to_owned())
    } else if watched.is_none() {
        Health::Unknown("does not watch its services (set fleet.keep_majority = true)".to_owned())
    } else if let Some(outage) = outage {
        let health = if outage.kind.has_failed() { Health::Bad } else { Health::Busy };
        health(format!("is out of service: {}", outage.why))
    } else if !report.reboot.is_empty() {
        Health::Busy("waits for a reboot".to_owned())
    } else {
        Health::Good
    }
}
