//! How far the machines of a fleet have got with an [order](lockkeeper_core::lock::order).

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_core::{
    cycle::request::{NOT_FIXED, RequestOutcome, RequestStatus},
    lock::order::FleetOrder,
};
use serde::Serialize;

use super::{
    fixes::{distribution_release, is_older},
    overview::{Fleet, FleetMachine},
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MachineProgress {
    pub name: String,
    /// `None` while the machine has not finished.
    pub outcome: Option<RequestOutcome>,
    pub text: String,
    /// The machine has taken the order, has not finished, and is not overdue or silent.
    #[serde(skip)]
    pub is_working: bool,
    /// The machine's report on this order, with the release that it runs.
    #[serde(skip)]
    answer: Option<(String, RequestStatus)>,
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
    let (outcome, text) = match request {
        _ if machine.record.takes_no_slot() => {
            (Some(RequestOutcome::Refused), "refused: it only reports to the fleet".to_owned())
        }
        Some(request) => (
            request.outcome,
            request
                .describe()
                .map_or_else(|| machine.record.phase.replace("steady", "preparing"), String::from),
        ),
        None if machine.silent_secs.is_some() => (None, "not reporting".to_owned()),
        None => (None, "has not taken the order".to_owned()),
    };
    let is_working = request.is_some()
        && outcome.is_none()
        && (machine.silent_secs.is_none() || is_expected_back);
    let answer = machine.report().map(distribution_release).zip(request.cloned());
    MachineProgress { name: machine.record.name.clone(), outcome, text, is_working, answer }
}

fn is_success(outcome: Option<RequestOutcome>) -> bool {
    matches!(outcome, Some(RequestOutcome::NothingToDo | RequestOutcome::Done))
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
        let (mut changed, holders) = (BTreeSet::new(), fleet.holders());
        for (id, machine) in &fleet.machines {
            // An agent that publishes no groups may be in this one.
            let is_member = |group| {
                machine.report().is_none() || machine.groups().iter().any(|name| name == group)
            };
            let is_expected_back =
                holders.get(id.as_str()).is_some_and(|(holder, _)| !holder.overdue);
            let (new, old) = (progress_of(machine, is_expected_back, order), self.0.get(id));
            let is_news = old.is_none_or(|old| match old.outcome {
                None => *old != new,
                Some(_) => new.outcome.is_some() && old.answer != new.answer,
            });
            let is_meant = order.machine.as_ref().is_none_or(|only| only.node == *id);
            if group.is_none_or(is_member) && is_meant && is_news {
                changed.insert(id.clone());
                self.0.insert(id.clone(), new);
            }
        }
        changed.extend(self.mark_lagging_machines(fleet));
        changed.iter().filter_map(|id| self.0.get(id)).cloned().collect()
    }

    /// Takes the success from each machine that is left with an older version than another of its
    /// release, as with a mirror that lags. Returns their ids.
    fn mark_lagging_machines(&mut self, fleet: &Fleet) -> Vec<String> {
        // Backports have their own fixes. The numbers tell no series: 15.9 may be the fix of 15.8.
        let is_backport = |version: &str| version.contains("~bpo");
        // Machines in other groups may have followed an earlier order.
        let earlier = fleet.machines.values().filter_map(|machine| {
            let report = machine.report()?;
            let request = report.order.clone().filter(|request| is_success(request.outcome))?;
            Some((machine.record.name.clone(), (distribution_release(report), request)))
        });
        let own = self
            .0
            .values()
            .filter_map(|machine| Some((machine.name.clone(), machine.answer.clone()?)));
        let mut newest = BTreeMap::<_, (String, String)>::new();
        for (name, (release, request)) in own.chain(earlier) {
            for (source, version) in request.versions {
                // A backport that is older than the regular version should have been replaced by it.
                for is_for_backports in [true, is_backport(&version)] {
                    let key = (release.clone(), source.clone(), is_for_backports);
                    if newest.get(&key).is_none_or(|(known, _)| is_older(known, &version)) {
                        newest.insert(key, (version.clone(), name.clone()));
                    }
                }
            }
        }
        let mark = |(id, machine): (&String, &mut MachineProgress)| {
            let (release, request) =
                machine.answer.as_ref().filter(|_| is_success(machine.outcome))?;
            machine.text = request.versions.iter().find_map(|(source, version)| {
                let key = (release.clone(), source.clone(), is_backport(version));
                let (fix, other) = newest.get(&key)?;
                is_older(version, fix).then(|| {
                    format!(
                        "{NOT_FIXED}: its sources offer no newer {source} than {version}, but \
                         {other} has found {fix}"
                    )
                })
            })?;
            machine.outcome = Some(RequestOutcome::Refused);
            Some(id.clone())
        };
        self.0.iter_mut().filter_map(mark).collect()
    }

    /// Returns whether any machine has been changed, or may yet be.
    #[must_use]
    pub fn may_have_changed(&self) -> bool {
        self.0.values().any(|machine| {
            machine.outcome.is_none()
                || machine.answer.as_ref().is_some_and(|(_, request)| request.has_changed_machine())
        })
    }

    /// Returns the names in `order` that have matched a package on no machine.
    #[must_use]
    pub fn unmatched_names<'a>(&self, order: &'a FleetOrder) -> Vec<&'a str> {
        let requests = self
            .0
            .values()
            .filter_map(|machine| machine.answer.as_ref())
            .map(|(_, request)| request);
        let answers: Vec<_> = requests
            .filter(|request| {
                !request.versions.is_empty()
                    || request.outcome.is_some_and(|outcome| outcome <= RequestOutcome::Done)
            })
            .collect();
        let lacks = |request: &RequestStatus, name: &str| {
            request.outcome == Some(RequestOutcome::NotInstalled)
                || request.unmatched.contains(name)
        };
        // A machine that has not looked may have the package.
        let is_certain = answers.len() == self.0.len();
        let names = order.packages.iter().map(String::as_str);
        names
            .filter(|name| is_certain && answers.iter().all(|request| lacks(request, name)))
            .collect()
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
