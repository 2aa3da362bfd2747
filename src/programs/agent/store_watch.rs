//! Watches for what stops the lock although it can still be read: an alarm of etcd, and certificates that expire.

use std::{sync::Arc, time::Duration};

use lockkeeper_core::cycle::verdict::{Verdict, VerdictCode};
use lockkeeper_fleet::certificates::expiry_verdict;
use lockkeeper_host::{clock, node};
use lockkeeper_lock::LockStore;
use tokio::{
    sync::{mpsc::UnboundedSender, watch},
    time::{Instant, timeout},
};

use super::{input::DriverInput, snapshot::AgentSnapshot};

const ALARM_INTERVAL: Duration = Duration::from_secs(60);
const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(3600);

/// Also looks after each reload and each check, so that an administrator sees a repair at once.
pub(super) async fn watch_store(
    mut snapshots: watch::Receiver<AgentSnapshot>,
    inputs: UnboundedSender<DriverInput>,
) {
    let (mut certificates, mut alarm, mut shown) = (Vec::new(), None, Vec::new());
    let mut certificates_due = Instant::now();
    loop {
        let (store, fleet_store, settings, signs) = {
            let now = snapshots.borrow_and_update();
            (
                Arc::clone(&now.store),
                Arc::clone(&now.fleet_store),
                Arc::clone(&now.settings),
                signs_of(&now),
            )
        };
        if certificates_due <= Instant::now() {
            let own = node::node_ip_addresses().unwrap_or_default();
            certificates = store.certificates(&own).await;
            if !Arc::ptr_eq(&store, &fleet_store) {
                certificates.extend(fleet_store.certificates(&own).await);
            }
            certificates_due = Instant::now() + CERTIFICATE_INTERVAL;
        }
        alarm = find_alarm(&store, alarm).await;
        let expiry = expiry_verdict(certificates.clone(), clock::wall_clock_now());
        let found =
            [(VerdictCode::EtcdAlarm, alarm.clone()), (VerdictCode::CertificateExpires, expiry)];
        for (code, verdict) in found.iter().filter(|one| !shown.contains(*one)).cloned() {
            let _ = inputs.send(DriverInput::Warning(code, verdict));
        }
        shown = found.into();
        let has_changed =
            |now: &AgentSnapshot| signs_of(now) != signs || !Arc::ptr_eq(&now.settings, &settings);
        match timeout(ALARM_INTERVAL, snapshots.wait_for(has_changed)).await {
            Ok(Ok(_)) => certificates_due = Instant::now(),
            Ok(Err(_)) => return,
            Err(_) => {}
        }
    }
}

fn signs_of(snapshot: &AgentSnapshot) -> (u64, bool) {
    (snapshot.state.preparation.checks, snapshot.state.store.error.is_some())
}

/// An alarm that was `known` stays while etcd does not answer.
async fn find_alarm(store: &LockStore, known: Option<Verdict>) -> Option<Verdict> {
    let Ok(alarms) = store.alarms().await else { return known };
    let since = known.and_then(|known| known.since).unwrap_or_else(clock::wall_clock_now);
    let mut text = format!(
        "etcd has raised the alarm {}, and accepts no writes until it is repaired",
        alarms?
    );
    if matches!(store, LockStore::FleetLock(_)) {
        text += "; it is the hub's etcd, so give `rebootctl doctor` its address with `--endpoint`";
    }
    Some(Verdict::new(VerdictCode::EtcdAlarm, text).with_start_time(since))
}
