//! Tests a hub whose store has lost data: it grants no slot until the agents have refilled it.

use std::{fs, path::Path, time::Duration};

use jiff::Timestamp;
use lockkeeper_core::{
    lock::{author::Author, change::SemaphoreAdminOp, semaphore::GroupSemaphore},
    packages::version::NamedVersion,
    quarantine::{QuarantineChange, QuarantineEntry},
};
use lockkeeper_hub::{database::open_embedded_lock_store, end_of_caution};
use lockkeeper_lock::{
    LockStore, NodeRecord,
    fleetlock::{FleetLockServer, FleetLockStore, reminder::StoreStamp},
};
use support::{
    claims,
    etcd::Cluster,
    hub::{NO_DELAY_POLICY, client_settings, serve},
    rng::SeededRng,
    wait::{eventually, within},
};

use super::{
    concurrency::etcd_store,
    halt::{change, database, halt},
    rights::{JOIN, settings},
    wire::{lock, unlock},
};

/// An agent in group `g` that has just started, with its state in `dir`.
pub(super) struct Agent {
    pub id: &'static str,
    pub store: LockStore,
}

impl Agent {
    pub(super) fn new(id: &'static str, server: &FleetLockServer, dir: &Path) -> Self {
        let dir = dir.join(id);
        fs::create_dir_all(&dir).unwrap();
        Self { id, store: LockStore::FleetLock(FleetLockStore::new(server).for_agent(&dir, "g")) }
    }

    /// Its token is the same at every hub, as after a restore.
    fn at(id: &'static str, url: &str, dir: &Path) -> Self {
        fs::write(dir.join("token"), JOIN).unwrap();
        Self::new(
            id,
            &FleetLockServer { token_file: Some(dir.join("token")), ..client_settings(url) },
            dir,
        )
    }

    /// Does what a running agent does within a minute.
    pub(super) async fn report(&self) -> GroupSemaphore {
        let slots =
            self.store.view_groups(&["g".to_owned()]).await.unwrap().remove("g").unwrap().slots;
        self.store.read_quarantine().await.unwrap();
        let record = NodeRecord { name: self.id.to_owned(), ..NodeRecord::default() };
        self.store.publish_node_record(self.id, &record).await.unwrap();
        slots
    }

    pub(super) async fn take_slot(&self) {
        within(
            "a slot",
            self.store.acquire_slots(&["g".to_owned()], &claims::holder(self.id), |_| {}),
        )
        .await
        .unwrap();
    }
}

/// After `first` has served three agents, each of them meets `second`, which has none of what happened
/// since the call of `back_up`.
async fn loses_nothing(first: LockStore, back_up: impl FnOnce() -> LockStore) {
    let (dir, url) = (tempfile::tempdir().unwrap(), serve(first.clone(), NO_DELAY_POLICY).await);
    let agents = |url: &str| ["a", "b", "c"].map(|id| Agent::at(id, url, dir.path()));
    let [a, b, c] = agents(&url);
    a.report().await;
    let second = back_up();
    first.apply_semaphore_change("g", &change(SemaphoreAdminOp::SetMax(2))).await.unwrap();
    assert_eq!(lock(&url, "zincati", "g").await.status, 200);
    c.take_slot().await;
    b.store.apply_semaphore_change("g", &halt("b", None)).await.unwrap();
    let entry = QuarantineEntry::new(
        [NamedVersion::new("redis", "2")],
        None,
        ("b", ""),
        Timestamp::UNIX_EPOCH,
    );
    b.store.change_quarantine(&QuarantineChange::Add(entry)).await.unwrap();
    for agent in [&c, &b] {
        agent.report().await;
    }
    // A stamp from etcd may count the machines of a second ago.
    eventually("an agent knows how many there are", || async {
        b.report().await;
        let memory: serde_json::Value =
            serde_json::from_slice(&fs::read(dir.path().join("b/hub-memory.json")).unwrap())
                .unwrap();
        (memory["stamp"]["machines"] == 3).then_some(())
    })
    .await;

    let url = serve(second.clone(), NO_DELAY_POLICY).await;
    let [a, b, c] = agents(&url);
    let is_recovering = |slots: &GroupSemaphore| slots.halts().any(|halt| halt.by == Author::Hub);
    assert!(is_recovering(&b.report().await) && is_recovering(&a.report().await));
    assert_eq!(lock(&url, "other", "another-group").await.kind(), "failed_lock_halted");
    // The recovery would have ended by now if it did not wait for `c`, of which the store knows nothing.
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert!(is_recovering(&c.report().await));
    let slots = eventually("the recovery ends", || async {
        Some(a.report().await).filter(|slots| !is_recovering(slots))
    })
    .await;
    assert_eq!(
        slots.holders.iter().map(|holder| &holder.node).collect::<Vec<_>>(),
        ["c", "zincati"]
    );
    assert_eq!(slots.halts().map(|halt| halt.by.to_string()).collect::<Vec<_>>(), ["b"]);
    assert_eq!(second.read_quarantine().await.unwrap().unwrap().entries[0].summary(), "redis 2");

    a.store.apply_semaphore_change("g", &change(SemaphoreAdminOp::Resume)).await.unwrap();
    unlock(&url, "zincati", "g").await;
    assert_eq!(lock(&url, "next", "g").await.kind(), "failed_lock_semaphore_full");
    c.store.release_slots(&["g".to_owned()], "c", "nonce-c", Duration::ZERO).await.unwrap();
    assert_eq!(lock(&url, "next", "g").await.status, 200);
}

#[tokio::test]
async fn an_old_copy_of_the_embedded_store_is_noticed_and_refilled() {
    let (dir, store) = database();
    loses_nothing(store, || {
        fs::copy(dir.path().join("s.redb"), dir.path().join("copy.redb")).unwrap();
        LockStore::Local(
            open_embedded_lock_store(&dir.path().join("copy.redb"), Duration::ZERO).unwrap(),
        )
    })
    .await;
}

#[tokio::test]
async fn an_empty_etcd_is_noticed_and_refilled() {
    let (first, second) = tokio::join!(Cluster::start(1), Cluster::start(1));
    loses_nothing(etcd_store(&first.endpoints()), || etcd_store(&second.endpoints())).await;
}

#[tokio::test]
async fn a_hub_is_cautious_only_after_a_long_absence() {
    let (dir, store) = database();
    let hub = lockkeeper_config::hub::HubSettings {
        store: lockkeeper_config::hub::HubLockStoreKind::Embedded,
        ..settings(dir.path(), [Some(JOIN), None, None])
    };
    assert!(end_of_caution(&hub, &store).await.is_none(), "a new hub");
    fs::File::open(dir.path().join("join")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    assert!(end_of_caution(&hub, &store).await.is_some(), "old tokens without a store");
    Agent::at("a", &serve(store.clone(), NO_DELAY_POLICY).await, dir.path()).report().await;
    assert!(end_of_caution(&hub, &store).await.is_none(), "a restart");
}

#[test]
fn a_random_text_is_a_stamp_only_if_that_can_be_sent_again() {
    let mut dice = SeededRng::new(70);
    let parsed = (0..200_000).filter_map(|_| {
        let text: String = (0..dice.in_range(0..=9))
            .map(|_| *dice.pick(&['0', '7', 'f', '.', '.', '-', 'ä', '\n']))
            .collect();
        text.parse::<StoreStamp>().ok()
    });
    let checked = parsed.inspect(|stamp| {
        assert!(stamp.to_string().bytes().all(|byte| byte.is_ascii_graphic()));
        assert_eq!(stamp.to_string().parse().as_ref(), Ok(stamp));
    });
    assert!(checked.count() > 10);
}
