//! Queries the status of individual etcd members, with or without permission to use the status API.
//!
//! Some etcd releases show a member's status only to the root user. A refusal still proves that the
//! member is running, and its health is then inferred from requests that any user may make.

use std::collections::BTreeMap;

use etcd_client::{Client, GetOptions, ResponseHeader, StatusResponse};
use futures_util::future::join_all;
use lockkeeper_fleet::quorum::{EtcdAlarm, EtcdMemberStatus, RaftLeader};

use super::{
    client::{EtcdEndpointPool, MemberAccess},
    failure::{
        EtcdFailure, LEARNER_UNSUPPORTED_ERROR_TEXT, NO_LEADER_ERROR_TEXT,
        PERMISSION_DENIED_ERROR_TEXT,
    },
    location::MEMBER_QUERY_TIMEOUT,
};

/// The result of the status query for each member URL.
pub(super) type StatusByUrl = BTreeMap<String, Result<MemberStatusReport, EtcdFailure>>;

/// The status that one etcd member reports about itself.
#[derive(Debug)]
pub(super) struct MemberStatusReport {
    /// The cluster id and member id, or `None` if the member does not reveal them.
    pub(super) ids: Option<(u64, u64)>,
    pub(super) status: EtcdMemberStatus,
    pub(super) alarms: Vec<EtcdAlarm>,
    /// The member served a linearizable read, which proves that the cluster has a quorum.
    pub(super) quorum_confirmed: bool,
}

/// Queries the etcd members at all `urls` concurrently, once per URL. `key` is any key that we are
/// allowed to read.
pub(super) async fn query_member_statuses<'a>(
    pool: &EtcdEndpointPool,
    urls: impl Iterator<Item = &'a str>,
    key: &str,
) -> StatusByUrl {
    let mut urls: Vec<&str> = urls.collect();
    urls.sort_unstable();
    urls.dedup();
    let queries = urls
        .into_iter()
        .map(|url| async move { (url.to_owned(), query_member_status(pool, url, key).await) });
    join_all(queries).await.into_iter().collect()
}

/// Queries the status of the etcd member at `url`. Fails if there is no response, or if the server
/// is not etcd.
async fn query_member_status(
    pool: &EtcdEndpointPool,
    url: &str,
    key: &str,
) -> Result<MemberStatusReport, EtcdFailure> {
    let ask =
        |access| pool.call_member_as(access, url, MEMBER_QUERY_TIMEOUT, send_member_status_request);
    match ask(MemberAccess::Anonymous).await {
        Ok(response) => return Ok(MemberStatusReport::from_status(&response)),
        Err(failure) if !failure.from_etcd => return Err(failure),
        Err(_) => {}
    }
    // Logging in needs a quorum, so first try a request that does not.
    if let Err(cut_off) = ask(MemberAccess::AnonymousWithLeader).await
        && cut_off.is_etcd_error(NO_LEADER_ERROR_TEXT)
    {
        return Ok(MemberStatusReport::without_details(RaftLeader::None, None));
    }
    if pool.has_user()
        && let Ok(response) = ask(MemberAccess::User).await
    {
        return Ok(MemberStatusReport::from_status(&response));
    }
    let read = |client| linearizable_read(client, key);
    Ok(match pool.call_member_as(MemberAccess::User, url, MEMBER_QUERY_TIMEOUT, read).await {
        Ok(header) => MemberStatusReport::from_linearizable_read(header.as_ref()),
        // etcd denies access to a key only after a quorum has confirmed the permissions.
        Err(denied) if denied.is_etcd_error(PERMISSION_DENIED_ERROR_TEXT) => {
            MemberStatusReport::from_linearizable_read(None)
        }
        Err(learner) if learner.is_etcd_error(LEARNER_UNSUPPORTED_ERROR_TEXT) => {
            MemberStatusReport::without_details(RaftLeader::Hidden, None)
        }
        Err(failure) => {
            MemberStatusReport::without_details(RaftLeader::Hidden, Some(failure.message))
        }
    })
}

/// Returns whether the etcd member at `url` can serve a linearizable read, which needs a quorum.
pub(super) async fn confirms_quorum(pool: &EtcdEndpointPool, url: &str, key: &str) -> bool {
    match pool.call_member(url, MEMBER_QUERY_TIMEOUT, |client| linearizable_read(client, key)).await
    {
        Ok(_) => true,
        Err(failure) => failure.is_etcd_error(PERMISSION_DENIED_ERROR_TEXT),
    }
}

/// Returns the raw status response of the etcd member at `url`.
pub(super) async fn fetch_raw_member_status(
    pool: &EtcdEndpointPool,
    url: &str,
) -> Result<StatusResponse, EtcdFailure> {
    pool.call_member(url, MEMBER_QUERY_TIMEOUT, send_member_status_request).await
}

async fn send_member_status_request(
    mut client: Client,
) -> Result<StatusResponse, etcd_client::Error> {
    client.status().await
}

/// Makes a read that succeeds only if etcd has a quorum, and returns the response header.
async fn linearizable_read(
    mut client: Client,
    key: &str,
) -> Result<Option<ResponseHeader>, etcd_client::Error> {
    let mut response = client.get(key, Some(GetOptions::new().with_count_only())).await?;
    Ok(response.take_header())
}

impl MemberStatusReport {
    pub(super) fn from_status(response: &StatusResponse) -> Self {
        let bytes = |count: i64| u64::try_from(count).unwrap_or(0);
        let leader = match response.leader() {
            0 => RaftLeader::None,
            id => RaftLeader::Member(id),
        };
        let other = |error: &&String| parse_alarm(error).is_none() && leader != RaftLeader::None;
        let status = EtcdMemberStatus {
            version: response.version().to_owned(),
            leader,
            raft_index: Some(response.raft_index()),
            db_size: bytes(response.db_size()),
            db_in_use: bytes(response.raft_used_db_size()),
            db_quota: Some(bytes(response.db_size_quota())).filter(|quota| *quota > 0),
            errors: response.errors().iter().filter(other).cloned().collect(),
        };
        let alarms = response.errors().iter().filter_map(|error| parse_alarm(error)).collect();
        Self {
            ids: response.header().map(cluster_and_member_id),
            status,
            alarms,
            quorum_confirmed: false,
        }
    }

    /// Builds a member report from a linearizable read, which shows only that there is a leader and
    /// which member responded.
    fn from_linearizable_read(header: Option<&ResponseHeader>) -> Self {
        Self {
            ids: header.map(cluster_and_member_id),
            quorum_confirmed: true,
            ..Self::without_details(RaftLeader::Hidden, None)
        }
    }

    /// Builds the report of a member that is running but reveals no status details.
    fn without_details(leader: RaftLeader, error: Option<String>) -> Self {
        let status = EtcdMemberStatus {
            version: String::new(),
            leader,
            raft_index: None,
            db_size: 0,
            db_in_use: 0,
            db_quota: None,
            errors: error.into_iter().collect(),
        };
        Self { ids: None, status, alarms: Vec::new(), quorum_confirmed: false }
    }
}

fn cluster_and_member_id(header: &ResponseHeader) -> (u64, u64) {
    (header.cluster_id(), header.member_id())
}

/// Parses a status error such as `memberID:123 alarm:NOSPACE`. Unlike the alarm API, the status
/// works without a quorum.
fn parse_alarm(error: &str) -> Option<EtcdAlarm> {
    let mut words = error.split_whitespace();
    let member = words.next()?.strip_prefix("memberID:")?.parse().ok()?;
    let word = words.next()?.strip_prefix("alarm:")?.to_owned();
    Some(EtcdAlarm { member, kind: word })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarms_are_parsed_from_status_errors() {
        let read = parse_alarm("memberID:10501334649042878790 alarm:NOSPACE ");
        let expected = EtcdAlarm { member: 10_501_334_649_042_878_790, kind: "NOSPACE".to_owned() };
        assert_eq!(read, Some(expected));
        for other in ["etcdserver: no leader", "memberID:x alarm:NOSPACE", "memberID:1", ""] {
            assert_eq!(parse_alarm(other), None, "{other}");
        }
    }
}
