//! Tests reading firing alerts from a real Prometheus server. Requires `prometheus`.

// These tests spawn the real server, and their helpers fail by panicking.
#![allow(clippy::disallowed_methods, clippy::unwrap_used, clippy::expect_used)]

use std::{
    fs,
    net::TcpListener,
    process::{Child, Command, Stdio},
    time::Duration,
};

use lockkeeper_agent::alerts::check_firing_alerts;
use lockkeeper_config::settings::AlertSettings;
use lockkeeper_core::health::Evidence;
use lockkeeper_host::clock;
use tempfile::TempDir;

const RULES: &str = "\
groups:
- name: lab
  interval: 100ms
  rules:
  - alert: Watchdog
    expr: vector(1)
  - alert: DiskFull
    expr: vector(1)
    labels: {instance: db-1}
  - alert: LockkeeperUpdateOverdue
    expr: vector(1)
  - alert: NotYet
    expr: vector(1)
    for: 1h
  - alert: Never
    expr: vector(0) > 1
";
const CONFIG: &str = "global: {evaluation_interval: 100ms}\nrule_files: [rules.yml]\n";

/// A Prometheus server on a loopback address, killed on drop.
struct Prometheus {
    child: Child,
    url: String,
    _dir: TempDir,
}

impl Prometheus {
    fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        fs::write(path("rules.yml"), RULES).unwrap();
        fs::write(path("prometheus.yml"), CONFIG).unwrap();
        // The port is free again once this listener is dropped, and is unlikely to be reused before
        // Prometheus binds it.
        let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let child = Command::new("prometheus")
            .arg(format!("--config.file={}", path("prometheus.yml").display()))
            .arg(format!("--storage.tsdb.path={}", path("data").display()))
            .arg(format!("--web.listen-address={address}"))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("prometheus is installed");
        Self { child, url: format!("http://{address}"), _dir: dir }
    }

    fn alert_settings(&self, ignore: &[&str]) -> AlertSettings {
        let ignore = ignore.iter().map(|name| (*name).to_owned()).collect();
        AlertSettings { url: self.url.clone(), ignore, ca_file: None, token_file: None }
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Waits until Prometheus has evaluated its rules, and returns the sorted descriptions of the
/// firing alerts.
async fn wait_for_firing_alerts(alerts: &AlertSettings) -> Vec<String> {
    let deadline = clock::time_since_boot() + Duration::from_secs(60);
    loop {
        let evidence = check_firing_alerts(alerts).await;
        match evidence {
            Evidence::Yes { mut reasons } if reasons.len() > 1 || !alerts.ignore.is_empty() => {
                reasons.sort();
                return reasons;
            }
            _ => assert!(clock::time_since_boot() < deadline, "{evidence:?}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test]
async fn firing_alerts_are_reported_unless_ignored() {
    let server = Prometheus::start();
    let all = wait_for_firing_alerts(&server.alert_settings(&[])).await;
    assert_eq!(all, ["alert DiskFull is firing (db-1)", "alert Watchdog is firing"]);
    let without_watchdog = wait_for_firing_alerts(&server.alert_settings(&["Watch*"])).await;
    assert_eq!(without_watchdog, ["alert DiskFull is firing (db-1)"]);
    let none = check_firing_alerts(&server.alert_settings(&["Watchdog", "DiskFull"])).await;
    assert_eq!(none, Evidence::No);
}

#[tokio::test]
async fn a_stopped_server_or_a_wrong_url_yields_unknown() {
    let mut server = Prometheus::start();
    wait_for_firing_alerts(&server.alert_settings(&[])).await;
    let wrong_url =
        AlertSettings { url: format!("{}/graph", server.url), ..server.alert_settings(&[]) };
    assert!(
        matches!(check_firing_alerts(&wrong_url).await, Evidence::Unknown { .. }),
        "the URL is not the Prometheus API"
    );
    server.child.kill().unwrap();
    server.child.wait().unwrap();
    let gone = check_firing_alerts(&server.alert_settings(&[])).await;
    assert!(matches!(&gone, Evidence::Unknown { why } if why.contains(&server.url)), "{gone:?}");
}
