//! A model of the parts of etcd that the lock uses: values with revisions, queue tickets attached
//! to leases, and guarded transactions.

use std::collections::BTreeSet;

/// The index of an agent process. Two processes may share a node id.
pub type Proc = u8;

/// A process's entry in the queue of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ticket {
    pub proc: Proc,
    pub create: i64,
    pub changed: i64,
    pub lease: u8,
}

/// The etcd keys of one lock group.
#[allow(clippy::struct_excessive_bools, reason = "the flags mirror independent values in etcd")]
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Group {
    pub holders: Vec<Proc>,
    pub max: u32,
    pub halted: bool,
    /// The group's halt has a time limit.
    pub timed: bool,
    /// The timed halt has not expired: its key still exists.
    pub halt_lasts: bool,
    pub revision: i64,
    pub settling: bool,
    pub tickets: Vec<Ticket>,
}

/// The complete contents of the modelled etcd.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Store {
    pub groups: Vec<Group>,
    pub revision: i64,
    /// The ids of the leases that have not expired or been revoked.
    pub leases: BTreeSet<u8>,
}

/// An etcd transaction, with the revisions that its guards expect. Groups are identified by index.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Write {
    Join {
        proc: Proc,
        lease: u8,
    },
    Adopt {
        proc: Proc,
        lease: u8,
        changed: Vec<(usize, i64)>,
    },
    Enter {
        proc: Proc,
        seen: Vec<Seen>,
    },
    Leave {
        proc: Proc,
        changed: Vec<(usize, i64)>,
    },
    /// If `settle` is set, the release starts the groups' settle time.
    Release {
        proc: Proc,
        seen: Vec<(usize, i64)>,
        settle: bool,
    },
}

/// The values that a waiter read from one group, which guard its transaction to acquire a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Seen {
    pub group: usize,
    pub slots: i64,
    /// The revision at which the waiter's own ticket was created.
    pub create: i64,
    /// The semaphore contained a halt, which the waiter considered expired.
    pub halted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Landed {
    Done,
    Refused,
    LeaseGone,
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
    AnybodyTries,
    /// A waiter keeps its slots in some groups while it waits for the others.
    KeepsAPart,
    /// A release removes the node id's holder entry, even if another installation created it.
    ReleasesAnybody,
}

/// The parameters of one search, which are the same in all of its worlds.
pub struct Cast {
    /// Node id and groups of each process.
    pub procs: Vec<(u8, Vec<usize>)>,
    /// A watch may report a change of one key before that of another. If false, waiters see all
    /// changes at once.
    pub hears_by_half: bool,
    pub mutant: Mutant,
}

impl Cast {
    pub fn node(&self, proc: Proc) -> u8 {
        self.procs[usize::from(proc)].0
    }

    /// Returns the position of `group` in the list of groups of `proc`.
    pub fn place(&self, proc: Proc, group: usize) -> usize {
        self.groups(proc).iter().position(|own| *own == group).unwrap()
    }

    pub fn groups(&self, proc: Proc) -> &[usize] {
        &self.procs[usize::from(proc)].1
    }
}

impl Store {
    pub fn new(groups: usize) -> Self {
        let group = Group { max: 1, ..Group::default() };
        Self { groups: vec![group; groups], revision: 0, leases: BTreeSet::new() }
    }

    /// Grants a lease with the smallest free id. Ids in `used` are skipped, because a process or a
    /// delayed write still refers to them.
    pub fn grant(&mut self, used: &BTreeSet<u8>) -> u8 {
        let free = |id: &u8| !self.leases.contains(id) && !used.contains(id);
        let lease = (1..=u8::MAX).find(free).expect("the model never needs more than 255 leases");
        self.leases.insert(lease);
        lease
    }

    /// Ends a lease and deletes the tickets that are attached to it.
    pub fn end(&mut self, lease: u8) {
        self.leases.remove(&lease);
        for group in &mut self.groups {
            group.tickets.retain(|ticket| ticket.lease != lease);
        }
    }

    /// Returns the group's ticket that is stored under the node id of `proc`.
    pub fn ticket(&self, cast: &Cast, group: usize, proc: Proc) -> Option<&Ticket> {
        let same = |ticket: &&Ticket| cast.node(ticket.proc) == cast.node(proc);
        self.groups[group].tickets.iter().find(same)
    }

    fn own(&self, cast: &Cast, group: usize, proc: Proc, changed: i64) -> bool {
        self.ticket(cast, group, proc).is_some_and(|t| t.changed == changed)
    }

    /// Evaluates a transaction's guards, and commits it if they hold.
    pub fn land(&mut self, cast: &Cast, write: &Write) -> Landed {
        let mutant = cast.mutant;
        let good = match write {
            Write::Join { proc, .. } => {
                cast.groups(*proc).iter().all(|g| self.ticket(cast, *g, *proc).is_none())
            }
            Write::Adopt { proc, changed, .. } | Write::Leave { proc, changed } => {
                changed.iter().all(|(g, rev)| self.own(cast, *g, *proc, *rev))
            }
            Write::Enter { proc, seen } => seen.iter().all(|seen| {
                let group = &self.groups[seen.group];
                let ticket = self.ticket(cast, seen.group, *proc);
                let no_settle = [Mutant::IgnoresSettle, Mutant::NoSettleGuard].contains(&mutant);
                (group.revision == seen.slots || mutant == Mutant::NoSlotsGuard)
                    && (!group.settling || no_settle)
                    && (!(seen.halted && group.halt_lasts) || mutant == Mutant::NoHaltGuard)
                    && (ticket.is_some_and(|t| t.create == seen.create)
                        || mutant == Mutant::NoTicketGuard)
            }),
            Write::Release { seen, .. } => {
                seen.iter().all(|(g, slots)| self.groups[*g].revision == *slots)
            }
        };
        if !good {
            return Landed::Refused;
        }
        if let Write::Join { lease, .. } | Write::Adopt { lease, .. } = write
            && !self.leases.contains(lease)
        {
            return Landed::LeaseGone;
        }
        self.revision += 1;
        self.apply(cast, write);
        Landed::Done
    }

    fn apply(&mut self, cast: &Cast, write: &Write) {
        let now = self.revision;
        match write {
            Write::Join { proc, lease } => {
                for g in cast.groups(*proc) {
                    let ticket = Ticket { proc: *proc, create: now, changed: now, lease: *lease };
                    self.groups[*g].tickets.push(ticket);
                }
            }
            Write::Adopt { proc, lease, changed } => {
                for (g, _) in changed {
                    let node = cast.node(*proc);
                    for t in &mut self.groups[*g].tickets {
                        if cast.node(t.proc) == node {
                            (t.proc, t.changed, t.lease) = (*proc, now, *lease);
                        }
                    }
                }
            }
            Write::Enter { proc, seen } => {
                for Seen { group, .. } in seen {
                    let group = &mut self.groups[*group];
                    group.tickets.retain(|t| cast.node(t.proc) != cast.node(*proc));
                    if !group.holders.contains(proc) {
                        group.holders.push(*proc);
                        group.holders.sort_unstable();
                    }
                    group.revision = now;
                }
            }
            Write::Leave { proc, changed } => {
                for (g, _) in changed {
                    self.groups[*g].tickets.retain(|t| cast.node(t.proc) != cast.node(*proc));
                }
            }
            Write::Release { proc, seen, settle } => {
                let anybody = cast.mutant == Mutant::ReleasesAnybody;
                for (g, _) in seen {
                    let group = &mut self.groups[*g];
                    group
                        .holders
                        .retain(|h| h != proc && !(anybody && cast.node(*h) == cast.node(*proc)));
                    group.revision = now;
                    group.settling |= *settle;
                }
            }
        }
    }
}
