//! The groups with their windows and freezes, and the [actions](super::actions) on freezes.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use lockkeeper_config::shared::{check_shared_setting, list_freezes, with_kept_entries};
use lockkeeper_core::{text::abbreviated_list, window::MaintenanceFreeze};
use lockkeeper_fleet::{
    overview::Fleet,
    shared_settings::{SharedSetting, SharedSettings},
};
use lockkeeper_lock::fleetlock::access::short_digest;
use serde_json::json;

use super::{
    actions::{Proposal, Request, StoreWrite},
    frame::Frame,
};

#[derive(Default)]
pub(super) struct GroupRow {
    pub machines: usize,
    /// The number of machines that are in a freeze now, whether it is shared or their own.
    pub frozen: usize,
    windows: BTreeSet<String>,
}

/// A freeze that was set for a group or for the fleet.
pub(super) struct Freeze {
    pub id: String,
    pub text: String,
    /// The setting that holds this freeze, with the freeze removed.
    rest: SharedSetting,
}

impl GroupRow {
    pub(super) fn all<'a>(fleet: &'a Fleet, frame: &Frame) -> BTreeMap<&'a str, Self> {
        let mut rows = BTreeMap::<_, Self>::new();
        for machine in fleet.machines.values() {
            let schedule = machine.report().and_then(|report| report.schedule.as_ref());
            let is_frozen = schedule.is_some_and(|schedule| {
                schedule
                    .freezes
                    .iter()
                    .any(|(from, to)| (*from..*to).contains(&frame.now.as_second()))
            });
            let window = frame.next_window(machine);
            for group in machine.groups() {
                let row = rows.entry(group.as_str()).or_default();
                row.machines += 1;
                row.frozen += usize::from(is_frozen);
                if !window.is_empty() {
                    row.windows.insert(window.clone());
                }
            }
        }
        rows
    }

    pub(super) fn windows(&self) -> String {
        abbreviated_list(self.windows.iter().map(String::as_str), 3)
    }
}

impl Freeze {
    /// Returns the freezes that have not ended yet in the last time zone, UTC-12.
    pub(super) fn all(settings: &SharedSettings, now: jiff::Timestamp) -> Vec<Self> {
        let today = jiff::tz::TimeZone::fixed(jiff::tz::offset(-12)).to_datetime(now).date();
        let current =
            settings.values.iter().flat_map(list_freezes).filter(|(freeze, _)| freeze.to >= today);
        let describe = |(MaintenanceFreeze { from, to, reason, .. }, rest): (_, SharedSetting)| {
            let text = format!("{from} to {to}, for {}: {reason}", rest.scope());
            Self {
                id: short_digest(&text),
                text: text.trim_end_matches([':', ' ']).to_owned(),
                rest,
            }
        };
        current.map(describe).collect()
    }
}

impl<'a> Request<'a> {
    pub(super) fn freeze(&self) -> Result<Proposal<'a>, String> {
        let [from, to, group] = ["from", "to", "group"].map(|key| self.fields.get(key));
        let to = if to.is_empty() { from } else { to };
        let new = SharedSetting {
            group: Some(group.to_owned()).filter(|group| !group.is_empty()),
            key: "freeze".to_owned(),
            toml: Some(format!(
                "[{{ from = {}, to = {}, reason = {} }}]",
                json!(from),
                json!(to),
                json!(self.reason())
            )),
            by: self.by.to_string(),
            at: self.now,
        };
        let all = with_kept_entries(&new, self.settings, true, self.now);
        for setting in [&new, &all] {
            check_shared_setting(setting, Path::new("/"))
                .map_err(|why| format!("Nothing was changed: {why}."))?;
        }
        let only_new = SharedSettings { values: vec![new], ..SharedSettings::default() };
        if Freeze::all(&only_new, self.now).is_empty() {
            return Err("These days have passed.".to_owned());
        }
        Ok(Proposal {
            title: format!("Freeze {}", self.scope),
            explanation: "On these days, by each machine's own time zone, no update or reboot begins unless somebody orders it during the freeze. Its start cancels the orders and requests that are still waiting.",
            details: vec![format!("{from} to {to}")],
            needs_reason: true,
            notice: "The freeze is set. The machines follow within a minute.",
            changes: vec![StoreWrite::Setting(all)],
            ..Proposal::default()
        })
    }

    pub(super) fn unfreeze(&self) -> Proposal<'a> {
        let found = Freeze::all(self.settings, self.now)
            .into_iter()
            .find(|freeze| freeze.id == self.fields.get("id"));
        let Some(Freeze { text, rest, .. }) = found else { return Proposal::default() };
        let old = self.settings.values.iter().find(|old| old.has_same_key(&rest));
        let rest = SharedSetting { by: self.by.to_string(), at: self.now, ..rest };
        Proposal {
            label: "End",
            title: "End the freeze".to_owned(),
            explanation: "The machines take their turns again in their windows. Other freezes stay.",
            details: vec![text],
            notice: "The freeze has ended.",
            changes: Vec::from_iter(
                old.map(|old| StoreWrite::EndFreeze { old: old.clone(), rest }),
            ),
            ..Proposal::default()
        }
    }
}
