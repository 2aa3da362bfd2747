//! Plays a fleet whose machines all wait for a slot, with the agent's own client, for `benches/hub`.
//!
//! Arguments: the hub's URL, its certificate, the join token, the number of machines, and a directory.
//! Prints `waiting` when all have been refused once. Then the holders take turns, and for each it prints
//! the seconds that its release has taken, and those until the next machine had the slot.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a benchmark fails by panicking")]

use std::{fs, path::PathBuf, sync::Arc, time::Duration};

use lockkeeper_core::{lock::semaphore::LockSlotHolder, packages::version::NamedVersion};
use lockkeeper_fleet::{
    outage::Availability,
    record::{NodeTimings, NodeUpdateStatus, PendingMaintenance},
};
use lockkeeper_lock::{
    LockStore, NodeRecord,
    application::Application,
    fleetlock::{FleetLockServer, FleetLockStore, join::machine_token},
    turn::{GROUP_POLL_INTERVAL, ROLL_CALL_INTERVAL},
};
use support::claims;
use tokio::{
    sync::{Semaphore, mpsc},
    time::{Instant, sleep},
};

const TURNS: usize = 10;
const TURN: Duration = Duration::from_secs(3);
/// So many machines are in the middle of their first requests at any time.
const ARRIVING: usize = 200;

struct Machine {
    store: LockStore,
    claim: LockSlotHolder,
    groups: [String; 1],
}

impl Machine {
    async fn report(&self) {
        let subject =
            "libc-bin, libc6, libssl3, linux-image-amd64, openssl, systemd and 6 more".to_owned();
        let report = NodeUpdateStatus {
            verdict: "queued".to_owned(),
            groups: self.groups.to_vec(),
            availability: Some(Availability { keeps_majority: true, ..Availability::default() }),
            timings: NodeTimings {
                report: Some(600),
                check: 3000,
                median_cycle_secs: Some(420),
                ..NodeTimings::default()
            },
            pending_work: Some(PendingMaintenance {
                subject,
                openings: vec![(0, 253_402_207_200)],
                ..PendingMaintenance::default()
            }),
            ..NodeUpdateStatus::default()
        };
        let record = NodeRecord {
            name: self.claim.name.clone(),
            phase: "queued".to_owned(),
            text: "waiting in the queue: 1 of 1 slot taken by another machine".into(),
            service: "in-service".to_owned(),
            report: Some(Box::new(report)),
            ..NodeRecord::default()
        };
        while self.store.publish_node_record(&self.claim.node, &record).await.is_err() {
            sleep(Duration::from_secs(1)).await;
        }
    }

    /// Asks whether it may begin, as an agent does before it queues, and again with its slot.
    async fn apply(&self, has_slot: bool) {
        let application = Application {
            node: self.claim.node.clone(),
            groups: self.groups.to_vec(),
            keeps_majority: true,
            versions: (0..12)
                .map(|number| NamedVersion::new(&format!("package-{number}"), "2"))
                .collect(),
            token: has_slot.then(|| self.claim.node.clone()),
            ..Application::default()
        };
        let answer = self.store.apply_for_turn(&application).await;
        // Like the agent, it queues even if it gets no answer: a full hub closes idle connections.
        if has_slot || answer.is_ok() {
            assert_eq!(answer.unwrap(), None);
        }
    }

    /// Looks for roll calls, reads its group every minute, and reports when the hub has told it to.
    async fn live(&self, offset: Duration) {
        let LockStore::FleetLock(hub) = &self.store else { return };
        let polls = async {
            sleep(offset).await;
            loop {
                let _ = self.store.view_groups_and_settings(&self.groups).await;
                sleep(GROUP_POLL_INTERVAL).await;
            }
        };
        let reports = async {
            loop {
                sleep(Duration::from_secs(hub.next_report_secs().unwrap().into())).await;
                self.report().await;
            }
        };
        let roll_calls = async {
            sleep(offset).await;
            loop {
                let _ = self.store.read_roll_calls(&self.groups).await;
                sleep(ROLL_CALL_INTERVAL).await;
            }
        };
        tokio::select! { () = polls => {}, () = reports => {}, () = roll_calls => {} }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let [_, url, certificate, token, count, dir] = &std::env::args().collect::<Vec<_>>()[..] else {
        panic!("see the source")
    };
    let count: u32 = count.parse().unwrap();
    let (arriving, (granted, mut holders)) =
        (Arc::new(Semaphore::new(ARRIVING)), mpsc::unbounded_channel());
    for number in 0..count {
        let id = format!("{number:032x}");
        let dir = PathBuf::from(dir).join(&id);
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("token"), machine_token(token, &id)).unwrap();
        let server = FleetLockServer {
            url: url.clone(),
            proxy: String::new(),
            token_file: Some(dir.join("token")),
            ca_file: Some(certificate.into()),
            identity: None,
            timeout: Duration::from_secs(60),
            interval: Duration::from_secs(30),
        };
        let store = LockStore::FleetLock(FleetLockStore::new(&server).for_agent(&dir, "default"));
        let machine =
            Arc::new(Machine { store, claim: claims::holder(&id), groups: ["default".to_owned()] });
        let (arrival, granted) =
            (Arc::clone(&arriving).acquire_owned().await.unwrap(), granted.clone());
        tokio::spawn(Box::pin(async move {
            machine.report().await;
            machine.apply(false).await;
            let wait = async {
                let arrival = std::sync::Mutex::new(Some(arrival));
                let on_update =
                    |view: Result<_, _>| drop(arrival.lock().unwrap().take_if(|_| view.is_ok()));
                machine
                    .store
                    .acquire_slots(&machine.groups, &machine.claim, on_update)
                    .await
                    .unwrap();
                granted.send((Arc::clone(&machine), Instant::now())).unwrap();
            };
            tokio::join!(wait, machine.live(GROUP_POLL_INTERVAL * number / count));
        }));
    }
    drop(arriving.acquire_many(ARRIVING.try_into().unwrap()).await);
    println!("waiting");
    let (mut holder, _) = holders.recv().await.unwrap();
    for _ in 0..TURNS {
        holder.apply(true).await;
        sleep(TURN).await;
        assert!(holders.is_empty(), "two machines have a slot");
        let (began, claim) = (Instant::now(), &holder.claim);
        holder
            .store
            .release_slots(&holder.groups, &claim.node, &claim.nonce, Duration::ZERO)
            .await
            .unwrap();
        let (released, (next, at)) = (began.elapsed(), holders.recv().await.unwrap());
        println!("{} {}", released.as_secs_f64(), (at - began).as_secs_f64());
        holder = next;
    }
}
