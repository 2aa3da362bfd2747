//! How far the machines of a fleet have got with an [order](lockkeeper_core::lock::order).

use std::collections::BTreeMap;

use lockkeeper_core::{cycle::request::RequestOutcome, lock::order::FleetOrder};
use serde::Serialize;

use super::overview::{Fleet, FleetMachine};

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MachineProgress {
    pub name: String,
    /// `None` while the machine has not finished.
    pub outcome: Option<RequestOutcome>,
    pub text: String,
    /// The machine has taken the order, has not finished, and is not overdue or silent.
    #[serde(skip)]
    pub is_working: bool,
}

/// The progress of each machine, by node id.
#[derive(Debug, Default, Serialize)]
pub struct OrderProgress(pub BTreeMap<String, MachineProgress>);

fn progress_of(
    machine: &FleetMachine,
    is_expected_back: bool,
    order: &FleetOrder,
) -> MachineProgress {
    let request = machine.report().and_then(|report| report.order.as_ref());
    let request = request.filter(|request| request.order == Some(order.id));
    let (outcome, text) = match request.map(|request| (request.outcome, &request.reason)) {
        _ if machine.record.takes_no_slot() => {
            (Some(RequestOutcome::Refused), "refused: it only reports to the fleet".to_owned())
        }
        Some((Some(outcome), reason)) if reason.is_empty() => {
            (Some(outcome), outcome.describe().to_owned())
        }
        Some((Some(outcome), reason)) => {
            (Some(outcome), format!("{}: {reason}", outcome.describe()))
        }
        Some((None, _)) => (None, machine.record.phase.replace("steady", "preparing")),
        None if machine.silent_secs.is_some() => (None, "not reporting".to_owned()),
        None => (None, "has not taken the order yet".to_owned()),
    };
    let is_working = request.is_some()
        && outcome.is_none()
        && (machine.silent_secs.is_none() || is_expected_back);
    MachineProgress { name: machine.record.name.clone(), outcome, text, is_working }
}

impl OrderProgress {
    /// Takes in the machines of `group`, or all, and returns those whose progress has changed. An
    /// outcome stays when a later request replaces it in the machine's record.
    pub fn update(
        &mut self,
        fleet: &Fleet,
        group: Option<&str>,
        order: &FleetOrder,
    ) -> Vec<MachineProgress> {
        let (mut changed, holders) = (Vec::new(), fleet.holders());
        for (id, machine) in &fleet.machines {
            // An agent that publishes no groups may be in this one.
            let is_member = |group| {
                machine.report().is_none() || machine.groups().iter().any(|own| own == group)
            };
            let is_expected_back =
                holders.get(id.as_str()).is_some_and(|(holder, _)| !holder.overdue);
            let (new, old) = (progress_of(machine, is_expected_back, order), self.0.get(id));
            let is_news = old
                .is_none_or(|old| *old != new && (old.outcome.is_none() || new.outcome.is_some()));
            if group.is_none_or(is_member) && is_news {
                changed.push(new.clone());
                self.0.insert(id.clone(), new);
            }
        }
        changed
    }

    /// Returns the outcome of the whole order: the first failure, or else the worst outcome once all
    /// machines have one.
    #[must_use]
    pub fn outcome(&self) -> Option<RequestOutcome> {
        let outcomes = || self.0.values().map(|machine| machine.outcome);
        let worst = outcomes().max().flatten()?;
        if !worst.is_failure() && outcomes().any(|outcome| outcome.is_none()) {
            return None;
        }
        // Not every machine has every package, but a name that none has is a mistake.
        let is_up_to_date = worst == RequestOutcome::NotInstalled
            && outcomes().any(|outcome| outcome == Some(RequestOutcome::NothingToDo));
        Some(if is_up_to_date { RequestOutcome::NothingToDo } else { worst })
    }
}
