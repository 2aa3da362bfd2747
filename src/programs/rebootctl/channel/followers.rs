//! Finds out from the fleet's records which machines run which release.

use std::{collections::BTreeMap, time::Duration};

use lockkeeper_fleet::select::MachineSelection;
use lockkeeper_releases::listing::ChannelListing;
use serde::Serialize;

use super::warnings::warn;
use crate::{commands::connection::LockConnection, etcd_args::LockSelectorArgs};

/// A recall must not wait long for a fleet that is in trouble.
const FLEET_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Stands for the release of a machine that runs none yet.
const NO_RELEASE: &str = "none";

/// Host names by channel and release.
#[derive(Debug, Default, Serialize)]
pub(super) struct Followers(BTreeMap<String, BTreeMap<String, Vec<String>>>);

impl Followers {
    /// Reads the fleet, or warns and returns `None`. Followers of a former name count for the new one.
    pub(super) async fn read(
        target: &LockSelectorArgs,
        listings: &[ChannelListing],
    ) -> Option<Self> {
        let connection = LockConnection::from_target(target);
        let fleet = tokio::time::timeout(FLEET_READ_TIMEOUT, connection.fetch_fleet()).await;
        let fleet = fleet
            .map_err(|_| "timed out".to_owned())
            .and_then(|read| read.map_err(|error| error.to_string()));
        let fleet = fleet
            .inspect_err(|why| {
                warn(&format!(
                    "to see the machines, run this on one of them or give --endpoint ({why})"
                ));
            })
            .ok()?;
        let selection = MachineSelection {
            group: target.group.clone().unwrap_or_default(),
            ..Default::default()
        };
        let mut followers = Self::default();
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

    /// Returns each release that followers of `channel` run, with their names.
    pub(super) fn by_release(
        &self,
        channel: &str,
    ) -> impl Iterator<Item = (&String, &Vec<String>)> + use<'_> {
        self.0.get(channel).into_iter().flatten()
    }
}
