//! Decides which release moves on to the next channel, why the others wait, and which are pruned.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use jiff::Timestamp;
use lockkeeper_core::{
    packages::deb_version::compare_deb_versions,
    text::{abbreviated_list, format_utc},
};
use lockkeeper_releases::{
    listing::{ChannelListing, ReleaseOffer},
    retention::SystemsByRelease,
    rollout::Rollout,
};
use semver::Version;

use crate::{
    blame::Blame,
    catalog::{Catalog, Sets, additions},
    followers::{Follower, Health, System},
    state::RoutineState,
};

const MAX_NAMES: usize = 3;

/// How long a machine must have been healthy with a release before the next channel gets it.
#[derive(Clone, Copy, Debug)]
pub struct SoakTimes {
    pub ordinary: Duration,
    /// For a release that brings the next channel a security fix.
    pub security: Duration,
}

/// Why a release is not promoted yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    pub text: String,
    pub needs_person: bool,
}

/// The decision on promotions from one channel to the next.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Step {
    /// The release to promote, and the evidence for it.
    pub promote: Option<(Version, String)>,
    pub waits: Vec<Wait>,
}

/// Starts the soak time of each healthy machine with the release that it runs, and ends that of the others.
pub fn note_witnesses(
    catalog: &Catalog<'_>,
    followers: &[Follower<'_>],
    state: &mut RoutineState,
    now: Timestamp,
) {
    let known = std::mem::take(&mut state.witnesses);
    for follower in
        followers.iter().filter(|one| matches!(one.health, Health::Good | Health::Busy(_)))
    {
        let Some(running) = &follower.release else { continue };
        for release in catalog.releases.range(..=running).map(|(release, _)| release) {
            let since = known.get(release).and_then(|witnesses| witnesses.get(follower.id));
            let begins = (release == running && follower.health == Health::Good).then_some(now);
            // A clock that was set back must not lengthen the wait for ever.
            if let Some(since) = since.map(|since| now.min(*since)).or(begins) {
                state
                    .witnesses
                    .entry(release.clone())
                    .or_default()
                    .insert(follower.id.to_owned(), since);
            }
        }
    }
}

/// All that a promotion depends on.
#[derive(Clone, Copy, Debug)]
pub struct Evidence<'e, 'a> {
    pub catalog: &'e Catalog<'a>,
    pub followers: &'e [Follower<'a>],
    pub blame: &'e Blame,
    pub state: &'e RoutineState,
    pub soak: SoakTimes,
    pub now: Timestamp,
}

impl Evidence<'_, '_> {
    /// Returns the releases of `from` that `to` may still get, the oldest first.
    fn pending<'l>(&self, from: &'l ChannelListing, to: &ChannelListing) -> Vec<&'l ReleaseOffer> {
        let highest = to.releases.iter().map(|offer| &offer.version).max();
        let mut pending: Vec<_> =
            from.releases.iter().filter(|offer| Some(&offer.version) > highest).collect();
        pending.retain(|offer| {
            !self.state.failed.contains_key(&offer.version) && to.end_reason().is_none()
        });
        pending.sort_by_key(|offer| &offer.version);
        pending
    }

    /// Decides on `to`. `earlier` has the channels before it, in their order.
    #[must_use]
    pub fn step(&self, earlier: &[ChannelListing], to: &ChannelListing) -> Step {
        let Some(from) = earlier.last() else { return Step::default() };
        let mut pending = self.pending(from, to);
        let barrier = pending.iter().position(|offer| offer.active_barrier().is_some());
        pending.truncate(barrier.map_or(usize::MAX, |at| at + 1));
        // A channel without machines has tried nothing, so the one before it counts.
        let of_channel = |listing: &ChannelListing| {
            let machines: Vec<_> =
                self.followers.iter().filter(|one| one.channel == listing.channel).collect();
            (!machines.is_empty()).then_some(machines)
        };
        let machines = earlier.iter().rev().find_map(of_channel).unwrap_or_default();
        let paused: Vec<&Version> = pending
            .iter()
            .filter(|offer| matches!(offer.rollout, Rollout::Share(share) if share < 1.0))
            .map(|offer| &offer.version)
            .collect();
        let mut causes: Vec<(Vec<String>, Wait)> = Vec::new();
        let mut step = Step::default();
        for offer in pending.into_iter().rev() {
            let judged = match self.blame.on_trial.get(&offer.version) {
                Some(why) => Err(wait(why.clone())),
                None if paused.contains(&&offer.version) => {
                    Err(wait(format!("its rollout in {} is paused", from.channel)))
                }
                None if let Some(held) =
                    paused.iter().find(|held| self.has_news_of(&offer.version, held)) =>
                {
                    Err(problem(format!(
                        "it has the updates of {held}, whose rollout in {} is paused; resume or recall that",
                        from.channel
                    )))
                }
                None if machines.is_empty() => Err(problem(format!(
                    "no machine of the fleet follows {}; add one, or use `rebootctl channel promote`",
                    from.channel
                ))),
                None => self.judge(&offer.version, &machines, to),
            };
            match (judged, causes.last_mut()) {
                (Ok(evidence), _) => {
                    step.promote = Some((offer.version.clone(), evidence));
                    break;
                }
                (Err(cause), Some((releases, same))) if *same == cause => {
                    releases.push(offer.version.to_string());
                }
                (Err(cause), _) => causes.push((vec![offer.version.to_string()], cause)),
            }
        }
        step.waits.extend(causes.into_iter().rev().map(|(releases, cause)| {
            let releases = abbreviated_list(releases.iter().map(String::as_str), MAX_NAMES);
            Wait { text: format!("{} waits for {releases}: {}", to.channel, cause.text), ..cause }
        }));
        step
    }

    /// Returns whether `release` has a version that the `earlier` one was the first to bring.
    fn has_news_of(&self, release: &Version, earlier: &Version) -> bool {
        let releases = &self.catalog.releases;
        let (Some(own), Some(theirs)) = (releases.get(release), releases.get(earlier)) else {
            return false;
        };
        let before = releases.range(..earlier).next_back().map(|(_, sets)| sets);
        let news = additions(theirs, before);
        let mut entries = own.values().flatten();
        entries.any(|own| news.iter().any(|new| (new.name, new.version) == (own.name, own.version)))
    }

    /// Returns the evidence that `machines` give for `release`, or what it lacks.
    fn judge(
        &self,
        release: &Version,
        machines: &[&Follower<'_>],
        to: &ChannelListing,
    ) -> Result<String, Wait> {
        let has_run = |one: &&&Follower<'_>| one.release.as_ref() >= Some(release);
        for machine in machines.iter().filter(has_run) {
            if let Health::Bad(why) = &machine.health {
                return Err(problem(format!("{} {why}", machine.name)));
            }
        }
        let sets = self.catalog.releases.get(release).cloned().unwrap_or_default();
        let good = to
            .releases
            .iter()
            .map(|offer| &offer.version)
            .filter(|one| !self.state.failed.contains_key(one));
        let base = good.max();
        let news = additions(&sets, base.and_then(|base| self.catalog.releases.get(base)));
        let is_security = news.iter().any(|entry| entry.is_security);
        let soak = if is_security {
            self.soak.security.min(self.soak.ordinary)
        } else {
            self.soak.ordinary
        };
        let systems: BTreeSet<&System> = machines
            .iter()
            .filter_map(|one| one.system.as_ref())
            .filter(|system| sets.contains_key(system))
            .collect();
        let mut last = None;
        for system in systems {
            let machines: Vec<_> = machines
                .iter()
                .copied()
                .filter(|one| one.system.as_ref() == Some(system))
                .collect();
            last = last.max(Some(self.longest_run(release, &machines)?));
        }
        let channel = machines.first().map_or("", |one| one.channel);
        let no_machine = || problem(format!("it has nothing for the machines of {channel}"));
        let (since, name) = last.ok_or_else(no_machine)?;
        let untried = base.and_then(|base| self.untried_packages(release, base, machines));
        let untried =
            untried.map_or_default(|names| format!("; no machine of {channel} has {names}"));
        let evidence = format!("{name} has been healthy with it since {}", format_utc(since));
        let end = since.checked_add(soak).unwrap_or(Timestamp::MAX);
        if end <= self.now {
            return Ok(evidence + &untried);
        }
        let kind = if is_security { "as a security fix, " } else { "" };
        Err(wait(format!("{evidence}; {kind}it soaks until {}{untried}", format_utc(end))))
    }

    /// Returns since when one of `machines` has been healthy with `release`, and its name.
    fn longest_run<'m>(
        &self,
        release: &Version,
        machines: &[&Follower<'m>],
    ) -> Result<(Timestamp, &'m str), Wait> {
        let witnesses = self.state.witnesses.get(release);
        let healthy = machines.iter().filter(|one| one.health == Health::Good);
        let longest = healthy.filter_map(|one| Some((*witnesses?.get(one.id)?, one.name))).min();
        longest.ok_or_else(|| {
            let describe = |one: &&Follower<'_>| match &one.health {
                Health::Good if one.release.as_ref() > Some(release) => {
                    format!("{} has skipped it", one.name)
                }
                Health::Good => {
                    let why = one.obstacle.map_or_default(|why| format!(" ({why})"));
                    format!("{} has not installed it yet{why}", one.name)
                }
                Health::Busy(why) | Health::Unknown(why) | Health::Bad(why) => {
                    format!("{} {why}", one.name)
                }
            };
            let causes: Vec<String> = machines.iter().map(describe).collect();
            Wait {
                text: abbreviated_list(causes.iter().map(String::as_str), MAX_NAMES),
                needs_person: machines
                    .iter()
                    .all(|one| matches!(one.health, Health::Unknown(_) | Health::Bad(_))),
            }
        })
    }

    /// Names the versions that `release` brings after `base`, and that all `machines` lack or hold back.
    fn untried_packages(
        &self,
        release: &Version,
        base: &Version,
        machines: &[&Follower<'_>],
    ) -> Option<String> {
        let changes =
            additions(self.catalog.releases.get(release)?, self.catalog.releases.get(base));
        let mut untried: BTreeMap<&str, &str> = BTreeMap::new();
        // Of the versions for several systems, any one counts.
        for entry in changes {
            let lowest = untried.entry(entry.name).or_insert(entry.version);
            *lowest = std::cmp::min_by(*lowest, entry.version, |a, b| compare_deb_versions(a, b));
        }
        for (name, _, version) in machines.iter().flat_map(|machine| machine.packages()) {
            if untried.get(name).is_some_and(|new| compare_deb_versions(version, new).is_ge()) {
                untried.remove(name);
            }
        }
        let named: Vec<String> =
            untried.iter().map(|(name, new)| format!("{name} {new}")).collect();
        (!named.is_empty()).then(|| abbreviated_list(named.iter().map(String::as_str), MAX_NAMES))
    }

    /// Returns the releases to remove from `listing`: all but the newest `keep`, and those that are needed.
    #[must_use]
    pub fn obsolete_releases(
        &self,
        listing: &ChannelListing,
        next: Option<&ChannelListing>,
        keep: usize,
    ) -> Vec<Version> {
        let names = |sets: &Sets<'_>| sets.keys().map(ToString::to_string).collect();
        let systems: SystemsByRelease =
            self.catalog.releases.iter().map(|(one, sets)| (one.clone(), names(sets))).collect();
        let pending = next.map_or_default(|next| self.pending(listing, next));
        let is_needed = |offer: &ReleaseOffer| {
            let runs_it = |one: &Follower<'_>| {
                one.channel == listing.channel && one.release.as_ref() == Some(&offer.version)
            };
            pending.contains(&offer)
                || self.blame.named.contains(&offer.version)
                || self.followers.iter().any(runs_it)
                || listing.reason_to_keep(offer, &systems, self.now).is_some()
        };
        let mut offers: Vec<_> = listing.releases.iter().collect();
        offers.sort_by_key(|offer| &offer.version);
        // Failed releases do not count, so that a recall has as many good ones to go back to.
        let mut good =
            offers.iter().rev().filter(|offer| !self.state.failed.contains_key(&offer.version));
        let oldest_kept = good.nth(keep.saturating_sub(1)).map(|offer| &offer.version);
        let old = offers.iter().filter(|offer| Some(&offer.version) < oldest_kept);
        old.filter(|offer| !is_needed(offer)).map(|offer| offer.version.clone()).collect()
    }
}

fn wait(text: String) -> Wait {
    Wait { text, needs_person: false }
}

fn problem(text: String) -> Wait {
    Wait { text, needs_person: true }
}
