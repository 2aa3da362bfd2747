//! Decides whether a machine may go down while others of its group are out of service.
//!
//! A report can be minutes old, and a machine that has lost power cannot say so. So in a small group, the
//! holder of a slot calls the roll before it is drained: the others look at their services again, and
//! publish its token with the result.

use jiff::{SignedDuration, Timestamp};
use lockkeeper_core::{
    cycle::{state::SERVICE_STATUS_IN_SERVICE, verdict::VerdictCode},
    lock::semaphore::GroupSemaphore,
    text,
};
use serde::{Deserialize, Serialize};

use crate::{
    outage::{Availability, OUTAGE_LIMIT, Outage, OutageKind},
    overview::{Fleet, FleetMachine},
};

/// In a larger group, the last reports are enough: half of it does not fail unnoticed.
const MAX_MEMBERS_FOR_ROLL_CALL: usize = 10;
/// How long after its time a hub's client may be with its report, and still count as heard.
const REPORT_DELAY: SignedDuration = SignedDuration::from_secs(15);

pub(crate) const IS_OUT_OF_SERVICE: &str = "is out of service";

/// A machine as the others of its groups see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: String,
    pub name: String,
    pub groups: Vec<String>,
    /// Without an outage that no longer counts.
    pub availability: Availability,
    /// It is queued, and its turn is coming.
    pub is_about_to_begin: bool,
    /// Its next report to the hub is late, but it does not count as silent yet.
    pub is_late: bool,
    /// It is in the middle of a cycle, and has not failed.
    pub is_in_cycle: bool,
}

impl Member {
    /// Returns `None` for a machine that has been silent for so long that it no longer counts.
    #[must_use]
    pub fn new(id: &str, machine: &FleetMachine, now: Timestamp) -> Option<Self> {
        let (report, own_now) = (machine.report()?, machine.own_time(now));
        let mut availability = report.availability.clone().unwrap_or_default();
        let outage = |kind, why: &str, since: Option<Timestamp>| {
            Outage::new(kind, why, since.unwrap_or(own_now))
        };
        // Agents before 0.4 have only the verdict.
        let late = machine
            .find_verdict(VerdictCode::FailedLater)
            .map(|(why, since)| outage(OutageKind::LateFailure, why, since));
        // Somebody has freed its slot, or the record lags behind its release.
        let down = (machine.record.service != SERVICE_STATUS_IN_SERVICE)
            .then(|| outage(OutageKind::Unsure, &machine.record.text, report.failed_since));
        // Within a cycle, it answers no roll call.
        availability.keeps_majority &= down.is_none();
        let own = availability
            .outage
            .into_iter()
            .chain(late)
            .chain(down)
            .find(|outage| outage.counts(own_now));
        availability.outage = match machine.silent_secs {
            Some(secs) if secs >= OUTAGE_LIMIT.unsigned_abs().as_secs() => return None,
            Some(_) if own.as_ref().is_none_or(|outage| outage.kind != OutageKind::LateFailure) => {
                Some(outage(OutageKind::Silent, "it does not report", None))
            }
            _ => own,
        };
        let due =
            report.timings.report.map(|secs| SignedDuration::from_secs(secs.into()) + REPORT_DELAY);
        // Agents up to 0.4 report only a halt.
        let is_stalled = report.is_stalled || machine.find_verdict(VerdictCode::Halted).is_some();
        Some(Self {
            id: id.to_owned(),
            name: text::sanitize_to_one_line(&machine.record.name),
            groups: report.groups.clone(),
            availability,
            is_about_to_begin: machine.record.phase == "queued"
                && machine.silent_secs.is_none()
                && !is_stalled,
            is_in_cycle: machine.record.service != SERVICE_STATUS_IN_SERVICE
                && report.failed_since.is_none(),
            is_late: machine
                .heard
                .zip(due)
                .is_some_and(|(heard, due)| now.duration_since(heard) > due),
        })
    }

    /// Returns where to run which command, so that the others no longer wait for this machine.
    fn way_past(&self) -> (&'static str, String) {
        match self.availability.outage.as_ref().map(|outage| outage.kind) {
            Some(OutageKind::Silent) | None => (
                "To go on without it, run on an administrator's machine",
                format!("rebootctl forget {}", text::shell_operand(&self.id)),
            ),
            Some(_) if self.is_in_cycle => (
                "If it is gone for good, run on an administrator's machine",
                format!("rebootctl forget {}", text::shell_operand(&self.id)),
            ),
            Some(_) => (
                "To go on although it stays so, run on that machine",
                "rebootctl accept".to_owned(),
            ),
        }
    }
}

/// Returns the machines that count for their groups.
#[must_use]
pub fn members_of(fleet: &Fleet, now: Timestamp) -> Vec<Member> {
    let names = fleet.reporting_names();
    let member = |(id, machine): (&String, &FleetMachine)| {
        let mut member = Member::new(id, machine, now)?;
        if machine.silent_secs.is_some() && names.contains(machine.record.name.as_str()) {
            let why =
                "it does not report; a machine with its name does, so it may have been reinstalled";
            member.availability.outage.iter_mut().for_each(|outage| outage.why = why.into());
        }
        Some(member)
    };
    fleet.machines.iter().filter_map(member).collect()
}

/// How the asking machine knows that a member's report is current.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness<'a> {
    /// It need not know yet, because it has no slot.
    Any,
    RollCall(&'a str),
    /// For a client that cannot wait for a roll call.
    OnTime,
}

/// The machine that wants to go down.
#[derive(Clone, Copy, Debug)]
pub struct Applicant<'a> {
    pub id: &'a str,
    /// Without that, it waits only for late failures.
    pub keeps_majority: bool,
    pub freshness: Freshness<'a>,
    /// Whether it may learn what has failed on other machines.
    pub is_known: bool,
}

/// Why a machine may not begin its cycle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wait {
    pub why: String,
    /// That may change within moments, so a holder keeps its slot and asks again.
    pub is_brief: bool,
}

/// Checks that a healthy `applicant` may go down in `group`. `members` may have machines of other groups.
pub fn check_group(
    (group, slots): (&str, &GroupSemaphore),
    members: &[Member],
    applicant: Applicant<'_>,
) -> Result<(), Wait> {
    let in_group = members.iter().filter(|member| {
        member.id != applicant.id && member.groups.iter().any(|name| name == group)
    });
    let others: Vec<&Member> =
        in_group.filter(|member| slots.holder(&member.id).is_none()).collect();
    let holders = || slots.holders.iter().filter(|holder| holder.node != applicant.id);
    let size = others.len() + holders().count() + 1;

    let counts =
        |outage: &&Outage| applicant.keeps_majority || outage.kind == OutageKind::LateFailure;
    let out: Vec<(&Member, &Outage)> = others
        .iter()
        .filter_map(|member| Some((*member, member.availability.outage.as_ref().filter(counts)?)))
        .collect();
    let is_unheard = |member: &Member| {
        let Availability { keeps_majority, answered, .. } = &member.availability;
        applicant.keeps_majority
            && size <= MAX_MEMBERS_FOR_ROLL_CALL
            && match applicant.freshness {
                Freshness::Any => false,
                Freshness::RollCall(token) => *keeps_majority && !answered.contains(token),
                Freshness::OnTime => member.is_late,
            }
    };

    if let Some((first, _)) =
        out.iter().find(|(member, outage)| member.is_about_to_begin && outage.kind.has_failed())
    {
        let why = format!("{} {IS_OUT_OF_SERVICE}, and takes its turn first", first.name);
        return Err(Wait { why, is_brief: false });
    }
    let keeps_majority = |missing: usize| missing == 0 || 2 * (others.len() - missing) > size;
    let unheard = others
        .iter()
        .filter(|member| is_unheard(member) && !out.iter().any(|(out, _)| out.id == member.id));
    let unheard: Vec<&str> = unheard.map(|member| member.name.as_str()).collect();
    if keeps_majority(out.len() + unheard.len()) {
        return Ok(());
    }
    let Some((member, outage)) = out.first().filter(|_| !keeps_majority(out.len())) else {
        let names = text::abbreviated_list(unheard, 3);
        return Err(Wait {
            why: format!("no answer from {names} on whether it is in service"),
            is_brief: true,
        });
    };
    let detail = if applicant.is_known { format!(" ({})", outage.why) } else { String::new() };
    let more = if out.len() > 1 { format!(", like {} more", out.len() - 1) } else { String::new() };
    let (advice, command) = member.way_past();
    let why = format!(
        "{} {IS_OUT_OF_SERVICE}{detail}{more}, so {} of the {size} machines of group {group} would be left. \
         {advice}: `{command}`",
        member.name,
        others.len() - out.len(),
    );
    // Holders that keep each other out would give up together again and again, so one of them stays.
    let is_first_holder =
        holders().next().is_some_and(|lowest| applicant.id < lowest.node.as_str());
    Err(Wait {
        why,
        is_brief: is_first_holder || (outage.kind == OutageKind::Unsure && is_unheard(member)),
    })
}
