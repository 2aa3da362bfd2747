//! Wraps `etcd_client` with a deadline for every call and failover to other endpoints.
//!
//! The library balances over all endpoints without failing over, connects lazily and never times
//! out. This module therefore keeps one client per endpoint, created on first use.

use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use etcd_client::{
    Client, Error, GetOptions, GetResponse, KeyValue, MemberListResponse, ResponseHeader, Txn,
    TxnResponse,
};
use tokio::time::{Instant, timeout_at};

use super::access::{Access, NeedsLeader};
use super::failure::{Failure, Kind, is_broken, is_without_users};

/// Whether an etcd call may be repeated at another endpoint when its outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Call {
    /// The call is safe to repeat at the next endpoint.
    Read,
    /// The call may have taken effect, so the caller must read the state before retrying.
    Write,
}

impl Call {
    fn may_go_on(self, failure: Kind) -> bool {
        match failure {
            Kind::NotSent | Kind::NotEtcd | Kind::Untrusted => true,
            Kind::Unknown => self == Self::Read,
            Kind::Ours | Kind::Denied | Kind::Stranger | Kind::LeaseGone => false,
        }
    }
}

/// One etcd client per configured endpoint. Clones share the clients.
#[derive(Clone)]
pub(super) struct Pool {
    access: Arc<Access>,
    members: Arc<[Member]>,
    /// The index of the endpoint to try first, normally the last one that responded.
    preferred: Arc<AtomicUsize>,
}

struct Member {
    url: String,
    leader: NeedsLeader,
    client: Mutex<Option<Client>>,
}

impl std::fmt::Debug for Pool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let urls: Vec<_> = self.members.iter().map(|m| &m.url).collect();
        f.debug_struct("EndpointPool").field("urls", &urls).finish_non_exhaustive()
    }
}

impl Pool {
    pub(super) fn new(access: &Access) -> Self {
        Self {
            access: Arc::new(access.clone()),
            members: access
                .endpoints
                .iter()
                .map(|url| Member::new(url, NeedsLeader::Yes))
                .collect(),
            preferred: Arc::default(),
        }
    }

    pub(super) async fn txn(&self, call: Call, txn: Txn) -> Result<TxnResponse, Failure> {
        self.call(call, |mut client| {
            let txn = txn.clone();
            async move { client.txn(txn).await }
        })
        .await
    }

    pub(super) async fn get(&self, key: &str, how: GetOptions) -> Result<GetResponse, Failure> {
        self.call(Call::Read, |mut client| {
            let how = how.clone();
            async move { client.get(key, Some(how)).await }
        })
        .await
    }

    /// Returns a consistent snapshot of all keys that start with `prefix`, in key order. Reads
    /// `page_size` keys per request, because a response is limited to 4 MiB.
    pub(super) async fn all(
        &self,
        prefix: &str,
        page: i64,
        how: GetOptions,
    ) -> Result<Vec<KeyValue>, Failure> {
        let mut found = Vec::new();
        self.each(prefix, page, how, |kv| found.push(kv)).await?;
        Ok(found)
    }

    /// Calls `visit` for each key that starts with `prefix`, keeping only one page in memory.
    pub(super) async fn each(
        &self,
        prefix: &str,
        page: i64,
        how: GetOptions,
        mut visit: impl FnMut(KeyValue),
    ) -> Result<(), Failure> {
        let (mut from, end, mut revision) = (prefix.as_bytes().to_vec(), after(prefix), 0);
        loop {
            let how = how.clone().with_range(end.clone()).with_limit(page).with_revision(revision);
            let mut answer = self
                .call(Call::Read, |mut client| {
                    let (from, how) = (from.clone(), how.clone());
                    async move { client.get(from, Some(how)).await }
                })
                .await?;
            revision = answer.header().map_or(0, ResponseHeader::revision);
            let next = answer
                .kvs()
                .last()
                .filter(|_| answer.more())
                .map(|last| [last.key(), b"\0"].concat());
            answer.take_kvs().into_iter().for_each(&mut visit);
            let Some(next) = next else { return Ok(()) };
            from = next;
        }
    }

    /// Grants a new lease. Safe to repeat at another endpoint, because a lease whose response is
    /// lost simply expires.
    pub(super) async fn grant(&self, ttl: Duration) -> Result<i64, Failure> {
        let secs = i64::try_from(ttl.as_millis().div_ceil(1000)).unwrap_or(i64::MAX).max(1);
        let granted =
            self.call(Call::Read, |mut client| async move { client.lease_grant(secs, None).await });
        Ok(granted.await?.id())
    }

    /// Revokes a lease, which deletes its keys and makes later writes under it fail. Idempotent, so
    /// it is safe to repeat at another endpoint.
    pub(super) async fn revoke(&self, lease: i64) -> Result<(), Failure> {
        let revoked = self.call(Call::Read, |mut client| async move {
            client.lease_revoke(lease).await.map(|_| ())
        });
        match revoked.await {
            Err(Failure { kind: Kind::LeaseGone, .. }) => Ok(()),
            done => done,
        }
    }

    /// Renews a lease once. Opening a stream per renewal is cheap at this rate, and avoids having
    /// to supervise a long-lived stream.
    pub(super) async fn keep_alive(&self, lease: i64) -> Result<(), Failure> {
        self.call(Call::Read, |mut client| async move {
            client.lease_keep_alive(lease).await.map(|_| ())
        })
        .await
    }

    pub(super) async fn members(&self) -> Result<MemberListResponse, Failure> {
        self.call(Call::Read, |mut client| async move { client.member_list().await }).await
    }

    /// Returns the timeout for each attempt at one endpoint.
    pub(super) fn timeout(&self) -> Duration {
        self.access.timeout
    }

    /// Returns the endpoint URLs in their configured order.
    pub(super) fn endpoints(&self) -> impl Iterator<Item = &str> {
        self.members.iter().map(|member| member.url.as_str())
    }

    /// Calls `op` over a new connection to the etcd member at `url`, which need not be a configured
    /// endpoint or have a leader. Logs in only if the anonymous call is refused, because a login
    /// needs a quorum, which may be missing.
    pub(super) async fn at<T, F, Fut>(
        &self,
        url: &str,
        deadline: Duration,
        op: F,
    ) -> Result<T, Failure>
    where
        F: Fn(Client) -> Fut,
        Fut: Future<Output = Result<T, Error>>,
    {
        match self.unnamed(url, deadline, NeedsLeader::No, &op).await {
            Err(failure)
                if self.has_user() && matches!(failure.kind, Kind::Denied | Kind::Stranger) =>
            {
                self.named(url, deadline, &op).await
            }
            outcome => outcome,
        }
    }

    /// Calls `op` on the etcd member at `url` without logging in.
    pub(super) async fn unnamed<T, F, Fut>(
        &self,
        url: &str,
        deadline: Duration,
        leader: NeedsLeader,
        op: F,
    ) -> Result<T, Failure>
    where
        F: Fn(Client) -> Fut,
        Fut: Future<Output = Result<T, Error>>,
    {
        let access = Access { timeout: deadline, ..self.access.anonymous() };
        Box::pin(Member::new(url, leader).attempt(&access, Call::Read, &op)).await
    }

    /// Calls `op` on the etcd member at `url`, logged in as the configured user if there is one.
    pub(super) async fn named<T, F, Fut>(
        &self,
        url: &str,
        deadline: Duration,
        op: F,
    ) -> Result<T, Failure>
    where
        F: Fn(Client) -> Fut,
        Fut: Future<Output = Result<T, Error>>,
    {
        let access = Access { timeout: deadline, ..(*self.access).clone() };
        Box::pin(Member::new(url, NeedsLeader::No).attempt(&access, Call::Read, &op)).await
    }

    /// Returns whether an etcd user is configured explicitly, rather than through a certificate.
    pub(super) fn has_user(&self) -> bool {
        self.access.user.is_some()
    }

    /// Calls `op` at the preferred endpoint, and fails over to the others if that is safe for this
    /// kind of call.
    pub(super) async fn call<T, F, Fut>(&self, call: Call, op: F) -> Result<T, Failure>
    where
        F: Fn(Client) -> Fut,
        Fut: Future<Output = Result<T, Error>>,
    {
        if self.members.is_empty() {
            return Err(Failure::new(Kind::Denied, "etcd", "no endpoints are configured"));
        }
        let first = self.preferred.load(Ordering::Relaxed);
        let mut failures = Vec::new();
        for step in 0..self.members.len() {
            let index = (first + step) % self.members.len();
            match Box::pin(self.members[index].attempt(&self.access, call, &op)).await {
                Ok(answer) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return Ok(answer);
                }
                Err(failure) => {
                    let kind = failure.kind;
                    failures.push(failure);
                    if !call.may_go_on(kind) {
                        return Err(self.give_up(index, kind, &failures));
                    }
                }
            }
        }
        Err(Failure::all(&failures))
    }

    /// Makes the next endpoint the preferred one, because the current one has stopped responding.
    pub(super) fn pass_over(&self) {
        let next = self.preferred.load(Ordering::Relaxed) + 1;
        self.preferred.store(next % self.members.len().max(1), Ordering::Relaxed);
    }

    /// Builds the error for a call that cannot fail over from endpoint `index`. After an unknown
    /// outcome, the next call starts at the following endpoint.
    fn give_up(&self, index: usize, kind: Kind, failures: &[Failure]) -> Failure {
        let next = if kind == Kind::Unknown { index + 1 } else { index };
        self.preferred.store(next % self.members.len(), Ordering::Relaxed);
        Failure { kind, ..Failure::all(failures) }
    }
}

impl Member {
    fn new(url: &str, leader: NeedsLeader) -> Self {
        Self { url: url.to_owned(), leader, client: Mutex::new(None) }
    }

    /// Makes one call to this endpoint, reusing the cached connection if there is one. Retries on a
    /// new connection if the cached one is at fault (an expired auth token, a renewed certificate).
    async fn attempt<T, F, Fut>(&self, access: &Access, call: Call, op: &F) -> Result<T, Failure>
    where
        F: Fn(Client) -> Fut,
        Fut: Future<Output = Result<T, Error>>,
    {
        let until = Instant::now() + access.timeout;
        if let Some(client) = self.kept() {
            match self.ask(access, until, op(client)).await {
                Err(failure) if failure.kind.is_of_connection() => {
                    tracing::debug!(why = failure.what, "reconnecting to etcd");
                }
                outcome => return outcome,
            }
        }
        let outcome = match self.connect(access, until).await {
            Ok(client) => self.ask(access, until, op(client)).await,
            Err(failure) => Err(failure),
        };
        match outcome {
            Err(failure) if failure.closed && call.may_go_on(failure.kind) => {
                Err(match access.diagnose(&self.url).await {
                    Some(why) => Failure::new(Kind::Untrusted, &self.url, &why.to_string()),
                    None => failure,
                })
            }
            outcome => outcome,
        }
    }

    async fn ask<T>(
        &self,
        access: &Access,
        until: Instant,
        answer: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Failure> {
        match timeout_at(until, answer).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(error)) => {
                let failure = Failure::of(&self.url, &error);
                if is_broken(&error) || failure.kind.is_of_connection() {
                    self.keep(None);
                }
                Err(failure)
            }
            Err(_late) => {
                // The connection may be dead, so reconnect for the next call.
                self.keep(None);
                Err(Failure::late(&self.url, access.timeout))
            }
        }
    }

    /// Creates and caches a client for this endpoint, and logs in if a user is configured. Any
    /// failure here means that the actual request was not sent.
    async fn connect(&self, access: &Access, until: Instant) -> Result<Client, Failure> {
        let client = match timeout_at(until, connect(&self.url, self.leader, access)).await {
            Ok(client) => client?,
            Err(_late) => {
                let late = Failure::late(&self.url, access.timeout);
                return Err(Failure { kind: Kind::NotSent, ..late });
            }
        };
        self.keep(Some(client.clone()));
        Ok(client)
    }

    fn kept(&self) -> Option<Client> {
        self.client.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn keep(&self, client: Option<Client>) {
        *self.client.lock().unwrap_or_else(PoisonError::into_inner) = client;
    }
}

/// Returns the exclusive end of the key range that starts with `prefix`. Our prefixes end in an
/// ASCII character, so the increment cannot overflow.
fn after(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end
}

/// Creates a client for one endpoint. The client connects lazily unless it has to log in.
async fn connect(url: &str, leader: NeedsLeader, access: &Access) -> Result<Client, Failure> {
    let refused = match Client::connect([url], Some(access.options(url, leader)?)).await {
        Ok(client) => return Ok(client),
        Err(error) => error,
    };
    if is_without_users(&refused) {
        // Users are often created before authentication is enabled. Once it is, etcd rejects the
        // anonymous connection and we reconnect with credentials.
        tracing::debug!(url, "etcd has authentication disabled: continuing without logging in");
        return Box::pin(connect(url, leader, &access.anonymous())).await;
    }
    let failure = Failure::of(url, &refused);
    let kind = if failure.kind == Kind::Unknown { Kind::NotSent } else { failure.kind };
    Err(Failure { kind, ..failure })
}
