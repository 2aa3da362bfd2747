//! A lane is a private etcd cluster that runs test rounds one after another. Several lanes run in
//! parallel.

use std::{net::IpAddr, path::PathBuf, sync::Arc};

use support::etcd::{Cluster, Place};

use crate::{
    netns::{self, Net},
    observer::Observer,
    round,
    scribe::Raw,
    tally::Tally,
};

const MEMBERS: usize = 3;
/// etcd flags for fast elections, with heartbeats as rare as etcd then allows, because heartbeats
/// are the test's largest cost.
const PACE: [&str; 4] = ["--heartbeat-interval", "40", "--election-timeout", "200"];

pub struct Lane {
    // Fields are dropped in this order, so the etcd members stop before their network namespaces
    // are removed.
    pub observer: Observer,
    pub cluster: Cluster,
    pub net: Net,
    pub raw: Arc<Raw>,
    pub endpoints: Vec<String>,
    pub addresses: Vec<IpAddr>,
    pub tally: Tally,
}

impl Lane {
    async fn start(number: usize, tally: Tally) -> Self {
        let net = Net::new(number, MEMBERS);
        net.enter();
        let place = |m| Place { address: Net::address(m), space: Some(net.member(m)) };
        let dir = tempfile::Builder::new().prefix(&netns::own()).tempdir_in(memory()).unwrap();
        let cluster = Cluster::at((0..MEMBERS).map(place).collect(), dir, &PACE).await;
        let endpoints = cluster.endpoints();
        let raw = Raw::to(&endpoints).await;
        Self {
            observer: Observer::start(&endpoints, 1),
            addresses: (0..MEMBERS).map(|m| cluster.address(m)).collect(),
            cluster,
            net,
            raw,
            endpoints,
            tally,
        }
    }
}

/// Returns the parent directory for etcd's data, in RAM if possible. A slow disk is injected only
/// where a round asks for one.
fn memory() -> PathBuf {
    let memory = PathBuf::from("/dev/shm");
    if memory.is_dir() { memory } else { std::env::temp_dir() }
}

/// Removes the network namespaces and data directories that dead test processes left behind.
pub fn sweep() {
    netns::sweep();
    for orphan in netns::orphans(&memory()) {
        let _ = std::fs::remove_dir_all(memory().join(orphan));
    }
}

/// Starts a private etcd cluster, and runs one round on it for each seed that `next_seed` returns.
pub fn run(number: usize, take: impl Fn() -> Option<u64>, tally: &Tally) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut lane = Lane::start(number, tally.clone()).await;
        while let Some(seed) = take() {
            let _named = Named(seed, tally);
            if let Err(why) = round::run(&mut lane, seed).await {
                tally.fail(format!("round {seed} failed: {why}\n{}", again(seed)));
            }
        }
    });
}

/// A drop guard that records the seed of a round that panics.
struct Named<'a>(u64, &'a Tally);

impl Drop for Named<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.1.fail(format!("round {} panicked\n{}", self.0, again(self.0)));
        }
    }
}

fn again(seed: u64) -> String {
    format!("to repeat it: LOCK_FAULTS_SEED={seed} LOCK_FAULTS_ROUNDS=1")
}
