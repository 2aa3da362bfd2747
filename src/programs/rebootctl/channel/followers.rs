//! Finds out from the fleet's records which machines run which release.

use std::{collections::BTreeMap, time::Duration};

use lockkeeper_core::{packages::version::NamedVersion, quarantine::Quarantine};
use lockkeeper_fleet::{overview::Fleet, select::MachineSelection};
use lockkeeper_releases::{listing::ChannelListing, release::Release};
use lockkeeper_routine::{blame::release_in_quarantine, state::RoutineState};
use serde::Serialize;

use super::warnings::warn;
use crate::{commands::connection::LockConnection, etcd_args::LockSelectorArgs};

/// A recall must not wait long for a fleet that is in trouble.
const FLEET_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Stands for the release of a machine that runs none yet.
const NO_RELEASE: &str = "none";

/// Host names by channel and release, and their quarantine.
#[derive(Debug, Default, Serialize)]
#[serde(transparent)]
pub(super) struct Followers(
    BTreeMap<String, BTreeMap<String, Vec<String>>>,
    #[serde(skip)] Quarantine,
);

impl Followers {
    /// Reads the fleet, or warns and returns `None`. Followers of a former name count for the new one.
    pub(super) async fn read(
        target: &LockSelectorArgs,
        listings: &[ChannelListing],
    ) -> Option<Self> {
        let fleet = read_fleet(&LockConnection::from_target(target)).await;
        let hint = |why: &String| {
            warn(&format!(
                "to see the machines, run this on one of them or give --endpoint ({why})"
            ));
        };
        let fleet = fleet.inspect_err(hint).ok()?;
        let selection = MachineSelection {
            group: target.group.clone().unwrap_or_default(),
            ..Default::default()
        };
        let mut followers = Self(BTreeMap::new(), fleet.quarantine.clone());
        for (_, machine) in selection.select_machines(&fleet) {
            let Some(versions) = machine.report().map(|report| &report.versions) else { continue };
            let Some(listing) =
                listings.iter().find(|one| Some(&one.channel) == versions.channel.as_ref())
            else {
                continue;
            };
            let channel = followers
                .0
                .entry(listing.renamed_to().unwrap_or(&listing.channel).to_owned())
                .or_default();
            let release = versions.release.as_deref().unwrap_or(NO_RELEASE);
            channel.entry(release.to_owned()).or_default().push(machine.record.name.clone());
        }
        Some(followers)
    }

    pub(super) fn quarantine(&self) -> &Quarantine {
        &self.1
    }

    /// Returns each release that followers of `channel` run, with their names.
    pub(super) fn by_release(
        &self,
        channel: &str,
    ) -> impl Iterator<Item = (&String, &Vec<String>)> + use<'_> {
        self.0.get(channel).into_iter().flatten()
    }
}

pub(super) async fn read_fleet(connection: &LockConnection) -> Result<Fleet, String> {
    let fleet = tokio::time::timeout(FLEET_READ_TIMEOUT, connection.fetch_fleet()).await;
    fleet.map_err(|_| "timed out".to_owned())?.map_err(|error| error.to_string())
}

/// Says why a release has failed in this fleet: by the timer's `state`, or else by the `quarantine`.
pub(super) fn find_failure(
    release: &Release,
    state: Option<&RoutineState>,
    quarantine: Option<&Quarantine>,
) -> Option<String> {
    if let Some(why) = state.and_then(|state| state.failed.get(&release.version)) {
        return Some(why.clone());
    }
    let packages = release.sets.iter().flat_map(|set| &set.packages);
    let packages = packages.map(|package| NamedVersion::new(&package.name, &package.version));
    let all: Vec<_> = packages.chain([release_in_quarantine(&release.version)]).collect();
    quarantine?.entries.iter().find_map(|entry| {
        let bad = entry.versions.iter().find(|bad| all.iter().any(|named| bad.covers(named)))?;
        Some(format!("{} is quarantined by {}", bad.named, entry.by))
    })
}
