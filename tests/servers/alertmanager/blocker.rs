//! `blockers.alerts_url` names an Alertmanager.

use std::time::Duration;

use lockkeeper_agent::alerts::{check_firing_alerts, check_firing_alerts_with_warm_up};
use lockkeeper_config::settings::AlertSettings;
use lockkeeper_core::health::Evidence;

use super::fixtures::{Alertmanager, Machine, wait_until};

fn settings(server: &Alertmanager) -> AlertSettings {
    let ignore = vec!["Watch*".to_owned(), "Maintenance".to_owned()];
    AlertSettings { url: server.url.clone(), ignore, ca_file: None, token_file: None }
}

async fn check(server: &Alertmanager) -> Evidence {
    check_firing_alerts_with_warm_up(&settings(server), Duration::ZERO).await
}

fn down(instance: &str) -> Evidence {
    Evidence::Yes { reasons: vec![format!("alert Down is firing ({instance})")] }
}

#[tokio::test]
async fn an_alert_blocks_until_an_administrator_silences_it() {
    let server = Alertmanager::start();
    server.fire("Watchdog", "job", "all");
    server.fire("LockkeeperUpdateOverdue", "instance", "db-2");
    assert_eq!(check(&server).await, Evidence::No);
    server.fire("Down", "instance", "db-1");
    assert_eq!(check(&server).await, down("db-1"));
    server.silence_as_admin("db-1");
    assert_eq!(check(&server).await, Evidence::No);
}

#[tokio::test]
async fn the_hooks_silence_lets_no_other_machine_go() {
    let server = Alertmanager::start();
    server.fire("Down", "instance", "web-1");
    Machine::new("web-1", &server.url).run(&["pre-apply", "in-service"]);
    assert_eq!(server.silenced("instance"), ["web-1"]);
    assert_eq!(check(&server).await, down("web-1"));
    server.silence_as_admin("web-1");
    assert_eq!(check(&server).await, Evidence::No);
}

#[tokio::test]
async fn an_inhibited_alert_blocks_only_if_lockkeeper_inhibits_it() {
    let server = Alertmanager::start();
    for (inhibitor, instance) in [("Maintenance", "db-1"), ("LockkeeperAway", "web-1")] {
        server.fire(inhibitor, "instance", instance);
        server.fire("Down", "instance", instance);
    }
    wait_until("both are inhibited", || server.count_inhibited() == 2);
    assert_eq!(check(&server).await, down("web-1"));
}

#[tokio::test]
async fn an_alertmanager_that_has_just_started_gives_no_all_clear() {
    let server = Alertmanager::start();
    let evidence = check_firing_alerts(&settings(&server)).await;
    assert!(
        matches!(&evidence, Evidence::Unknown { why } if why.contains("has just started")),
        "{evidence:?}"
    );
    server.fire("Down", "instance", "db-1");
    assert_eq!(check_firing_alerts(&settings(&server)).await, down("db-1"));
}

#[tokio::test]
async fn the_uptime_ends_the_warm_up() {
    let server = Alertmanager::start();
    let settings = settings(&server);
    let warm = async {
        let warm_up = Duration::from_secs(1);
        while check_firing_alerts_with_warm_up(&settings, warm_up).await != Evidence::No {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), warm).await.unwrap();
}
