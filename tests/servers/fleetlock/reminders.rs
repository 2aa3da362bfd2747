//! Tests that a hub believes a machine's memory only as far as it has signed it, and that a machine
//! remembers that its server is a hub.

use lockkeeper_core::lock::semaphore::{GroupSemaphore, LockSlotHolder};
use lockkeeper_hub::ServerLimits;
use lockkeeper_lock::fleetlock::{join::machine_token, reminder::Reminder};
use serde_json::json;
use support::{
    claims,
    hub::{NO_DELAY_POLICY, client_settings, serve_with_config},
};

use super::{
    halt::database,
    loss::Agent,
    other_servers::ReplayServer,
    rights::{ADMIN, JOIN, params, post, settings},
    wire::{PROTOCOL_HEADER, request, send_once},
};

#[tokio::test]
async fn one_machine_starts_no_recovery_and_gains_no_rights_by_a_reminder() {
    let (dir, store) = database();
    let hub = settings(dir.path(), [Some(JOIN), Some(ADMIN), None]);
    let url =
        serve_with_config(store.clone(), NO_DELAY_POLICY, &hub, ServerLimits::default()).await;
    let remind = async |node: &str, reminder: &Reminder| {
        let token = machine_token(JOIN, node);
        let head = format!(
            "{PROTOCOL_HEADER}Authorization: Bearer {token}\r\nfleet-lock-store: abc.999.5\r\n"
        );
        let response =
            send_once(&url, &request("POST", "/v1/reminder", &head, &json!(reminder).to_string()))
                .await;
        assert_eq!(response.status, 200, "{}", response.body);
    };
    let lock = async |node: &str, group: &str| {
        post(&url, &machine_token(JOIN, node), "/v1/pre-reboot", &params(node, group)).await
    };

    let holders = vec![LockSlotHolder { nonce: String::new(), ..claims::holder("victim") }];
    let slots = Some(GroupSemaphore { holders, ..GroupSemaphore::default() });
    let invented = Reminder { group: "g".to_owned(), slots, ..Reminder::default() };
    remind("a", &invented).await;
    assert_eq!(lock("b", "another").await.status, 200);
    assert!(lock("a", "third").await.body.contains("only this machine says"));

    // A second witness does start one. Still, the slot that nobody can prove is only a halt.
    remind("b", &invented).await;
    assert_eq!(lock("c", "fourth").await.kind(), "failed_lock_halted");
    let slots = store.view_groups(&["g".to_owned()]).await.unwrap().remove("g").unwrap().slots;
    assert!(
        slots.holders.is_empty() && slots.halts().any(|halt| halt.reason.contains("cannot prove")),
        "{slots:?}"
    );
}

#[tokio::test]
async fn a_proxys_error_page_never_passes_for_a_server_without_a_quarantine() {
    let answer = |status: &str, head: &str, body: &str| {
        format!("HTTP/1.1 {status}\r\n{head}Content-Length: {}\r\n\r\n{body}", body.len())
    };
    let of_hub = answer(
        "200 OK",
        &format!("{}: 1\r\n", lockkeeper_lock::fleetlock::wire::HUB_MARKER_HEADER),
        "{}",
    );
    let [a, b, c] = ["500 Internal Server Error", "404 Not Found", "200 OK"]
        .map(|status| answer(status, "", "<html>"));
    let (dir, server) =
        (tempfile::tempdir().unwrap(), ReplayServer::start([of_hub, a, b, c]).await);
    let restarted = || Agent::new("a", &client_settings(&server.url), dir.path()).store;
    assert!(restarted().read_quarantine().await.unwrap().is_some());
    for _ in 0..3 {
        let error = restarted().read_quarantine().await.unwrap_err().to_string();
        assert!(error.contains("is not an answer of the hub"), "{error}");
    }
}
