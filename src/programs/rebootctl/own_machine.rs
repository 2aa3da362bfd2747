//! The agent's view of its machine, as a fleet of one. So its incidents are those of the page.

use std::time::Duration;

use jiff::{Timestamp, tz::TimeZone};
use lockkeeper_api::agent::{AgentStatusDoc, LockGroupDoc, QuarantineDoc};
use lockkeeper_core::{
    cycle::verdict::{Verdict, VerdictCode},
    lock::semaphore::{LockGroupView, LockSlotHolder},
    reboot::reason::name_reboot_reasons,
    text::abbreviated_list,
};
use lockkeeper_fleet::{
    overview::{ChannelsByGroup, Fleet, FleetMachine},
    record::NodeRecord,
    wording::name_time,
};

pub struct OwnMachine {
    pub status: AgentStatusDoc,
    pub record: NodeRecord,
    pub quarantine: QuarantineDoc,
    /// What the fleet follows. It is read only if this machine follows no channel.
    pub other_channels: ChannelsByGroup,
    /// The setting `notify.unchecked_after`.
    pub unchecked_after: Option<Duration>,
}

impl OwnMachine {
    pub(crate) fn find_verdict(&self, code: VerdictCode) -> Option<&Verdict> {
        [&self.status.verdict].into_iter().chain(&self.status.also).find(|one| one.has_code(code))
    }

    /// Says since when and why a reboot is pending, if one is: `pending since Tue 03:04 (dbus)`. If it does not
    /// wait for the next window, that follows. An overdue one is left to its incident.
    pub(crate) fn describe_pending_reboot(
        &self,
        now: Timestamp,
        zone: &TimeZone,
    ) -> Option<String> {
        if self.find_verdict(VerdictCode::RebootOverdue).is_some() {
            return None;
        }
        let since =
            self.status.reboot_since.map(|at| format!(" since {}", name_time(at, now, zone)));
        let deferred = self.find_verdict(VerdictCode::RebootPending).map(|one| one.text.summary());
        let why = if let Some((_, why)) = deferred.as_ref().and_then(|text| text.split_once('(')) {
            format!("({why}")
        } else if self.status.reboot_needed.is_empty() {
            return None;
        } else {
            let names = name_reboot_reasons(&self.status.reboot_needed);
            format!("({})", abbreviated_list(names.iter().map(String::as_str), 4))
        };
        Some(format!("pending{} {why}", since.unwrap_or_default()))
    }

    /// Returns a fleet of this machine, with the halts, the quarantine and the failed holders that concern it.
    #[must_use]
    pub fn as_fleet(&self) -> Fleet {
        let AgentStatusDoc { node, verdict, also, locks, .. } = &self.status;
        // The record has shortened the verdicts, but knows better since when they apply.
        let mut record = NodeRecord { text: verdict.text.clone(), ..self.record.clone() };
        let report = record.report.get_or_insert_default();
        let start =
            |code: &str| report.other_verdicts.iter().find(|known| known.code == code)?.since;
        let whole = also.iter().filter(|verdict| verdict.may_block_updates()).map(|verdict| {
            Verdict { since: start(&verdict.code).or(verdict.since), ..verdict.clone() }
        });
        (report.other_verdicts, report.verdict) = (whole.collect(), verdict.code.clone());
        let groups = locks.iter().map(|lock| (lock.group.clone(), view_of(lock))).collect();
        let mut fleet = Fleet::of_one((node, record), groups, self.quarantine.all());
        fleet.is_standalone = !self.status.shares_lock();
        fleet.other_channels.clone_from(&self.other_channels);
        for holder in
            locks.iter().flat_map(|lock| &lock.holders).filter(|holder| holder.phase == "failed")
        {
            let record = NodeRecord {
                name: holder.name.clone(),
                phase: holder.phase.clone(),
                ..NodeRecord::default()
            };
            fleet
                .machines
                .entry(holder.node.clone())
                .or_insert(FleetMachine::new_reporting(record));
        }
        fleet
    }
}

fn view_of(lock: &LockGroupDoc) -> LockGroupView {
    let mut view = LockGroupView::default();
    view.slots.max = lock.max;
    (view.slots.halt, view.slots.more_halts) = (lock.halt.clone(), lock.more_halts.clone());
    view.slots.holders.extend(lock.holders.iter().map(|holder| LockSlotHolder {
        node: holder.node.clone(),
        name: holder.name.clone(),
        // A slot without one was taken by hand.
        nonce: if holder.manual || holder.phase == "steady" {
            String::new()
        } else {
            holder.node.clone()
        },
        since: holder.since,
        reason: holder.reason.clone(),
        release: holder.release.clone(),
        boot_id: String::new(),
        expected_secs: 0,
        overdue: holder.overdue,
    }));
    view
}
