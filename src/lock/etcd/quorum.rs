//! Protects etcd's quorum when a machine that hosts an etcd member reboots: assesses the risk, and
//! transfers leadership beforehand.

use std::{net::IpAddr, time::Duration};

use etcd_client::ResponseHeader;
use lockkeeper_core::{
    lock::quorum::{Aside, Cluster, Member, PlaceUnknown, Unhealthy},
    text::{self, Precision},
    workloads::health::Evidence,
};
use tokio::time::{sleep, timeout};

use super::{
    EtcdStore,
    client::Pool,
    failure::{DENIED, Failure},
    hear::status_of,
};
use crate::error::StoreError;

/// The timeout for moving etcd's leadership to another member. etcd itself allows one election
/// timeout.
const HAND_OVER: Duration = Duration::from_secs(10);
/// The interval between checks of whether etcd's leadership has moved.
const LOOK: Duration = Duration::from_millis(100);

/// Why the etcd cluster cannot be inspected, is unhealthy, or did not transfer its leadership.
#[derive(Debug, thiserror::Error)]
pub enum QuorumError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    PlaceUnknown(PlaceUnknown),
    #[error(transparent)]
    Unhealthy(Unhealthy),
    #[error("leadership of etcd did not move within {}", text::duration(HAND_OVER, Precision::Exact))]
    Timeout,
    #[error("cannot ask etcd member {leader} to transfer its leadership: {why}")]
    LeaderUnreachable { leader: String, why: String },
    #[error(
        "{url}: this release of etcd allows only the root user to transfer leadership; the other members will \
            elect a new leader when this machine goes down"
    )]
    RootOnly { url: String },
}

impl From<Failure> for QuorumError {
    fn from(failure: Failure) -> Self {
        Self::Store(failure.into())
    }
}

impl EtcdStore {
    pub(crate) async fn cluster(&self, own: &[IpAddr]) -> Result<Cluster, QuorumError> {
        Ok(self.members(own).await?)
    }

    pub(crate) async fn quorum_risk(&self, own: &[IpAddr]) -> Evidence {
        match self.cluster(own).await {
            Ok(cluster) => cluster.risk(),
            Err(why) => Evidence::Unknown { why: why.to_string() },
        }
    }

    pub(crate) async fn step_aside(&self, own: &[IpAddr]) -> Result<Aside, QuorumError> {
        let cluster = self.cluster(own).await?;
        let warning = cluster.pause().map(|pause| pause.to_string());
        let Some((leader, heir)) = cluster.successor() else {
            return Ok(Aside { handed_to: None, warning });
        };
        let handed = timeout(HAND_OVER, hand_over(&self.pool, &cluster, leader, heir)).await;
        handed.map_err(|_| QuorumError::Timeout)??;
        Ok(Aside { handed_to: Some(heir.title()), warning })
    }
}

/// Asks `leader` to transfer its leadership to `successor`, and waits until it has. Only the leader
/// accepts the request, so it is sent to a URL at which that member responds.
async fn hand_over(
    pool: &Pool,
    cluster: &Cluster,
    leader: &Member,
    heir: &Member,
) -> Result<(), QuorumError> {
    let endpoints = cluster.endpoints.iter().filter(|endpoint| endpoint.answer == Ok(leader.id));
    let urls = endpoints.map(|endpoint| &endpoint.url).chain(&leader.client_urls);
    let mut why = "it advertises no client URL".to_owned();
    for url in urls {
        let is_it = |status: &etcd_client::StatusResponse| {
            status.header().map_or(0, ResponseHeader::member_id) == leader.id
        };
        match status_of(pool, url).await {
            Ok(status) if is_it(&status) => {
                return move_leader(pool, url, leader.id, heir.id).await;
            }
            Ok(_) => why = format!("{url}: another member answers"),
            Err(failure) => why = failure.what,
        }
    }
    Err(QuorumError::LeaderUnreachable { leader: leader.title(), why })
}

async fn move_leader(pool: &Pool, url: &str, from: u64, to: u64) -> Result<(), QuorumError> {
    let asked = pool.at(url, HAND_OVER, |mut client| async move { client.move_leader(to).await });
    let refused = |failure: Failure| {
        if failure.says(DENIED) {
            QuorumError::RootOnly { url: url.to_owned() }
        } else {
            failure.into()
        }
    };
    asked.await.map_err(refused)?;
    // etcd responds as soon as it sees the new leader, so confirm that the change has lasted.
    while status_of(pool, url).await?.leader() == from {
        sleep(LOOK).await;
    }
    Ok(())
}
