//! Queries the status of individual etcd members, with or without permission to use the status API.
//!
//! Some etcd releases show a member's status only to the root user. A refusal still proves that the
//! member is running, and its health is then inferred from requests that any user may make.

use std::collections::BTreeMap;

use etcd_client::{Client, GetOptions, ResponseHeader, StatusResponse};
use futures_util::future::join_all;
use lockkeeper_core::lock::quorum::{Alarm, Leader, Status};

use super::{
    access::NeedsLeader,
    client::Pool,
    failure::{DENIED, Failure, LEARNER, NO_LEADER},
    place::DEADLINE,
};

/// The result of the status query for each member URL.
pub(super) type Answers = BTreeMap<String, Result<Heard, Failure>>;

/// The status that one etcd member reports about itself.
#[derive(Debug)]
pub(super) struct Heard {
    /// The cluster id and member id, or `None` if the member does not reveal them.
    pub(super) who: Option<(u64, u64)>,
    pub(super) status: Status,
    pub(super) alarms: Vec<Alarm>,
    /// The member served a linearizable read, which proves that the cluster has a quorum.
    pub(super) confirmed: bool,
}

/// Queries the etcd members at all `urls` concurrently, once per URL. `key` is any key that we are
/// allowed to read.
pub(super) async fn ask<'a>(
    pool: &Pool,
    urls: impl Iterator<Item = &'a str>,
    key: &str,
) -> Answers {
    let mut urls: Vec<&str> = urls.collect();
    urls.sort_unstable();
    urls.dedup();
    let asked =
        urls.into_iter().map(|url| async move { (url.to_owned(), hear(pool, url, key).await) });
    join_all(asked).await.into_iter().collect()
}

/// Queries the status of the etcd member at `url`. Fails if there is no response, or if the server
/// is not etcd.
async fn hear(pool: &Pool, url: &str, key: &str) -> Result<Heard, Failure> {
    match pool.unnamed(url, DEADLINE, NeedsLeader::No, status).await {
        Ok(said) => return Ok(Heard::of(&said)),
        Err(failure) if !failure.answered => return Err(failure),
        Err(_) => {}
    }
    // Logging in needs a quorum, so first try a request that does not.
    if let Err(cut_off) = pool.unnamed(url, DEADLINE, NeedsLeader::Yes, status).await
        && cut_off.says(NO_LEADER)
    {
        return Ok(Heard::little(Leader::None, None));
    }
    if pool.has_user()
        && let Ok(said) = pool.named(url, DEADLINE, status).await
    {
        return Ok(Heard::of(&said));
    }
    Ok(match pool.named(url, DEADLINE, |client| read(client, key)).await {
        Ok(header) => Heard::reading(header.as_ref()),
        // etcd denies access to a key only after a quorum has confirmed the permissions.
        Err(denied) if denied.says(DENIED) => Heard::reading(None),
        Err(learner) if learner.says(LEARNER) => Heard::little(Leader::Hidden, None),
        Err(failure) => Heard::little(Leader::Hidden, Some(failure.what)),
    })
}

/// Returns whether the etcd member at `url` can serve a linearizable read, which needs a quorum.
pub(super) async fn is_confirmed(pool: &Pool, url: &str, key: &str) -> bool {
    match pool.at(url, DEADLINE, |client| read(client, key)).await {
        Ok(_) => true,
        Err(failure) => failure.says(DENIED),
    }
}

/// Returns the raw status response of the etcd member at `url`.
pub(super) async fn status_of(pool: &Pool, url: &str) -> Result<StatusResponse, Failure> {
    pool.at(url, DEADLINE, status).await
}

async fn status(mut client: Client) -> Result<StatusResponse, etcd_client::Error> {
    client.status().await
}

/// Makes a read that succeeds only if etcd has a quorum, and returns the response header.
async fn read(mut client: Client, key: &str) -> Result<Option<ResponseHeader>, etcd_client::Error> {
    let mut answer = client.get(key, Some(GetOptions::new().with_count_only())).await?;
    Ok(answer.take_header())
}

impl Heard {
    fn of(said: &StatusResponse) -> Self {
        let bytes = |count: i64| u64::try_from(count).unwrap_or(0);
        let leader = match said.leader() {
            0 => Leader::None,
            id => Leader::Member(id),
        };
        let other = |error: &&String| alarm(error).is_none() && leader != Leader::None;
        let status = Status {
            version: said.version().to_owned(),
            leader,
            raft_index: Some(said.raft_index()),
            db_size: bytes(said.db_size()),
            db_in_use: bytes(said.raft_used_db_size()),
            db_quota: Some(bytes(said.db_size_quota())).filter(|quota| *quota > 0),
            errors: said.errors().iter().filter(other).cloned().collect(),
        };
        let alarms = said.errors().iter().filter_map(|error| alarm(error)).collect();
        Self { who: said.header().map(ids), status, alarms, confirmed: false }
    }

    /// Builds a member report from a linearizable read, which shows only that there is a leader and
    /// which member responded.
    fn reading(header: Option<&ResponseHeader>) -> Self {
        Self { who: header.map(ids), confirmed: true, ..Self::little(Leader::Hidden, None) }
    }

    /// Builds the report of a member that is running but reveals no status details.
    fn little(leader: Leader, error: Option<String>) -> Self {
        let status = Status {
            version: String::new(),
            leader,
            raft_index: None,
            db_size: 0,
            db_in_use: 0,
            db_quota: None,
            errors: error.into_iter().collect(),
        };
        Self { who: None, status, alarms: Vec::new(), confirmed: false }
    }
}

fn ids(header: &ResponseHeader) -> (u64, u64) {
    (header.cluster_id(), header.member_id())
}

/// Parses a status error such as `memberID:123 alarm:NOSPACE`. Unlike the alarm API, the status
/// works without a quorum.
fn alarm(error: &str) -> Option<Alarm> {
    let mut words = error.split_whitespace();
    let member = words.next()?.strip_prefix("memberID:")?.parse().ok()?;
    let word = words.next()?.strip_prefix("alarm:")?.to_owned();
    Some(Alarm { member, word })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarms_are_read_out_of_a_members_complaints() {
        let read = alarm("memberID:10501334649042878790 alarm:NOSPACE ");
        let expected = Alarm { member: 10_501_334_649_042_878_790, word: "NOSPACE".to_owned() };
        assert_eq!(read, Some(expected));
        for other in ["etcdserver: no leader", "memberID:x alarm:NOSPACE", "memberID:1", ""] {
            assert_eq!(alarm(other), None, "{other}");
        }
    }
}
