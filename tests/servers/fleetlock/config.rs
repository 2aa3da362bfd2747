//! Tests the hub's configuration file: defaults, the shipped example and error messages.

use std::{path::Path, time::Duration};

use lockkeeper_config::hub::{self, HubLockStoreKind, HubSettings};

fn load(text: &str) -> Result<HubSettings, Vec<String>> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("hub.toml");
    std::fs::write(&path, text).unwrap();
    hub::load_hub_settings(&path).map_err(|errors| {
        let path_prefix = format!("{}:", path.display());
        errors
            .to_string()
            .lines()
            .map(|l| l.strip_prefix(&path_prefix).unwrap().to_owned())
            .collect()
    })
}

fn shipped_config() -> String {
    let path =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("units/hub/usr/share/lockkeeper-hub/hub.toml");
    std::fs::read_to_string(path).unwrap()
}

#[test]
fn a_missing_file_and_the_shipped_file_yield_the_defaults() {
    assert_eq!(
        hub::load_hub_settings(Path::new("/nowhere/hub.toml")).unwrap(),
        HubSettings::default()
    );
    assert_eq!(load(&shipped_config()).unwrap(), HubSettings::default());
    assert!(HubSettings::default().listen.ip().is_loopback());
    // Zincati polls every 300 s, plus up to 10% jitter.
    assert!(HubSettings::default().ticket_ttl >= Duration::from_mins(11));
}

#[test]
fn every_commented_out_setting_in_the_shipped_file_is_valid() {
    let uncomment = |line: &str| {
        let rest = line.strip_prefix('#')?;
        let key = rest.starts_with('[') || rest.starts_with(|c: char| c.is_ascii_lowercase());
        key.then(|| rest.to_owned())
    };
    let text: Vec<String> = shipped_config().lines().filter_map(uncomment).collect();
    let text = text.join("\n").replace("store = \"etcd\"", "store = \"embedded\"");
    let hub = load(&text).unwrap();
    let built_in = HubSettings::default();
    assert_eq!(hub.store, HubLockStoreKind::Embedded);
    assert_eq!(hub.expected, built_in.expected);
    assert_eq!(hub.groups, [("default".to_owned(), 1)].into());
    assert!(hub.join_token_file.is_some() && hub.admin_token_file.is_some());
    assert!(hub.token_file.is_some() && hub.tls.unwrap().client_ca_file.is_some());
    assert_eq!((hub.listen, hub.ticket_ttl), (built_in.listen, built_in.ticket_ttl));
    assert_eq!((hub.settle, hub.ask_again), (built_in.settle, built_in.ask_again));
    assert_eq!(hub.embedded_path, built_in.embedded_path);
}

#[test]
fn errors_give_their_location_and_a_fix() {
    let table = [
        (
            "view.listen = \"[::]:1\"",
            "1:15: view.listen: would show anyone on the network which machines lack updates; set view.token_file, or listen on 127.0.0.1 behind a proxy",
        ),
        (
            "notify.digest_at = \"late\"",
            "1:20: notify.digest_at: \"late\" is not a clock time; write hours and minutes from \"00:00\" to \"23:59\"",
        ),
        (
            "notify.mail_from = \"a\\nb\"",
            "1:20: notify.mail_from: \"a\\nb\" is not a mail address; write one address in ASCII, such as \"root\" or \"ops@example.com\"",
        ),
        (
            "auth.token_file = \"\"",
            "1:19: auth.token_file: \"\" is not an absolute path; begin with \"/\"",
        ),
        ("lisen = \"[::]:1\"", "1:1: lisen: unknown key; did you mean \"listen\"?"),
        (
            "listen = \"localhost\"",
            "1:10: listen: \"localhost\" is not a valid listen address; write ADDRESS:PORT, such as \"127.0.0.1:3333\" or \"[::]:3333\"",
        ),
        ("store = \"redb\"", "1:9: store: unknown store \"redb\"; write \"etcd\" or \"embedded\""),
        ("ticket_ttl = \"1s\"", "1:14: ticket_ttl: \"1s\" is too short; at least \"2s\""),
        (
            "tls = true",
            "1:7: tls: needs a section, found a boolean; write [tls] on a line of its own, and its keys below",
        ),
        (
            "[tls]\ncert_file = \"hub.crt\"\nkey_file = \"/k\"",
            "2:13: tls.cert_file: \"hub.crt\" is not an absolute path; begin with \"/\"",
        ),
        (
            "[groups]\nweb = 2",
            "2:1: groups: requires store = \"embedded\"; with etcd, use rebootctl set-max instead",
        ),
        (
            "store = \"embedded\"\n[groups]\nweb = 0",
            "3:7: groups.web: must be at least 1; write web = 2",
        ),
    ];
    for (text, expected) in table {
        let found = load(text).unwrap_err();
        if text.contains("[groups]\nweb = 2") {
            assert!(found[0].ends_with(expected.split_once(": ").unwrap().1), "{found:?}");
        } else {
            assert_eq!(found[0], expected, "{text}");
        }
    }
    let without_cert = load("[tls]\nclient_ca_file = \"/ca\"").unwrap_err();
    assert_eq!(without_cert, ["2:18: tls.client_ca_file: also requires tls.cert_file"]);
    assert_eq!(load("[tls]\ncert_file = \"/c\"").unwrap_err().len(), 1);
}
