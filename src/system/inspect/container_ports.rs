//! Checks that a container without a health check opens its published ports again. From outside that
//! cannot be seen, because the engine accepts the connections.

use std::{
    fs::File,
    io::{BufRead as _, BufReader},
    time::Duration,
};

use lockkeeper_core::health::StartingWorkload;
use lockkeeper_host::clock;
use lockkeeper_workloads::{
    container::{Container, ContainerHealth},
    container_images::{journal::ExpectedContainer, judge::ContainerFailure},
};

const STATE_LISTEN: &str = "0A";

/// Returns the published ports on which something in `container` listens, if that can be read.
#[must_use]
pub fn open_published_ports(container: &Container) -> Option<Vec<u16>> {
    let open = |name: &str| File::open(format!("/proc/{}/net/{name}", container.pid)).ok();
    let listeners = |table: File| {
        // The kernel lists the listeners before the connections.
        BufReader::new(table).lines().map_while(Result::ok).skip(1).map_while(|line| {
            let [_, local, _, STATE_LISTEN, ..] = line.split_whitespace().collect::<Vec<_>>()[..]
            else {
                return None;
            };
            u16::from_str_radix(local.rsplit_once(':')?.1, 16).ok()
        })
    };
    let all = [Some(open("tcp")?), open("tcp6")].into_iter().flatten().flat_map(listeners);
    Some(all.filter(|port| container.inner_ports.contains(port)).collect())
}

/// Returns what `container` is while it has not opened a port: starting for `limit`, since it may be
/// converting its data, and then failed.
#[must_use]
pub fn judge_ports(
    expected: &ExpectedContainer,
    container: &Container,
    limit: Duration,
) -> Option<Result<StartingWorkload, ContainerFailure>> {
    let open = open_published_ports(container)
        .filter(|_| container.running && container.health == ContainerHealth::Unchecked)?;
    let closed = expected
        .open_ports
        .iter()
        .find(|port| container.inner_ports.contains(port) && !open.contains(port))?;
    let text = format!("has not opened its port {closed}");
    Some(if clock::wall_clock_now().duration_since(container.started?).unsigned_abs() < limit {
        Ok(StartingWorkload {
            text: format!("{} {text}", container.workload_name()),
            since: container.started,
            required: true,
        })
    } else {
        Err(ContainerFailure { name: container.name.clone(), text, is_cause: true })
    })
}
