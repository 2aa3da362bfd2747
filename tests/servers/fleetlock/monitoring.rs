//! Tests that the hub's page, its dead man's switch and the shipped alert rules agree, and that its
//! notifications get out. Requires `promtool` and `openssl`.
#![expect(clippy::disallowed_methods, reason = "runs the program and openssl, and reads the clock")]

use std::{
    fmt::Write as _,
    fs,
    process::{Command, Stdio},
    time::Duration,
};

use jiff::{SignedDuration, Timestamp};
use lockkeeper_fleet::record::{NodeUpdateStatus, SecurityWait};
use lockkeeper_http::{HttpClientOptions, build_single_server_client};
use lockkeeper_hub::manage::backup::{Backup, write_backup};
use lockkeeper_lock::NodeRecord;
use proptest::{
    prelude::{Strategy as _, any},
    strategy::ValueTree as _,
    test_runner::TestRunner,
};
use serde_json::{Value, json};
use support::{hub::client, wait::eventually};
use tokio::net::TcpListener;

use super::{
    program::{HUB_BINARY, start_hub, write_config},
    view::{VIEW_CONFIG, get, promtool, receive, receive_with_headers, write_setting_file},
    wire::lock,
};

/// Verdicts that must not hide a problem.
const VERDICTS: [&str; 6] =
    ["up-to-date", "window-closed", "hook-failed", "denied", "canary-waits", "strategy-off"];

async fn listener_and_url() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/secret", listener.local_addr().unwrap());
    (listener, url)
}

fn record(name: &str, verdict: &str, is_down: bool, security_days: i64) -> NodeRecord {
    let now = Timestamp::now();
    let since = now - SignedDuration::from_hours(24 * security_days + 1);
    let report = NodeUpdateStatus {
        verdict: if is_down { "failed" } else { verdict }.into(),
        verdict_since: Some(now),
        last_check: Some(now),
        security: Some(SecurityWait {
            since,
            count: 1,
            packages: "sudo".into(),
            groups: Vec::new(),
        }),
        ..NodeUpdateStatus::default()
    };
    let (phase, service) = if is_down { ("failed", "down") } else { ("steady", "in-service") };
    NodeRecord {
        name: name.into(),
        phase: phase.into(),
        service: service.into(),
        report: Some(Box::new(report)),
        ..NodeRecord::default()
    }
}

/// Returns a test for `promtool`, in which `metrics` last for an hour and exactly `alerts` fire.
fn alert_rule_test(metrics: &str, alerts: &[(&str, bool)]) -> Value {
    let samples = metrics
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.rsplit_once(' '));
    let series: Vec<_> = samples
        .map(|(series, value)| json!({"series": series, "values": format!("{value}+0x70")}))
        .collect();
    let check = |(name, fires): &(&str, bool)| {
        let expr =
            format!("sum(max(ALERTS{{alertname=\"{name}\",alertstate=\"firing\"}}) or vector(0))");
        json!({"expr": expr, "eval_time": "65m", "exp_samples": [{"labels": "{}", "value": u8::from(*fires)}]})
    };
    json!({"interval": "1m", "input_series": series, "promql_expr_test": alerts.iter().map(check).collect::<Vec<_>>()})
}

#[tokio::test]
async fn the_page_the_ping_and_the_alert_rules_report_every_outage_and_overdue_security_update() {
    let (mut runner, mut rule_tests, mut seen) =
        (TestRunner::deterministic(), Vec::new(), std::collections::BTreeSet::new());
    // Whether it is down, has a slot, its verdict, and the age of its security update.
    let machine = (proptest::bool::weighted(0.25), any::<bool>(), 0..VERDICTS.len(), 0..11_i64);
    let fleets = (proptest::collection::vec(machine, 1..4), any::<bool>());
    for _ in 0..24 {
        let (machines, are_holders_late) = fleets.new_tree(&mut runner).unwrap().current();
        let (dir, (ping, url)) = (tempfile::tempdir().unwrap(), listener_and_url().await);
        let hub = start_hub(&write_config(dir.path(), ""));
        let mut holders = Vec::new();
        for (number, (is_down, has_slot, verdict, days)) in machines.iter().enumerate() {
            let name = format!("m{number}");
            client(&hub.1)
                .publish_node_record(&name, &record(&name, VERDICTS[*verdict], *is_down, *days))
                .await
                .unwrap();
            if *has_slot {
                lock(&hub.1, &name, &name).await;
                holders.push(name);
            }
        }
        drop(hub);
        let expected = if are_holders_late { "1s" } else { "1h" };
        let settings = format!("{VIEW_CONFIG}expected = \"{expected}\"\n");
        if are_holders_late && !holders.is_empty() {
            // The holders become overdue while no hub runs.
            let hub = start_hub(&write_config(dir.path(), &settings));
            eventually("the holders are timed", || async {
                dir.path().join("slots.holders.json").exists().then_some(())
            })
            .await;
            drop(hub);
            tokio::time::sleep(Duration::from_millis(1100)).await;
        }
        let hub = start_hub(&write_config(
            dir.path(),
            &(settings + &write_setting_file(dir.path(), "notify.ping_url_file", &url)),
        ));
        let (ping_line, ping_body) = receive(&ping, 200).await;
        let (page, metrics) = (get(&hub, "/").await.body, get(&hub, "/metrics").await.body);
        let truths = [
            (
                "Down after a failure",
                "LockkeeperMachineDown",
                machines.iter().any(|machine| machine.0),
            ),
            ("Not back", "LockkeeperMachineNotBack", are_holders_late && !holders.is_empty()),
            (
                "Security updates overdue",
                "LockkeeperSecurityOverdue",
                machines.iter().any(|machine| machine.3 >= 7),
            ),
        ];
        for (title, _, is_true) in truths {
            let headline = if title.starts_with("Down") {
                "which is out of service</h2>".to_owned()
            } else {
                // It may be told as a consequence of the machine's outage.
                format!("{title}: m")
            };
            let says = [page.contains(&headline), ping_body.contains(title)];
            assert_eq!(says, [is_true; 2], "{title}: {machines:?}");
            seen.insert((title, is_true));
        }
        let is_alarm = truths.iter().any(|truth| truth.2);
        assert_eq!(ping_line.contains("/fail"), is_alarm);
        assert!(!(is_alarm && page.contains("Nothing needs attention")));
        rule_tests
            .push(alert_rule_test(&metrics, &truths.map(|(_, alert, is_true)| (alert, is_true))));
    }
    assert_eq!(seen.len(), 6, "each problem was present and absent");
    let rules =
        concat!(env!("CARGO_MANIFEST_DIR"), "/units/usr/share/lockkeeper/monitoring/alerts.yml");
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, json!({"rule_files": [rules], "tests": rule_tests}).to_string()).unwrap();
    promtool(&["test", "rules", file.path().to_str().unwrap()], Stdio::null());
}

#[tokio::test]
async fn a_refused_message_blocks_no_other_and_a_test_does_not_call_off_the_alarm() {
    let dir = tempfile::tempdir().unwrap();
    let hub = start_hub(&write_config(dir.path(), ""));
    for name in ["a", "b"] {
        client(&hub.1).publish_node_record(name, &record(name, "", true, 8)).await.unwrap();
    }
    drop(hub);
    let ((pager, pager_url), (ping, ping_url)) =
        (listener_and_url().await, listener_and_url().await);
    let mut settings = "notify.fleet_name = \"shop\"\n".to_owned()
        + &write_setting_file(dir.path(), "notify.ping_url_file", &ping_url);
    let _ = write!(
        settings,
        "[[notify.webhooks]]\nname = \"pager\"\nmin_severity = \"critical\"\n{}{}",
        write_setting_file(dir.path(), "url_file", &pager_url),
        write_setting_file(dir.path(), "headers_file", "\u{feff}# A key\r\nX-Api-Key: k:1\r\n")
    );
    let config = write_config(dir.path(), &settings);
    let _hub = start_hub(&config);
    let refuse_long_text_about_b =
        |body: &str| if body.contains("down/b") && !body.contains("shortened") { 400 } else { 200 };
    let mut subjects = Vec::new();
    for attempt in 0..3 {
        let (head, body) = receive_with_headers(&pager, refuse_long_text_about_b).await;
        assert!(head.contains("\r\nx-api-key: k:1"), "{head}");
        subjects.push(serde_json::from_str::<Value>(&body).unwrap()["subject"].clone());
        if attempt == 1 {
            assert!(receive(&ping, 200).await.0.contains("/fail"));
        }
    }
    let subject = |name| format!("shop: An update failed on {name}, which is out of service");
    assert_eq!(subjects, ["b", "a", "b"].map(subject));

    let mut test = Command::new(HUB_BINARY)
        .args(["--notify-test", "--config"])
        .arg(&config)
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    assert!(receive(&pager, 200).await.1.contains("Test from"), "the warning is not for the pager");
    assert!(receive(&ping, 200).await.0.contains("/fail"));
    assert!(test.wait().unwrap().success());
}

#[tokio::test]
async fn notifications_use_the_proxy_of_the_key_or_of_the_environment() {
    let (dir, (proxy, _)) = (tempfile::tempdir().unwrap(), listener_and_url().await);
    let proxy_url = format!("http://{}", proxy.local_addr().unwrap());
    let webhook =
        write_setting_file(dir.path(), "notify.webhook_url_file", "http://chat.invalid/secret");
    for (key, variable) in [(&*proxy_url, ""), ("", &*proxy_url)] {
        let config = write_config(dir.path(), &format!("{webhook}notify.proxy = \"{key}\"\n"));
        let mut test = Command::new(HUB_BINARY);
        test.env_clear()
            .env("http_proxy", variable)
            .args(["--notify-test", "--config"])
            .arg(config);
        let mut test = test.stderr(Stdio::null()).spawn().unwrap();
        assert_eq!(receive(&proxy, 200).await.0, "POST http://chat.invalid/secret HTTP/1.1");
        assert!(test.wait().unwrap().success());
    }
}

#[tokio::test]
async fn a_self_signed_certificate_is_trusted_as_ca_file_for_its_own_name() {
    let dir = tempfile::tempdir().unwrap();
    let generate = |name: &str| {
        let options = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=hub -addext subjectAltName=IP:127.0.0.1";
        let (cert, key) =
            (dir.path().join(format!("{name}.pem")), dir.path().join(format!("{name}.key")));
        let done = Command::new("openssl")
            .args(options.split(' '))
            .arg("-out")
            .arg(&cert)
            .arg("-keyout")
            .arg(&key)
            .output()
            .unwrap();
        assert!(done.status.success(), "{done:?}");
        (cert, key)
    };
    let ((cert, key), (other, _)) = (generate("own"), generate("other"));
    let hub = start_hub(&write_config(
        dir.path(),
        &format!("tls.cert_file = \"{}\"\ntls.key_file = \"{}\"\n", cert.display(), key.display()),
    ));
    let port = hub.1.rsplit(':').next().unwrap();
    for (ca_file, host, is_trusted) in
        [(&cert, "127.0.0.1", true), (&cert, "localhost", false), (&other, "127.0.0.1", false)]
    {
        let options = HttpClientOptions {
            ca_file: Some(ca_file),
            identity: None,
            timeout: Duration::from_secs(30),
        };
        let response = build_single_server_client(&options)
            .unwrap()
            .get(format!("https://{host}:{port}/healthz"))
            .send()
            .await;
        assert!(
            response.is_ok() == is_trusted
                && (is_trusted || format!("{response:?}").contains("Certificate")),
            "{host}: {response:?}"
        );
    }
}

#[tokio::test]
async fn a_restored_hub_sends_a_message_about_its_halt() {
    let dir = tempfile::tempdir().unwrap();
    let hub = start_hub(&write_config(dir.path(), ""));
    lock(&hub.1, "a", "web").await;
    drop(hub);
    let ((hook, url), file) = (listener_and_url().await, dir.path().join("backup.tar"));
    let webhook = write_setting_file(dir.path(), "notify.webhook_url_file", &url);
    let config = dir.path().join("etc/hub.toml");
    fs::create_dir(dir.path().join("etc")).unwrap();
    fs::rename(write_config(dir.path(), &format!("notify.digest = \"off\"\n{webhook}")), &config)
        .unwrap();
    write_backup(&config, &file).unwrap();
    let owner = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    Backup::check(&file, &config).unwrap().restore(owner).await.unwrap();
    let _hub = start_hub(&config);
    let (_, message) = receive(&hook, 200).await;
    assert!(message.contains("are halted by the hub"), "{message}");
}
