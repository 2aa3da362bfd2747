//! Tests the fleet page, metrics and notifications of the `lockkeeper-hub` binary on its embedded
//! store. Requires `promtool`.
#![expect(clippy::disallowed_methods, reason = "runs the program and promtool")]

use std::{
    fs::{self, File},
    path::Path,
    process::{Command, Stdio},
};

use lockkeeper_fleet::{esm::EsmFixes, metrics, record::NodeUpdateStatus};
use lockkeeper_lock::{
    LockStore, NodeRecord,
    fleetlock::{FleetLockServer, FleetLockStore},
};
use serde_json::Value;
use support::{
    hub::{client, client_settings},
    wait::{eventually, within},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

use super::{
    program::{HUB_BINARY, RunningHub, start_hub, write_config},
    wire::{HttpResponse, PROTOCOL_HEADER, body, lock, request, send_once, unlock},
};

pub(super) const VIEW_CONFIG: &str = "view.listen = \"127.0.0.1:0\"\n";
const HOSTILE_TEXT: &str = "<b x='\"\\'>\n&../é";

/// Writes `text` to a file, and returns the configuration line that sets `key` to that file's path.
pub(super) fn write_setting_file(dir: &Path, key: &str, text: &str) -> String {
    fs::write(dir.join(key), text).unwrap();
    format!("{key} = \"{}\"\n", dir.join(key).display())
}

pub(super) async fn get(hub: &RunningHub, path: &str) -> HttpResponse {
    send_once(&hub.2, &request("GET", path, "", "")).await
}

fn record(name: &str) -> NodeRecord {
    let report = NodeUpdateStatus {
        verdict: name.into(),
        reboot: vec![name.into()],
        groups: vec!["web".into()],
        esm_fixes: EsmFixes { count: 3, packages: [name.into()].into() },
        ..NodeUpdateStatus::default()
    };
    NodeRecord {
        name: name.into(),
        text: name.into(),
        report: Some(Box::new(report)),
        ..NodeRecord::default()
    }
}

pub(super) fn promtool(args: &[&str], input: impl Into<Stdio>) {
    let output = Command::new("promtool")
        .args(args)
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .stdin(input)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn the_shipped_alerts_fire_when_they_should() {
    promtool(&["test", "rules", "tests/fixtures/monitoring/alerts.test.yml"], Stdio::null());
}

#[tokio::test]
async fn a_viewer_token_is_read_only() {
    let dir = tempfile::tempdir().unwrap();
    let tokens = write_setting_file(dir.path(), "auth.token_file", "token-of-the-lock")
        + &write_setting_file(dir.path(), "view.token_file", "token-of-a-viewer");
    let config = write_config(dir.path(), &(tokens + VIEW_CONFIG));
    let hub = start_hub(&config);
    let agent = LockStore::FleetLock(FleetLockStore::new(&FleetLockServer {
        token_file: Some(dir.path().join("auth.token_file")),
        ..client_settings(&hub.1)
    }));
    let status = async |url: &str, method: &str, path: &str, authorization: &str| {
        let head = format!("{PROTOCOL_HEADER}Authorization: {authorization}\r\n");
        send_once(url, &request(method, path, &head, &body("a", "web"))).await.status
    };
    agent.publish_node_record("a", &record("web-1")).await.unwrap();
    assert_eq!(status(&hub.1, "POST", "/v1/pre-reboot", "Bearer token-of-the-lock").await, 200);
    let before = agent.read_fleet().await.unwrap();
    assert_eq!((before.machines.len(), before.holders().len()), (1, 1));

    for viewer in ["Bearer token-of-a-viewer", "Basic eDp0b2tlbi1vZi1hLXZpZXdlcg=="] {
        for path in [
            "/",
            "/metrics",
            "/machine?id=a",
            "/machine.json?id=a",
            "/machines.json",
            "/problems.json",
            "/report.csv",
        ] {
            assert_eq!(status(&hub.2, "GET", path, viewer).await, 200);
            assert_eq!(status(&hub.2, "GET", path, "Bearer token-of-the-lock").await, 401);
            assert_eq!(get(&hub, path).await.status, 401);
        }
        for path in ["/v1/pre-reboot", "/v1/steady-state", "/v1/group", "/v1/node", "/v1/documents"]
        {
            assert_eq!(status(&hub.1, "POST", path, viewer).await, 401);
            for (method, refusal) in [("GET", 404), ("POST", 405), ("PUT", 405), ("DELETE", 405)] {
                assert_eq!(status(&hub.2, method, path, viewer).await, refusal);
            }
        }
    }
    assert_eq!(agent.read_fleet().await.unwrap(), before);

    write_setting_file(dir.path(), "view.token_file", "token-of-the-lock");
    let output =
        Command::new(HUB_BINARY).args(["--check-config", "--config"]).arg(config).output().unwrap();
    assert!(
        !output.status.success()
            && String::from_utf8_lossy(&output.stderr).contains("shares a token")
    );
}

#[tokio::test]
async fn records_survive_a_restart_and_are_escaped_in_the_page_and_metrics() {
    let dir = tempfile::tempdir().unwrap();
    let config = write_config(dir.path(), VIEW_CONFIG);
    let hub = start_hub(&config);
    let agent = client(&hub.1);
    agent.publish_node_record(HOSTILE_TEXT, &record(HOSTILE_TEXT)).await.unwrap();
    for n in 1..=201 {
        agent.publish_node_record(&n.to_string(), &record(&format!("web-{n}"))).await.unwrap();
    }
    agent.deregister_node("201").await.unwrap();
    lock(&hub.1, HOSTILE_TEXT, "web").await;
    assert!(
        agent.read_fleet().await.unwrap_err().to_string().contains("auth.token_file"),
        "a hub without authentication does not expose records"
    );
    drop(hub);

    let hub = start_hub(&config);
    let answer = get(&hub, "/").await;
    assert!(answer.header("content-security-policy").unwrap().contains("script-src 'self';"));
    let encoded: String = url::form_urlencoded::byte_serialize(HOSTILE_TEXT.as_bytes()).collect();
    for path in [
        "/",
        &format!("/machine?id={encoded}"),
        &format!("/?q={encoded}&group={encoded}&verdict={encoded}"),
    ] {
        let page = get(&hub, path).await.body;
        assert!(page.contains("&#60;b x=&#39;&#34;") && !page.contains("<b x"), "{page}");
    }
    let page = get(&hub, "/machine?id=7").await.body;
    assert!(page.contains("fixes for web-7 and 2 more need Ubuntu Pro"), "{page}");
    let last = get(&hub, "/?page=99").await.body;
    assert!(last.contains("(3 only with Ubuntu Pro)"), "{last}");
    assert_eq!(
        ["web-199", "web-200", "web-201"].map(|name| last.contains(&format!(">{name}</a>"))),
        [false, true, false]
    );
    for (path, status) in
        [("/?sort=size", 400), ("/?page=0", 400), ("/machine", 404), ("/machine?id=x", 404)]
    {
        assert_eq!(get(&hub, path).await.status, status, "{path}");
    }
    for text in [
        get(&hub, "/metrics").await.body,
        metrics::render_machine_metrics(
            &lockkeeper_fleet::overview::Fleet::of_one(
                ("a", record(HOSTILE_TEXT)),
                [].into(),
                [].iter(),
            ),
            jiff::Timestamp::UNIX_EPOCH,
            None,
        ),
    ] {
        assert!(text.contains("<b x"), "{text}");
        fs::write(dir.path().join("metrics"), text).unwrap();
        promtool(&["check", "metrics"], File::open(dir.path().join("metrics")).unwrap());
    }
}

/// Accepts one HTTP request and responds with `status`. Returns the request line and the body.
pub(super) async fn receive(listener: &TcpListener, status: u16) -> (String, String) {
    let (head, body) = receive_with_headers(listener, |_| status).await;
    (head.lines().next().unwrap().to_owned(), body)
}

/// Accepts one HTTP request, and responds with the `status` for its body. Returns its head and body.
pub(super) async fn receive_with_headers(
    listener: &TcpListener,
    status: impl Fn(&str) -> u16,
) -> (String, String) {
    let (mut stream, _) = within("a request", listener.accept()).await.unwrap();
    let mut bytes = Vec::new();
    loop {
        assert_ne!(
            within("the rest of the request", stream.read_buf(&mut bytes)).await.unwrap(),
            0
        );
        let text = String::from_utf8_lossy(&bytes);
        if let Some((head, body)) = text.split_once("\r\n\r\n")
            && (head.starts_with("GET")
                || head.lines().any(|line| line == format!("content-length: {}", body.len())))
        {
            stream
                .write_all(
                    format!("HTTP/1.1 {} X\r\ncontent-length: 0\r\n\r\n", status(body)).as_bytes(),
                )
                .await
                .unwrap();
            return (head.to_owned(), body.to_owned());
        }
    }
}

#[tokio::test]
async fn a_client_without_an_agent_is_reported_once_despite_a_failure_and_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let (hook, ping) = (
        TcpListener::bind("127.0.0.1:0").await.unwrap(),
        TcpListener::bind("127.0.0.1:0").await.unwrap(),
    );
    let url = |key, listener: &TcpListener| {
        write_setting_file(
            dir.path(),
            key,
            &format!("http://{}/secret\n", listener.local_addr().unwrap()),
        )
    };
    let settings = format!(
        "{VIEW_CONFIG}expected = \"1s\"\nnotify.digest = \"off\"\nnotify.webhook_format = \"ntfy\"\n{}{}",
        url("notify.webhook_url_file", &hook),
        url("notify.ping_url_file", &ping)
    );
    let config = write_config(dir.path(), &settings);
    let hub = start_hub(&config);
    assert_eq!(receive(&ping, 200).await.0, "GET /secret HTTP/1.1");
    lock(&hub.1, "coreos", "web").await;
    let refused = receive(&hook, 500).await;
    let message: Value = serde_json::from_str(&refused.1).unwrap();
    assert!(
        refused.0 == "POST / HTTP/1.1"
            && message["topic"] == "secret"
            && message["title"] == "Not back: coreos",
        "{refused:?}"
    );
    assert_eq!(
        receive(&ping, 200).await,
        ("POST /secret/fail HTTP/1.1".into(), "Not back: coreos".into())
    );
    let page = eventually("the page shows the failure", || async {
        Some(get(&hub, "/").await.body).filter(|page| page.contains("answered 500"))
    })
    .await;
    assert!(!page.contains("secret"));
    let metrics = get(&hub, "/metrics").await.body;
    assert!(
        metrics.contains("node=\"coreos\"} 1\n") && metrics.contains("lockkeeper_notify_failing 1"),
        "{metrics}"
    );

    drop(hub);
    let hub = start_hub(&config);
    assert_eq!(receive(&hook, 200).await, refused);
    receive(&ping, 200).await;
    drop(hub);
    let hub = start_hub(&config);
    receive(&ping, 200).await;
    unlock(&hub.1, "coreos", "web").await;
    assert!(receive(&hook, 200).await.1.contains("No longer overdue: coreos"));
}
