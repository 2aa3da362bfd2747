//! The clients that wait for a slot, in the hub's memory.
//!
//! Only those at the front of a group's line get a ticket in the store. The others are answered from
//! here, and are told to ask less often, so the store's work does not grow with the fleet. The first
//! few wait at the hub to be told of a change.
//!
//! Some clients poll every few seconds, Zincati every five minutes, and a nightly job only once. The
//! ticket of a client that does not return until tomorrow would keep all others from a free slot, so
//! its lifetime follows the client's habits.

use std::{
    collections::{BTreeSet, HashMap},
    hash::{BuildHasher as _, RandomState},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use lockkeeper_core::lock::semaphore::{GroupViews, LockGroupView, LockQueueTicket};
use lockkeeper_lock::fleetlock::wire::{ClientParams, FLEET_LOCK_NONCE};
use tokio::{sync::Notify, time::Instant};

use super::{limits::MAX_WAITERS, queue_policy::QueueTimingPolicy, recent::Recent};

/// The tickets that all groups share, besides one for each slot, and the least and most for one group.
const SHARED_TICKETS: usize = 500;
const TICKETS_PER_GROUP: (usize, usize) = (4, 100);
/// So many clients more than the group has slots are told of each change.
const TOLD_OF_CHANGES: u64 = 8;
/// Below the five minutes at which Zincati polls and at which agents cap it.
const LONGEST_PAUSE: Duration = Duration::from_secs(240);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
const TIME_BETWEEN_PASSES: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct WaitingRoom {
    policy: QueueTimingPolicy,
    /// Numbers begin at random, so that those of another hub are recognised.
    first_number: u64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    lines: HashMap<String, Line>,
    waiters: usize,
    /// Numbers both the arrivals and the changes.
    last_number: u64,
    swept_at: Option<Instant>,
    is_closed: bool,
}

#[derive(Debug, Default)]
struct Line {
    /// By id. A client is remembered for longer than its place, for the sake of its habits.
    waiters: HashMap<String, Waiter>,
    /// The numbers of the waiters that have a place, ascending.
    places: Vec<u64>,
    /// The group's number of slots, as last seen.
    slots: usize,
    view: Arc<Recent<LockGroupView>>,
    last_change: u64,
    changed: Arc<Notify>,
    last_pass: Option<Instant>,
}

#[derive(Debug)]
struct Waiter {
    number: u64,
    name: String,
    last_poll: Instant,
    /// Its longest interval between two polls, apart from pauses that the hub has asked for.
    interval: Duration,
    pause: Duration,
    /// How long after its last poll it loses its place.
    place_ttl: Duration,
}

/// A client's place at the time of its poll.
#[derive(Debug)]
pub(super) struct QueuePlace {
    pub ahead: usize,
    pub is_in_front: bool,
    pub ticket_ttl: Duration,
    /// When the client should ask again.
    pub pause: Duration,
    /// No change up to this number has happened after the poll.
    pub last_change: u64,
    pub view: Arc<Recent<LockGroupView>>,
}

impl Line {
    fn front(&self, lines: usize) -> usize {
        self.slots.max(1) + (SHARED_TICKETS / lines).clamp(TICKETS_PER_GROUP.0, TICKETS_PER_GROUP.1)
    }
}

/// Returns whether a client with `ahead` others before it should wait at the hub.
pub(super) fn is_turn_near(ahead: u64, view: &LockGroupView) -> bool {
    ahead < u64::from(view.slots.max) + TOLD_OF_CHANGES
}

impl WaitingRoom {
    pub(super) fn new(policy: QueueTimingPolicy) -> Self {
        let first_number = RandomState::new().hash_one(()) >> 12;
        let state = State {
            lines: HashMap::new(),
            waiters: 0,
            last_number: first_number,
            swept_at: None,
            is_closed: false,
        };
        Self { policy, first_number, state: Mutex::new(state) }
    }

    /// Notes a poll at `now`. Returns `None` if the room is full.
    pub(super) fn note_poll(
        &self,
        client: &ClientParams,
        name: &str,
        now: Instant,
    ) -> Option<QueuePlace> {
        let (policy, state) = (&self.policy, &mut *self.lock());
        if state.swept_at.is_none_or(|at| now - at >= SWEEP_INTERVAL) {
            state.sweep(now, policy.ticket_ttl);
        }
        let lines = state.lines.len() + usize::from(!state.lines.contains_key(&client.group));
        let line = state.lines.entry(client.group.clone()).or_default();
        let known = line.waiters.get(&client.id);
        if known.is_none() && state.waiters >= MAX_WAITERS {
            return None;
        }
        let interval = known.map_or(Duration::ZERO, |known| {
            let passed = now - known.last_poll;
            let was_asked = known.pause > policy.retry_after && passed <= known.pause.mul_f32(1.2);
            if was_asked { known.interval } else { known.interval.max(passed) }
        });
        let ahead = known.and_then(|known| line.places.binary_search(&known.number).ok());
        let ahead = ahead.unwrap_or_else(|| {
            state.last_number += 1;
            line.places.push(state.last_number);
            line.places.len() - 1
        });
        // A turn takes much longer than one interval, so the client is back well before its own.
        let front = line.front(lines);
        let factor = u32::try_from(ahead / front + 1).unwrap_or(u32::MAX);
        let longest = LONGEST_PAUSE.min(policy.ticket_ttl / 3).max(policy.retry_after);
        let pause = policy.retry_after.saturating_mul(factor).min(longest);
        let ticket_ttl =
            interval.saturating_mul(2).clamp(policy.initial_ticket_ttl(), policy.ticket_ttl);
        let (number, name, place_ttl) =
            (*line.places.get(ahead)?, name.to_owned(), ticket_ttl.max(2 * pause));
        let waiter = Waiter { number, name, last_poll: now, interval, pause, place_ttl };
        state.waiters += usize::from(line.waiters.insert(client.id.clone(), waiter).is_none());
        let (last_change, view) = (state.last_number, Arc::clone(&line.view));
        Some(QueuePlace { ahead, is_in_front: ahead < front, ticket_ttl, pause, last_change, view })
    }

    /// Returns the shared reading of `group` if its line is long. Many clients then poll it, and it has many tickets.
    pub(super) fn shared_view(&self, group: &str) -> Option<Arc<Recent<LockGroupView>>> {
        let state = self.lock();
        let line = state.lines.get(group).filter(|line| line.places.len() > TICKETS_PER_GROUP.1)?;
        Some(Arc::clone(&line.view))
    }

    pub(super) fn note_view(&self, group: &str, view: &LockGroupView) {
        if let Some(line) = self.lock().lines.get_mut(group) {
            line.slots = view.slots.max as usize;
        }
    }

    /// Returns whether a client from further back gets a ticket, because those before it have not come
    /// for theirs.
    pub(super) fn may_pass(&self, group: &str, view: &LockGroupView) -> bool {
        let mut state = self.lock();
        let Some(line) = state.lines.get_mut(group) else { return true };
        let may_pass = view.queue.len() <= view.slots.max as usize
            && line.last_pass.is_none_or(|at| at.elapsed() >= TIME_BETWEEN_PASSES);
        if may_pass {
            line.last_pass = Some(Instant::now());
        }
        may_pass
    }

    /// Forgets a client that has its slot or has given up. Returns how many were before it.
    pub(super) fn remove(&self, client: &ClientParams) -> Option<usize> {
        let state = &mut *self.lock();
        let line = state.lines.get_mut(&client.group)?;
        let number = line.waiters.remove(&client.id)?.number;
        state.waiters -= 1;
        let ahead = line.places.binary_search(&number).ok()?;
        line.places.remove(ahead);
        Some(ahead)
    }

    pub(super) fn note_change(&self, group: &str) {
        let state = &mut *self.lock();
        if let Some(line) = state.lines.get_mut(group) {
            state.last_number += 1;
            line.last_change = state.last_number;
            line.view.note_change();
            line.changed.notify_waiters();
        }
    }

    /// Ends all waits, so that they do not delay the hub's shutdown.
    pub(super) fn close(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        state.lines.values().for_each(|line| line.changed.notify_waiters());
    }

    /// Completes at the first change of `group` after the number `seen`.
    pub(super) async fn wait_for_change(&self, group: &str, seen: u64) {
        let next = {
            let state = self.lock();
            let line = state.lines.get(group);
            if state.is_closed
                || line.is_some_and(|line| (self.first_number..line.last_change).contains(&seen))
            {
                return;
            }
            line.map(|line| Arc::clone(&line.changed).notified_owned())
        };
        match next {
            Some(next) => next.await,
            None => std::future::pending().await,
        }
    }

    /// Appends to each queue in `views` the clients that wait without a ticket.
    pub(super) fn extend_queues(&self, views: &mut GroupViews) {
        let state = self.lock();
        for (group, view) in views {
            let is_long = |line: &&Line| line.places.len() > line.front(state.lines.len());
            let Some(line) = state.lines.get(group).filter(is_long) else { continue };
            let holders = view.slots.holders.iter().map(|holder| &holder.node);
            let listed: BTreeSet<_> =
                view.queue.iter().map(|ticket| &ticket.node).chain(holders).collect();
            let mut others: Vec<_> = line
                .waiters
                .iter()
                .filter(|(id, waiter)| {
                    !listed.contains(id) && line.places.binary_search(&waiter.number).is_ok()
                })
                .collect();
            others.sort_unstable_by_key(|(_, waiter)| waiter.number);
            view.queue.extend(others.into_iter().map(|(id, waiter)| LockQueueTicket {
                node: id.clone(),
                name: waiter.name.clone(),
                nonce: FLEET_LOCK_NONCE.to_owned(),
                reason: FLEET_LOCK_NONCE.to_owned(),
                release: None,
            }));
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn sweep(&mut self, now: Instant, remembered_for: Duration) {
        for line in self.lines.values_mut() {
            let is_late =
                |waiter: &&Waiter| now - waiter.last_poll >= waiter.place_ttl.min(remembered_for);
            let late: BTreeSet<u64> =
                line.waiters.values().filter(is_late).map(|waiter| waiter.number).collect();
            line.places.retain(|number| !late.contains(number));
            line.waiters.retain(|_, waiter| now - waiter.last_poll < remembered_for);
        }
        self.lines.retain(|_, line| !line.waiters.is_empty());
        self.waiters = self.lines.values().map(|line| line.waiters.len()).sum();
        self.swept_at = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY: QueueTimingPolicy = QueueTimingPolicy {
        ticket_ttl: Duration::from_mins(11),
        settle: Duration::ZERO,
        retry_after: Duration::from_secs(10),
    };

    fn client(id: impl std::fmt::Display) -> ClientParams {
        ClientParams { id: id.to_string(), group: "g".to_owned() }
    }

    #[test]
    fn ticket_lasts_twice_the_poll_interval_and_briefly_for_new_clients() {
        let (room, start) = (WaitingRoom::new(POLICY), Instant::now());
        let poll = |id: &str, at: u64| {
            room.note_poll(&client(id), id, start + Duration::from_secs(at))
                .unwrap()
                .ticket_ttl
                .as_secs()
        };
        assert_eq!(poll("agent", 0), 30);
        assert_eq!(poll("agent", 10), 30);
        assert_eq!(poll("zincati", 10), 30);
        assert_eq!(poll("zincati", 320), 620);
        assert_eq!(poll("zincati", 325), 620, "one quick poll does not shorten the interval");
        assert_eq!(poll("zincati", 655), 660, "capped at ticket_ttl");
        assert_eq!(poll("nightly", 700), 30);
        assert_eq!(poll("nightly", 700 + 86_400), 30);
    }

    #[test]
    fn a_long_line_keeps_its_order_and_polls_less_often_at_its_end() {
        let (room, start) = (WaitingRoom::new(POLICY), Instant::now());
        let poll =
            |id: usize, at: u64| room.note_poll(&client(id), "", start + Duration::from_secs(at));
        let places: Vec<_> = (0..MAX_WAITERS).map(|id| poll(id, 0).unwrap()).collect();
        assert_eq!(places.iter().filter(|place| place.is_in_front).count(), 101);
        let polls_per_second: f64 =
            places.iter().map(|place| 1.0 / place.pause.as_secs_f64()).sum();
        assert!(polls_per_second < 120.0, "{polls_per_second}");
        assert!(poll(MAX_WAITERS, 0).is_none());
        assert_eq!(room.remove(&client(0)), Some(0));
        assert_eq!(poll(5000, 1).unwrap().ahead, 4999);

        // The first 1,212 were to come back within two minutes, and have not.
        let late = poll(5000, 241).unwrap();
        assert_eq!((late.ahead, late.ticket_ttl.as_secs()), (5000 - 1212, 30));
    }
}
