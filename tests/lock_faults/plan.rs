//! Generates the plan of a test round from its seed: the agents, the administrator's actions and
//! the faults.

use std::time::Duration;

use support::rng::SeededRng;

/// The plan of one fault-injection round.
#[derive(Clone, Debug)]
pub struct RoundPlan {
    /// The lock groups, each with its number of slots.
    pub groups: Vec<(String, u32)>,
    pub agents: Vec<AgentPlan>,
    /// The administrator's actions, each with its delay and lock group.
    pub admin: Vec<(Duration, String, AdminAction)>,
    pub cluster_faults: Vec<ClusterFault>,
}

/// The planned behaviour of one simulated agent.
#[derive(Clone, Debug)]
pub struct AgentPlan {
    pub start_delay: Duration,
    pub groups: Vec<String>,
    pub turns: Vec<Turn>,
    /// An optional fault on the agent's connection to etcd.
    pub network_fault: Option<NetworkFault>,
}

/// One acquisition and release of a lock slot by a simulated agent.
#[derive(Clone, Debug)]
pub struct Turn {
    /// If set, when the agent is killed while acquiring the slot, and what it does afterwards.
    pub killed: Option<(KillPoint, AfterKill)>,
    pub hold_time: Duration,
    /// Whether the agent is killed while it holds the slot, and has to find the slot again after
    /// its restart.
    pub restarts: bool,
    /// If set, the release future is dropped after this many polls and then retried.
    pub release_killed: Option<u64>,
    pub settle: Duration,
}

/// The point at which a simulated agent is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KillPoint {
    /// After the agent's future has been polled this many times.
    AfterPolls(u64),
    /// As soon as the agent's network fault has been triggered.
    OnNetworkFault,
}

/// The behaviour of an agent after it was killed while waiting for a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AfterKill {
    /// The agent restarts and continues to wait.
    Resumes,
    /// The agent restarts and leaves the queue. If a poll count is given, it is killed again while
    /// leaving.
    Leaves(Option<u64>),
    /// The agent never restarts.
    Dies,
}

/// A fault on one agent's connection to etcd.
#[derive(Clone, Debug)]
pub enum NetworkFault {
    /// All traffic is delayed by this long in each direction.
    Slow(Duration),
    /// The reply to the request that contains this text is lost, as are later replies on the same
    /// connections.
    ReplyLost(&'static str),
    /// The request that contains this text is delayed by this long, typically until its client has
    /// timed out.
    DelayedRequest(&'static str, Duration),
    /// All connections are cut repeatedly at this interval, which ends every watch.
    Cut(Duration),
}

/// An action of the simulated administrator.
#[derive(Clone, Debug)]
pub enum AdminAction {
    SetMax(u32),
    /// Halts the group, and resumes it after this long.
    Halt(Duration),
    /// Halts the group for one second, measured by an etcd lease.
    TimedHalt,
    /// Forcibly frees the slot of the agent with this index, if it holds one.
    Unlock(usize),
    /// Takes a slot manually, and frees it after this long.
    Lock(Duration),
    /// A machine with this agent's cloned node id tries to release its slot and remove its ticket.
    /// This is not a real administrative action.
    Clone(usize),
}

/// A fault in the etcd cluster, with its start delay and duration.
#[derive(Clone, Debug)]
pub struct ClusterFault {
    pub after: Duration,
    pub duration: Duration,
    pub kind: ClusterFaultKind,
}

/// Selects the etcd member that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberRole {
    Leader,
    Follower,
}

/// The way in which an etcd member fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberFailure {
    Killed,
    /// The member's process is suspended, and its connections stay open without responding.
    Frozen,
    /// The member's network link is down, so all its traffic is dropped silently.
    Unplugged,
    /// The member is partitioned from the other members in both directions, with immediate
    /// "unreachable" errors.
    Partitioned,
    /// The member cannot send to the other members, but their routes to it stay open.
    OutboundBlocked,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterFaultKind {
    SingleMember(MemberRole, MemberFailure),
    /// Two of the three etcd members fail, so the quorum is lost.
    QuorumLoss(MemberFailure),
    /// Every disk sync of the member is delayed by this many milliseconds.
    SlowDisk(MemberRole, u64),
    Compaction,
    /// Leadership moves to another etcd member, as before a planned reboot.
    LeadershipMoved,
    /// The leases of all queue tickets are revoked, as after a network partition.
    LeasesRevoked,
}

/// Substrings that identify etcd requests: the first an admission or release, the second a ticket
/// write.
const WRITE_MARKERS: [&str; 2] = ["\"holders\":[", "\"nonce\":\"nonce-"];

impl RoundPlan {
    pub fn generate(seed: u64) -> Self {
        let mut dice = SeededRng::new(seed);
        let agents = 3 + dice.below(3);
        let cluster_faults = generate_cluster_faults(&mut dice.split());
        let mut dice = dice.split();
        let names = if dice.percent(50) { &["default"][..] } else { &["db", "rack"][..] };
        let groups: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
        Self {
            agents: (0..agents).map(|_| AgentPlan::generate(&mut dice.split(), &groups)).collect(),
            admin: generate_admin_actions(&mut dice, agents, &groups),
            groups: groups.into_iter().map(|name| (name, random_slot_count(&mut dice))).collect(),
            cluster_faults,
        }
    }

    /// Returns whether the round has no fault that could keep a waiter from renewing its ticket in
    /// time.
    pub fn is_calm(&self) -> bool {
        let quiet = |life: &AgentPlan| {
            life.network_fault.is_none() && life.turns.iter().all(|turn| turn.killed.is_none())
        };
        let harmless = |a: &ClusterFault| {
            matches!(a.kind, ClusterFaultKind::Compaction | ClusterFaultKind::LeadershipMoved)
        };
        self.cluster_faults.iter().all(harmless) && self.agents.iter().all(quiet)
    }

    /// Returns whether the administrator may forcibly unlock this agent's slot during the round.
    pub fn may_force_unlock(&self, agent: usize) -> bool {
        self.admin
            .iter()
            .any(|(_, _, deed)| matches!(deed, AdminAction::Unlock(other) if *other == agent))
    }
}

impl AgentPlan {
    fn generate(dice: &mut SeededRng, groups: &[String]) -> Self {
        let turns = 1 + dice.below(2);
        let groups =
            if dice.percent(50) { groups.to_vec() } else { vec![dice.pick(groups).clone()] };
        let network_fault = dice.percent(15).then(|| NetworkFault::generate(dice));
        let mut turns: Vec<_> = (0..turns).map(|_| Turn::generate(dice)).collect();
        let mut start_delay = dice.millis(0..=10);
        if matches!(
            network_fault,
            Some(NetworkFault::DelayedRequest(..) | NetworkFault::ReplyLost(_))
        ) && dice.percent(50)
        {
            turns[0].killed = Some((KillPoint::OnNetworkFault, AfterKill::generate(dice)));
            if dice.percent(50) {
                // Start this agent last, so that no other agent's write invalidates its delayed
                // request.
                turns.truncate(1);
                start_delay = dice.millis(30..=120);
            }
        }
        Self { start_delay, groups, turns, network_fault }
    }
}

impl Turn {
    fn generate(dice: &mut SeededRng) -> Self {
        Self {
            killed: dice
                .percent(25)
                .then(|| (KillPoint::AfterPolls(dice.in_range(1..=30)), AfterKill::generate(dice))),
            hold_time: dice.millis(0..=12),
            restarts: dice.percent(15),
            release_killed: dice.percent(15).then(|| dice.in_range(1..=12)),
            // etcd grants no lease below a second.
            settle: if dice.percent(1) { Duration::from_secs(1) } else { Duration::ZERO },
        }
    }
}

impl AfterKill {
    fn generate(dice: &mut SeededRng) -> Self {
        match dice.in_range(0..=99) {
            0..60 => Self::Resumes,
            60..97 => Self::Leaves(dice.percent(30).then(|| dice.in_range(1..=8))),
            _ => Self::Dies,
        }
    }
}

impl NetworkFault {
    fn generate(dice: &mut SeededRng) -> Self {
        let write = *dice.pick(&WRITE_MARKERS);
        match dice.in_range(0..=99) {
            0..25 => Self::Slow(dice.millis(1..=8)),
            25..50 => Self::ReplyLost(write),
            50..80 => Self::DelayedRequest(write, dice.millis(50..=900)),
            _ => Self::Cut(dice.millis(5..=40)),
        }
    }
}

fn random_slot_count(dice: &mut SeededRng) -> u32 {
    u32::try_from(dice.in_range(1..=2)).unwrap()
}

fn generate_admin_actions(
    dice: &mut SeededRng,
    agents: usize,
    groups: &[String],
) -> Vec<(Duration, String, AdminAction)> {
    let count = if dice.percent(60) { 1 + dice.below(2) } else { 0 };
    let action = |dice: &mut SeededRng| match dice.in_range(0..=99) {
        0..35 => AdminAction::SetMax(random_slot_count(dice)),
        35..53 => AdminAction::Halt(dice.millis(0..=30)),
        53..55 => AdminAction::TimedHalt,
        55..70 => AdminAction::Unlock(dice.below(agents)),
        70..85 => AdminAction::Lock(dice.millis(0..=20)),
        _ => AdminAction::Clone(dice.below(agents)),
    };
    (0..count).map(|_| (dice.millis(0..=30), dice.pick(groups).clone(), action(dice))).collect()
}

fn generate_cluster_faults(dice: &mut SeededRng) -> Vec<ClusterFault> {
    let number = match dice.in_range(0..=99) {
        0..40 => 0,
        40..90 => 1,
        _ => 2,
    };
    let fault = |dice: &mut SeededRng| ClusterFault {
        after: dice.millis(0..=20),
        duration: dice.millis(5..=300),
        kind: ClusterFaultKind::generate(dice),
    };
    (0..number).map(|_| fault(dice)).collect()
}

impl ClusterFaultKind {
    fn generate(dice: &mut SeededRng) -> Self {
        let role = *dice.pick(&[MemberRole::Leader, MemberRole::Follower]);
        let failure = *dice.pick(&[
            MemberFailure::Frozen,
            MemberFailure::Unplugged,
            MemberFailure::Partitioned,
            MemberFailure::OutboundBlocked,
        ]);
        match dice.in_range(0..=99) {
            0..14 => Self::SingleMember(MemberRole::Leader, MemberFailure::Killed),
            14..22 => Self::SingleMember(MemberRole::Follower, MemberFailure::Killed),
            22..45 => Self::SingleMember(role, failure),
            45..53 => Self::QuorumLoss(*dice.pick(&[
                MemberFailure::Killed,
                MemberFailure::Frozen,
                MemberFailure::Partitioned,
            ])),
            53..62 => Self::SlowDisk(role, dice.in_range(10..=80)),
            62..80 => Self::Compaction,
            80..93 => Self::LeadershipMoved,
            _ => Self::LeasesRevoked,
        }
    }
}
