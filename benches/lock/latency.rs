//! Measures the latency of single lock operations without contention.

use std::{future::Future, time::Duration};

use anyhow::Result;
use support::etcd::Cluster;
use tokio::time::Instant;

use crate::{
    Lock as _,
    agent_lock::Node,
    fleetlock::{self, Client},
    floor::{CompareAndSwap, MinimalDurableLock, MinimalLock},
};

/// The number of measured rounds; each round runs every operation once.
const ROUNDS: usize = 2000;
/// The number of unmeasured rounds that run first.
const WARM_UP_ROUNDS: usize = 100;

/// An operation and the duration of each of its runs.
pub struct CallLatencies {
    pub name: &'static str,
    pub durations: Vec<Duration>,
}

pub struct LatencyResults {
    pub calls: Vec<CallLatencies>,
    /// The number of etcd writes caused by `refusals` refused `FleetLock` requests from a node that
    /// is already queued.
    pub writes: i64,
    pub refusals: usize,
}

/// Runs each operation in turn over persistent connections. The first operation is the baseline for
/// the others.
pub async fn measure(cluster: &Cluster) -> Result<LatencyResults> {
    let url = &cluster.endpoints()[0];
    let mut swap = CompareAndSwap::connect(url, "/floor/swap").await?;
    let mut durable =
        MinimalDurableLock(MinimalLock::connect(url, "/floor/durable/", "web-1").await?);
    let mut node = Node::connect(url, "latency", "web-1").await?;
    let hub = fleetlock::start_hub(url).await?;
    let mut client = Client::new(&hub, "latency", "web-1")?;
    // This node holds its slot until the end, so that the poller is always refused.
    Client::new(&hub, "held", "web-1")?.acquire().await?;
    let mut poller = Client::new(&hub, "held", "web-2")?;
    let mut calls = [
        "bare compare-and-swap",
        "bare read",
        "bare lease, place and admission",
        "acquire",
        "release",
        "FleetLock: lock",
        "FleetLock: unlock",
        "FleetLock: refused",
    ]
    .map(|name| CallLatencies { name, durations: Vec::with_capacity(ROUNDS) });
    for round in 0..WARM_UP_ROUNDS + ROUNDS {
        let took = [
            timed(swap.swap()).await?,
            timed(swap.read()).await?,
            timed(durable.acquire()).await?,
            timed(node.acquire()).await?,
            timed(node.release()).await?,
            timed(client.acquire()).await?,
            timed(client.release()).await?,
            timed(poller.expect_refusal()).await?,
        ];
        durable.release().await?;
        if round >= WARM_UP_ROUNDS {
            calls.iter_mut().zip(took).for_each(|(call, took)| call.durations.push(took));
        }
    }
    let before = swap.store_revision().await?;
    for _ in 0..ROUNDS {
        poller.expect_refusal().await?;
    }
    let writes = swap.store_revision().await? - before;
    Ok(LatencyResults { calls: calls.into(), writes, refusals: ROUNDS })
}

async fn timed(call: impl Future<Output = Result<()>>) -> Result<Duration> {
    let started = Instant::now();
    call.await?;
    Ok(started.elapsed())
}
