//! Measures the time and memory that `rebootctl` needs to show a large fleet.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use etcd_client::{Txn, TxnOp};
use support::etcd::Cluster;
use tokio::io::AsyncReadExt as _;
use tokio::time::{Instant, sleep};

pub const FLEET_SIZE: usize = 10_000;
/// How many times each command is run.
const ROUNDS: usize = 9;
/// etcd's limit on operations per transaction.
const MAX_TXN_OPS: usize = 128;
/// An etcd key prefix that no other measurement uses.
const PREFIX: &str = "/fleet";

/// The duration of each run of a `rebootctl` command, and its peak memory in MB.
pub struct CommandMeasurement {
    pub name: &'static str,
    pub durations: Vec<Duration>,
    pub memory: f64,
}

/// Fills etcd with a large fleet and measures the commands that display it.
pub async fn measure(cluster: &Cluster, rebootctl: &str) -> Result<Vec<CommandMeasurement>> {
    let record = |index| {
        let text = "up-to-date: nothing to install and no reboot pending";
        format!(
            r#"{{"name":"web-{index}","phase":"steady","text":"{text}","service":"in-service"}}"#
        )
    };
    let machines = (0..FLEET_SIZE).flat_map(|index| {
        let key = |kind: &str| format!("{PREFIX}/{kind}/{index:032x}");
        [(key("nodes"), record(index)), (key("alive"), String::new())]
    });
    let ticket = |index| {
        format!(r#"{{"node":"{index:032x}","name":"web-{index}","nonce":"n","reason":"update"}}"#)
    };
    let queue = (0..FLEET_SIZE)
        .map(|index| (format!("{PREFIX}/groups/default/queue/{index:032x}"), ticket(index)));
    let slots = [(
        format!("{PREFIX}/groups/default/slots"),
        r#"{"schema":1,"max":1,"holders":[]}"#.to_owned(),
    )];
    let puts = machines.chain(queue).chain(slots).map(|(key, value)| TxnOp::put(key, value, None));
    let puts: Vec<TxnOp> = puts.collect();
    let mut client = cluster.client().await;
    for batch in puts.chunks(MAX_TXN_OPS) {
        client.txn(Txn::new().and_then(batch)).await?;
    }
    let url = &cluster.endpoints()[0];
    let mut commands = Vec::new();
    for (name, verb) in [("nodes", "nodes"), ("status --endpoint, all of them wait", "status")] {
        let mut command = CommandMeasurement { name, durations: Vec::new(), memory: 0.0 };
        for _ in 0..ROUNDS {
            let (took, memory) = run_rebootctl(rebootctl, url, verb).await?;
            command.durations.push(took);
            command.memory = command.memory.max(memory);
        }
        commands.push(command);
    }
    Ok(commands)
}

/// Runs `rebootctl` and returns its duration and peak memory in MB. The output exceeds the pipe's
/// capacity, so the process is still alive after its work, and its memory use can be read.
#[expect(clippy::disallowed_methods, reason = "runs the program that is measured")]
async fn run_rebootctl(program: &str, url: &str, verb: &str) -> Result<(Duration, f64)> {
    let started = Instant::now();
    let mut child = tokio::process::Command::new(program)
        .args([verb, "--json", "--endpoint", url, "--prefix", PREFIX])
        .stdout(Stdio::piped())
        .spawn()?;
    let mut out = child.stdout.take().context("no output")?;
    let mut text = vec![0];
    out.read_exact(&mut text).await?;
    let first = started.elapsed();
    // Give the process time to fill the pipe and block.
    sleep(Duration::from_millis(5)).await;
    let status =
        Path::new("/proc").join(child.id().context("rebootctl has already exited")?.to_string());
    let status = std::fs::read_to_string(status.join("status"))?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let peak = peak.and_then(|peak| peak.split_whitespace().next()).context("no VmHWM")?;
    let rest = Instant::now();
    out.read_to_end(&mut text).await?;
    ensure!(child.wait().await?.success(), "rebootctl {verb} failed");
    ensure!(text.len() > FLEET_SIZE, "rebootctl {verb} printed too little output");
    Ok((first + rest.elapsed(), peak.parse::<f64>()? * 1024.0 / 1e6))
}
