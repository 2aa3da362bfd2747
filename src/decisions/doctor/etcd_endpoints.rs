//! `doctor` findings about configured endpoints that do not match etcd's members.

use lockkeeper_conditions::findings::FindingCode;
use lockkeeper_core::text::counted;
use lockkeeper_fleet::quorum::{EtcdCluster, QueriedEtcdEndpoint};

use super::{
    etcdctl::{Etcdctl, new_member_command, shell_word},
    finding::{DoctorFinding, finding},
};

/// Warns of configured endpoints that lead to no member, as after the removal of one.
pub(super) fn diagnose_etcd_endpoints(
    etcdctl: &Etcdctl,
    cluster: &EtcdCluster,
) -> Vec<DoctorFinding> {
    let is_awaited = cluster.repair_fault().is_some();
    // etcd takes one learner at a time.
    let may_add =
        is_awaited && cluster.has_quorum() && !cluster.members.iter().any(|member| member.learner);
    let effect =
        if is_awaited { "; until that is repaired, no voter's machine reboots" } else { "" };
    let describe = |(index, endpoint): (usize, &QueriedEtcdEndpoint)| {
        let why = endpoint.member_id.as_ref().err()?;
        let text = format!("a configured endpoint leads to no member of this etcd: {why}{effect}");
        let authority = endpoint.url.split('/').nth(2).unwrap_or_default();
        let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
        let add = (may_add && index == 0).then(|| new_member_command(etcdctl, cluster, host, host));
        let join = join_command(cluster, "on each machine, only if no member is to come there");
        let found = finding(FindingCode::EndpointDead, text).trouble_if(is_awaited);
        Some(
            found
                .with_commands(add)
                .with_commands(["rebootctl config show --origin".to_owned(), join]),
        )
    };
    cluster.endpoints_without_member().enumerate().filter_map(describe).collect()
}

/// Warns if a machine with a member could not tell that another member was removed for a repair.
pub(super) fn diagnose_missing_endpoints(cluster: &EtcdCluster) -> Option<DoctorFinding> {
    let (endpoints, voters) = (cluster.endpoints.len(), cluster.voters().count());
    (endpoints < voters && cluster.has_known_local_member()).then(|| {
        let text = format!(
            "etcd has {voters} voting members, but this machine has {}: if another member is \
             removed to be replaced, this machine may reboot meanwhile",
            counted(endpoints, "endpoint")
        );
        finding(FindingCode::EndpointMissing, text)
            .with_commands([join_command(cluster, "names them all")])
    })
}

/// Returns the command that gives a machine the endpoints of all members.
fn join_command(cluster: &EtcdCluster, comment: &str) -> String {
    let urls = cluster.members.iter().filter_map(|member| member.client_urls.first().cloned());
    format!(
        "rebootctl join --endpoint {}  # {comment}",
        shell_word(&urls.collect::<Vec<_>>().join(","))
    )
}
