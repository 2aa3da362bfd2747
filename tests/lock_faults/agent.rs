//! A simulated agent that acquires and releases lock slots while suffering the crashes and network
//! faults in its plan.

use std::{future::Future, pin::pin, sync::Arc, task::Poll, time::Duration};

use lockkeeper_core::lock::{
    change::{AdminOp, Change},
    semaphore::Holder,
};
use lockkeeper_lock::{
    SlotStore, StoreError, Token,
    etcd::{Access, EtcdStore},
};
use support::{
    claims,
    proxy::{Fault, Proxy, Road},
    trace::Intent,
};
use tokio::time::sleep;

use crate::{
    plan::{Fate, Life, Moment, Trouble, Turn},
    round::Scene,
    scribe::Scribe,
};

/// The timeout for one call to one etcd member.
const DEADLINE: Duration = Duration::from_millis(400);
/// How long a queue ticket survives after its waiter stops renewing it.
const TICKET: Duration = Duration::from_secs(1);
/// The delay before a simulated agent retries a failed call.
const PAUSE: Duration = Duration::from_millis(20);

/// Creates a lock store without cached state, like that of a freshly started agent.
pub fn store(endpoints: &[String], prefix: &str) -> SlotStore {
    let store = EtcdStore::new(&Access::open(endpoints, DEADLINE), prefix);
    SlotStore::Etcd(store.with_ticket_lease(TICKET))
}

pub fn name(agent: usize) -> String {
    format!("n{agent}")
}

pub fn nonce(agent: usize) -> String {
    format!("nonce-{}", name(agent))
}

pub fn claim(node: &str, nonce: &str) -> Holder {
    Holder { nonce: nonce.to_owned(), ..claims::holder(node) }
}

pub fn by_admin(op: AdminOp) -> Change {
    Change { op, by: "an admin".to_owned(), reason: "because".to_owned() }
}

/// Repeats `request` while the store is unreachable. Any other error is returned, prefixed with
/// `context`.
pub async fn insist<T, F: Future<Output = Result<T, StoreError>>>(
    what: &str,
    ask: impl Fn() -> F,
) -> Result<T, String> {
    loop {
        match ask().await {
            Ok(answer) => return Ok(answer),
            Err(StoreError::Unreachable { .. }) => sleep(PAUSE).await,
            Err(other) => return Err(format!("{what}: {other}")),
        }
    }
}

/// Simulates a killed process by dropping `future` after it has been polled `polls` times.
async fn mortal<T>(future: impl Future<Output = T>, polls: Option<u64>) -> Option<T> {
    let mut future = pin!(future);
    let mut left = polls.unwrap_or(u64::MAX);
    std::future::poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(done) => Poll::Ready(Some(done)),
        Poll::Pending if left <= 1 => Poll::Ready(None),
        Poll::Pending => {
            left -= 1;
            Poll::Pending
        }
    })
    .await
}

pub struct Agent {
    scene: Arc<Scene>,
    index: usize,
    name: String,
    nonce: String,
    groups: Vec<String>,
    endpoints: Vec<String>,
    /// The fault-injecting proxies between this agent and etcd, if its plan has a network fault.
    road: Option<(Arc<Road>, Vec<Proxy>)>,
    scribe: Scribe,
}

impl Agent {
    pub async fn new(scene: Arc<Scene>, index: usize) -> Self {
        let life = &scene.plan.agents[index];
        let (troubled, groups) = (life.road.is_some(), life.groups.clone());
        let scribe = Scribe::of(&scene.raw, &scene.prefix, &name(index));
        let mut endpoints = scene.endpoints.clone();
        let mut road = None;
        if troubled {
            let shared = Arc::new(Road::default());
            let mut proxies = Vec::new();
            for member in &scene.addresses {
                proxies.push(Proxy::on(shared.clone(), *member).await);
            }
            endpoints = proxies.iter().map(Proxy::url).collect();
            road = Some((shared, proxies));
        }
        // Spread the agents over the etcd members.
        let first = index % endpoints.len();
        endpoints.rotate_left(first);
        let (name, nonce) = (name(index), nonce(index));
        Self { scene, index, name, nonce, groups, endpoints, road, scribe }
    }

    /// Runs the agent's plan. Returns its proxies, which must outlive it because a delayed request
    /// may still be in flight. An error describes a violated expectation.
    pub async fn live(mut self, life: Life) -> Result<Vec<Proxy>, String> {
        let trouble = self.trouble(life.road.as_ref());
        // A delayed request can still do harm long after its agent has finished.
        let late = matches!(life.road, Some(Trouble::Late(..)));
        let road = self.road.as_ref().map(|(road, _)| road.clone());
        let roads = self.road.as_mut().map(|(_, roads)| std::mem::take(roads)).unwrap_or_default();
        let on_its_way = || late && road.is_some_and(|road| road.happened());
        let turns = async {
            sleep(life.begins).await;
            for turn in &life.turns {
                if !self.turn(turn).await? {
                    break;
                }
            }
            Ok::<(), String>(())
        };
        let (mut turns, mut trouble) = (pin!(turns), pin!(trouble));
        tokio::select! {
            done = &mut turns => {
                done?;
                if on_its_way() {
                    trouble.await;
                }
            }
            () = &mut trouble => turns.await?,
        }
        Ok(roads)
    }

    /// Arms the agent's network fault, and returns a future that drives it to completion.
    fn trouble(&self, trouble: Option<&Trouble>) -> impl Future<Output = ()> + use<> {
        let road = self.road.as_ref().map(|(road, _)| road.clone());
        let (trouble, scene) = (trouble.cloned(), self.scene.clone());
        match (&trouble, &road) {
            (Some(Trouble::ReplyLost(of)), Some(road)) => road.arm(of, Fault::LoseReplies),
            (Some(Trouble::Late(request, _)), Some(road)) => road.arm(request, Fault::HoldRequest),
            (Some(Trouble::Slow(by)), Some(road)) => {
                scene.tally.count("agent with a slow network");
                road.slow(*by);
            }
            _ => {}
        }
        async move {
            match (trouble, road) {
                (Some(Trouble::Late(_, by)), Some(road)) => {
                    happened(&road).await;
                    sleep(by).await;
                    road.let_go();
                    while !road.arrived() {
                        sleep(Duration::from_millis(1)).await;
                    }
                    scene.tally.count("request arrived late");
                }
                (Some(Trouble::ReplyLost(_)), Some(road)) => {
                    happened(&road).await;
                    scene.tally.count("reply to a write lost");
                }
                (Some(Trouble::Cut(every)), Some(road)) => {
                    for _ in 0..3 {
                        sleep(every).await;
                        scene.tally.count("agent's connections cut, with their watches");
                        road.cut();
                    }
                }
                _ => std::future::pending().await,
            }
        }
    }

    fn store(&self) -> SlotStore {
        store(&self.endpoints, &self.scene.prefix)
    }

    /// Acquires, holds and releases a slot once. Returns false if the agent was killed permanently.
    async fn turn(&mut self, turn: &Turn) -> Result<bool, String> {
        self.scribe.declare(&Intent::Acquire).await;
        let Some(token) = self.acquire(turn).await? else {
            return Ok(turn.killed.as_ref().is_none_or(|(_, fate)| *fate != Fate::Dies));
        };
        sleep(turn.holds).await;
        if turn.restarts {
            self.restart(token).await?;
        }
        self.release(token, turn).await?;
        Ok(true)
    }

    /// Acquires a slot, restarting after simulated kills. Returns `None` if the agent left the
    /// queue or died without a slot.
    async fn acquire(&mut self, turn: &Turn) -> Result<Option<Token>, String> {
        let claim = claim(&self.name, &self.nonce);
        let mut death = turn.killed.clone();
        loop {
            let store = self.store();
            let moment = death.as_ref().map(|(moment, _)| *moment);
            match self.until(moment, store.acquire(&self.groups, &claim, |_| {})).await {
                Some(Ok(token)) => return Ok(Some(token)),
                Some(Err(error)) => return Err(format!("{} acquires: {error}", self.name)),
                None => {}
            }
            drop(store);
            match death.take() {
                Some((_, Fate::Leaves(killed))) => {
                    self.scene.tally.count("agent killed while it waited, and left");
                    return self.leave(killed).await;
                }
                Some((_, Fate::Dies)) => {
                    self.scene.tally.count("agent killed while it waited, for good");
                    return self.bury().await.map(|()| None);
                }
                Some((_, Fate::Again)) | None => {
                    self.scene.tally.count("agent killed while it waited, and went on");
                }
            }
        }
    }

    /// Runs `future` until it completes or the agent's kill point is reached.
    async fn until<T>(&self, death: Option<Moment>, future: impl Future<Output = T>) -> Option<T> {
        match (death, &self.road) {
            (Some(Moment::Poll(polls)), _) => mortal(future, Some(polls)).await,
            (Some(Moment::Accident), Some((road, _))) => tokio::select! {
                done = future => Some(done),
                () = happened(road) => None,
            },
            _ => Some(future.await),
        }
    }

    async fn leave(&mut self, mut killed: Option<u64>) -> Result<Option<Token>, String> {
        self.scribe.declare(&Intent::Leave).await;
        let token = loop {
            let store = self.store();
            match mortal(store.leave(&self.groups, &self.name, &self.nonce), killed.take()).await {
                Some(Ok(token)) => break token,
                Some(Err(StoreError::Unreachable { .. })) => sleep(PAUSE).await,
                Some(Err(error)) => return Err(format!("{} leaves: {error}", self.name)),
                None => self.scene.tally.count("agent killed while it left"),
            }
        };
        if token.is_none() {
            self.scribe.declare(&Intent::Rest).await;
        }
        Ok(token)
    }

    /// Cleans up after a permanently dead agent, as an administrator would: its ticket expires by
    /// itself, but a slot that it got must be unlocked manually.
    async fn bury(&mut self) -> Result<(), String> {
        let admin = format!("admin-of-{}", self.name);
        let mut scribe = Scribe::of(&self.scene.raw, &self.scene.prefix, &admin);
        let store = store(&self.scene.endpoints, &self.scene.prefix);
        loop {
            let views = insist("view", || store.view(&self.groups)).await?;
            let held = views.iter().filter(|(_, view)| view.slots.holder(&self.name).is_some());
            let held: Vec<_> = held.map(|(group, _)| group).collect();
            for &group in &held {
                let node = self.name.clone();
                let intent = Intent::Unlock { group: group.clone(), node: node.clone() };
                scribe.declare(&intent).await;
                let unlock = by_admin(AdminOp::Unlock(node));
                insist("unlock", || store.admin(group, &unlock)).await?;
                scribe.declare(&Intent::Rest).await;
            }
            let waits = views.values().flat_map(|v| &v.queue).any(|t| t.node == self.name);
            if !held.is_empty() || !waits {
                return Ok(());
            }
            sleep(PAUSE).await;
        }
    }

    /// Simulates a restart of the agent, and checks that it finds its slot with the same fencing
    /// token.
    async fn restart(&self, token: Token) -> Result<(), String> {
        self.scene.tally.count("agent killed while it held");
        let store = self.store();
        let held = insist("held", || store.held(&self.groups, &self.name, &self.nonce)).await?;
        let taken_away = held.is_none() && self.scene.plan.unlocks(self.index);
        if held == Some(token) || taken_away {
            return Ok(());
        }
        Err(format!("{} got token {token} and then found {held:?}", self.name))
    }

    async fn release(&mut self, token: Token, turn: &Turn) -> Result<(), String> {
        self.scribe.declare(&Intent::Release(token)).await;
        let mut killed = turn.release_killed;
        loop {
            let store = self.store();
            let release = store.release(&self.groups, &self.name, &self.nonce, turn.settle);
            match mortal(release, killed.take()).await {
                Some(Ok(())) => break,
                Some(Err(StoreError::Unreachable { .. })) => sleep(PAUSE).await,
                Some(Err(error)) => return Err(format!("{} releases: {error}", self.name)),
                None => self.scene.tally.count("agent killed while it released"),
            }
        }
        if !turn.settle.is_zero() {
            self.scene.tally.count("settle time");
        }
        Ok(())
    }
}

async fn happened(road: &Road) {
    while !road.happened() {
        sleep(Duration::from_millis(1)).await;
    }
}
