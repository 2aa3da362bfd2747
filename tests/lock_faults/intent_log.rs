//! Writes each test actor's next intended action to etcd, so that the trace checker sees it in
//! order with the lock's own writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use etcd_client::{
    Client, Compare, CompareOp, ConnectOptions, Txn, TxnOp, TxnOpResponse, TxnResponse,
};
use support::trace::{Intent, intent_key};

/// The timeout for one attempt at one etcd member.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(400);

/// An etcd client that bypasses the fault-injecting proxies, and retries until a request succeeds.
pub struct RetryingClient {
    members: Vec<Client>,
    preferred: AtomicUsize,
}

impl RetryingClient {
    pub async fn connect(endpoints: &[String]) -> Arc<Self> {
        let mut members = Vec::new();
        for member in endpoints {
            let options = ConnectOptions::new()
                .with_require_leader(true)
                .with_connect_timeout(ATTEMPT_TIMEOUT / 2)
                .with_timeout(ATTEMPT_TIMEOUT);
            members.push(Client::connect([member], Some(options)).await.unwrap());
        }
        Arc::new(Self { members, preferred: AtomicUsize::new(0) })
    }

    /// Returns the client of the etcd member that responded last.
    pub fn client(&self) -> Client {
        self.members[self.preferred.load(Ordering::SeqCst)].clone()
    }

    /// Retries a transaction until it gets a response, so it may be executed more than once.
    pub async fn txn(&self, txn: Txn) -> TxnResponse {
        loop {
            let preferred = self.preferred.load(Ordering::SeqCst);
            let mut client = self.members[preferred].clone();
            let response = tokio::time::timeout(ATTEMPT_TIMEOUT, client.txn(txn.clone())).await;
            if let Ok(Ok(response)) = response {
                return response;
            }
            self.preferred.store((preferred + 1) % self.members.len(), Ordering::SeqCst);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

/// Records the intended actions of one agent or administrator in etcd.
pub struct IntentLog {
    client: Arc<RetryingClient>,
    key: String,
    /// The etcd revision of the last intent that was written.
    last_revision: i64,
}

impl IntentLog {
    pub fn new(client: &Arc<RetryingClient>, prefix: &str, actor: &str) -> Self {
        Self { client: client.clone(), key: intent_key(prefix, actor), last_revision: 0 }
    }

    /// Writes `intent` to etcd and waits for confirmation. A revision guard keeps earlier,
    /// unconfirmed writes from overwriting it.
    pub async fn declare(&mut self, intent: &Intent) {
        let value = serde_json::to_vec(intent).unwrap();
        loop {
            let unchanged =
                Compare::mod_revision(self.key.as_str(), CompareOp::Equal, self.last_revision);
            let put = TxnOp::put(self.key.as_str(), value.clone(), None);
            let get = TxnOp::get(self.key.as_str(), None);
            let txn = Txn::new().when([unchanged]).and_then([put]).or_else([get]);
            let response = self.client.txn(txn).await;
            if response.succeeded() {
                self.last_revision = response.header().unwrap().revision();
                return;
            }
            let found = response.op_responses();
            let Some(TxnOpResponse::Get(found)) = found.first() else { continue };
            let Some(kv) = found.kvs().first() else { continue };
            self.last_revision = kv.mod_revision();
            if kv.value() == value {
                return;
            }
        }
    }
}
