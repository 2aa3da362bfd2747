//! The modelled etcd together with the processes that compete for its slots. Each waiter decides
//! with the production code in `core::lock::turn`, and then sends the same transactions as
//! `lock/etcd/wait.rs`.

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_core::lock::{
    semaphore::LockSlotHolder,
    turn::{
        LockQueueSnapshot, LockWaiterAction, LockWaiterParams, LockWatchTarget, WaiterGroupSnapshot,
    },
};
use support::trace;

use super::{
    convert,
    store::{
        AcquireGuard, EtcdModel, Group, ModelConfig, Mutant, ProcessIndex, Transaction,
        TransactionResult,
    },
};

/// The position of a process in the lock protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum WaiterState {
    /// The process does not want a slot yet.
    Idle,
    /// The process is about to read a snapshot of its groups.
    NeedsSnapshot,
    /// The process has read this snapshot and is about to act on it.
    HasSnapshot(Vec<Group>),
    /// The process waits until one of the watched keys differs from this snapshot.
    Watching(Vec<Group>, Vec<LockWatchTarget>),
    /// The process believes that it holds a slot in each of its groups.
    Holding,
    /// The process is withdrawing its tickets, as after a cancelled attempt to acquire a slot.
    Leaving,
    /// The process has left the queue or released its slots.
    Done,
    /// The process was refused because another installation uses its node id.
    Refused,
}

/// The local state of one agent process.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Waiter {
    pub state: WaiterState,
    pub lease: Option<u8>,
    /// A transaction to join the queue got no response and may still be committed.
    join_unconfirmed: bool,
    /// An admin took a slot away from this process.
    force_unlocked: bool,
    /// The process has sent a release, but may not have received the response.
    release_sent: bool,
}

/// One state of the model: etcd, all processes, and the transactions in transit.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct World {
    pub store: EtcdModel,
    pub procs: Vec<Waiter>,
    /// Transactions whose callers timed out, and which may still reach etcd.
    pub delayed_writes: Vec<Transaction>,
    /// The number of faults that may still be injected.
    pub fault_budget: u8,
}

/// How the network treats a transaction and its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    Normal,
    /// etcd executes the transaction, but the response is lost.
    ResponseLost,
    /// The transaction reaches etcd later, or never.
    Delayed,
}

/// The key of a group whose change a watch reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchedKey {
    Slots,
    Settle,
    Halt,
}

/// One transition of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Start(ProcessIndex),
    ReadSnapshot(ProcessIndex),
    /// The process's watch reports a change of one key in the given group.
    WatchEvent(ProcessIndex, WatchedKey, usize),
    Proceed(ProcessIndex, Delivery),
    DelayedWriteArrives(usize),
    /// The process crashes and restarts, and then acquires again (true) or leaves the queue
    /// (false).
    Crash(ProcessIndex, bool),
    LeaseExpires(u8),
    SettleTimeEnds(usize),
    Halt(usize),
    /// An admin halts the group for a limited time.
    TimedHalt(usize),
    TimedHaltExpires(usize),
    Resume(usize),
    ForceUnlock(ProcessIndex, usize),
    RaiseMax(usize),
}

impl World {
    pub fn new(config: &ModelConfig, groups: usize, fault_budget: u8) -> Self {
        let idle = Waiter {
            state: WaiterState::Idle,
            lease: None,
            join_unconfirmed: false,
            force_unlocked: false,
            release_sent: false,
        };
        let procs = vec![idle; config.procs.len()];
        Self { store: EtcdModel::new(groups), procs, delayed_writes: Vec::new(), fault_budget }
    }

    /// Returns all possible actions. Fault-free actions come first, followed by faults if the
    /// budget allows any.
    pub fn possible_actions(&self, config: &ModelConfig) -> Vec<Action> {
        let mut actions: Vec<Action> =
            (0..self.delayed_writes.len()).map(Action::DelayedWriteArrives).collect();
        let mut faults = Vec::new();
        for (index, waiter) in self.procs.iter().enumerate() {
            let proc = ProcessIndex::try_from(index).unwrap();
            match &waiter.state {
                WaiterState::Idle => actions.push(Action::Start(proc)),
                WaiterState::NeedsSnapshot => actions.push(Action::ReadSnapshot(proc)),
                WaiterState::Watching(seen, on)
                    if self.is_watched_ticket_gone(config, proc, seen, on) =>
                {
                    actions.push(Action::ReadSnapshot(proc));
                }
                WaiterState::Watching(seen, on) => {
                    let events = self.pending_watch_events(config, proc, seen, on);
                    if config.reorder_watch_events {
                        actions.extend(events.map(|(key, g)| Action::WatchEvent(proc, key, g)));
                    } else {
                        actions.extend(events.take(1).map(|_| Action::ReadSnapshot(proc)));
                    }
                }
                WaiterState::HasSnapshot(_) | WaiterState::Holding | WaiterState::Leaving => {
                    actions.push(Action::Proceed(proc, Delivery::Normal));
                    faults.extend(
                        [Delivery::ResponseLost, Delivery::Delayed]
                            .map(|delivery| Action::Proceed(proc, delivery)),
                    );
                }
                WaiterState::Done | WaiterState::Refused => {}
            }
            match &waiter.state {
                WaiterState::NeedsSnapshot
                | WaiterState::HasSnapshot(_)
                | WaiterState::Watching(..) => {
                    faults.extend([true, false].map(|acquires| Action::Crash(proc, acquires)));
                }
                // The agent's phase is saved on disk, so a crash in these states changes nothing.
                WaiterState::Holding
                | WaiterState::Leaving
                | WaiterState::Idle
                | WaiterState::Done
                | WaiterState::Refused => {}
            }
            for g in config.groups(proc).iter().filter(|g| self.holds_slot(**g, proc)) {
                faults.push(Action::ForceUnlock(proc, *g));
            }
        }
        let owned: BTreeSet<u8> = self.procs.iter().filter_map(|w| w.lease).collect();
        for lease in &self.store.leases {
            let action = Action::LeaseExpires(*lease);
            if owned.contains(lease) { faults.push(action) } else { actions.push(action) }
        }
        for (g, group) in self.store.groups.iter().enumerate() {
            if group.settling {
                actions.push(Action::SettleTimeEnds(g));
            }
            if group.timed_halt_active {
                actions.push(Action::TimedHaltExpires(g));
            } else if group.halted {
                actions.push(Action::Resume(g));
            } else {
                faults.extend([Action::Halt(g), Action::TimedHalt(g)]);
            }
            if group.max == 1 {
                faults.push(Action::RaiseMax(g));
            }
        }
        if self.fault_budget > 0 {
            actions.extend(faults);
        }
        actions
    }

    /// Returns the first action that can happen without a fault, if there is one.
    pub fn next_fault_free_action(&self, config: &ModelConfig) -> Option<Action> {
        Self { fault_budget: 0, ..self.clone() }.possible_actions(config).first().copied()
    }

    /// Returns whether every process has released its slots, left the queue or been refused.
    pub fn all_finished(&self) -> bool {
        self.procs.iter().all(|w| matches!(w.state, WaiterState::Done | WaiterState::Refused))
    }

    fn holds_slot(&self, group: usize, proc: ProcessIndex) -> bool {
        self.store.groups[group].holders.contains(&proc)
    }

    /// Returns whether a ticket that `proc` watches was deleted or replaced, which makes the
    /// process read a new snapshot.
    fn is_watched_ticket_gone(
        &self,
        config: &ModelConfig,
        proc: ProcessIndex,
        seen: &[Group],
        watched: &[LockWatchTarget],
    ) -> bool {
        watched.iter().any(|awaited| {
            let LockWatchTarget::Ticket(name, node) = awaited else { return false };
            let g = group_index(name);
            let ticket_revision = |group: &Group| {
                let mut tickets = group.tickets.iter();
                tickets
                    .find(|t| config.node_id(t.proc).to_string() == *node)
                    .map(|t| t.create_revision)
            };
            ticket_revision(&self.store.groups[g])
                != ticket_revision(&seen[config.group_position(proc, g)])
        })
    }

    /// Returns the changes of watched keys that `proc` has not been notified of yet. Changes of one
    /// key are reported in order, but different keys may be reported in any order.
    fn pending_watch_events<'a>(
        &'a self,
        config: &'a ModelConfig,
        proc: ProcessIndex,
        seen: &'a [Group],
        watched: &'a [LockWatchTarget],
    ) -> impl Iterator<Item = (WatchedKey, usize)> + 'a {
        watched.iter().filter_map(move |awaited| {
            let (key, name) = match awaited {
                LockWatchTarget::Slots(name) => (WatchedKey::Slots, name),
                LockWatchTarget::Settle(name) => (WatchedKey::Settle, name),
                LockWatchTarget::Halt(name) => (WatchedKey::Halt, name),
                LockWatchTarget::Ticket(..) => return None,
            };
            let g = group_index(name);
            let (current, known) = (&self.store.groups[g], &seen[config.group_position(proc, g)]);
            let new = match key {
                WatchedKey::Slots => current.revision != known.revision,
                WatchedKey::Settle => current.settling != known.settling,
                WatchedKey::Halt => current.timed_halt_active != known.timed_halt_active,
            };
            new.then_some((key, g))
        })
    }

    fn deliver_watch_event(
        &mut self,
        config: &ModelConfig,
        p: ProcessIndex,
        key: WatchedKey,
        g: usize,
    ) {
        let WaiterState::Watching(seen, _) = &self.procs[usize::from(p)].state else { return };
        let mut seen = seen.clone();
        let (current, known) = (&self.store.groups[g], &mut seen[config.group_position(p, g)]);
        match key {
            WatchedKey::Slots => {
                known.holders.clone_from(&current.holders);
                (known.max, known.revision) = (current.max, current.revision);
                (known.halted, known.halt_is_timed) = (current.halted, current.halt_is_timed);
            }
            WatchedKey::Settle => known.settling = current.settling,
            WatchedKey::Halt => known.timed_halt_active = current.timed_halt_active,
        }
        // If the process's own delayed write has made it a holder, it reads a new snapshot.
        let is_holder = known.holders.contains(&p);
        self.set_state(
            p,
            if is_holder { WaiterState::NeedsSnapshot } else { WaiterState::HasSnapshot(seen) },
        );
    }

    /// Performs one action. Returns an error that describes the violated invariant, if there is
    /// one.
    pub fn apply_action(&mut self, config: &ModelConfig, action: Action) -> Result<(), String> {
        if self.is_fault(action) {
            self.fault_budget -= 1;
        }
        match action {
            Action::Start(p) => self.set_state(p, WaiterState::NeedsSnapshot),
            Action::ReadSnapshot(p) => {
                let groups = config.groups(p).iter();
                let seen = groups.map(|g| self.store.groups[*g].clone()).collect();
                self.set_state(p, WaiterState::HasSnapshot(seen));
            }
            Action::WatchEvent(p, key, g) => self.deliver_watch_event(config, p, key, g),
            Action::Proceed(p, delivery) => self.proceed(config, p, delivery)?,
            Action::DelayedWriteArrives(index) => {
                let write = self.delayed_writes.remove(index);
                self.execute_and_check(config, &write)?;
            }
            Action::Crash(p, acquires) => {
                self.set_state(p, WaiterState::Leaving);
                if acquires {
                    self.set_state(p, WaiterState::NeedsSnapshot);
                }
            }
            Action::LeaseExpires(lease) => {
                self.store.end_lease(lease);
                for waiter in self.procs.iter_mut().filter(|w| w.lease == Some(lease)) {
                    waiter.lease = None;
                    if matches!(waiter.state, WaiterState::Watching(..)) {
                        waiter.state = WaiterState::NeedsSnapshot;
                    }
                }
            }
            Action::SettleTimeEnds(g) => {
                self.store.groups[g].settling = false;
            }
            Action::TimedHaltExpires(g) => self.store.groups[g].timed_halt_active = false,
            Action::Halt(g) | Action::TimedHalt(g) | Action::Resume(g) | Action::RaiseMax(g) => {
                self.store.revision += 1;
                let group = &mut self.store.groups[g];
                group.revision = self.store.revision;
                let timed = matches!(action, Action::TimedHalt(_));
                match action {
                    Action::RaiseMax(_) => group.max = 2,
                    Action::Resume(_) => (group.halted, group.halt_is_timed) = (false, false),
                    _ => {
                        (group.halted, group.halt_is_timed, group.timed_halt_active) =
                            (true, timed, timed);
                    }
                }
            }
            Action::ForceUnlock(p, g) => {
                self.store.revision += 1;
                let group = &mut self.store.groups[g];
                group.revision = self.store.revision;
                group.holders.retain(|holder| *holder != p);
                self.procs[usize::from(p)].force_unlocked = true;
            }
        }
        self.check_invariants(config)
    }

    fn is_fault(&self, action: Action) -> bool {
        match action {
            Action::Proceed(_, delivery) => delivery != Delivery::Normal,
            Action::Crash(..)
            | Action::Halt(_)
            | Action::TimedHalt(_)
            | Action::ForceUnlock(..)
            | Action::RaiseMax(_) => true,
            Action::LeaseExpires(lease) => self.procs.iter().any(|w| w.lease == Some(lease)),
            Action::Start(_)
            | Action::ReadSnapshot(_)
            | Action::DelayedWriteArrives(_)
            | Action::WatchEvent(..)
            | Action::SettleTimeEnds(_)
            | Action::TimedHaltExpires(_)
            | Action::Resume(_) => false,
        }
    }

    fn set_state(&mut self, proc: ProcessIndex, state: WaiterState) {
        let waiter = &mut self.procs[usize::from(proc)];
        if !matches!(
            state,
            WaiterState::NeedsSnapshot | WaiterState::HasSnapshot(_) | WaiterState::Watching(..)
        ) {
            // The process stops renewing its lease.
            (waiter.lease, waiter.join_unconfirmed) = (None, false);
        }
        waiter.state = state;
    }

    fn proceed(
        &mut self,
        config: &ModelConfig,
        p: ProcessIndex,
        delivery: Delivery,
    ) -> Result<(), String> {
        let waiter = self.procs[usize::from(p)].clone();
        match &waiter.state {
            WaiterState::HasSnapshot(seen) => {
                self.act_on_snapshot(config, p, &waiter, seen, delivery)
            }
            WaiterState::Holding => {
                let done =
                    self.release(config, p, delivery, true)? || config.mutant == Mutant::NoReadBack;
                self.set_state(p, if done { WaiterState::Done } else { WaiterState::Holding });
                Ok(())
            }
            WaiterState::Leaving => self.leave_queue(config, p, delivery),
            _ => Ok(()),
        }
    }

    /// Acts on a snapshot in the same way as `lock/etcd/wait.rs`.
    fn act_on_snapshot(
        &mut self,
        config: &ModelConfig,
        p: ProcessIndex,
        waiter: &Waiter,
        seen: &[Group],
        delivery: Delivery,
    ) -> Result<(), String> {
        let claim = convert::claim(config, p);
        let snapshot = self.queue_snapshot(config, p, seen);
        let step = snapshot.next_action(LockWaiterParams {
            claim: &claim,
            lease: etcd_lease_id(waiter.lease),
            quarantine: 0,
        });
        let step = mutate_decision(config.mutant, step, &snapshot, &claim);
        match step {
            LockWaiterAction::Held(_) => return self.report_acquired(config, p),
            LockWaiterAction::Refused(_) => {
                let write = self.leave_transaction(config, p);
                let Transaction::Leave { ticket_revisions: changed, .. } = &write else {
                    return Ok(());
                };
                let has_no_tickets = changed.is_empty();
                if !has_no_tickets {
                    self.send(config, write, delivery)?;
                }
                self.set_state(
                    p,
                    if has_no_tickets { WaiterState::Refused } else { WaiterState::NeedsSnapshot },
                );
            }
            LockWaiterAction::Wait(on) => {
                self.set_state(p, WaiterState::Watching(seen.to_vec(), on));
            }
            LockWaiterAction::ReleasePartial => {
                self.release(config, p, delivery, false)?;
                self.set_state(p, WaiterState::NeedsSnapshot);
            }
            LockWaiterAction::Requeue => {
                let write = self.leave_transaction(config, p);
                self.send(config, write, delivery)?;
                self.set_state(p, WaiterState::NeedsSnapshot);
            }
            LockWaiterAction::JoinQueue if waiter.join_unconfirmed => {
                let own = &mut self.procs[usize::from(p)];
                (own.join_unconfirmed, own.lease, own.state) =
                    (false, None, WaiterState::NeedsSnapshot);
                if let Some(lease) = waiter.lease {
                    self.store.end_lease(lease);
                }
            }
            LockWaiterAction::JoinQueue => {
                let lease = self.get_or_grant_lease(p);
                let landed = self.send(config, Transaction::Join { proc: p, lease }, delivery)?;
                self.procs[usize::from(p)].join_unconfirmed = landed.is_none();
                self.handle_ticket_write_result(p, landed);
            }
            LockWaiterAction::AdoptTickets => {
                let lease = self.get_or_grant_lease(p);
                let each = config.groups(p).iter().zip(seen);
                let changed = each.filter_map(|(g, group)| {
                    Some((*g, convert::find_ticket(config, group, p)?.mod_revision))
                });
                let write =
                    Transaction::Adopt { proc: p, lease, ticket_revisions: changed.collect() };
                let landed = self.send(config, write, delivery)?;
                self.handle_ticket_write_result(p, landed);
            }
            LockWaiterAction::TryAcquire(next) => {
                let names = next.keys().map(|name| name.parse::<usize>().unwrap());
                let guards = names.map(|g| {
                    let position = config.group_position(p, g);
                    let create = convert::find_ticket(config, &seen[position], p)
                        .map_or(0, |t| t.create_revision);
                    let (slots, halted) = (seen[position].revision, seen[position].halted);
                    AcquireGuard {
                        group: g,
                        semaphore_revision: slots,
                        ticket_create_revision: create,
                        halted,
                    }
                });
                let write = Transaction::Acquire { proc: p, guards: guards.collect() };
                match self.send(config, write, delivery)? {
                    Some(TransactionResult::Committed) if config.mutant != Mutant::GroupByGroup => {
                        return self.report_acquired(config, p);
                    }
                    _ => self.set_state(p, WaiterState::NeedsSnapshot),
                }
            }
        }
        Ok(())
    }

    fn report_acquired(&mut self, config: &ModelConfig, p: ProcessIndex) -> Result<(), String> {
        self.set_state(p, WaiterState::Holding);
        let force_unlocked = self.procs[usize::from(p)].force_unlocked;
        let all = config.groups(p).iter().all(|g| self.holds_slot(*g, p));
        if all || force_unlocked {
            Ok(())
        } else {
            Err(format!("process {p} believes that it acquired slots that it does not hold"))
        }
    }

    /// Releases the slots of `p`, and returns whether the release is known to be complete. Reading
    /// and writing are one step here, because the production code retries after a conflict.
    fn release(
        &mut self,
        config: &ModelConfig,
        p: ProcessIndex,
        delivery: Delivery,
        settle: bool,
    ) -> Result<bool, String> {
        let ignore_nonce = config.mutant == Mutant::ReleaseIgnoresNonce;
        let node = config.node_id(p);
        let is_holder = |g: &&usize| {
            let holders = &self.store.groups[**g].holders;
            holders.iter().any(|h| *h == p || (ignore_nonce && config.node_id(*h) == node))
        };
        let held = config.groups(p).iter().filter(is_holder);
        let seen: Vec<_> = held.map(|g| (*g, self.store.groups[*g].revision)).collect();
        if seen.is_empty() {
            return Ok(true);
        }
        self.procs[usize::from(p)].release_sent = true;
        Ok(self
            .send(
                config,
                Transaction::Release { proc: p, semaphore_revisions: seen, settle },
                delivery,
            )?
            .is_some())
    }

    fn leave_queue(
        &mut self,
        config: &ModelConfig,
        p: ProcessIndex,
        delivery: Delivery,
    ) -> Result<(), String> {
        let write = self.leave_transaction(config, p);
        let Transaction::Leave { ticket_revisions: changed, .. } = &write else { return Ok(()) };
        if changed.is_empty() {
            let held = config.groups(p).iter().any(|g| self.holds_slot(*g, p));
            self.set_state(p, if held { WaiterState::Holding } else { WaiterState::Done });
            return Ok(());
        }
        self.send(config, write, delivery).map(|_| ())
    }

    fn leave_transaction(&self, config: &ModelConfig, p: ProcessIndex) -> Transaction {
        let own = |g: &usize| {
            let ticket = self.store.ticket(config, *g, p).filter(|ticket| ticket.proc == p)?;
            Some((*g, ticket.mod_revision))
        };
        Transaction::Leave {
            proc: p,
            ticket_revisions: config.groups(p).iter().filter_map(own).collect(),
        }
    }

    /// Sends a transaction to etcd. Returns `None` if the sender receives no response.
    fn send(
        &mut self,
        config: &ModelConfig,
        write: Transaction,
        delivery: Delivery,
    ) -> Result<Option<TransactionResult>, String> {
        match delivery {
            Delivery::Normal => self.execute_and_check(config, &write).map(Some),
            Delivery::ResponseLost => self.execute_and_check(config, &write).map(|_| None),
            Delivery::Delayed => {
                self.delayed_writes.push(write);
                Ok(None)
            }
        }
    }

    fn handle_ticket_write_result(&mut self, p: ProcessIndex, landed: Option<TransactionResult>) {
        if landed == Some(TransactionResult::LeaseExpired) {
            self.procs[usize::from(p)].lease = None;
        }
        self.set_state(p, WaiterState::NeedsSnapshot);
    }

    fn get_or_grant_lease(&mut self, p: ProcessIndex) -> u8 {
        let delayed_leases = self.delayed_writes.iter().filter_map(|write| match write {
            Transaction::Join { lease, .. } | Transaction::Adopt { lease, .. } => Some(*lease),
            Transaction::Acquire { .. }
            | Transaction::Leave { .. }
            | Transaction::Release { .. } => None,
        });
        let used = self.procs.iter().filter_map(|w| w.lease).chain(delayed_leases).collect();
        if let Some(lease) = self.procs[usize::from(p)].lease {
            return lease;
        }
        let lease = self.store.grant_lease(&used);
        self.procs[usize::from(p)].lease = Some(lease);
        lease
    }

    /// Executes a transaction. If it grants a slot, checks the admission rules against the state
    /// just before it.
    fn execute_and_check(
        &mut self,
        config: &ModelConfig,
        write: &Transaction,
    ) -> Result<TransactionResult, String> {
        let before = self.store.clone();
        let landed = self.store.execute(config, write);
        let (Transaction::Acquire { proc, .. }, TransactionResult::Committed) = (write, landed)
        else {
            return Ok(landed);
        };
        let waiter = &mut self.procs[usize::from(*proc)];
        (waiter.force_unlocked, waiter.release_sent) = (false, false);
        let (before, after) =
            (convert::traced_fleet(config, &before), convert::traced_fleet(config, &self.store));
        trace::check_admissions(&before, &after, 0).map(|_| landed)
    }

    /// Checks the invariants that must hold in every state.
    fn check_invariants(&self, config: &ModelConfig) -> Result<(), String> {
        for (index, waiter) in self.procs.iter().enumerate() {
            let p = ProcessIndex::try_from(index).unwrap();
            let held = config.groups(p).iter().filter(|g| self.holds_slot(**g, p)).count();
            if matches!(waiter.state, WaiterState::Done | WaiterState::Refused) && held > 0 {
                return Err(format!("process {p} has finished but still holds a slot"));
            }
            if !waiter.force_unlocked && held > 0 && held < config.groups(p).len() {
                return Err(format!("process {p} holds slots in only some of its groups"));
            }
            let kept =
                waiter.force_unlocked || waiter.release_sent || held == config.groups(p).len();
            if waiter.state == WaiterState::Holding && !kept {
                return Err(format!("process {p} lost its slot"));
            }
            // A waiting process may hold slots in all of its groups through a delayed write,
            // because its watch is about to report that.
            let part = held > 0 && held < config.groups(p).len();
            if matches!(waiter.state, WaiterState::Watching(..)) && part {
                return Err(format!("process {p} waits while holding slots in some of its groups"));
            }
        }
        Ok(())
    }

    fn queue_snapshot(
        &self,
        config: &ModelConfig,
        p: ProcessIndex,
        seen: &[Group],
    ) -> LockQueueSnapshot {
        let each = config.groups(p).iter().zip(seen);
        let groups =
            each.map(|(g, group)| (g.to_string(), convert::group_snapshot(config, group, p)));
        LockQueueSnapshot {
            revision: self.store.revision,
            groups: groups.collect::<BTreeMap<_, _>>(),
        }
    }
}

fn group_index(name: &str) -> usize {
    name.parse().unwrap()
}

fn etcd_lease_id(lease: Option<u8>) -> Option<i64> {
    lease.map(i64::from)
}

/// Replaces a waiter's correct decision with the wrong one that `mutant` would make.
fn mutate_decision(
    mutant: Mutant,
    step: LockWaiterAction,
    snapshot: &LockQueueSnapshot,
    claim: &LockSlotHolder,
) -> LockWaiterAction {
    let admitting = || {
        let each = snapshot.groups.iter();
        each.filter_map(|(name, g)| Some((name.clone(), g.slots.admit(claim, 0).ok()?)))
    };
    let free = || admitting().filter(|(name, _)| !snapshot.groups[name].settling);
    match (mutant, step) {
        (Mutant::IgnoresQueueOrder, LockWaiterAction::Wait(_))
            if free().count() == snapshot.groups.len() =>
        {
            LockWaiterAction::TryAcquire(free().collect())
        }
        (Mutant::IgnoresSettle, LockWaiterAction::Wait(_))
            if snapshot.groups.values().all(|g| g.ticket_ahead.is_none())
                && admitting().count() == snapshot.groups.len() =>
        {
            LockWaiterAction::TryAcquire(admitting().collect())
        }
        (Mutant::GroupByGroup, LockWaiterAction::TryAcquire(all)) => {
            LockWaiterAction::TryAcquire(all.into_iter().take(1).collect())
        }
        (Mutant::KeepsPartialSlots, LockWaiterAction::ReleasePartial) => {
            let step = LockQueueSnapshot {
                groups: groups_without_slot(snapshot, claim),
                ..snapshot.clone()
            };
            let lease =
                step.groups.values().find_map(|g| g.own_ticket.as_ref()).map(|own| own.lease);
            step.next_action(LockWaiterParams { claim, lease, quarantine: 0 })
        }
        (_, step) => step,
    }
}

/// Returns the groups in which `claim` holds no slot yet.
fn groups_without_slot(
    snapshot: &LockQueueSnapshot,
    claim: &LockSlotHolder,
) -> BTreeMap<String, WaiterGroupSnapshot> {
    let lacks = |g: &WaiterGroupSnapshot| !g.slots.is_held_by(&claim.node, &claim.nonce);
    snapshot.groups.iter().filter(|(_, g)| lacks(g)).map(|(n, g)| (n.clone(), g.clone())).collect()
}
