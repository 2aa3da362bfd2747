//! Network namespaces for a test cluster: one for a bridge, and one for each etcd member.
//!
//! The namespaces' names include the id of the process that created them. They are removed on drop;
//! those of a killed process are removed by the next test run.

use std::fs::File;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

const NETNS_DIR: &str = "/run/netns";
const BRIDGE: &str = "br0";

/// A bridge with the etcd members' namespaces attached. It uses 192.0.2.0/24, which is reserved for
/// documentation.
pub struct TestNetwork {
    bridge_namespace: String,
    members: Vec<String>,
}

impl TestNetwork {
    /// Creates the namespaces and the bridge. `lane` distinguishes the networks of one process.
    pub fn new(lane: usize, members: usize) -> Self {
        let name = |suffix: &str| format!("{}{lane}-{suffix}", resource_prefix());
        let net = Self {
            bridge_namespace: name("hub"),
            members: (0..members).map(|m| name(&format!("m{m}"))).collect(),
        };
        ip(&["netns", "add", &net.bridge_namespace]);
        ip(&["-n", &net.bridge_namespace, "link", "set", "lo", "up"]);
        ip(&["-n", &net.bridge_namespace, "link", "add", BRIDGE, "type", "bridge"]);
        ip(&["-n", &net.bridge_namespace, "address", "add", "192.0.2.1/24", "dev", BRIDGE]);
        ip(&["-n", &net.bridge_namespace, "link", "set", BRIDGE, "up"]);
        for (index, member) in net.members.iter().enumerate() {
            let (port, address) = (port(index), format!("{}/24", Self::address(index)));
            ip(&["netns", "add", member]);
            ip(&["-n", member, "link", "set", "lo", "up"]);
            let veth = ["type", "veth", "peer", "name", "eth0", "netns", member];
            ip(&[&["-n", &net.bridge_namespace, "link", "add", &port], &veth[..]].concat());
            ip(&["-n", &net.bridge_namespace, "link", "set", &port, "master", BRIDGE, "up"]);
            ip(&["-n", member, "address", "add", &address, "dev", "eth0"]);
            ip(&["-n", member, "link", "set", "eth0", "up"]);
        }
        net
    }

    /// Returns the IP address of the etcd member with this index.
    pub fn address(index: usize) -> String {
        format!("192.0.2.{}", 11 + index)
    }

    /// Returns the path of an etcd member's network namespace file.
    pub fn member_namespace_path(&self, index: usize) -> String {
        format!("{NETNS_DIR}/{}", self.members[index])
    }

    /// Moves this thread, and the threads that it starts later, into the bridge's network
    /// namespace.
    pub fn enter(&self) {
        let namespace = File::open(format!("{NETNS_DIR}/{}", self.bridge_namespace)).unwrap();
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
    }

    /// Takes an etcd member's network link down or up. While it is down, packets are dropped
    /// silently.
    pub fn set_link(&self, index: usize, plugged: bool) {
        let state = if plugged { "up" } else { "down" };
        ip(&["-n", &self.bridge_namespace, "link", "set", &port(index), state]);
    }

    /// Allows or blocks traffic from one etcd member to another. A blocked sender gets an immediate
    /// "unreachable" error.
    pub fn set_route(&self, from: usize, to: usize, open: bool) {
        let (namespace, to) = (&self.members[from], &Self::address(to));
        if open {
            // The blocking route may not exist, so ignore errors.
            let _ = try_ip(&["-n", namespace, "route", "delete", "unreachable", to]);
        } else {
            ip(&["-n", namespace, "route", "replace", "unreachable", to]);
        }
    }
}

impl Drop for TestNetwork {
    fn drop(&mut self) {
        for namespace in self.members.iter().chain([&self.bridge_namespace]) {
            remove_namespace(namespace);
        }
    }
}

/// Returns the name prefix of all namespaces and directories that this process creates.
pub fn resource_prefix() -> String {
    format!("lkfaults-{}-", std::process::id())
}

/// Returns the names in `dir` that were created by test processes that have exited.
pub fn orphans(dir: &Path) -> Vec<String> {
    let Ok(entries) = std::fs::read_dir(dir) else { return Vec::new() };
    let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let orphan = |name: &String| {
        let pid = name.strip_prefix("lkfaults-").and_then(|rest| rest.split('-').next());
        // A zombie process has no `exe` link either, so it counts as exited.
        pid.is_some_and(|pid| std::fs::read_link(format!("/proc/{pid}/exe")).is_err())
    };
    names.filter(orphan).collect()
}

/// Removes the network namespaces that dead test processes left behind.
pub fn remove_orphaned_namespaces() {
    for namespace in orphans(Path::new(NETNS_DIR)) {
        remove_namespace(&namespace);
    }
}

/// Kills the processes in one of the test's network namespaces, and deletes the namespace.
fn remove_namespace(namespace: &str) {
    for pid in try_ip(&["netns", "pids", namespace]).unwrap_or_default().split_whitespace() {
        if let Some(pid) = pid.parse().ok().and_then(Pid::from_raw) {
            let _ = kill_process(pid, Signal::KILL);
        }
    }
    if let Err(why) = try_ip(&["netns", "delete", namespace]) {
        eprintln!("cannot delete the network namespace {namespace}: {why}");
    }
}

fn port(index: usize) -> String {
    format!("m{index}")
}

fn ip(args: &[&str]) {
    if let Err(why) = try_ip(args) {
        panic!("ip {}: {why} (the fault tests need root and network namespaces)", args.join(" "));
    }
}

#[expect(clippy::disallowed_methods, reason = "the test starts its own helper processes")]
fn try_ip(args: &[&str]) -> Result<String, String> {
    let output = Command::new("ip")
        .args(args)
        .output()
        .expect("cannot run ip; install the package iproute2");
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
    }
}
