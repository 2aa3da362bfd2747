//! Records every change in etcd with an independent watch, for checking after each round.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use etcd_client::{Client, ConnectOptions, Error, WatchOptions};
use support::trace::{Trace, record_events};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// An etcd member that sends nothing for this long may be partitioned, so the observer switches to
/// another.
const IDLE_TIMEOUT: Duration = Duration::from_millis(500);

/// Records changes to all etcd keys, by watching any member that responds.
pub struct Observer {
    trace: Arc<Mutex<Trace>>,
    latest_revision: watch::Receiver<i64>,
    task: JoinHandle<()>,
}

impl Observer {
    /// Starts recording all changes in etcd from revision `from`.
    pub fn start(endpoints: &[String], from: i64) -> Self {
        let trace = Arc::new(Mutex::new(Trace::new()));
        let (revision_tx, latest_revision) = watch::channel(from - 1);
        let (recorded, endpoints) = (trace.clone(), endpoints.to_vec());
        let task = tokio::spawn(async move {
            for member in endpoints.iter().cycle() {
                let _ = record_changes(member, &recorded, &revision_tx).await;
                // A member that is down refuses at once, so pause to avoid a busy loop.
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        });
        Self { trace, latest_revision, task }
    }

    /// Returns the newest etcd revision that has been recorded.
    pub fn latest_revision(&self) -> i64 {
        *self.latest_revision.borrow()
    }

    /// Waits until all changes up to `revision` have been recorded.
    pub async fn wait_for_revision(&mut self, revision: i64) {
        self.latest_revision
            .wait_for(|seen| *seen >= revision)
            .await
            .expect("the observer task is running");
    }

    /// Returns the recorded changes to keys under `prefix`, and discards all others.
    pub fn take_trace(&self, prefix: &str) -> Trace {
        let mut trace = std::mem::take(&mut *self.trace.lock().unwrap());
        trace.retain(|_, changes| {
            changes.retain(|change| change.key.starts_with(prefix));
            !changes.is_empty()
        });
        trace
    }
}

impl Drop for Observer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn record_changes(
    member: &str,
    recorded: &Mutex<Trace>,
    revision_tx: &watch::Sender<i64>,
) -> Result<(), Error> {
    let options = ConnectOptions::new()
        .with_require_leader(true)
        .with_connect_timeout(IDLE_TIMEOUT)
        .with_timeout(IDLE_TIMEOUT * 2);
    let mut client = Client::connect([member], Some(options)).await?;
    let everything =
        WatchOptions::new().with_all_keys().with_start_revision(*revision_tx.borrow() + 1);
    let late = |_| Error::WatchError("timed out".into());
    let watch = client.watch("", Some(everything));
    let mut stream = tokio::time::timeout(IDLE_TIMEOUT, watch).await.map_err(late)??;
    loop {
        let response =
            tokio::time::timeout(IDLE_TIMEOUT, stream.message()).await.map_err(late)??;
        let Some(response) = response.filter(|answer| !answer.canceled()) else { return Ok(()) };
        record_events(&mut recorded.lock().unwrap(), response.events());
        let newest = response.events().iter().filter_map(|e| Some(e.kv()?.mod_revision())).max();
        if let Some(newest) = newest {
            revision_tx.send_replace(newest);
        }
    }
}
