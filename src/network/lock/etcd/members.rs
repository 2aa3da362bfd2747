//! Lists the members of the etcd cluster and collects the status of each, for the quorum checks
//! before a reboot.

use std::{collections::BTreeSet, net::IpAddr};

use etcd_client::{AlarmAction, AlarmType, MemberListResponse, ResponseHeader};
use futures_util::future::join_all;
use lockkeeper_fleet::quorum::{
    EtcdAlarm, EtcdCluster, EtcdMember, EtcdMemberStatusError, QueriedEtcdEndpoint, RaftLeader,
};

use super::{
    EtcdStore,
    client::EtcdCallRetrySafety,
    failure::{EtcdFailure, EtcdFailureKind},
    location::{MEMBER_QUERY_TIMEOUT, UrlHostLocations},
    member_status::{MemberStatusReport, StatusByUrl, confirms_quorum, query_member_statuses},
};
use crate::error::LockStoreError;

impl EtcdStore {
    /// Returns the state of the etcd cluster as seen from the machine with the addresses `own`.
    /// Works without a quorum as long as one member responds. If etcd withholds the member list,
    /// the members are inferred from the endpoints.
    pub(super) async fn inspect_cluster(&self, own: &[IpAddr]) -> Result<EtcdCluster, EtcdFailure> {
        let mut cluster = match self.member_list().await {
            Ok(list) => self.cluster_from_member_list(own, &list).await,
            Err(failure) => self.cluster_from_endpoints(own, failure).await?,
        };
        // Older connections outlast our certificate. They would hide that no member accepts a new one.
        if cluster.members.iter().all(|member| member.status.is_err())
            && let Some(why) = self.pool.access().describe_expired_certificate()
        {
            self.pool.disconnect();
            return Err(EtcdFailure {
                message: why,
                ..EtcdFailure::new(EtcdFailureKind::TlsRejected, "", "")
            });
        }
        if !cluster.has_quorum() {
            cluster.quorum_confirmed = self.any_member_confirms_quorum(&cluster).await;
        }
        if cluster.has_restricted_status() && cluster.has_quorum() {
            // Members that withhold their status also withhold their alarms, so query those
            // separately.
            cluster.alarms.extend(self.fetch_alarms().await.unwrap_or_default());
            cluster.alarms.sort();
            cluster.alarms.dedup();
        }
        Ok(cluster)
    }

    async fn cluster_from_member_list(
        &self,
        own: &[IpAddr],
        list: &MemberListResponse,
    ) -> EtcdCluster {
        let cluster_id = list.header().map_or(0, ResponseHeader::cluster_id);
        let advertised = list.members().iter().flat_map(etcd_client::Member::client_urls);
        let urls = self.pool.endpoints().chain(advertised.map(String::as_str));
        let mut reports = query_member_statuses(&self.pool, urls, &self.keys.groups_prefix()).await;
        identify_members_by_url(&mut reports, cluster_id, list.members());
        let targets = UrlHostLocations::resolve(own, list.members(), self.pool.endpoints()).await;
        let member = |member| build_etcd_member(member, cluster_id, &reports, &targets);
        let endpoint = |url: &str| QueriedEtcdEndpoint {
            url: url.to_owned(),
            member_id: member_id_at(url, cluster_id, &reports),
        };
        EtcdCluster {
            members: list.members().iter().map(member).collect(),
            alarms: collect_alarms(reports.values().flatten()),
            endpoints: self.pool.endpoints().map(endpoint).collect(),
            quorum_confirmed: reports.values().flatten().any(|heard| heard.quorum_confirmed),
            member_list_error: None,
        }
    }

    /// Returns etcd's member list, preferably from a member that has a leader, otherwise from any
    /// member.
    async fn member_list(&self) -> Result<MemberListResponse, EtcdFailure> {
        let failure = match self.pool.member_list().await {
            Ok(list) => return Ok(list),
            Err(failure) => failure,
        };
        let request = self.pool.endpoints().map(|url| {
            self.pool.call_member(url, MEMBER_QUERY_TIMEOUT, |mut client| async move {
                client.member_list().await
            })
        });
        join_all(request).await.into_iter().find_map(Result::ok).ok_or(failure)
    }

    /// Returns whether any etcd member that has a leader can prove a quorum with a read.
    async fn any_member_confirms_quorum(&self, cluster: &EtcdCluster) -> bool {
        let has_leader = |member: &&EtcdMember| {
            member.status.as_ref().is_ok_and(|status| status.leader != RaftLeader::None)
        };
        let key = self.keys.groups_prefix();
        let urls = cluster.members.iter().filter(has_leader).flat_map(|member| &member.client_urls);
        let request = urls.map(|url| confirms_quorum(&self.pool, url, &key));
        join_all(request).await.contains(&true)
    }

    /// Returns the kinds of etcd's active alarms. One member's status has them all, and unlike the list of
    /// alarms, it adds no entry to etcd's log.
    pub async fn alarm_kinds(&self) -> Result<BTreeSet<String>, LockStoreError> {
        let request =
            self.pool.call_with_failover(EtcdCallRetrySafety::Read, |mut client| async move {
                client.status().await
            });
        let alarms = match request.await {
            Ok(status) => MemberStatusReport::from_status(&status).alarms,
            Err(failure) if failure.from_etcd => self.fetch_alarms().await?,
            Err(failure) => return Err(failure.into()),
        };
        Ok(alarms.into_iter().map(|alarm| alarm.kind).collect())
    }

    async fn fetch_alarms(&self) -> Result<Vec<EtcdAlarm>, EtcdFailure> {
        let request =
            self.pool.call_with_failover(EtcdCallRetrySafety::Read, |mut client| async move {
                client.alarm(AlarmAction::Get, AlarmType::None, None).await
            });
        let response = request.await?;
        let alarm = |raised: &etcd_client::AlarmMember| EtcdAlarm {
            member: raised.member_id(),
            kind: raised.alarm().as_str_name().to_owned(),
        };
        Ok(response.alarms().iter().map(alarm).collect())
    }
}

/// Fills in the id of each etcd member that did not reveal it, if exactly one member advertises the
/// URL at which it responded.
fn identify_members_by_url(
    reports: &mut StatusByUrl,
    cluster: u64,
    members: &[etcd_client::Member],
) {
    for (url, answer) in reports {
        let Ok(heard @ MemberStatusReport { ids: None, .. }) = answer else { continue };
        let mut advertisers = members.iter().filter(|member| member.client_urls().contains(url));
        if let (Some(member), None) = (advertisers.next(), advertisers.next()) {
            heard.ids = Some((cluster, member.id()));
        }
    }
}

/// Returns the id of the etcd member that responds at `url`, if it belongs to the cluster
/// `cluster_id`.
fn member_id_at(url: &str, cluster_id: u64, reports: &StatusByUrl) -> Result<u64, String> {
    match reports.get(url) {
        None => Err(format!("{url}: not queried")),
        Some(Err(failure)) => Err(failure.message.clone()),
        Some(Ok(MemberStatusReport { ids: None, .. })) => {
            Err(format!("{url}: the member does not reveal its id"))
        }
        Some(Ok(MemberStatusReport { ids: Some((cluster, member)), .. }))
            if *cluster == cluster_id =>
        {
            Ok(*member)
        }
        Some(Ok(_)) => Err(format!("{url}: a member of another cluster answers")),
    }
}

fn build_etcd_member(
    member: &etcd_client::Member,
    cluster_id: u64,
    reports: &StatusByUrl,
    targets: &UrlHostLocations<'_>,
) -> EtcdMember {
    let is_served_by_member =
        |url: &&String| member_id_at(url, cluster_id, reports) == Ok(member.id());
    let responding_urls: Vec<&str> =
        reports.keys().filter(is_served_by_member).map(String::as_str).collect();
    let status =
        responding_urls.first().and_then(|url| Some(&reports.get(*url)?.as_ref().ok()?.status));
    EtcdMember {
        id: member.id(),
        name: member.name().to_owned(),
        client_urls: member.client_urls().to_vec(),
        peer_urls: member.peer_urls().to_vec(),
        learner: member.is_learner(),
        location: targets.locate_member(member, &responding_urls),
        status: status
            .cloned()
            .ok_or_else(|| explain_missing_member_status(member, cluster_id, reports)),
    }
}

/// Explains why no status is available for an etcd member.
fn explain_missing_member_status(
    member: &etcd_client::Member,
    cluster_id: u64,
    reports: &StatusByUrl,
) -> EtcdMemberStatusError {
    let why = |url: &String| match member_id_at(url, cluster_id, reports) {
        Ok(_) => format!("{url}: another member answers"),
        Err(why) => why,
    };
    let urls = member.client_urls();
    if urls.is_empty() {
        return EtcdMemberStatusError::inconclusive("it advertises no client URL");
    }
    let is_down =
        |url| matches!(reports.get(url), Some(Err(failure)) if failure.is_endpoint_down());
    let why = urls.iter().map(why).collect::<Vec<_>>().join("; ");
    EtcdMemberStatusError { unresponsive: urls.iter().all(is_down), message: why }
}

/// Returns the alarms in all member reports, without duplicates.
pub(super) fn collect_alarms<'a>(
    reports: impl Iterator<Item = &'a MemberStatusReport>,
) -> Vec<EtcdAlarm> {
    let mut alarms: Vec<EtcdAlarm> = reports.flat_map(|heard| heard.alarms.clone()).collect();
    alarms.sort();
    alarms.dedup();
    alarms
}
