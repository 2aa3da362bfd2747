//! Finds out which releases have failed, and which versions the next one leaves out.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use lockkeeper_core::{
    change::RELEASE_NAME,
    packages::{deb_version::compare_deb_versions, version::NamedVersion},
    quarantine::{Quarantine, QuarantineEntry},
    text::abbreviated_list,
};
use lockkeeper_releases::{package_index::IndexEntry, routine_report::RoutineReport};
use semver::Version;

use crate::{
    catalog::{Catalog, Sets, additions},
    compose::{LeftOut, Supply},
    followers::{Follower, System},
    state::{Barred, RoutineState, Withdrawal},
};

/// For this long, releases keep a version that the machine on which it has failed is going to try again.
const LONGEST_RETRY: SignedDuration = SignedDuration::from_hours(3 * 24);

const LATER: &str = "tried later, as one of the suspects";

type Supplies<'a> = BTreeMap<System, Supply<'a>>;

/// A failure for which the quarantine names only the release.
#[derive(Debug)]
struct Search {
    why: String,
    /// The sources of the release that its machine has not run since, the security fixes first.
    suspects: Vec<NamedVersion>,
}

#[derive(Debug, Default)]
pub struct Blame {
    left_out: LeftOut,
    searches: Vec<Search>,
    /// The reasons in `left_out` that last until a person names the bad version.
    unexplained: BTreeSet<String>,
    /// The releases that have something that is left out now.
    blamed: BTreeSet<Version>,
    /// The releases with a quarantined version that is not judged yet, each with what it waits for.
    pub on_trial: BTreeMap<Version, String>,
    /// The releases that the quarantine names. They are needed for as long as it does.
    pub named: BTreeSet<Version>,
}

/// The packages of the next release, and why newer ones are not among them.
#[derive(Debug, Default)]
pub struct Proposal<'a> {
    pub sets: Sets<'a>,
    held: LeftOut,
    /// The versions that were excluded when the sets were composed.
    left_out: LeftOut,
}

impl Blame {
    /// Judges the releases by the fleet's `quarantine`, the recalls and the rollbacks, and notes the result in `state`.
    pub fn new(
        catalog: &Catalog<'_>,
        followers: &[Follower<'_>],
        quarantine: &Quarantine,
        state: &mut RoutineState,
        now: Timestamp,
    ) -> Self {
        let mut blame = Self::default();
        for entry in quarantine.entries.iter().rev() {
            let machine = followers.iter().find(|one| entry.node.as_deref() == Some(one.id));
            let is_retried = machine.is_some_and(|machine| machine.retries.contains(&&*entry.id));
            if is_retried && now.duration_since(entry.since) < LONGEST_RETRY {
                blame.note_trial(catalog, entry);
            } else {
                blame.note_conviction(catalog, followers, (entry, machine), state);
            }
        }
        blame.note_barred(quarantine, state);
        note_recalls(catalog, followers, state);
        blame.judge_releases(catalog, state);
        blame.note_rollbacks(catalog, followers, state);
        for (release, withdrawal) in &mut state.withdrawn {
            let by_binary =
                catalog.entries(release).filter(|one| blame.left_out.contains_key(&one.binary()));
            let sources: BTreeSet<NamedVersion> = by_binary.map(IndexEntry::source).collect();
            let is_named = |one| blame.left_out.contains_key(one) || sources.contains(one);
            if withdrawal.suspects.iter().any(is_named) {
                withdrawal.suspects.clear();
            }
            state.failed.entry(release.clone()).or_insert_with(|| format!("it {}", withdrawal.why));
        }
        for (release, Withdrawal { why, suspects }) in &state.withdrawn {
            let why = format!(
                "{release} {why}; to release the others, name the bad one with \
                 `rebootctl quarantine add PACKAGE=VERSION --reason REASON`"
            );
            blame.left_out.extend(suspects.iter().map(|named| (named.clone(), why.clone())));
            blame.unexplained.insert(why);
        }
        blame.judge_releases(catalog, state);
        state.failed.retain(|release, _| catalog.releases.contains_key(release));
        state.withdrawn.retain(|release, one| {
            !one.suspects.is_empty() || catalog.releases.contains_key(release)
        });
        blame
    }

    fn note_trial(&mut self, catalog: &Catalog<'_>, entry: &QuarantineEntry) {
        let is_covered =
            |named: NamedVersion| entry.versions.iter().any(|version| version.covers(&named));
        for release in catalog.releases.keys() {
            if is_covered(release_in_quarantine(release))
                || catalog.entries(release).any(|package| is_covered(package.source()))
            {
                let text =
                    format!("{} has failed on {}, which tries it again", entry.summary(), entry.by);
                self.on_trial.insert(release.clone(), text);
            }
        }
    }

    fn note_conviction(
        &mut self,
        catalog: &Catalog<'_>,
        followers: &[Follower<'_>],
        (entry, machine): (&QuarantineEntry, Option<&Follower<'_>>),
        state: &mut RoutineState,
    ) {
        let (by, lift) = (&entry.by, format!("`{}` lifts that", entry.lift_command()));
        for named in entry.versions.iter().map(|version| &version.named) {
            let release = named.version.parse().ok().filter(|_| named.name == RELEASE_NAME);
            let Some(release) = release.filter(|release| catalog.releases.contains_key(release))
            else {
                self.left_out.insert(named.clone(), format!("it is quarantined by {by}; {lift}"));
                continue;
            };
            state
                .failed
                .entry(release.clone())
                .or_insert_with(|| format!("it is quarantined by {by}"));
            let why = format!("{release} is quarantined by {by}; {lift}");
            let suspects = machine.and_then(|machine| untried_sources(catalog, &release, machine));
            if let Some(suspects) = suspects {
                self.searches.extend((!suspects.is_empty()).then_some(Search { why, suspects }));
            } else {
                let changed =
                    catalog.changed_sources(&release, catalog.previous(&release, state), followers);
                self.left_out.extend(changed.into_iter().map(|named| (named, why.clone())));
            }
            self.blamed.insert(release.clone());
            self.named.insert(release);
        }
    }

    fn note_barred(&mut self, quarantine: &Quarantine, state: &mut RoutineState) {
        let is_lifted = |Barred { version, entry, since }: &Barred| {
            let mut later = quarantine.lifted.iter().filter(|lift| lift.at >= *since);
            quarantine.was_lifted(entry) || later.any(|lift| lift.names(version))
        };
        let has_ended = |barred: &Barred| quarantine.keep_back_reason(&barred.version).is_none();
        state.barred.retain(|barred| has_ended(barred) && !is_lifted(barred));
        let why = "an administrator had quarantined it; to release it, quarantine it again and \
                   lift that";
        self.left_out.extend(state.barred.iter().map(|one| (one.version.clone(), why.to_owned())));
        for entry in quarantine.entries.iter().filter(|entry| entry.node.is_none()) {
            state.barred.extend(entry.versions.iter().map(|version| Barred {
                version: version.named.clone(),
                entry: entry.id.clone(),
                since: entry.since,
            }));
        }
    }

    /// Marks the releases as failed that have a version which is left out, or all suspects of a failure.
    fn judge_releases(&mut self, catalog: &Catalog<'_>, state: &mut RoutineState) {
        for release in catalog.releases.keys() {
            let names = catalog.entries(release).flat_map(|entry| [entry.source(), entry.binary()]);
            let versions: BTreeSet<NamedVersion> = names.collect();
            let bad = self
                .left_out
                .keys()
                .find(|named| versions.contains(named))
                .map(ToString::to_string);
            let search = self
                .searches
                .iter()
                .find(|search| search.suspects.iter().all(|one| versions.contains(one)));
            let suspects = search.map(|search| describe_versions(search.suspects.iter()));
            if let Some(bad) = bad.or(suspects) {
                state.failed.entry(release.clone()).or_insert_with(|| format!("it has {bad}"));
                self.blamed.insert(release.clone());
            }
        }
    }

    /// Notes the rollbacks that the quarantine does not explain, so that only a person knows their reason.
    fn note_rollbacks(
        &self,
        catalog: &Catalog<'_>,
        followers: &[Follower<'_>],
        state: &mut RoutineState,
    ) {
        for release in catalog.releases.keys() {
            if state.failed.contains_key(release) || self.on_trial.contains_key(release) {
                continue;
            }
            for follower in followers {
                let older = follower.release.as_ref().filter(|older| *older < release);
                let has_vouched =
                    state.witnesses.get(release).is_some_and(|all| all.contains_key(follower.id));
                if follower.taken_back.contains(release) || (has_vouched && older.is_some()) {
                    let base = older.or_else(|| catalog.previous(release, state));
                    state.withdrawn.entry(release.clone()).or_insert(Withdrawal {
                        why: format!("was rolled back on {}", follower.name),
                        suspects: catalog.changed_sources(release, base, followers),
                    });
                }
            }
        }
    }

    /// Chooses the packages of the next release. Of the suspects of a failed release it takes half, so that a few
    /// releases find the guilty one.
    #[must_use]
    pub fn propose<'a>(&self, supplies: &Supplies<'a>) -> Proposal<'a> {
        let mut proposal = Proposal::new(supplies, self.left_out.clone());
        let mut searches: Vec<&Search> = self.searches.iter().collect();
        searches.sort_by_key(|search| search.suspects.len());
        // A search that has ended explains the failures that had more suspects.
        for search in &searches {
            if search.is_open(&proposal) && search.halve(&proposal, supplies).is_none() {
                proposal =
                    search.leave_out(&search.suspects, "the last suspect", &proposal, supplies);
            }
        }
        // The largest first, so that its other suspects do not join the search within it.
        for search in searches.iter().rev() {
            if search.is_open(&proposal) {
                proposal = search.halve(&proposal, supplies).unwrap_or_else(|| {
                    search.leave_out(&search.suspects, LATER, &proposal, supplies)
                });
            }
        }
        proposal
    }

    /// Adds a sentence to `report` for each reason for which `proposal` leaves versions out.
    pub fn report_held(&self, proposal: &Proposal<'_>, report: &mut RoutineReport) {
        let mut by_reason: BTreeMap<&str, Vec<&NamedVersion>> = BTreeMap::new();
        proposal.held.iter().for_each(|(named, why)| by_reason.entry(why).or_default().push(named));
        for (why, versions) in by_reason {
            let needs_person = self.unexplained.contains(why);
            let list = if needs_person { &mut report.problems } else { &mut report.waits };
            list.push(format!("left out: {}: {why}", describe_versions(versions.into_iter())));
        }
    }

    /// Returns whether `proposal` is worth a release after `latest`.
    #[must_use]
    pub fn is_news(
        &self,
        proposal: &Proposal<'_>,
        latest: Option<(&Version, &Sets<'_>)>,
        state: &RoutineState,
    ) -> bool {
        let replaces = |(version, sets): (&Version, &Sets<'_>)| {
            let is_cleared =
                !self.blamed.contains(version) && !state.withdrawn.contains_key(version);
            state.failed.contains_key(version)
                && (is_cleared || !additions(sets, Some(&proposal.sets)).is_empty())
        };
        !proposal.sets.is_empty()
            && (latest.is_some_and(replaces)
                || !additions(&proposal.sets, latest.map(|(_, sets)| sets)).is_empty())
    }
}

/// Returns a whole release as the quarantine names it.
#[must_use]
pub fn release_in_quarantine(release: &Version) -> NamedVersion {
    NamedVersion::new(RELEASE_NAME, &release.to_string())
}

impl Search {
    fn is_open(&self, proposal: &Proposal<'_>) -> bool {
        proposal.count_of(&self.suspects) == self.suspects.len()
    }

    /// Returns `proposal` with only some of the suspects, or `None` if they cannot go without each other.
    fn halve<'a>(&self, proposal: &Proposal<'a>, supplies: &Supplies<'a>) -> Option<Proposal<'a>> {
        let suspects = &self.suspects;
        let (first, second) = suspects.split_at(suspects.len() / 2);
        // Dependencies can tie the halves together, and then any part will do.
        let parts = [second, first].into_iter().chain(suspects.chunks(1).rev());
        let mut tries = parts.map(|part| self.leave_out(part, LATER, proposal, supplies));
        tries.find(|next| (1..suspects.len()).contains(&next.count_of(suspects)))
    }

    fn leave_out<'a>(
        &self,
        those: &[NamedVersion],
        role: &str,
        proposal: &Proposal<'a>,
        supplies: &Supplies<'a>,
    ) -> Proposal<'a> {
        let why = format!("it is {role} for which {}", self.why);
        let mut left_out = proposal.left_out.clone();
        left_out.extend(those.iter().map(|named| (named.clone(), why.clone())));
        Proposal::new(supplies, left_out)
    }
}

fn note_recalls(catalog: &Catalog<'_>, followers: &[Follower<'_>], state: &mut RoutineState) {
    for listing in &catalog.listings {
        for offer in &listing.releases {
            let Some(reason) = &offer.recalled else { continue };
            let older = listing
                .releases
                .iter()
                .filter(|other| other.version < offer.version && other.recalled.is_none())
                .filter(|other| !state.failed.contains_key(&other.version));
            let base =
                listing.rollback_target(offer).or_else(|| older.max_by_key(|other| &other.version));
            let base = base.map(|base| &base.version);
            let withdrawal = Withdrawal {
                why: format!("was recalled ({reason})"),
                suspects: catalog.changed_sources(&offer.version, base, followers),
            };
            // Of several channels, the one that goes back furthest counts, until the quarantine knows better.
            let known =
                state.withdrawn.entry(offer.version.clone()).or_insert_with(|| withdrawal.clone());
            if !state.failed.contains_key(&offer.version) {
                known.suspects.extend(withdrawal.suspects);
            }
        }
    }
}

/// Returns the sources that `release` would change on `machine`, and that the release which it runs lacks.
fn untried_sources(
    catalog: &Catalog<'_>,
    release: &Version,
    machine: &Follower<'_>,
) -> Option<Vec<NamedVersion>> {
    let system = machine.system.as_ref()?;
    let set = |release| catalog.releases.get(release).and_then(|sets| sets.get(system));
    let installed: BTreeMap<&str, &str> =
        machine.packages().map(|(name, _, version)| (name, version)).collect();
    let running = machine.release.as_ref().filter(|running| *running != release).and_then(set);
    let passed: BTreeSet<NamedVersion> =
        running.into_iter().flatten().map(IndexEntry::source).collect();
    let updates = set(release)?.iter().filter(|entry| {
        installed
            .get(entry.name)
            .is_some_and(|old| compare_deb_versions(entry.version, old).is_gt())
    });
    let ordered: BTreeSet<_> = updates.map(|entry| (!entry.is_security, entry.source())).collect();
    let mut seen = passed;
    Some(
        ordered
            .into_iter()
            .map(|(_, source)| source)
            .filter(|source| seen.insert(source.clone()))
            .collect(),
    )
}

/// Names the first few of `versions`.
fn describe_versions<'a>(versions: impl Iterator<Item = &'a NamedVersion>) -> String {
    let named: Vec<String> = versions.map(ToString::to_string).collect();
    abbreviated_list(named.iter().map(String::as_str), 5)
}

impl<'a> Proposal<'a> {
    fn new(supplies: &Supplies<'a>, left_out: LeftOut) -> Self {
        let mut proposal = Self { left_out, ..Self::default() };
        for (system, supply) in supplies {
            let composition = supply.compose(&proposal.left_out);
            proposal.held.extend(composition.held);
            if !composition.set.is_empty() {
                proposal.sets.insert(system.clone(), composition.set);
            }
        }
        proposal
    }

    fn count_of(&self, sources: &[NamedVersion]) -> usize {
        let all: BTreeSet<NamedVersion> =
            self.sets.values().flatten().map(IndexEntry::source).collect();
        sources.iter().filter(|source| all.contains(source)).count()
    }
}
