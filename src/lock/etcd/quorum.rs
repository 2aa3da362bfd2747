//! What etcd's own quorum asks of a machine that carries one of its members.

use std::{net::IpAddr, time::Duration};

use etcd_client::ResponseHeader;
use lockkeeper_core::{
    lock::quorum::{Aside, Cluster, Member, PlaceUnknown, Unhealthy},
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

/// A hand-over of leadership takes this long at most; etcd itself gives it an election's time.
const HAND_OVER: Duration = Duration::from_secs(10);
/// Between two looks whether leadership has moved.
const LOOK: Duration = Duration::from_millis(100);

/// Why etcd's members cannot be inspected, are not healthy, or did not move their leadership.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum QuorumError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    PlaceUnknown(PlaceUnknown),
    #[error(transparent)]
    Unhealthy(Unhealthy),
    #[error("leadership of etcd did not move within {HAND_OVER:?}")]
    Timeout,
    #[error("etcd member {leader} cannot be asked to hand over: {why}")]
    LeaderUnreachable { leader: String, why: String },
    #[error(
        "{url}: this release of etcd lets only its root ask for that; the others elect one of them when \
         this machine is gone"
    )]
    RootOnly { url: String },
}

impl From<Failure> for QuorumError {
    fn from(failure: Failure) -> Self {
        Self::Store(failure.into())
    }
}

impl EtcdStore {
    /// See [`crate::SlotStore::cluster`].
    pub(crate) async fn cluster(&self, own: &[IpAddr]) -> Result<Cluster, QuorumError> {
        Ok(self.members(own).await?)
    }

    /// See [`crate::SlotStore::quorum_risk`].
    pub(crate) async fn quorum_risk(&self, own: &[IpAddr]) -> Evidence {
        match self.cluster(own).await {
            Ok(cluster) => cluster.risk(),
            Err(why) => Evidence::Unknown { why: why.to_string() },
        }
    }

    /// See [`crate::SlotStore::step_aside`].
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

/// Has `leader` hand its leadership to `heir`, and waits until it has. Only the leader takes such a
/// request, so it goes to where that very member answers.
async fn hand_over(
    pool: &Pool,
    cluster: &Cluster,
    leader: &Member,
    heir: &Member,
) -> Result<(), QuorumError> {
    let endpoints = cluster.endpoints.iter().filter(|endpoint| endpoint.answer == Ok(leader.id));
    let urls = endpoints.map(|endpoint| &endpoint.url).chain(&leader.client_urls);
    let mut why = "it has no address for clients".to_owned();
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
    // etcd answers once it sees the other lead; what counts is that it stays so.
    while status_of(pool, url).await?.leader() == from {
        sleep(LOOK).await;
    }
    Ok(())
}
