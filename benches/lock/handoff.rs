//! Measures lock hand-offs: N nodes request the single slot at once, and the clock runs until each
//! has held it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use anyhow::{Result, bail};
use support::etcd::Cluster;
use tokio::{sync::Barrier, task::JoinSet};

use crate::{
    Lock,
    agent_lock::Node,
    floor::{MinimalDurableLock, MinimalLock},
    meter::{Cost, Meter},
};

/// The parameters of one hand-off measurement.
pub struct HandoffScenario {
    pub waiters: usize,
    /// How long each node holds the slot.
    pub hold: Duration,
    pub rounds: usize,
}

/// The results of one hand-off scenario: the cost of each round, for each lock implementation.
pub struct HandoffResult {
    pub waiters: usize,
    pub hold: Duration,
    pub floor: Vec<Cost>,
    pub durable: Vec<Cost>,
    pub lockkeeper: Vec<Cost>,
}

/// Measures the two minimal locks and lockkeeper's lock alternately in each round.
pub async fn measure(cluster: &Cluster, scenario: &HandoffScenario) -> Result<HandoffResult> {
    let url = &cluster.endpoints()[0];
    let (waiters, hold) = (scenario.waiters, scenario.hold);
    let mut row = HandoffResult {
        waiters,
        hold,
        floor: Vec::new(),
        durable: Vec::new(),
        lockkeeper: Vec::new(),
    };
    for round in 0..scenario.rounds {
        let namespace = format!("{waiters}-{}-{round}", hold.as_millis());
        let mut queue = Vec::new();
        let mut durable = Vec::new();
        let mut nodes = Vec::new();
        for index in 0..waiters {
            let node = format!("{index:032x}");
            queue.push(MinimalLock::connect(url, &format!("/floor/{namespace}/"), &node).await?);
            durable.push(MinimalDurableLock(
                MinimalLock::connect(url, &format!("/durable/{namespace}/"), &node).await?,
            ));
            nodes.push(Node::connect(url, &namespace, &node).await?);
        }
        row.floor.push(run_round(cluster, queue, hold).await?);
        row.durable.push(run_round(cluster, durable, hold).await?);
        row.lockkeeper.push(run_round(cluster, nodes, hold).await?);
    }
    Ok(row)
}

/// Starts all nodes at once, and measures until each has acquired and released the slot.
async fn run_round<L: Lock>(cluster: &Cluster, locks: Vec<L>, hold: Duration) -> Result<Cost> {
    let start = Arc::new(Barrier::new(locks.len() + 1));
    let holders = Arc::new(AtomicUsize::new(0));
    let mut tasks = JoinSet::new();
    for mut lock in locks {
        let (start, holders) = (Arc::clone(&start), Arc::clone(&holders));
        tasks.spawn(async move {
            start.wait().await;
            lock.acquire().await?;
            if holders.fetch_add(1, Ordering::SeqCst) > 0 {
                bail!("two nodes hold the only slot");
            }
            if !hold.is_zero() {
                tokio::time::sleep(hold).await;
            }
            holders.fetch_sub(1, Ordering::SeqCst);
            lock.release().await?;
            // Return the lock, so that its connection is not closed during the measurement.
            Ok(lock)
        });
    }
    let meter = Meter::start(cluster).await?;
    start.wait().await;
    let done: Result<Vec<L>> = tasks.join_all().await.into_iter().collect();
    let cost = meter.stop(cluster).await?;
    done?;
    Ok(cost)
}
