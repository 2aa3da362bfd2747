//! A model of the parts of etcd that the lock uses: values with revisions, queue tickets attached
//! to leases, and guarded transactions.

use std::collections::BTreeSet;

/// The index of an agent process. Two processes may share a node id.
pub type ProcessIndex = u8;

/// A process's entry in the queue of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ticket {
    pub proc: ProcessIndex,
    pub create_revision: i64,
    pub mod_revision: i64,
    pub lease: u8,
}

/// The etcd keys of one lock group.
#[allow(clippy::struct_excessive_bools, reason = "the flags mirror independent values in etcd")]
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Group {
    pub holders: Vec<ProcessIndex>,
    pub max: u32,
    pub halted: bool,
    /// The group's halt has a time limit.
    pub halt_is_timed: bool,
    /// The timed halt has not expired: its key still exists.
    pub timed_halt_active: bool,
    pub revision: i64,
    pub settling: bool,
    pub tickets: Vec<Ticket>,
}

/// The complete contents of the modelled etcd.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct EtcdModel {
    pub groups: Vec<Group>,
    pub revision: i64,
    /// The ids of the leases that have not expired or been revoked.
    pub leases: BTreeSet<u8>,
}

/// An etcd transaction, with the revisions that its guards expect. Groups are identified by index.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Transaction {
    Join {
        proc: ProcessIndex,
        lease: u8,
    },
    Adopt {
        proc: ProcessIndex,
        lease: u8,
        ticket_revisions: Vec<(usize, i64)>,
    },
    Acquire {
        proc: ProcessIndex,
        guards: Vec<AcquireGuard>,
    },
    Leave {
        proc: ProcessIndex,
        ticket_revisions: Vec<(usize, i64)>,
    },
    /// If `settle` is set, the release starts the groups' settle time.
    Release {
        proc: ProcessIndex,
        semaphore_revisions: Vec<(usize, i64)>,
        settle: bool,
    },
}

/// The values that a waiter read from one group, which guard its transaction to acquire a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AcquireGuard {
    pub group: usize,
    pub semaphore_revision: i64,
    /// The revision at which the waiter's own ticket was created.
    pub ticket_create_revision: i64,
    /// The semaphore contained a halt, which the waiter considered expired.
    pub halted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionResult {
    Committed,
    GuardFailed,
    LeaseExpired,
}

/// Deliberate bugs in the protocol. The search must detect each of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mutant {
    #[default]
    None,
    /// Acquiring a slot does not check that the waiter's tickets still exist.
    NoTicketGuard,
    /// Acquiring a slot does not check that the semaphore is unchanged.
    NoSlotsGuard,
    /// The transaction that acquires a slot does not check for the group's settle time.
    NoSettleGuard,
    /// Acquiring a slot does not check that a halt that seemed expired really has expired.
    NoHaltGuard,
    /// A release is assumed to have succeeded even if no response arrived.
    NoReadBack,
    /// Neither the waiter nor its transaction checks for the settle time.
    IgnoresSettle,
    /// Slots are acquired one group at a time instead of atomically.
    GroupByGroup,
    /// Every waiter tries to acquire a slot, not only the head of the queue.
    IgnoresQueueOrder,
    /// A waiter keeps its slots in some groups while it waits for the others.
    KeepsPartialSlots,
    /// A release removes the node id's holder entry, even if another installation created it.
    ReleaseIgnoresNonce,
}

/// The parameters of one search, which are the same in all of its worlds.
pub struct ModelConfig {
    /// Node id and groups of each process.
    pub procs: Vec<(u8, Vec<usize>)>,
    /// A watch may report a change of one key before that of another. If false, waiters see all
    /// changes at once.
    pub reorder_watch_events: bool,
    pub mutant: Mutant,
}

impl ModelConfig {
    pub fn node_id(&self, proc: ProcessIndex) -> u8 {
        self.procs[usize::from(proc)].0
    }

    /// Returns the position of `group` in the list of groups of `proc`.
    pub fn group_position(&self, proc: ProcessIndex, group: usize) -> usize {
        self.groups(proc).iter().position(|own| *own == group).unwrap()
    }

    pub fn groups(&self, proc: ProcessIndex) -> &[usize] {
        &self.procs[usize::from(proc)].1
    }
}

impl EtcdModel {
    pub fn new(groups: usize) -> Self {
        let group = Group { max: 1, ..Group::default() };
        Self { groups: vec![group; groups], revision: 0, leases: BTreeSet::new() }
    }

    /// Grants a lease with the smallest free id. Ids in `used` are skipped, because a process or a
    /// delayed write still refers to them.
    pub fn grant_lease(&mut self, used: &BTreeSet<u8>) -> u8 {
        let free = |id: &u8| !self.leases.contains(id) && !used.contains(id);
        let lease = (1..=u8::MAX).find(free).expect("the model never needs more than 255 leases");
        self.leases.insert(lease);
        lease
    }

    /// Ends a lease and deletes the tickets that are attached to it.
    pub fn end_lease(&mut self, lease: u8) {
        self.leases.remove(&lease);
        for group in &mut self.groups {
            group.tickets.retain(|ticket| ticket.lease != lease);
        }
    }

    /// Returns the group's ticket that is stored under the node id of `proc`.
    pub fn ticket(
        &self,
        config: &ModelConfig,
        group: usize,
        proc: ProcessIndex,
    ) -> Option<&Ticket> {
        let same = |ticket: &&Ticket| config.node_id(ticket.proc) == config.node_id(proc);
        self.groups[group].tickets.iter().find(same)
    }

    fn is_ticket_unchanged(
        &self,
        config: &ModelConfig,
        group: usize,
        proc: ProcessIndex,
        mod_revision: i64,
    ) -> bool {
        self.ticket(config, group, proc).is_some_and(|t| t.mod_revision == mod_revision)
    }

    /// Evaluates a transaction's guards, and commits it if they hold.
    pub fn execute(&mut self, config: &ModelConfig, write: &Transaction) -> TransactionResult {
        let mutant = config.mutant;
        let guards_hold = match write {
            Transaction::Join { proc, .. } => {
                config.groups(*proc).iter().all(|g| self.ticket(config, *g, *proc).is_none())
            }
            Transaction::Adopt { proc, ticket_revisions: changed, .. }
            | Transaction::Leave { proc, ticket_revisions: changed } => {
                changed.iter().all(|(g, rev)| self.is_ticket_unchanged(config, *g, *proc, *rev))
            }
            Transaction::Acquire { proc, guards: seen } => seen.iter().all(|seen| {
                let group = &self.groups[seen.group];
                let ticket = self.ticket(config, seen.group, *proc);
                let no_settle = [Mutant::IgnoresSettle, Mutant::NoSettleGuard].contains(&mutant);
                (group.revision == seen.semaphore_revision || mutant == Mutant::NoSlotsGuard)
                    && (!group.settling || no_settle)
                    && (!(seen.halted && group.timed_halt_active) || mutant == Mutant::NoHaltGuard)
                    && (ticket.is_some_and(|t| t.create_revision == seen.ticket_create_revision)
                        || mutant == Mutant::NoTicketGuard)
            }),
            Transaction::Release { semaphore_revisions: seen, .. } => {
                seen.iter().all(|(g, slots)| self.groups[*g].revision == *slots)
            }
        };
        if !guards_hold {
            return TransactionResult::GuardFailed;
        }
        if let Transaction::Join { lease, .. } | Transaction::Adopt { lease, .. } = write
            && !self.leases.contains(lease)
        {
            return TransactionResult::LeaseExpired;
        }
        self.revision += 1;
        self.apply(config, write);
        TransactionResult::Committed
    }

    fn apply(&mut self, config: &ModelConfig, write: &Transaction) {
        let revision = self.revision;
        match write {
            Transaction::Join { proc, lease } => {
                for g in config.groups(*proc) {
                    let ticket = Ticket {
                        proc: *proc,
                        create_revision: revision,
                        mod_revision: revision,
                        lease: *lease,
                    };
                    self.groups[*g].tickets.push(ticket);
                }
            }
            Transaction::Adopt { proc, lease, ticket_revisions: changed } => {
                for (g, _) in changed {
                    let node = config.node_id(*proc);
                    for t in &mut self.groups[*g].tickets {
                        if config.node_id(t.proc) == node {
                            (t.proc, t.mod_revision, t.lease) = (*proc, revision, *lease);
                        }
                    }
                }
            }
            Transaction::Acquire { proc, guards: seen } => {
                for AcquireGuard { group, .. } in seen {
                    let group = &mut self.groups[*group];
                    group.tickets.retain(|t| config.node_id(t.proc) != config.node_id(*proc));
                    if !group.holders.contains(proc) {
                        group.holders.push(*proc);
                        group.holders.sort_unstable();
                    }
                    group.revision = revision;
                }
            }
            Transaction::Leave { proc, ticket_revisions: changed } => {
                for (g, _) in changed {
                    self.groups[*g]
                        .tickets
                        .retain(|t| config.node_id(t.proc) != config.node_id(*proc));
                }
            }
            Transaction::Release { proc, semaphore_revisions: seen, settle } => {
                let ignore_nonce = config.mutant == Mutant::ReleaseIgnoresNonce;
                for (g, _) in seen {
                    let group = &mut self.groups[*g];
                    group.holders.retain(|h| {
                        h != proc && !(ignore_nonce && config.node_id(*h) == config.node_id(*proc))
                    });
                    group.revision = revision;
                    group.settling |= *settle;
                }
            }
        }
    }
}
