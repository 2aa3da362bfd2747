//! Tests the limits on what clients can store at the hub, and the settings of groups.

use jiff::Timestamp;
use lockkeeper_core::lock::{
    change::{SemaphoreAdminOp, SemaphoreChange},
    history::LockHistoryAction,
    order::FleetOrder,
};
use lockkeeper_fleet::shared_settings::SharedSetting;
use lockkeeper_hub::ServerLimits;
use lockkeeper_lock::{LockStore, fleetlock::join::machine_token};
use serde_json::json;
use support::{
    etcd::Cluster,
    hub::{NO_DELAY_POLICY, serve_with_config},
};

use super::{
    concurrency::etcd_store,
    halt::{change, database, halt},
    rights::{ADMIN, JOIN, client_with_token, params, post, settings},
};

fn halt_with(by: &str, reason: String) -> SemaphoreChange {
    let mut change = SemaphoreChange { reason: reason.clone().into(), ..halt(by, None) };
    if let SemaphoreAdminOp::Halt { halt, .. } = &mut change.op {
        halt.reason = reason.into();
    }
    change
}

#[tokio::test]
async fn halts_reasons_orders_and_groups_have_limits() {
    let (dir, store) = database();
    let hub = settings(dir.path(), [Some(JOIN), Some(ADMIN), None]);
    let url = serve_with_config(store, NO_DELAY_POLICY, &hub, ServerLimits::default()).await;
    let token = machine_token(JOIN, "own");
    let [machine, admin] = [&token, ADMIN]
        .map(|token| LockStore::FleetLock(client_with_token(&url, dir.path(), token)));
    let refusal = async |store: &LockStore, change: SemaphoreChange| {
        store.apply_semaphore_change("g", &change).await.unwrap_err().to_string()
    };

    assert!(
        refusal(&machine, halt_with("an admin", "x".repeat(2001)))
            .await
            .contains("a reason has at most 2000 bytes")
    );
    let view =
        machine.apply_semaphore_change("g", &halt_with("web-1", "x".repeat(7000))).await.unwrap();
    assert!(view.slots.halt.unwrap().reason.len() < 2000, "a failure is shortened, not refused");
    let numbered = |number: usize| halt_with("an admin", format!("{number:2000}"));
    for (store, numbers) in [(&machine, 1..20), (&admin, 20..40)] {
        let beyond = numbered(numbers.end);
        for number in numbers {
            store.apply_semaphore_change("g", &numbered(number)).await.unwrap();
        }
        assert!(refusal(store, beyond).await.contains("no room for more"));
    }
    let halted = post(&url, &token, "/v1/pre-reboot", &params("own", "g")).await;
    assert!(halted.kind() == "failed_lock_halted" && halted.body.len() < 64 * 1024);
    let order = FleetOrder {
        id: Timestamp::UNIX_EPOCH,
        packages: vec!["a".to_owned(); 51],
        expires: Timestamp::MAX,
        machine: None,
    };
    let machine = serde_json::from_value(json!({"node": "web-1", "action": "apply"})).unwrap();
    for order in [FleetOrder { packages: Vec::new(), machine, ..order.clone() }, order] {
        assert!(
            refusal(&admin, change(SemaphoreAdminOp::Order(order)))
                .await
                .contains("1 to 50 packages")
        );
    }

    // The group is counted before the request is served, and this one stores nothing.
    let mut resume = params("-", "");
    resume["change"] = json!(change(SemaphoreAdminOp::Resume));
    for number in 1..=1000 {
        resume["client_params"]["group"] = json!(format!("g{number}"));
        assert_eq!(
            post(&url, &token, "/v1/group", &resume).await.status,
            if number < 1000 { 200 } else { 422 }
        );
    }
    assert_eq!(
        post(&url, &token, "/v1/pre-reboot", &params("own", "new")).await.kind(),
        "beyond_limit"
    );
    admin.apply_semaphore_change("new", &change(SemaphoreAdminOp::SetMax(2))).await.unwrap();
    assert_eq!(post(&url, &token, "/v1/pre-reboot", &params("own", "new")).await.status, 200);
}

#[tokio::test]
async fn settings_are_checked_and_reach_their_groups_with_both_stores() {
    let ((dir, embedded), etcd) = (database(), Cluster::start(1).await);
    for store in [embedded, etcd_store(&etcd.endpoints())] {
        let hub = settings(dir.path(), [None, Some(&format!("{ADMIN} alice")), None]);
        let url =
            serve_with_config(store.clone(), NO_DELAY_POLICY, &hub, ServerLimits::default()).await;
        let admin = LockStore::FleetLock(client_with_token(&url, dir.path(), ADMIN));
        let set = async |group: Option<&str>, key: &str, toml: &str| {
            let (group, key, toml) =
                (group.map(str::to_owned), key.to_owned(), Some(toml.to_owned()));
            let change =
                SharedSetting { group, key, toml, by: "bob".to_owned(), at: Timestamp::MAX };
            admin.shared_settings(Some(&change)).await
        };
        for (key, toml) in [
            ("window", r#"[{ start = "25:00", length = "1h" }]"#),
            ("probe", r#"[{ command = ["/bin/true"] }]"#),
            ("packages.origins", r#""all""#),
            ("window", "[]\nstrategy = \"off\""),
        ] {
            assert!(
                set(None, key, toml).await.unwrap_err().to_string().contains("422 setting_refused"),
                "{key} {toml}"
            );
        }
        set(None, "packages.deny", r#"["a"]"#).await.unwrap();
        set(Some("db"), "window", "[]").await.unwrap();
        for (group, count) in [("db", 2), ("web", 1)] {
            let (_, settings) = admin.view_groups_and_settings(&[group.to_owned()]).await.unwrap();
            assert_eq!(settings.unwrap().values.len(), count);
            let history = admin.group_history(group).await.unwrap();
            assert_eq!(history.len(), count);
            assert!(history.iter().all(|entry| (entry.action, &*entry.by)
                == (LockHistoryAction::SettingChanged, "alice (bob)")));
        }
        let mut older_client = params("-", "db");
        older_client["history"] = json!(true);
        assert!(!post(&url, ADMIN, "/v1/group", &older_client).await.body.contains("setting"));
    }
}
