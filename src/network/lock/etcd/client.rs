//! Wraps `etcd_client` with a deadline for every call and failover to other endpoints.
//!
//! The library balances over all endpoints without failing over, connects lazily and never times
//! out. This module therefore keeps one client per endpoint, created on first use.

use std::{
    future::Future,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use etcd_client::{
    Client, Compare, Error, GetOptions, GetResponse, KeyValue, MemberListResponse, ResponseHeader,
    Txn, TxnOp, TxnResponse,
};
use tokio::time::{Instant, timeout_at};

use super::{
    access::{EtcdConnectionSettings, EtcdLeaderRequirement},
    failure::{EtcdFailure, EtcdFailureKind, is_auth_disabled, is_connection_broken},
    txn::{key_absent_guard, leased_put},
};

const KEYS_BETWEEN_YIELDS: usize = 25;

/// Whether an etcd call may be repeated at another endpoint when its outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EtcdCallRetrySafety {
    /// The call is safe to repeat at the next endpoint.
    Read,
    /// The call may have taken effect, so the caller must read the state before retrying.
    Write,
}

impl EtcdCallRetrySafety {
    fn may_fail_over(self, failure: EtcdFailureKind) -> bool {
        match failure {
            EtcdFailureKind::NotSent | EtcdFailureKind::NotEtcd | EtcdFailureKind::TlsRejected => {
                true
            }
            EtcdFailureKind::OutcomeUnknown => self == Self::Read,
            EtcdFailureKind::Misconfigured
            | EtcdFailureKind::Denied
            | EtcdFailureKind::Unauthorized
            | EtcdFailureKind::LeaseGone => false,
        }
    }
}

/// How to connect for a single call to one etcd member.
#[derive(Clone, Copy)]
pub(super) enum MemberAccess {
    Anonymous,
    /// A member without a leader refuses the call.
    AnonymousWithLeader,
    /// Logs in as the configured user, if there is one.
    User,
}

/// One etcd client per configured endpoint. Clones share the clients.
#[derive(Clone)]
pub(super) struct EtcdEndpointPool {
    access: Arc<EtcdConnectionSettings>,
    members: Arc<[EndpointClient]>,
    /// The index of the endpoint to try first, normally the last one that responded.
    preferred: Arc<AtomicUsize>,
}

struct EndpointClient {
    url: String,
    needs_leader: EtcdLeaderRequirement,
    client: Mutex<Option<Client>>,
}

impl std::fmt::Debug for EtcdEndpointPool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let urls: Vec<_> = self.members.iter().map(|m| &m.url).collect();
        f.debug_struct("EndpointPool").field("urls", &urls).finish_non_exhaustive()
    }
}

impl EtcdEndpointPool {
    pub(super) fn new(access: &EtcdConnectionSettings) -> Self {
        Self {
            access: Arc::new(access.clone()),
            members: access
                .endpoints
                .iter()
                .map(|url| EndpointClient::new(url, EtcdLeaderRequirement::Yes))
                .collect(),
            preferred: Arc::default(),
        }
    }

    pub(super) async fn txn(
        &self,
        call: EtcdCallRetrySafety,
        txn: Txn,
    ) -> Result<TxnResponse, EtcdFailure> {
        self.call_with_failover(call, |mut client| {
            let txn = txn.clone();
            async move { client.txn(txn).await }
        })
        .await
    }

    /// Runs `ops`, which only read, at one revision.
    pub(super) async fn read(
        &self,
        ops: impl Into<Vec<TxnOp>>,
    ) -> Result<TxnResponse, EtcdFailure> {
        self.txn(EtcdCallRetrySafety::Read, Txn::new().and_then(ops)).await
    }

    pub(super) async fn write(
        &self,
        ops: impl Into<Vec<TxnOp>>,
    ) -> Result<TxnResponse, EtcdFailure> {
        self.txn(EtcdCallRetrySafety::Write, Txn::new().and_then(ops)).await
    }

    /// Runs `ops` if all `guards` hold.
    pub(super) async fn write_if(
        &self,
        guards: impl Into<Vec<Compare>>,
        ops: impl Into<Vec<TxnOp>>,
    ) -> Result<TxnResponse, EtcdFailure> {
        self.txn(EtcdCallRetrySafety::Write, Txn::new().when(guards).and_then(ops)).await
    }

    /// Creates `key` under a new lease, and returns that lease. Returns `None` if the key exists.
    pub(super) async fn claim_key(
        &self,
        key: &str,
        value: &str,
        ttl: Duration,
    ) -> Result<Option<i64>, EtcdFailure> {
        let lease = self.grant_lease(ttl).await?;
        let response =
            self.write_if([key_absent_guard(key)], [leased_put(key, value, lease)]).await?;
        Ok(response.succeeded().then_some(lease))
    }

    pub(super) async fn has_key(&self, key: &str) -> Result<bool, EtcdFailure> {
        Ok(self.get_key_range(key, GetOptions::new().with_count_only()).await?.count() > 0)
    }

    pub(super) async fn get_key_range(
        &self,
        key: impl AsRef<[u8]>,
        options: GetOptions,
    ) -> Result<GetResponse, EtcdFailure> {
        let key = key.as_ref();
        self.call_with_failover(EtcdCallRetrySafety::Read, |mut client| {
            let options = options.clone();
            async move { client.get(key, Some(options)).await }
        })
        .await
    }

    /// Returns a consistent snapshot of all keys that start with `prefix`, in key order. Reads
    /// `page_size` keys per request, because a response is limited to 4 MiB.
    pub(super) async fn get_prefix(
        &self,
        prefix: &str,
        page_size: i64,
        options: GetOptions,
    ) -> Result<Vec<KeyValue>, EtcdFailure> {
        let mut found = Vec::new();
        self.for_each_in_prefix(prefix, page_size, options, |kv| found.push(kv)).await?;
        Ok(found)
    }

    /// Calls `visit` for each key that starts with `prefix`. etcd prepares the next page meanwhile.
    pub(super) async fn for_each_in_prefix(
        &self,
        prefix: &str,
        page_size: i64,
        options: GetOptions,
        mut visit: impl FnMut(KeyValue),
    ) -> Result<(), EtcdFailure> {
        let options = options.with_range(prefix_range_end(prefix)).with_limit(page_size);
        let read_page = |from: Vec<u8>, revision| {
            Box::pin(self.get_key_range(from, options.clone().with_revision(revision)))
        };
        let mut response = read_page(prefix.as_bytes().to_vec(), 0).await?;
        let revision = response.header().map_or(0, ResponseHeader::revision);
        loop {
            let page = response.take_kvs();
            let Some(last) = page.last().filter(|_| response.more()) else {
                page.into_iter().for_each(visit);
                return Ok(());
            };
            let next = read_page([last.key(), b"\0"].concat(), revision);
            let visit_page = async {
                for (number, kv) in page.into_iter().enumerate() {
                    // The connection's tasks share this thread, and must send the next request.
                    if number % KEYS_BETWEEN_YIELDS == 0 {
                        tokio::task::yield_now().await;
                    }
                    visit(kv);
                }
            };
            response = tokio::join!(next, visit_page).0?;
        }
    }

    /// Grants a new lease. Safe to repeat at another endpoint, because a lease whose response is
    /// lost simply expires.
    pub(super) async fn grant_lease(&self, ttl: Duration) -> Result<i64, EtcdFailure> {
        let secs = i64::try_from(ttl.as_millis().div_ceil(1000)).unwrap_or(i64::MAX).max(1);
        let granted = self.call_with_failover(EtcdCallRetrySafety::Read, |mut client| async move {
            client.lease_grant(secs, None).await
        });
        Ok(granted.await?.id())
    }

    /// Revokes a lease, which deletes its keys and makes later writes under it fail. Idempotent, so
    /// it is safe to repeat at another endpoint.
    pub(super) async fn revoke_lease(&self, lease: i64) -> Result<(), EtcdFailure> {
        let revoked = self.call_with_failover(EtcdCallRetrySafety::Read, |mut client| async move {
            client.lease_revoke(lease).await.map(|_| ())
        });
        match revoked.await {
            Err(EtcdFailure { kind: EtcdFailureKind::LeaseGone, .. }) => Ok(()),
            done => done,
        }
    }

    /// Renews a lease once. Opening a stream per renewal is cheap at this rate, and avoids having
    /// to supervise a long-lived stream.
    pub(super) async fn renew_lease(&self, lease: i64) -> Result<(), EtcdFailure> {
        self.call_with_failover(EtcdCallRetrySafety::Read, |mut client| async move {
            client.lease_keep_alive(lease).await.map(|_| ())
        })
        .await
    }

    pub(super) async fn member_list(&self) -> Result<MemberListResponse, EtcdFailure> {
        self.call_with_failover(EtcdCallRetrySafety::Read, |mut client| async move {
            client.member_list().await
        })
        .await
    }

    /// Returns the timeout for each attempt at one endpoint.
    pub(super) fn timeout_per_attempt(&self) -> Duration {
        self.access.timeout
    }

    /// Returns the endpoint URLs in their configured order.
    pub(super) fn endpoints(&self) -> impl Iterator<Item = &str> {
        self.members.iter().map(|member| member.url.as_str())
    }

    /// Calls `op` over a new connection to the etcd member at `url`, which need not be a configured
    /// endpoint or have a leader. Logs in only if the anonymous call is refused, because a login
    /// needs a quorum, which may be missing.
    pub(super) async fn call_member<T, F, Fut>(
        &self,
        url: &str,
        deadline: Duration,
        op: F,
    ) -> Result<T, EtcdFailure>
    where
        F: Fn(Client) -> Fut,
        Fut: Future<Output = Result<T, Error>>,
    {
        match self.call_member_as(MemberAccess::Anonymous, url, deadline, &op).await {
            Err(failure)
                if self.has_user()
                    && matches!(
                        failure.kind,
                        EtcdFailureKind::Denied | EtcdFailureKind::Unauthorized
                    ) =>
            {
                self.call_member_as(MemberAccess::User, url, deadline, &op).await
            }
            outcome => outcome,
        }
    }

    /// Calls `op` once, over a new connection to the etcd member at `url`.
    pub(super) async fn call_member_as<T, F, Fut>(
        &self,
        access: MemberAccess,
        url: &str,
        deadline: Duration,
        op: F,
    ) -> Result<T, EtcdFailure>
    where
        F: Fn(Client) -> Fut,
        Fut: Future<Output = Result<T, Error>>,
    {
        let (settings, leader) = match access {
            MemberAccess::Anonymous => (self.access.anonymous(), EtcdLeaderRequirement::No),
            MemberAccess::AnonymousWithLeader => {
                (self.access.anonymous(), EtcdLeaderRequirement::Yes)
            }
            MemberAccess::User => ((*self.access).clone(), EtcdLeaderRequirement::No),
        };
        let settings = EtcdConnectionSettings { timeout: deadline, ..settings };
        let member = EndpointClient::new(url, leader);
        Box::pin(member.attempt_call(&settings, EtcdCallRetrySafety::Read, &op)).await
    }

    /// Returns whether an etcd user is configured explicitly, rather than through a certificate.
    pub(super) fn has_user(&self) -> bool {
        self.access.user.is_some()
    }

    pub(super) fn access(&self) -> &EtcdConnectionSettings {
        &self.access
    }

    /// Calls `op` at the preferred endpoint, and fails over to the others if that is safe for this
    /// kind of call.
    pub(super) async fn call_with_failover<T, F, Fut>(
        &self,
        call: EtcdCallRetrySafety,
        op: F,
    ) -> Result<T, EtcdFailure>
    where
        F: Fn(Client) -> Fut,
        Fut: Future<Output = Result<T, Error>>,
    {
        if self.members.is_empty() {
            return Err(EtcdFailure::new(
                EtcdFailureKind::Denied,
                "etcd",
                "no endpoints are configured",
            ));
        }
        let first = self.preferred.load(Ordering::Relaxed);
        let mut failures = Vec::new();
        for step in 0..self.members.len() {
            let index = (first + step) % self.members.len();
            match Box::pin(self.members[index].attempt_call(&self.access, call, &op)).await {
                Ok(response) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return Ok(response);
                }
                Err(failure) => {
                    let kind = failure.kind;
                    failures.push(failure);
                    if !call.may_fail_over(kind) {
                        return Err(self.error_without_failover(index, kind, &failures));
                    }
                }
            }
        }
        Err(EtcdFailure::combine(&failures))
    }

    pub(super) fn disconnect(&self) {
        self.members.iter().for_each(|member| member.set_cached_client(None));
    }

    /// Makes the next endpoint the preferred one, because the current one has stopped responding.
    pub(super) fn prefer_next_endpoint(&self) {
        let next = self.preferred.load(Ordering::Relaxed) + 1;
        self.preferred.store(next % self.members.len().max(1), Ordering::Relaxed);
    }

    /// Builds the error for a call that cannot fail over from endpoint `index`. After an unknown
    /// outcome, the next call starts at the following endpoint.
    fn error_without_failover(
        &self,
        index: usize,
        kind: EtcdFailureKind,
        failures: &[EtcdFailure],
    ) -> EtcdFailure {
        let next = if kind == EtcdFailureKind::OutcomeUnknown { index + 1 } else { index };
        self.preferred.store(next % self.members.len(), Ordering::Relaxed);
        EtcdFailure { kind, ..EtcdFailure::combine(failures) }
    }
}

impl EndpointClient {
    fn new(url: &str, needs_leader: EtcdLeaderRequirement) -> Self {
        Self { url: url.to_owned(), needs_leader, client: Mutex::new(None) }
    }

    /// Makes one call to this endpoint, reusing the cached connection if there is one. Retries on a
    /// new connection if the cached one is at fault (an expired auth token, a renewed certificate).
    async fn attempt_call<T, F, Fut>(
        &self,
        access: &EtcdConnectionSettings,
        call: EtcdCallRetrySafety,
        op: &F,
    ) -> Result<T, EtcdFailure>
    where
        F: Fn(Client) -> Fut,
        Fut: Future<Output = Result<T, Error>>,
    {
        let deadline = Instant::now() + access.timeout;
        if let Some(client) = self.cached_client() {
            match self.await_response(access, deadline, op(client)).await {
                Err(failure) if failure.kind.needs_reconnect() => {
                    tracing::debug!(why = failure.message, "reconnecting to etcd");
                }
                outcome => return outcome,
            }
        }
        let outcome = match self.connect(access, deadline).await {
            Ok(client) => self.await_response(access, deadline, op(client)).await,
            Err(failure) => Err(failure),
        };
        let outcome = match outcome {
            Err(failure) if failure.closed_by_peer && call.may_fail_over(failure.kind) => {
                Err(match access.diagnose_tls(&self.url).await {
                    Some(why) => {
                        EtcdFailure::new(EtcdFailureKind::TlsRejected, &self.url, &why.to_string())
                    }
                    None => failure,
                })
            }
            outcome => outcome,
        };
        outcome.map_err(|failure| {
            let is_rejected = failure.kind == EtcdFailureKind::TlsRejected;
            let expired = is_rejected.then(|| access.describe_expired_certificate()).flatten();
            EtcdFailure { message: expired.unwrap_or(failure.message), ..failure }
        })
    }

    async fn await_response<T>(
        &self,
        access: &EtcdConnectionSettings,
        deadline: Instant,
        response: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, EtcdFailure> {
        match timeout_at(deadline, response).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => {
                let failure = EtcdFailure::from_client_error(&self.url, &error);
                if is_connection_broken(&error) || failure.kind.needs_reconnect() {
                    self.set_cached_client(None);
                }
                Err(failure)
            }
            Err(_elapsed) => {
                // The connection may be dead, so reconnect for the next call.
                self.set_cached_client(None);
                Err(EtcdFailure::timed_out(&self.url, access.timeout))
            }
        }
    }

    /// Creates and caches a client for this endpoint, and logs in if a user is configured. Any
    /// failure here means that the actual request was not sent.
    async fn connect(
        &self,
        access: &EtcdConnectionSettings,
        deadline: Instant,
    ) -> Result<Client, EtcdFailure> {
        let client = match timeout_at(
            deadline,
            connect_to_etcd_endpoint(&self.url, self.needs_leader, access),
        )
        .await
        {
            Ok(client) => client?,
            Err(_elapsed) => {
                let timed_out = EtcdFailure::timed_out(&self.url, access.timeout);
                return Err(EtcdFailure { kind: EtcdFailureKind::NotSent, ..timed_out });
            }
        };
        self.set_cached_client(Some(client.clone()));
        Ok(client)
    }

    fn cached_client(&self) -> Option<Client> {
        self.client.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set_cached_client(&self, client: Option<Client>) {
        *self.client.lock().unwrap_or_else(PoisonError::into_inner) = client;
    }
}

/// Returns the exclusive end of the key range that starts with `prefix`. Our prefixes end in an
/// ASCII character, so the increment cannot overflow.
fn prefix_range_end(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end
}

/// Creates a client for one endpoint. The client connects lazily unless it has to log in.
async fn connect_to_etcd_endpoint(
    url: &str,
    leader: EtcdLeaderRequirement,
    access: &EtcdConnectionSettings,
) -> Result<Client, EtcdFailure> {
    let refused = match Client::connect([url], Some(access.connect_options(url, leader)?)).await {
        Ok(client) => return Ok(client),
        Err(error) => error,
    };
    if is_auth_disabled(&refused) {
        // Users are often created before authentication is enabled. Once it is, etcd rejects the
        // anonymous connection and we reconnect with credentials.
        tracing::debug!(url, "etcd has authentication disabled: continuing without logging in");
        return Box::pin(connect_to_etcd_endpoint(url, leader, &access.anonymous())).await;
    }
    let failure = EtcdFailure::from_client_error(url, &refused);
    let kind = if failure.kind == EtcdFailureKind::OutcomeUnknown {
        EtcdFailureKind::NotSent
    } else {
        failure.kind
    };
    Err(EtcdFailure { kind, ..failure })
}
