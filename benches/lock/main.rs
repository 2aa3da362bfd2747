//! Benchmarks the reboot lock on etcd: latency, hand-off time, and requests per node.
//!
//! Each figure is measured against a *floor*, a minimal implementation of the same operation. Both
//! run alternately against one real etcd on loopback, so that background load affects them equally.
//! Prints tables for docs/benchmarks.md and asserts no figure.
//!
//! Its argument is the path of `rebootctl`. A `--quick` after it skips the rounds that take minutes.

#![allow(clippy::print_stdout, reason = "it prints a report")]

mod agent_lock;
mod fleet;
mod fleetlock;
mod floor;
mod handoff;
mod latency;
mod meter;
mod report;

use std::future::Future;
use std::time::Duration;

use anyhow::{Context as _, Result};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use support::etcd::Cluster;

use self::handoff::HandoffScenario;

/// One node's handle on a lock with a single slot.
trait Lock: Send + 'static {
    /// Waits until this node holds the slot.
    fn acquire(&mut self) -> impl Future<Output = Result<()>> + Send;
    fn release(&mut self) -> impl Future<Output = Result<()>> + Send;
}

// Single-threaded like the agent, which leaves the other cores to etcd.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let rebootctl = arguments.next().context("usage: lock REBOOTCTL [--quick]")?;
    let quick = arguments.any(|option| option == "--quick");
    raise_open_file_limit()?;
    let cluster = Cluster::start(1).await;
    let latencies = latency::measure(&cluster).await?;
    println!("{}", report::latency(&latencies));
    println!("{}", report::fleet(&fleet::measure(&cluster, &rebootctl).await?));
    let mut rows = Vec::new();
    for plan in handoff_scenarios(quick) {
        rows.push(handoff::measure(&cluster, &plan).await?);
    }
    println!("{}", report::handoff(&rows));
    println!("{}", report::requests(&rows));
    println!("{}", report::targets(&rows));
    Ok(())
}

/// Returns the hand-off scenarios, each with as many rounds as fit into a few minutes.
fn handoff_scenarios(quick: bool) -> Vec<HandoffScenario> {
    let plan = |waiters, hold, rounds| HandoffScenario {
        waiters,
        hold: Duration::from_millis(hold),
        rounds,
    };
    let mut plans =
        vec![plan(10, 0, 15), plan(100, 0, 9), plan(1000, 0, if quick { 3 } else { 5 })];
    plans.extend([plan(10, 50, 3), plan(100, 50, if quick { 1 } else { 3 })]);
    if !quick {
        plans.push(plan(1000, 50, 1));
    }
    plans
}

/// Raises the open file limit: a thousand nodes need a thousand connections, both here and in etcd,
/// which inherits the limit.
fn raise_open_file_limit() -> Result<()> {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, ..limit };
    setrlimit(Resource::Nofile, raised).context("cannot raise the number of open files")
}
