//! For how long other nodes have not been heard, by this node's own clock: the lock knows only that they are not.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tokio::sync::{Mutex, watch};

use super::{input::now, snapshot::Snapshot};
use crate::{adapters::lock::SlotStore, core::time::Mono};

/// Between two looks; a node that says nothing is taken for alive for as long.
const EVERY: Duration = Duration::from_secs(60);

/// When each node was last known to be alive.
#[derive(Clone, Debug, Default)]
pub struct Heard(Arc<Mutex<BTreeMap<String, Mono>>>);

impl Heard {
    /// Looks now and then, for as long as the agent runs.
    pub fn begin(snapshots: watch::Receiver<Snapshot>) -> Self {
        let heard = Self::default();
        let looks = heard.clone();
        tokio::spawn(async move {
            while snapshots.has_changed().is_ok() {
                let store = Arc::clone(&snapshots.borrow().store);
                if matches!(*store, SlotStore::Etcd(_))
                    && let Ok(alive) = store.alive().await
                {
                    looks.look(&alive, now().mono).await;
                }
                tokio::time::sleep(EVERY).await;
            }
        });
        heard
    }

    async fn look(&self, alive: &BTreeSet<String>, now: Mono) {
        self.0.lock().await.extend(alive.iter().map(|node| (node.clone(), now)));
    }

    /// Those of `nodes` that are not among the living, each with for how many seconds at least.
    pub async fn silent<'a>(
        &self,
        nodes: impl Iterator<Item = &'a String>,
        alive: &BTreeSet<String>,
        now: Mono,
    ) -> BTreeMap<String, u64> {
        self.look(alive, now).await;
        let heard = self.0.lock().await;
        let silent = nodes.filter(|node| !alive.contains(*node)).map(|node| {
            let since = heard.get(node).map_or(Duration::ZERO, |at| now.since(*at));
            (node.clone(), since.max(EVERY).as_secs())
        });
        silent.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_silent_node_is_silent_since_it_was_heard_and_for_a_minute_at_least() {
        let nodes = ["a", "b", "c"].map(str::to_owned);
        let heard = Heard::default();
        heard.look(&nodes[..2].iter().cloned().collect(), Mono(1_000)).await;
        let alive = BTreeSet::from(["b".to_owned()]);
        let silent = heard.silent(nodes.iter(), &alive, Mono(301_000)).await;
        assert_eq!(silent, BTreeMap::from([("a".to_owned(), 300), ("c".to_owned(), 60)]));
    }
}
