//! Injects faults into the etcd members of a test cluster, and reverts them.

use std::{
    collections::BTreeSet,
    process::{Child, Command, Stdio},
};

use etcd_client::{CompactionOptions, GetOptions, KeyValue};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

use crate::{
    lane::Lane,
    plan::{ClusterFault, ClusterFaultKind, MemberFailure, MemberRole},
};

impl Lane {
    /// Injects the cluster faults in order, reverting each before the next.
    pub async fn inject_faults(&mut self, prefix: &str, faults: &[ClusterFault]) {
        for fault in faults {
            sleep(fault.after).await;
            self.inject_fault(prefix, fault).await;
        }
    }

    async fn inject_fault(&mut self, prefix: &str, fault: &ClusterFault) {
        match fault.kind {
            ClusterFaultKind::SingleMember(role, failure) => {
                let member = self.member_with_role(role).await;
                self.tally.count(fault_label(role, failure));
                self.break_members(&[member], failure);
                sleep(fault.duration).await;
                self.restore_members(&[member], failure);
            }
            ClusterFaultKind::QuorumLoss(failure) => {
                let leader = self.member_with_role(MemberRole::Leader).await;
                let two = [leader, (leader + 1) % 3];
                self.tally.count("quorum lost");
                self.break_members(&two, failure);
                sleep(fault.duration).await;
                self.restore_members(&two, failure);
            }
            ClusterFaultKind::SlowDisk(role, by) => {
                let member = self.member_with_role(role).await;
                self.tally.count("slow disk");
                let slow = slow_disk(self.cluster.pid(member), by);
                sleep(fault.duration).await;
                stop_strace(slow);
            }
            ClusterFaultKind::Compaction => self.compact(fault).await,
            ClusterFaultKind::LeadershipMoved => self.move_leader().await,
            ClusterFaultKind::LeasesRevoked => self.revoke_ticket_leases(prefix).await,
        }
    }

    async fn member_with_role(&self, role: MemberRole) -> usize {
        let leader = self.cluster.leader().await;
        match role {
            MemberRole::Leader => leader,
            MemberRole::Follower => (leader + 1) % 3,
        }
    }

    fn break_members(&mut self, members: &[usize], failure: MemberFailure) {
        for &member in members {
            match failure {
                MemberFailure::Killed => self.cluster.kill(member),
                MemberFailure::Frozen => self.cluster.freeze(member),
                MemberFailure::Unplugged => self.net.set_link(member, false),
                MemberFailure::Partitioned => self.set_peer_routes(member, true, false),
                MemberFailure::OutboundBlocked => self.set_peer_routes(member, false, false),
            }
        }
    }

    fn restore_members(&mut self, members: &[usize], failure: MemberFailure) {
        for &member in members {
            match failure {
                MemberFailure::Killed => self.cluster.restart(member),
                MemberFailure::Frozen => self.cluster.thaw(member),
                MemberFailure::Unplugged => self.net.set_link(member, true),
                MemberFailure::Partitioned => self.set_peer_routes(member, true, true),
                MemberFailure::OutboundBlocked => self.set_peer_routes(member, false, true),
            }
        }
    }

    /// Opens or blocks the routes from `member` to the other etcd members, and the return routes
    /// too if `both_directions` is set.
    fn set_peer_routes(&self, member: usize, both_directions: bool, open: bool) {
        for other in (0..3).filter(|other| *other != member) {
            self.net.set_route(member, other, open);
            if both_directions {
                self.net.set_route(other, member, open);
            }
        }
    }

    /// Compacts etcd's history up to the revision that the observer has seen, and sometimes
    /// defragments one member.
    async fn compact(&self, fault: &ClusterFault) {
        let mut client = self.client.client();
        let physical = CompactionOptions::new().with_physical();
        if client.compact(self.observer.latest_revision(), Some(physical)).await.is_ok() {
            self.tally.count("compaction");
        }
        if fault.duration.as_millis().is_multiple_of(2) && client.defragment().await.is_ok() {
            self.tally.count("defragmentation");
        }
    }

    async fn move_leader(&self) {
        let leader = self.cluster.leader().await;
        let mut client = self.cluster.client_of(leader).await;
        let Ok(members) = client.member_list().await else { return };
        let Ok(status) = client.status().await else { return };
        let other =
            members.members().iter().map(etcd_client::Member::id).find(|id| *id != status.leader());
        if client.move_leader(other.unwrap()).await.is_ok() {
            self.tally.count("leadership moved");
        }
    }

    async fn revoke_ticket_leases(&self, prefix: &str) {
        let mut client = self.client.client();
        let groups = format!("{prefix}/groups/");
        let Ok(found) = client.get(groups, Some(GetOptions::new().with_prefix())).await else {
            return;
        };
        let is_ticket = |kv: &&KeyValue| kv.key_str().is_ok_and(|key| key.contains("/queue/"));
        let leases: BTreeSet<_> =
            found.kvs().iter().filter(is_ticket).map(KeyValue::lease).collect();
        for lease in leases {
            if client.lease_revoke(lease).await.is_ok() {
                self.tally.count("ticket's lease revoked");
            }
        }
    }
}

fn fault_label(role: MemberRole, failure: MemberFailure) -> &'static str {
    match (role, failure) {
        (MemberRole::Leader, MemberFailure::Killed) => "leader killed",
        (MemberRole::Follower, MemberFailure::Killed) => "follower killed",
        (MemberRole::Leader, MemberFailure::Frozen) => "leader frozen",
        (MemberRole::Follower, MemberFailure::Frozen) => "follower frozen",
        (MemberRole::Leader, MemberFailure::Unplugged) => "leader partitioned, from clients too",
        (MemberRole::Follower, MemberFailure::Unplugged) => {
            "follower partitioned, from clients too"
        }
        (MemberRole::Leader, MemberFailure::Partitioned) => "leader partitioned",
        (MemberRole::Follower, MemberFailure::Partitioned) => "follower partitioned",
        (MemberRole::Leader, MemberFailure::OutboundBlocked) => "leader partitioned, one way",
        (MemberRole::Follower, MemberFailure::OutboundBlocked) => "follower partitioned, one way",
    }
}

/// Delays every `fsync` and `fdatasync` of process `pid` by `millis` milliseconds, using strace.
#[expect(clippy::disallowed_methods, reason = "the test starts its own helper processes")]
fn slow_disk(pid: u32, millis: u64) -> Child {
    let slower = format!("inject=fdatasync,fsync:delay_enter={}", millis * 1000);
    Command::new("strace")
        .args(["-f", "-qq", "-e", "trace=fdatasync,fsync", "-e", &slower])
        .args(["-o", "/dev/null", "-p", &pid.to_string()])
        .stderr(Stdio::null())
        .spawn()
        .expect("cannot run strace; install the package strace")
}

/// Stops strace with SIGTERM, so that the traced process keeps running.
fn stop_strace(mut slow: Child) {
    let _ = kill_process(Pid::from_child(&slow), Signal::TERM);
    slow.wait().unwrap();
}
