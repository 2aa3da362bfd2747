//! The machines of a fleet and their store, one request at a time. The decisions are those of production:
//! `Member::new`, `check_group`, `FirstUses` and `lock::stall`.

use std::{
    cell::RefCell,
    collections::{BTreeSet, HashMap},
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
};

use lockkeeper_core::{
    lock::{
        first_use::FirstUses,
        semaphore::{GroupViews, LockQueueTicket, LockSlotHolder},
        stall::{holds_up_others, is_stalled},
    },
    packages::version::NamedVersion,
};
use lockkeeper_fleet::{
    availability::{Applicant, Freshness, Member, check_group},
    outage::{Availability, Outage, OutageKind},
    overview::FleetMachine,
    record::{NodeRecord, NodeUpdateStatus},
};
use support::{
    builders::{NOON, wall},
    claims,
};

use crate::normalize::canonical_halt;

/// A deliberate mistake, which the search must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mutant {
    None,
    NoRollCall,
    AnswersWithoutLooking,
    ForgetsOtherHolders,
    FailedMachineWaits,
    OutageNeverExpires,
    EndsUnseenFirstUses,
    SilenceEndsFirstUse,
    ReadsQuarantineFirst,
    StalledMachineGoesFirst,
    MakesWayOnlyInHalts,
}

/// Why a group admits no machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Stall {
    Halt,
    ManualLock,
    OverdueHolder,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Scope {
    /// The groups of each machine, one letter for each.
    pub groups: &'static [&'static str],
    /// The groups that may stall, and how. Only then are the queues ordered, which multiplies the states.
    pub stalls: Option<(&'static str, Stall)>,
    /// So many machines, from the first, have the update.
    pub updating: usize,
    /// So many, from the last, never fail, and answer at once.
    pub reliable: usize,
    pub max: usize,
    pub faults: u8,
    pub keeps_majority: bool,
    /// Whether the update has a new version, and whether that works.
    pub version_works: Option<bool>,
    pub mutant: Mutant,
}

impl Scope {
    fn share_group(&self, machine: usize, groups: &str) -> bool {
        groups.chars().any(|group| self.groups[machine].contains(group))
    }
}

/// A set of machines.
type Machines = u8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Report {
    has_failed: bool,
    is_silent: bool,
    is_queued: bool,
    is_stalled: bool,
    /// Whose current roll call it answers.
    answered: Machines,
}

/// A write to the first uses, with the readings that it is based on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct FirstUseWrite {
    seen: FirstUses,
    holders: Machines,
    token: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    Idle,
    Queued,
    /// It has its slot, and has not called the roll yet.
    Admitted,
    Asking,
    Judging(Vec<Report>, FirstUses),
    Writing(FirstUseWrite),
    ReadingQuarantine,
    Down,
    Releasing {
        is_done: bool,
    },
    Done,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Machine {
    phase: Phase,
    has_failed: bool,
    is_off: bool,
    /// Its last report to the store.
    report: Report,
    /// A write that it has given up on, which may still arrive.
    late_write: Option<FirstUseWrite>,
    /// The machines that have been out of service, without a slot, ever since its roll call.
    missed: Machines,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Step,
    Report,
    LateWrite,
    Recover,
    Stall,
    ServiceFails,
    PowerFails,
    /// The agent crashes, or gets no answer. It begins its phase again, or gives up its slot.
    Interrupt {
        gives_up: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct World {
    machines: Vec<Machine>,
    /// The tickets of all queues, oldest first.
    queue: Vec<usize>,
    /// The machines in a group that is stalled now.
    stalled: Machines,
    first_uses: FirstUses,
    is_quarantined: bool,
    was_unpacked: bool,
    has_worked: bool,
    pub has_week_passed: bool,
    faults_left: u8,
}

fn versions() -> [NamedVersion; 1] {
    [NamedVersion::new("redis", "2")]
}

fn has(set: Machines, index: usize) -> bool {
    set & (1 << index) != 0
}

impl Machine {
    fn holds_slot(&self) -> bool {
        !matches!(self.phase, Phase::Idle | Phase::Queued | Phase::Done)
    }

    fn is_out(&self) -> bool {
        self.has_failed || self.is_off
    }
}

impl World {
    pub fn new(scope: &Scope) -> Self {
        let machine = |index| Machine {
            phase: if index < scope.updating { Phase::Idle } else { Phase::Done },
            ..Machine::default()
        };
        Self {
            machines: (0..scope.groups.len()).map(machine).collect(),
            queue: Vec::new(),
            stalled: 0,
            first_uses: FirstUses::default(),
            is_quarantined: false,
            was_unpacked: false,
            has_worked: false,
            has_week_passed: false,
            faults_left: scope.faults,
        }
    }

    fn all_that(&self, test: impl Fn(&Machine) -> bool) -> Machines {
        self.machines
            .iter()
            .enumerate()
            .map(|(index, machine)| u8::from(test(machine)) << index)
            .sum()
    }

    /// A slot that is held by a machine without power stays taken, and so does its first use.
    pub fn has_lost_holder(&self) -> bool {
        self.all_that(|machine| machine.is_off && machine.holds_slot()) != 0
    }

    pub fn fingerprint(&self, salt: bool) -> u64 {
        BuildHasherDefault::<DefaultHasher>::default().hash_one((self, salt))
    }

    pub fn is_finished(&self, only_failed: bool) -> bool {
        let unfinished = self.all_that(|machine| {
            !machine.is_off && machine.phase != Phase::Done && (machine.has_failed || !only_failed)
        });
        unfinished & !self.stalled == 0
    }

    pub fn apply(&mut self, scope: &Scope, index: usize, action: Action) -> Result<(), String> {
        if matches!(action, Action::ServiceFails | Action::PowerFails | Action::Interrupt { .. }) {
            let matters = scope.keeps_majority || action != Action::ServiceFails;
            if self.faults_left > 0 && matters && index < self.machines.len() - scope.reliable {
                let before = self.clone();
                self.inject_fault(index, action);
                self.faults_left -= u8::from(*self != before);
            }
            return Ok(());
        }
        let callers =
            self.all_that(|machine| matches!(machine.phase, Phase::Asking | Phase::Judging(..)));
        let reports_stall = action == Action::Report
            && has(self.stalled, index)
            && scope.mutant != Mutant::StalledMachineGoesFirst
            && is_stalled(&self.queues_seen_by(scope, index), &index.to_string());
        let machine = &mut self.machines[index];
        match action {
            Action::Recover => {
                (machine.has_failed, machine.is_off, self.stalled) = (false, false, 0);
            }
            Action::Stall => {
                let groups = scope.stalls.map_or("", |(groups, _)| groups);
                let members = (0..scope.groups.len()).filter(|it| scope.share_group(*it, groups));
                self.stalled = members.map(|member| 1 << member).sum();
            }
            Action::LateWrite => {
                if let Some(write) = machine.late_write.take() {
                    self.write_first_use(scope, index, &write);
                }
            }
            _ if machine.is_off => machine.report.is_silent |= action == Action::Report,
            Action::Report if index >= scope.groups.len() - scope.reliable => {}
            Action::Report if scope.keeps_majority && !machine.holds_slot() => {
                let looks = scope.mutant != Mutant::AnswersWithoutLooking || callers == 0;
                let has_failed = if looks { machine.has_failed } else { machine.report.has_failed };
                let is_queued = has_failed && machine.phase == Phase::Queued;
                machine.report = Report {
                    has_failed,
                    is_silent: false,
                    is_queued,
                    is_stalled: is_queued && reports_stall,
                    answered: callers,
                };
            }
            Action::Report => machine.report.is_silent = false,
            _ => self.machines[index].phase = self.next_phase(scope, index)?,
        }
        self.forget_the_past();
        Ok(())
    }

    fn inject_fault(&mut self, index: usize, action: Action) {
        let machine = &mut self.machines[index];
        machine.has_failed |= action == Action::ServiceFails;
        machine.is_off |= action == Action::PowerFails;
        let gives_up = action == Action::Interrupt { gives_up: true };
        match machine.phase.clone() {
            _ if action == Action::ServiceFails => {}
            // The confirmation gets lost.
            Phase::Down if gives_up && self.has_worked => {
                machine.phase = Phase::Releasing { is_done: true }
            }
            Phase::Idle | Phase::Queued | Phase::Down | Phase::Releasing { .. } | Phase::Done => {}
            phase => {
                if let Phase::Writing(write) = phase {
                    machine.late_write = Some(write);
                }
                machine.phase =
                    if gives_up { Phase::Releasing { is_done: false } } else { Phase::Admitted };
            }
        }
        self.forget_the_past();
    }

    /// Each attempt has a new token, so answers to earlier ones mean nothing.
    fn forget_the_past(&mut self) {
        let callers =
            self.all_that(|machine| matches!(machine.phase, Phase::Asking | Phase::Judging(..)));
        let out = self.all_that(|machine| machine.is_out() && !machine.holds_slot());
        for machine in &mut self.machines {
            machine.report.answered &= callers;
            machine.missed &=
                if machine.holds_slot() && machine.phase != Phase::Down { out } else { 0 };
        }
        // The ticket of a machine without power expires.
        let waiting = self.all_that(|machine| machine.phase == Phase::Queued && !machine.is_off);
        self.queue.retain(|index| has(waiting, *index));
    }

    /// A machine reads only its own groups.
    fn queues_seen_by(&self, scope: &Scope, index: usize) -> GroupViews {
        let mut views = views(scope, self.all_that(Machine::holds_slot));
        views.retain(|group, _| scope.share_group(index, group));
        for (group, view) in &mut views {
            let waiters = self.queue.iter().filter(|it| scope.share_group(**it, group));
            view.queue = waiters
                .map(|it| LockQueueTicket::from_claim(&claims::holder(&it.to_string())))
                .collect();
            let stall = scope
                .stalls
                .filter(|(groups, _)| self.stalled != 0 && groups.contains(group.as_str()));
            let other = claims::holder("other");
            match stall.map(|(_, stall)| stall) {
                Some(Stall::Halt) => view.slots.halt = Some(canonical_halt()),
                _ if scope.mutant == Mutant::MakesWayOnlyInHalts => {}
                Some(Stall::ManualLock) => {
                    view.slots.holders.push(LockSlotHolder { nonce: String::new(), ..other });
                }
                Some(Stall::OverdueHolder) => {
                    view.slots.holders.push(LockSlotHolder { overdue: true, ..other });
                }
                None => {}
            }
        }
        views
    }

    /// Takes a ticket, or a new one to let the others pass. Returns whether the machine is admitted.
    fn wait_in_queue(&mut self, scope: &Scope, index: usize) -> bool {
        let is_stalled = has(self.stalled, index);
        if is_stalled && holds_up_others(&self.queues_seen_by(scope, index), &index.to_string()) {
            self.queue.retain(|other| *other != index);
        }
        if scope.stalls.is_some() && !self.queue.contains(&index) {
            self.queue.push(index);
            return false;
        }
        let holders = self.all_that(Machine::holds_slot);
        let has_room = |group: char| {
            let is_rival =
                |other: &usize| has(holders, *other) && scope.groups[*other].contains(group);
            (0..self.machines.len()).filter(is_rival).count() < scope.max
        };
        let mut ahead = self.queue.iter().take_while(|other| **other != index);
        !is_stalled
            && scope.groups[index].chars().all(has_room)
            && !ahead.any(|other| scope.share_group(*other, scope.groups[index]))
    }

    fn next_phase(&mut self, scope: &Scope, index: usize) -> Result<Phase, String> {
        let holders = self.all_that(Machine::holds_slot);
        let reports: Vec<Report> = self.machines.iter().map(|machine| machine.report).collect();
        let reads_first = scope.mutant == Mutant::ReadsQuarantineFirst;
        Ok(match self.machines[index].phase.clone() {
            Phase::Idle if self.judge(scope, index, reports.clone(), false) == Decision::Begin => {
                Phase::Queued
            }
            Phase::Queued if self.wait_in_queue(scope, index) => {
                let report = &mut self.machines[index].report;
                (report.is_queued, report.is_stalled) = (false, false);
                Phase::Admitted
            }
            phase @ (Phase::Idle | Phase::Queued | Phase::Done) => phase,
            Phase::Admitted if reads_first && self.is_quarantined => {
                Phase::Releasing { is_done: true }
            }
            Phase::Admitted => {
                self.machines[index].missed = self.all_that(Machine::is_out);
                Phase::Asking
            }
            Phase::Asking => {
                let own_call =
                    |report: Report| Report { answered: report.answered & (1 << index), ..report };
                Phase::Judging(reports.into_iter().map(own_call).collect(), self.first_uses.clone())
            }
            Phase::Judging(reports, seen) => {
                match self.judge(scope, index, reports, scope.mutant != Mutant::NoRollCall) {
                    Decision::Begin if scope.version_works.is_none() => Phase::ReadingQuarantine,
                    Decision::Begin => Phase::Writing(FirstUseWrite {
                        seen,
                        holders,
                        token: self.new_token(index),
                    }),
                    Decision::AskAgain => Phase::Asking,
                    Decision::GiveUp => Phase::Releasing { is_done: false },
                }
            }
            Phase::Writing(write) if self.write_first_use(scope, index, &write) => {
                Phase::ReadingQuarantine
            }
            Phase::Writing(_) => Phase::Releasing { is_done: false },
            Phase::ReadingQuarantine if self.is_quarantined && !reads_first => {
                Phase::Releasing { is_done: true }
            }
            Phase::ReadingQuarantine => {
                self.check_going_down(scope, index)?;
                self.was_unpacked |= scope.version_works.is_some();
                Phase::Down
            }
            Phase::Down => {
                self.is_quarantined |= scope.version_works == Some(false);
                self.has_worked |= scope.version_works == Some(true);
                if self.has_worked {
                    self.first_uses.confirm(&index.to_string(), &versions());
                }
                Phase::Releasing { is_done: true }
            }
            Phase::Releasing { is_done } => {
                if is_done {
                    Phase::Done
                } else {
                    Phase::Idle
                }
            }
        })
    }

    /// The two rules, in terms of what is really so.
    fn check_going_down(&self, scope: &Scope, index: usize) -> Result<(), String> {
        if self.was_unpacked && !self.has_worked {
            return Err("a second machine unpacks a version that has not worked yet".to_owned());
        }
        let own = &self.machines[index];
        let stays = |other: &usize| {
            *other != index
                && !has(own.missed, *other)
                && self.machines[*other].phase != Phase::Down
        };
        let is_bound = scope.keeps_majority && !own.has_failed && !self.has_week_passed;
        let loses_majority = |name: char| {
            let group = || (0..self.machines.len()).filter(|it| scope.groups[*it].contains(name));
            group().any(|other| has(own.missed, other))
                && 2 * group().filter(stays).count() <= group().count()
        };
        if is_bound && scope.groups[index].chars().any(loses_majority) {
            return Err("a healthy machine goes down, and leaves no majority".to_owned());
        }
        Ok(())
    }

    fn judge(
        &mut self,
        scope: &Scope,
        index: usize,
        reports: Vec<Report>,
        calls_roll: bool,
    ) -> Decision {
        if self.machines[index].has_failed && scope.mutant != Mutant::FailedMachineWaits {
            // It may work again by the time it goes down, which it cannot know.
            self.machines[index].missed = 0;
            return Decision::Begin;
        }
        let is_old = self.has_week_passed && scope.mutant != Mutant::OutageNeverExpires;
        let question = Question {
            scope: *scope,
            index,
            reports,
            holders: self.all_that(Machine::holds_slot),
            calls_roll,
            is_old,
        };
        DECISIONS
            .with_borrow_mut(|known| *known.entry(question).or_insert_with_key(Question::decide))
    }

    /// Returns a token that no first use of the machine has, in the store or in any reading of it.
    fn new_token(&self, index: usize) -> String {
        let writes = || {
            self.machines.iter().flat_map(|machine| {
                let current =
                    if let Phase::Writing(write) = &machine.phase { Some(write) } else { None };
                current.into_iter().chain(&machine.late_write)
            })
        };
        let judged = self.machines.iter().filter_map(|machine| {
            if let Phase::Judging(_, seen) = &machine.phase { Some(seen) } else { None }
        });
        let first_uses = writes()
            .map(|write| &write.seen)
            .chain(judged)
            .chain([&self.first_uses])
            .flat_map(|all| &all.first_uses);
        let used: BTreeSet<&String> = first_uses
            .map(|first_use| &first_use.token)
            .chain(writes().map(|write| &write.token))
            .collect();
        (0..=used.len())
            .map(|number| format!("{index}.{number}"))
            .find(|token| !used.contains(token))
            .unwrap()
    }

    /// The compare-and-swap. Returns whether the machine may begin.
    fn write_first_use(
        &mut self,
        scope: &Scope,
        index: usize,
        FirstUseWrite { seen, holders, token }: &FirstUseWrite,
    ) -> bool {
        let seen = if scope.mutant == Mutant::EndsUnseenFirstUses {
            &self.first_uses.clone()
        } else {
            seen
        };
        let silent = self.all_that(|machine| {
            machine.report.is_silent && scope.mutant == Mutant::SilenceEndsFirstUse
        });
        self.first_uses.remove_ended(seen, &views(scope, holders & !silent));
        let node = index.to_string();
        self.first_uses
            .begin_or_find_conflict((&node, &scope.groups[index][..1], token), &versions())
            .is_none()
    }
}

/// All that a decision about the group depends on.
#[derive(PartialEq, Eq, Hash)]
struct Question {
    scope: Scope,
    index: usize,
    reports: Vec<Report>,
    holders: Machines,
    calls_roll: bool,
    /// Each outage has lasted for a week.
    is_old: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Decision {
    Begin,
    AskAgain,
    GiveUp,
}

thread_local! {
    /// The production code is not optimized in this build, and gets the same questions again and again.
    static DECISIONS: RefCell<HashMap<Question, Decision>> = RefCell::default();
}

impl Question {
    fn decide(&self) -> Decision {
        let Self { scope, index, .. } = *self;
        let age = if self.is_old { 7 * 86_400 } else { 600 };
        let forgotten = if scope.mutant == Mutant::ForgetsOtherHolders { self.holders } else { 0 };
        let member = |(other, report): (usize, &Report)| {
            let has_answered = has(report.answered, index)
                || has(forgotten, other)
                || other >= scope.groups.len() - scope.reliable;
            let machine = fleet_machine(scope.groups[other], *report, has_answered, age);
            Member::new(&other.to_string(), &machine, wall(NOON))
        };
        let members: Vec<Member> = self.reports.iter().enumerate().filter_map(member).collect();
        let id = index.to_string();
        let freshness = if self.calls_roll { Freshness::RollCall("token") } else { Freshness::Any };
        let applicant =
            Applicant { id: &id, keeps_majority: scope.keeps_majority, freshness, is_known: true };
        let views = views(&scope, self.holders & !forgotten);
        let own = views.iter().filter(|(group, _)| scope.share_group(index, group));
        let waits = own.filter_map(|(group, view)| {
            check_group((group, &view.slots), &members, applicant).err()
        });
        match waits.min_by_key(|wait| wait.is_brief) {
            None => Decision::Begin,
            Some(wait) if wait.is_brief => Decision::AskAgain,
            Some(_) => Decision::GiveUp,
        }
    }
}

fn views(scope: &Scope, holders: Machines) -> GroupViews {
    let mut views = GroupViews::new();
    for (index, groups) in scope.groups.iter().enumerate() {
        for group in groups.chars() {
            let slots = &mut views.entry(group.to_string()).or_default().slots;
            slots.holders.extend(has(holders, index).then(|| claims::holder(&index.to_string())));
        }
    }
    views
}

/// An outage has lasted for `age` seconds.
fn fleet_machine(groups: &str, report: Report, has_answered: bool, age: u32) -> FleetMachine {
    let availability = Availability {
        keeps_majority: true,
        outage: report
            .has_failed
            .then(|| Outage::new(OutageKind::Failure, "", wall(NOON - i64::from(age)))),
        answered: has_answered.then(|| "token".to_owned()).into_iter().collect(),
    };
    let status = NodeUpdateStatus {
        groups: groups.chars().map(String::from).collect(),
        is_stalled: report.is_stalled,
        availability: Some(availability),
        ..NodeUpdateStatus::default()
    };
    let record = NodeRecord {
        phase: if report.is_queued { "queued" } else { "steady" }.to_owned(),
        service: "in-service".to_owned(),
        report: Some(Box::new(status)),
        ..NodeRecord::default()
    };
    FleetMachine {
        silent_secs: report.is_silent.then_some(age.into()),
        ..FleetMachine::new_reporting(record)
    }
}
