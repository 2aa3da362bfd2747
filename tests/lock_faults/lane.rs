//! A lane is a private etcd cluster that runs test rounds one after another. Several lanes run in
//! parallel.

use std::{net::IpAddr, path::PathBuf, sync::Arc};

use support::etcd::{Cluster, MemberLocation};

use crate::{
    intent_log::RetryingClient,
    netns::{self, TestNetwork},
    observer::Observer,
    round,
    tally::RunStats,
};

const ETCD_MEMBER_COUNT: usize = 3;
/// etcd flags for fast elections, with heartbeats as rare as etcd then allows, because heartbeats
/// are the test's largest cost.
const ETCD_TIMING_FLAGS: [&str; 4] = ["--heartbeat-interval", "40", "--election-timeout", "200"];

pub struct Lane {
    // Fields are dropped in this order, so the etcd members stop before their network namespaces
    // are removed.
    pub observer: Observer,
    pub cluster: Cluster,
    pub net: TestNetwork,
    pub client: Arc<RetryingClient>,
    pub endpoints: Vec<String>,
    pub addresses: Vec<IpAddr>,
    pub tally: RunStats,
}

impl Lane {
    async fn start(number: usize, tally: RunStats) -> Self {
        let net = TestNetwork::new(number, ETCD_MEMBER_COUNT);
        net.enter();
        let place = |m| MemberLocation {
            address: TestNetwork::address(m),
            netns: Some(net.member_namespace_path(m)),
        };
        let dir = tempfile::Builder::new()
            .prefix(&netns::resource_prefix())
            .tempdir_in(data_parent_dir())
            .unwrap();
        let cluster =
            Cluster::start_at((0..ETCD_MEMBER_COUNT).map(place).collect(), dir, &ETCD_TIMING_FLAGS)
                .await;
        let endpoints = cluster.endpoints();
        let client = RetryingClient::connect(&endpoints).await;
        Self {
            observer: Observer::start(&endpoints, 1),
            addresses: (0..ETCD_MEMBER_COUNT).map(|m| cluster.address(m)).collect(),
            cluster,
            net,
            client,
            endpoints,
            tally,
        }
    }
}

/// Returns the parent directory for etcd's data, in RAM if possible. A slow disk is injected only
/// where a round asks for one.
fn data_parent_dir() -> PathBuf {
    let memory = PathBuf::from("/dev/shm");
    if memory.is_dir() { memory } else { std::env::temp_dir() }
}

/// Removes the network namespaces and data directories that dead test processes left behind.
pub fn remove_leftovers() {
    netns::remove_orphaned_namespaces();
    for orphan in netns::orphans(&data_parent_dir()) {
        let _ = std::fs::remove_dir_all(data_parent_dir().join(orphan));
    }
}

/// Starts a private etcd cluster, and runs one round on it for each seed that `next_seed` returns.
pub fn run(number: usize, next_seed: impl Fn() -> Option<u64>, tally: &RunStats) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut lane = Lane::start(number, tally.clone()).await;
        while let Some(seed) = next_seed() {
            let _reporter = PanicReporter(seed, tally);
            if let Err(why) = round::run(&mut lane, seed).await {
                tally.record_failure(format!("round {seed} failed: {why}\n{}", rerun_hint(seed)));
            }
        }
    });
}

/// A drop guard that records the seed of a round that panics.
struct PanicReporter<'a>(u64, &'a RunStats);

impl Drop for PanicReporter<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.1.record_failure(format!("round {} panicked\n{}", self.0, rerun_hint(self.0)));
        }
    }
}

fn rerun_hint(seed: u64) -> String {
    format!("to repeat it: LOCK_FAULTS_SEED={seed} LOCK_FAULTS_ROUNDS=1")
}
