//! Measures the cost of a benchmark round: elapsed time, requests as counted by etcd, and CPU time
//! of etcd and its clients.

use std::time::Duration;

use anyhow::{Context as _, Result};
use support::etcd::Cluster;
use tokio::time::Instant;

/// The etcd API methods whose client messages are counted. Each message on a stream counts (one per
/// watched key).
const METHODS: [&str; 6] = ["Txn", "Range", "Put", "DeleteRange", "LeaseGrant", "Watch"];
/// Keep-alives are counted separately, because their number depends on the waiting time rather than
/// on the protocol.
const KEEP_ALIVE: &str = "LeaseKeepAlive";

/// A snapshot of the time, request and CPU counters at the start of a measurement.
pub struct Meter {
    at: Instant,
    methods: Vec<f64>,
    keep_alives: f64,
    etcd_cpu: f64,
    own_cpu: f64,
}

/// The time, requests and CPU used between the start and the end of a measurement.
#[derive(Clone)]
pub struct Cost {
    pub took: Duration,
    /// Request counts by etcd API method, in the order of [`METHODS`].
    pub methods: Vec<f64>,
    pub keep_alives: f64,
    /// CPU seconds used by etcd.
    pub etcd_cpu: f64,
    /// CPU seconds used by the benchmark's only busy thread.
    pub own_cpu: f64,
}

impl Meter {
    pub async fn start(cluster: &Cluster) -> Result<Self> {
        let mut methods = Vec::new();
        for method in METHODS {
            methods.push(count_received_messages(cluster, method).await);
        }
        Ok(Self {
            methods,
            keep_alives: count_received_messages(cluster, KEEP_ALIVE).await,
            etcd_cpu: cluster.metric(0, "process_cpu_seconds_total").await,
            own_cpu: own_cpu()?,
            at: Instant::now(),
        })
    }

    /// Returns the cost accumulated since [`start`](Self::start).
    pub async fn stop(self, cluster: &Cluster) -> Result<Cost> {
        let took = self.at.elapsed();
        let own_cpu = own_cpu()? - self.own_cpu;
        let now = Self::start(cluster).await?;
        let methods = now.methods.iter().zip(&self.methods);
        Ok(Cost {
            took,
            methods: methods.map(|(now, then)| now - then).collect(),
            keep_alives: now.keep_alives - self.keep_alives,
            etcd_cpu: now.etcd_cpu - self.etcd_cpu,
            own_cpu,
        })
    }
}

impl Cost {
    /// Returns the total number of requests, excluding keep-alives.
    pub fn requests(&self) -> f64 {
        self.methods.iter().sum()
    }

    /// Formats the number of requests per node for each etcd API method that was used.
    pub fn format_by_method(&self, nodes: f64) -> String {
        let used = METHODS.iter().zip(&self.methods).filter(|(_, requests)| **requests > 0.0);
        let each: Vec<_> = used.map(|(name, n)| format!("{name} {:.1}", n / nodes)).collect();
        each.join(", ")
    }
}

async fn count_received_messages(cluster: &Cluster, method: &str) -> f64 {
    cluster.metric(0, &format!("grpc_server_msg_received_total{{grpc_method=\"{method}\"")).await
}

/// Returns the CPU seconds used by the main thread, which runs all clients.
fn own_cpu() -> Result<f64> {
    let text = std::fs::read_to_string("/proc/self/schedstat")?;
    let nanos = text.split_whitespace().next().context("/proc/self/schedstat is empty")?;
    Ok(Duration::from_nanos(nanos.parse()?).as_secs_f64())
}
