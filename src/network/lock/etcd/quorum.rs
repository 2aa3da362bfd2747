//! Protects etcd's quorum when a machine that hosts an etcd member reboots: assesses the risk, and
//! transfers leadership beforehand.

use std::{net::IpAddr, time::Duration};

use etcd_client::ResponseHeader;
use lockkeeper_core::{
    health::Evidence,
    text::{self, DurationPrecision},
};
use lockkeeper_fleet::quorum::{
    ClusterUnhealthy, EtcdCluster, EtcdLeadershipHandover, EtcdMember, MemberLocationUnknown,
};
use tokio::time::{sleep, timeout};

use super::{
    EtcdStore,
    client::EtcdEndpointPool,
    failure::{EtcdFailure, PERMISSION_DENIED_ERROR_TEXT},
    member_status::fetch_raw_member_status,
};
use crate::error::LockStoreError;

/// The timeout for moving etcd's leadership to another member. etcd itself allows one election
/// timeout.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between checks of whether etcd's leadership has moved.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Why the etcd cluster cannot be inspected, is unhealthy, or did not transfer its leadership.
#[derive(Debug, thiserror::Error)]
pub enum QuorumError {
    #[error(transparent)]
    Store(#[from] LockStoreError),
    #[error(transparent)]
    PlaceUnknown(MemberLocationUnknown),
    #[error(transparent)]
    Unhealthy(ClusterUnhealthy),
    #[error(
        "leadership of etcd did not move within {}",
        text::format_duration(LEADER_TRANSFER_TIMEOUT, DurationPrecision::Exact)
    )]
    Timeout,
    #[error("cannot ask etcd member {leader} to transfer its leadership: {why}")]
    LeaderUnreachable { leader: String, why: String },
    #[error(
        "{url}: this release of etcd allows only the root user to transfer leadership; the other members will \
            elect a new leader when this machine goes down"
    )]
    RootOnly { url: String },
}

impl From<EtcdFailure> for QuorumError {
    fn from(failure: EtcdFailure) -> Self {
        Self::Store(failure.into())
    }
}

impl EtcdStore {
    pub(crate) async fn cluster_status(&self, own: &[IpAddr]) -> Result<EtcdCluster, QuorumError> {
        Ok(self.inspect_cluster(own).await?)
    }

    pub(crate) async fn quorum_risk(&self, own: &[IpAddr]) -> Evidence {
        match self.cluster_status(own).await {
            Ok(cluster) => cluster.quorum_risk_if_rebooted(),
            Err(why) => Evidence::Unknown { why: why.to_string() },
        }
    }

    pub(crate) async fn transfer_leadership(
        &self,
        own: &[IpAddr],
    ) -> Result<EtcdLeadershipHandover, QuorumError> {
        let cluster = self.cluster_status(own).await?;
        let warning = cluster.quorum_pause_warning().map(|pause| pause.to_string());
        let Some((leader, successor)) = cluster.plan_leadership_transfer() else {
            return Ok(EtcdLeadershipHandover { new_leader: None, warning });
        };
        let transfer = timeout(
            LEADER_TRANSFER_TIMEOUT,
            request_leader_transfer(&self.pool, &cluster, leader, successor),
        )
        .await;
        transfer.map_err(|_| QuorumError::Timeout)??;
        Ok(EtcdLeadershipHandover { new_leader: Some(successor.display_name()), warning })
    }
}

/// Asks `leader` to transfer its leadership to `successor`, and waits until it has. Only the leader
/// accepts the request, so it is sent to a URL at which that member responds.
async fn request_leader_transfer(
    pool: &EtcdEndpointPool,
    cluster: &EtcdCluster,
    leader: &EtcdMember,
    successor: &EtcdMember,
) -> Result<(), QuorumError> {
    let endpoints = cluster.endpoints.iter().filter(|endpoint| endpoint.member_id == Ok(leader.id));
    let urls = endpoints.map(|endpoint| &endpoint.url).chain(&leader.client_urls);
    let mut why = "it advertises no client URL".to_owned();
    for url in urls {
        let is_leader = |status: &etcd_client::StatusResponse| {
            status.header().map_or(0, ResponseHeader::member_id) == leader.id
        };
        match fetch_raw_member_status(pool, url).await {
            Ok(status) if is_leader(&status) => {
                return send_move_leader_request(pool, url, leader.id, successor.id).await;
            }
            Ok(_) => why = format!("{url}: another member answers"),
            Err(failure) => why = failure.message,
        }
    }
    Err(QuorumError::LeaderUnreachable { leader: leader.display_name(), why })
}

async fn send_move_leader_request(
    pool: &EtcdEndpointPool,
    url: &str,
    from: u64,
    to: u64,
) -> Result<(), QuorumError> {
    let request = pool.call_member(url, LEADER_TRANSFER_TIMEOUT, |mut client| async move {
        client.move_leader(to).await
    });
    let refused = |failure: EtcdFailure| {
        if failure.is_etcd_error(PERMISSION_DENIED_ERROR_TEXT) {
            QuorumError::RootOnly { url: url.to_owned() }
        } else {
            failure.into()
        }
    };
    request.await.map_err(refused)?;
    // etcd responds as soon as it sees the new leader, so confirm that the change has lasted.
    while fetch_raw_member_status(pool, url).await?.leader() == from {
        sleep(LEADER_POLL_INTERVAL).await;
    }
    Ok(())
}
