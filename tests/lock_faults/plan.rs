//! Generates the plan of a test round from its seed: the agents, the administrator's actions and
//! the faults.

use std::time::Duration;

use support::dice::Dice;

/// The plan of one fault-injection round.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The lock groups, each with its number of slots.
    pub groups: Vec<(String, u32)>,
    pub agents: Vec<Life>,
    /// The administrator's actions, each with its delay and lock group.
    pub admin: Vec<(Duration, String, Deed)>,
    pub accidents: Vec<Accident>,
}

/// The planned behaviour of one simulated agent.
#[derive(Clone, Debug)]
pub struct Life {
    pub begins: Duration,
    pub groups: Vec<String>,
    pub turns: Vec<Turn>,
    /// An optional fault on the agent's connection to etcd.
    pub road: Option<Trouble>,
}

/// One acquisition and release of a lock slot by a simulated agent.
#[derive(Clone, Debug)]
pub struct Turn {
    /// If set, when the agent is killed while acquiring the slot, and what it does afterwards.
    pub killed: Option<(Moment, Fate)>,
    pub holds: Duration,
    /// Whether the agent is killed while it holds the slot, and has to find the slot again after
    /// its restart.
    pub restarts: bool,
    /// If set, the release future is dropped after this many polls and then retried.
    pub release_killed: Option<u64>,
    pub settle: Duration,
}

/// The point at which a simulated agent is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// After the agent's future has been polled this many times.
    Poll(u64),
    /// As soon as the agent's network fault has been triggered.
    Accident,
}

/// The behaviour of an agent after it was killed while waiting for a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The agent restarts and continues to wait.
    Again,
    /// The agent restarts and leaves the queue. If a poll count is given, it is killed again while
    /// leaving.
    Leaves(Option<u64>),
    /// The agent never restarts.
    Dies,
}

/// A fault on one agent's connection to etcd.
#[derive(Clone, Debug)]
pub enum Trouble {
    /// All traffic is delayed by this long in each direction.
    Slow(Duration),
    /// The reply to the request that contains this text is lost, as are later replies on the same
    /// connections.
    ReplyLost(&'static str),
    /// The request that contains this text is delayed by this long, typically until its client has
    /// timed out.
    Late(&'static str, Duration),
    /// All connections are cut repeatedly at this interval, which ends every watch.
    Cut(Duration),
}

/// An action of the simulated administrator.
#[derive(Clone, Debug)]
pub enum Deed {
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
pub struct Accident {
    pub after: Duration,
    pub lasts: Duration,
    pub what: What,
}

/// Selects the etcd member that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Who {
    Leader,
    Follower,
}

/// The way in which an etcd member fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum How {
    Killed,
    /// The member's process is suspended, and its connections stay open without responding.
    Frozen,
    /// The member's network link is down, so all its traffic is dropped silently.
    Unplugged,
    /// The member is partitioned from the other members in both directions, with immediate
    /// "unreachable" errors.
    CutOff,
    /// The member cannot send to the other members, but their routes to it stay open.
    Mute,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum What {
    One(Who, How),
    /// Two of the three etcd members fail, so the quorum is lost.
    Quorum(How),
    /// Every disk sync of the member is delayed by this many milliseconds.
    SlowDisk(Who, u64),
    Compaction,
    /// Leadership moves to another etcd member, as before a planned reboot.
    LeadershipMoved,
    /// The leases of all queue tickets are revoked, as after a network partition.
    LeasesRevoked,
}

/// Substrings that identify etcd requests: the first an admission or release, the second a ticket
/// write.
const WRITES: [&str; 2] = ["\"holders\":[", "\"nonce\":\"nonce-"];

impl Plan {
    pub fn draw(seed: u64) -> Self {
        let mut dice = Dice::new(seed);
        let agents = 3 + dice.below(3);
        let accidents = accidents(&mut dice.split());
        let mut dice = dice.split();
        let names = if dice.percent(50) { &["default"][..] } else { &["db", "rack"][..] };
        let groups: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
        Self {
            agents: (0..agents).map(|_| Life::draw(&mut dice.split(), &groups)).collect(),
            admin: admin(&mut dice, agents, &groups),
            groups: groups.into_iter().map(|name| (name, max(&mut dice))).collect(),
            accidents,
        }
    }

    /// Returns whether the round has no fault that could keep a waiter from renewing its ticket in
    /// time.
    pub fn calm(&self) -> bool {
        let quiet = |life: &Life| {
            life.road.is_none() && life.turns.iter().all(|turn| turn.killed.is_none())
        };
        let harmless = |a: &Accident| matches!(a.what, What::Compaction | What::LeadershipMoved);
        self.accidents.iter().all(harmless) && self.agents.iter().all(quiet)
    }

    /// Returns whether the administrator may forcibly unlock this agent's slot during the round.
    pub fn unlocks(&self, agent: usize) -> bool {
        self.admin.iter().any(|(_, _, deed)| matches!(deed, Deed::Unlock(other) if *other == agent))
    }
}

impl Life {
    fn draw(dice: &mut Dice, groups: &[String]) -> Self {
        let turns = 1 + dice.below(2);
        let groups =
            if dice.percent(50) { groups.to_vec() } else { vec![dice.pick(groups).clone()] };
        let road = dice.percent(15).then(|| Trouble::draw(dice));
        let mut turns: Vec<_> = (0..turns).map(|_| Turn::draw(dice)).collect();
        let mut begins = dice.millis(0..=10);
        if matches!(road, Some(Trouble::Late(..) | Trouble::ReplyLost(_))) && dice.percent(50) {
            turns[0].killed = Some((Moment::Accident, Fate::draw(dice)));
            if dice.percent(50) {
                // Start this agent last, so that no other agent's write invalidates its delayed
                // request.
                turns.truncate(1);
                begins = dice.millis(30..=120);
            }
        }
        Self { begins, groups, turns, road }
    }
}

impl Turn {
    fn draw(dice: &mut Dice) -> Self {
        Self {
            killed: dice.percent(25).then(|| (Moment::Poll(dice.within(1..=30)), Fate::draw(dice))),
            holds: dice.millis(0..=12),
            restarts: dice.percent(15),
            release_killed: dice.percent(15).then(|| dice.within(1..=12)),
            // etcd grants no lease below a second.
            settle: if dice.percent(1) { Duration::from_secs(1) } else { Duration::ZERO },
        }
    }
}

impl Fate {
    fn draw(dice: &mut Dice) -> Self {
        match dice.within(0..=99) {
            0..60 => Self::Again,
            60..97 => Self::Leaves(dice.percent(30).then(|| dice.within(1..=8))),
            _ => Self::Dies,
        }
    }
}

impl Trouble {
    fn draw(dice: &mut Dice) -> Self {
        let write = *dice.pick(&WRITES);
        match dice.within(0..=99) {
            0..25 => Self::Slow(dice.millis(1..=8)),
            25..50 => Self::ReplyLost(write),
            50..80 => Self::Late(write, dice.millis(50..=900)),
            _ => Self::Cut(dice.millis(5..=40)),
        }
    }
}

fn max(dice: &mut Dice) -> u32 {
    u32::try_from(dice.within(1..=2)).unwrap()
}

fn admin(dice: &mut Dice, agents: usize, groups: &[String]) -> Vec<(Duration, String, Deed)> {
    let deeds = if dice.percent(60) { 1 + dice.below(2) } else { 0 };
    let deed = |dice: &mut Dice| match dice.within(0..=99) {
        0..35 => Deed::SetMax(max(dice)),
        35..53 => Deed::Halt(dice.millis(0..=30)),
        53..55 => Deed::TimedHalt,
        55..70 => Deed::Unlock(dice.below(agents)),
        70..85 => Deed::Lock(dice.millis(0..=20)),
        _ => Deed::Clone(dice.below(agents)),
    };
    (0..deeds).map(|_| (dice.millis(0..=30), dice.pick(groups).clone(), deed(dice))).collect()
}

fn accidents(dice: &mut Dice) -> Vec<Accident> {
    let number = match dice.within(0..=99) {
        0..40 => 0,
        40..90 => 1,
        _ => 2,
    };
    let accident = |dice: &mut Dice| Accident {
        after: dice.millis(0..=20),
        lasts: dice.millis(5..=300),
        what: What::draw(dice),
    };
    (0..number).map(|_| accident(dice)).collect()
}

impl What {
    fn draw(dice: &mut Dice) -> Self {
        let who = *dice.pick(&[Who::Leader, Who::Follower]);
        let how = *dice.pick(&[How::Frozen, How::Unplugged, How::CutOff, How::Mute]);
        match dice.within(0..=99) {
            0..14 => Self::One(Who::Leader, How::Killed),
            14..22 => Self::One(Who::Follower, How::Killed),
            22..45 => Self::One(who, how),
            45..53 => Self::Quorum(*dice.pick(&[How::Killed, How::Frozen, How::CutOff])),
            53..62 => Self::SlowDisk(who, dice.within(10..=80)),
            62..80 => Self::Compaction,
            80..93 => Self::LeadershipMoved,
            _ => Self::LeasesRevoked,
        }
    }
}
