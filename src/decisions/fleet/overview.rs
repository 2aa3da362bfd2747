//! A snapshot of a whole fleet: the records of its machines and the state of its locks.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use jiff::{SignedDuration, Timestamp};
use lockkeeper_conditions::condition::Claim;
use lockkeeper_core::{
    cycle::{recovery::Recovery, state::SERVICE_STATUS_IN_SERVICE, verdict::VerdictCode},
    lock::semaphore::{GroupHalt, GroupViews, LockSlotHolder},
    quarantine::{Quarantine, QuarantineEntry},
    reason::Reason,
    text,
};
use serde::{Deserialize, Serialize};

use super::{
    duplicates,
    record::{NodeRecord, NodeUpdateStatus, RelayedRecord, shared},
};

/// Replaces the verdict and service state of a machine that has stopped reporting, so that the
/// machine does not appear healthy.
pub const NOT_REPORTING_LABEL: &str = "not-heard";
/// Replaces the verdict of an agent that is too old to publish one.
pub const UNKNOWN_VERDICT: &str = "unknown";
/// Leaves an agent time to restart, and to try a report again.
const REPORT_GRACE_SECS: u64 = 120;

/// A snapshot of all machines and lock groups in a lock store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Fleet {
    /// The machines, by node id. FleetLock clients without an agent appear only in `groups`.
    pub machines: BTreeMap<String, FleetMachine>,
    /// The lock of each group.
    pub groups: GroupViews,
    /// Node ids of the machines that also need the slot of the `etcd-members` group, judging by
    /// their earlier cycles.
    pub members: BTreeSet<String>,
    #[serde(skip_serializing_if = "Quarantine::is_empty")]
    pub quarantine: Quarantine,
    /// The versions that no machine has confirmed, by the id of the machine that is trying them.
    #[serde(rename = "first_trials", skip_serializing_if = "BTreeMap::is_empty")]
    pub first_uses: BTreeMap<String, String>,
    /// What the hub finds unsafe about its clients' rights, for `rebootctl doctor`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hub_warnings: Vec<HubWarning>,
    /// The fleet is one machine with a local lock, so texts do not mention groups or slots.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_standalone: bool,
    /// For a [fleet of one](Self::of_one): the channels that the machines outside it follow.
    #[serde(skip)]
    pub other_channels: ChannelsByGroup,
}

/// The names of the channels that the machines of each group follow.
pub type ChannelsByGroup = BTreeMap<String, BTreeSet<String>>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HubWarning {
    pub text: String,
    /// The command that corrects it.
    pub command: String,
}

/// One machine of a fleet; an entry of `rebootctl nodes --json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetMachine {
    /// The record that the machine last published.
    #[serde(flatten, with = "shared")]
    pub record: Arc<NodeRecord>,
    /// If the machine has stopped reporting: for at least how many seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_secs: Option<u64>,
    /// When a hub's client that has stopped reporting was last heard, by the hub's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_report: Option<Timestamp>,
    /// When the hub has last heard its client, also one that is reporting. Only the hub knows it.
    #[serde(skip)]
    pub heard: Option<Timestamp>,
}

impl Fleet {
    /// Returns the groups that have a machine. Clients without an agent are only seen in the locks.
    #[must_use]
    pub fn group_names(&self) -> BTreeSet<&str> {
        let of_machines = self.machines.values().flat_map(FleetMachine::groups);
        of_machines.chain(self.groups.keys()).map(String::as_str).collect()
    }

    /// Leaves out the groups in which no machine follows a channel.
    #[must_use]
    pub fn channels_by_group(&self) -> ChannelsByGroup {
        let reports = self.machines.values().filter_map(FleetMachine::report);
        let followed: BTreeSet<(&String, &String)> = reports
            .filter_map(|report| Some((&report.groups, report.versions.channel.as_ref()?)))
            .flat_map(|(groups, channel)| groups.iter().map(move |group| (group, channel)))
            .collect();
        let mut channels = self.other_channels.clone();
        for (group, channel) in followed {
            channels.entry(group.clone()).or_default().insert(channel.clone());
        }
        channels
    }

    /// Shows every group with `halt`, also one that has no lock yet.
    pub fn halt_all_groups(&mut self, halt: &GroupHalt) {
        for group in self.machines.values().flat_map(FleetMachine::groups) {
            self.groups.entry(group.clone()).or_default();
        }
        for view in self.groups.values_mut() {
            view.slots = view.slots.with_halt(halt.clone());
        }
    }

    /// Returns the names of the machines that are not silent.
    pub(crate) fn reporting_names(&self) -> BTreeSet<&str> {
        let reporting = self.machines.values().filter(|machine| machine.silent_secs.is_none());
        reporting.map(|machine| machine.record.name.as_str()).collect()
    }

    /// Returns what one machine knows: its `record`, its `groups`, and the `entries` that concern it.
    #[must_use]
    pub fn of_one<'a>(
        (node, record): (&str, NodeRecord),
        groups: GroupViews,
        entries: impl Iterator<Item = &'a QuarantineEntry>,
    ) -> Self {
        let machine = FleetMachine::new_reporting(record);
        let concerns = |entry: &&QuarantineEntry| {
            entry.node.as_deref() == Some(node)
                || machine.waits_for(entry)
                || machine.has_failed_with(entry)
                || machine.bypassing_package(entry).is_some()
        };
        let quarantine = Quarantine {
            entries: entries.filter(concerns).cloned().collect(),
            ..Quarantine::default()
        };
        Self {
            machines: [(node.to_owned(), machine)].into(),
            groups,
            quarantine,
            ..Self::default()
        }
    }

    /// Leaves the halts, slots and entries of others out of a [fleet of one](Self::of_one), so that a machine which
    /// sends its own messages does not repeat theirs.
    #[must_use]
    pub fn with_only_own_failures(mut self) -> Self {
        if self.is_standalone {
            return self;
        }
        let is_own = |name: &str| self.machines.values().any(|machine| machine.record.name == name);
        self.quarantine.entries.retain(|entry| is_own(&entry.by));
        for view in self.groups.values_mut() {
            view.slots = view.slots.retain_halts(|halt| halt.by.client().is_some_and(is_own));
            view.slots.holders.retain(|holder| is_own(&holder.name));
        }
        self
    }

    /// Returns each lock holder by node id, with the groups in which it holds a slot.
    #[must_use]
    pub fn holders(&self) -> BTreeMap<&str, (&LockSlotHolder, Vec<&str>)> {
        let mut holders = BTreeMap::new();
        for (group, view) in &self.groups {
            for holder in &view.slots.holders {
                let (known, groups) =
                    holders.entry(holder.node.as_str()).or_insert((holder, Vec::new()));
                groups.push(group.as_str());
                if holder.overdue {
                    *known = holder;
                }
            }
        }
        holders
    }

    /// Returns how many machines have each verdict, the most common first.
    #[must_use]
    pub fn verdict_counts(&self) -> Vec<(&str, usize)> {
        let mut counts = BTreeMap::new();
        for machine in self.machines.values() {
            *counts.entry(machine.verdict()).or_insert(0) += 1;
        }
        let mut counts: Vec<_> = counts.into_iter().collect();
        counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        counts
    }
}

impl FleetMachine {
    /// Creates the entry for a machine that is currently reporting.
    #[must_use]
    pub fn new_reporting(record: NodeRecord) -> Self {
        Self { record: Arc::new(record), silent_secs: None, last_report: None, heard: None }
    }

    /// Creates the entry for a hub's client, which counts as not reporting once its next report is
    /// overdue. An agent of version 0.2 reports only with each check, and may miss one.
    #[must_use]
    pub fn from_relayed(relayed: &RelayedRecord, now: Timestamp) -> Self {
        let timings = relayed.record.report.as_ref().map_or_default(|report| report.timings);
        let limit = match timings.report.map(u64::from) {
            None => 2 * u64::from(timings.check) + 60,
            Some(next) if relayed.record.service == SERVICE_STATUS_IN_SERVICE => {
                next + REPORT_GRACE_SECS
            }
            // It may be rebooting.
            Some(next) => (next + REPORT_GRACE_SECS).max(timings.expected.into()),
        };
        let secs = u64::try_from(now.as_second() - relayed.received_at.as_second()).ok();
        let silent_secs = secs.filter(|secs| *secs > limit);
        Self {
            record: Arc::clone(&relayed.record),
            silent_secs,
            last_report: silent_secs.and(Some(relayed.received_at)),
            heard: Some(relayed.received_at),
        }
    }

    /// Returns the machine's update status, if it publishes one.
    #[must_use]
    pub fn report(&self) -> Option<&NodeUpdateStatus> {
        self.record.report.as_deref()
    }

    /// Returns the machine's verdict code, [`NOT_REPORTING_LABEL`] or [`UNKNOWN_VERDICT`].
    #[must_use]
    pub fn verdict(&self) -> &str {
        if self.silent_secs.is_some() {
            NOT_REPORTING_LABEL
        } else {
            self.report().map_or(UNKNOWN_VERDICT, |report| &report.verdict)
        }
    }

    /// Returns the machine's verdicts that this build knows, each with its text and start.
    pub fn verdicts(&self) -> impl Iterator<Item = (VerdictCode, &Reason, Option<Timestamp>)> {
        let report = self.report();
        let main = report.map(|report| (&report.verdict, &self.record.text, report.verdict_since));
        let others = report.into_iter().flat_map(|report| &report.other_verdicts);
        let all = main.into_iter().chain(others.map(|also| (&also.code, &also.text, also.since)));
        all.filter_map(|(code, text, since)| Some((VerdictCode::parse(code)?, text, since)))
    }

    /// Returns the text and the start of the machine's verdict with this code.
    #[must_use]
    pub fn find_verdict(&self, wanted: VerdictCode) -> Option<(&Reason, Option<Timestamp>)> {
        self.verdicts().find_map(|(code, text, since)| (code == wanted).then_some((text, since)))
    }

    #[must_use]
    pub fn recovery(&self) -> Option<&Recovery> {
        self.report()?.recovery.as_ref()
    }

    /// Returns whether the machine reports, is in service, and says that its checks succeed.
    #[must_use]
    pub fn are_checks_working(&self) -> bool {
        self.service() == SERVICE_STATUS_IN_SERVICE
            && self.report().is_some_and(|report| report.last_check.is_some())
            && !self
                .verdicts()
                .any(|(code, ..)| code.condition().rules_out.contains(&Claim::Counted))
    }

    /// Estimates the time on the machine's own clock, against which the times in its record have to be
    /// measured. That is `now`, unless the time of its last check rules that out.
    #[must_use]
    pub fn own_time(&self, now: Timestamp) -> Timestamp {
        let Some((report, checked)) =
            self.report().and_then(|report| Some((report, report.last_check?)))
        else {
            return now;
        };
        let longest_gap = SignedDuration::from_secs(2 * i64::from(report.timings.check) + 3600);
        let latest = checked.checked_add(longest_gap).unwrap_or(checked);
        if now > latest && report.timings.check > 0 && self.are_checks_working() {
            latest
        } else {
            now.max(checked)
        }
    }

    /// Returns the machine's service state, or [`NOT_REPORTING_LABEL`].
    #[must_use]
    pub fn service(&self) -> &str {
        if self.silent_secs.is_some() { NOT_REPORTING_LABEL } else { &self.record.service }
    }

    /// Returns a copy whose record has the current [`Self::service`] state instead of the last
    /// reported one.
    #[must_use]
    pub fn for_export(&self) -> Self {
        let mut copy = self.clone();
        if self.silent_secs.is_some() {
            NOT_REPORTING_LABEL.clone_into(&mut Arc::make_mut(&mut copy.record).service);
        }
        copy
    }

    /// Returns the channel that the machine follows and the release that it runs: `stable 2026.9.0`.
    #[must_use]
    pub fn channel_and_release(&self) -> Option<String> {
        let versions = &self.report()?.versions;
        let release = versions.release.as_deref();
        let named = |channel| format!("{channel} {}", release.unwrap_or("(none)"));
        versions.channel.as_ref().map(named).or_else(|| versions.release.clone())
    }

    /// Returns the machine's lock groups; empty if it does not publish them.
    #[must_use]
    pub fn groups(&self) -> &[String] {
        self.report().map_or(&[], |report| &report.groups)
    }

    /// Returns the machine's status as one line of text.
    #[must_use]
    pub fn status_line(&self) -> Reason {
        let mut status = self.record.text.fitted(text::sanitize_to_one_line);
        if let Some(duplicate) = duplicates::duplicate_machine_id_message(
            &duplicates::hosts_sharing_machine_id(&self.record),
        ) {
            status = status.and(format!("; {duplicate}"));
        }
        let since =
            self.last_report.map_or_default(|at| format!(", since {}", text::format_utc(at)));
        match self.silent_secs {
            Some(secs) => status
                .after(format!("has not reported for {} min{since}; last status: ", secs / 60)),
            None => status,
        }
    }
}
