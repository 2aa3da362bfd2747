//! Tests the files that `lockkeeper-hub init` writes, in a temporary directory, and a hub that uses
//! them.

use std::{
    collections::BTreeMap,
    fs,
    net::Ipv4Addr,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use lockkeeper_hub::{
    ServerLimits,
    init::{
        HubHost, InitError, InitReport, MessageOptions, PreparedHub, add_message_settings,
        prepare_hub_files, probe_running_hub,
    },
};
use lockkeeper_lock::{
    LockStore,
    fleetlock::{
        FleetLockServer, FleetLockStore,
        join::{JoinString, machine_token},
    },
};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use serde_json::json;
use support::{
    hub::{NO_DELAY_POLICY, client_settings, serve_with_config},
    rng::SeededRng,
};

use super::{halt::database, wire::host};

const SHIPPED: &str = include_str!("../../../units/hub/usr/share/lockkeeper-hub/hub.toml");

fn init(dir: &Path, address: Option<&str>) -> Result<PreparedHub, InitError> {
    let host = HubHost {
        names: ["192.0.2.7", "not a name", "hub"].map(str::to_owned).into(),
        any_address: Ipv4Addr::UNSPECIFIED.into(),
        gid: rustix::process::getegid().as_raw(),
    };
    prepare_hub_files(&dir.join("hub.toml"), &host, address)
}

fn init_error(dir: &Path, address: Option<&str>) -> String {
    let before = files(dir);
    let error = init(dir, address).map(drop).unwrap_err().to_string();
    assert!(files(dir) == before, "files have changed despite the error: {error}");
    error
}

fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

fn text(hub: PreparedHub) -> String {
    InitReport::new(hub, false, false).to_text()
}

#[test]
fn random_join_strings_round_trip_and_no_part_of_one_passes_for_it() {
    let mut dice = SeededRng::new(48);
    for _ in 0..200 {
        let host =
            *dice.pick(&["hub", "a-1.example.com", "192.0.2.1", "[::1]", "[::ffff:192.0.2.1]"]);
        let address = format!("{host}:{}", dice.in_range(1..=65_535));
        let length = dice.in_range(16..=64);
        let mut word = |letters: &[u8], length: u64| -> String {
            (0..length).map(|_| char::from(*dice.pick(letters))).collect()
        };
        let (fingerprint, token) = (word(b"0123456789abcdef", 64), word(b"aZ09-._+/=", length));
        let join = JoinString { address, fingerprint, token };
        let text = join.to_string();
        assert_eq!(text.parse::<JoinString>().as_ref(), Ok(&join));
        let part = &text[..dice.below(text.len())];
        assert_ne!(part.parse::<JoinString>().as_ref(), Ok(&join));
    }
}

#[test]
fn the_shipped_file_is_replaced_and_a_second_run_prints_the_same() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("hub.toml"), SHIPPED).unwrap();
    let first = init(dir.path(), Some("[2001:db8::1]")).unwrap();
    assert_eq!(first.page.as_deref(), Some("https://[2001:db8::1]:3334/"));
    for secret in ["tls.key", "join-tokens", "admin-tokens", "viewers"] {
        assert_eq!(
            fs::metadata(dir.path().join(secret)).unwrap().mode() & 0o777,
            0o640,
            "{secret}"
        );
    }
    let (before, command) = (files(dir.path()), format!("\nrebootctl join '{}'\n", first.join));
    let admin_token = first.admin_join.token.clone();
    let first = text(first);
    assert!(first.contains(&command) && !first.contains(&admin_token), "{first}");

    let second = init(dir.path(), None).unwrap();
    assert!(second.written.is_empty() && files(dir.path()) == before);
    assert_eq!(text(second), first);

    let report = InitReport::new(init(dir.path(), None).unwrap(), true, false);
    assert!(serde_json::to_string(&report).unwrap().contains(&admin_token));
    let fingerprint = init(dir.path(), None).unwrap().join.fingerprint;
    assert!(
        first.contains("browser will warn")
            && first.replace(':', "").contains(&fingerprint.to_uppercase())
    );
    assert_eq!(
        json!(report.without_secrets()),
        json!({
            "schema": 1, "changed": false, "page": "https://[2001:db8::1]:3334/", "page_fingerprint": fingerprint,
            "viewer_token": null, "join": null,
        })
    );
}

#[test]
fn the_next_run_completes_one_that_was_interrupted_after_any_file() {
    let dir = tempfile::tempdir().unwrap();
    let order = init(dir.path(), Some("hub.example.com")).unwrap().written;
    assert!(order.last().unwrap().ends_with("hub.toml"));
    for done in 0..order.len() {
        for path in &order[done..] {
            fs::remove_file(path).unwrap();
        }
        let kept = files(dir.path());
        let name = order[done].file_name().unwrap().display();
        fs::write(dir.path().join(format!(".{name}.new")), "half").unwrap();
        assert_eq!(init(dir.path(), Some("hub.example.com")).unwrap().written, order[done..]);
        let after = files(dir.path());
        assert!(after.len() == order.len() && kept.iter().all(|(path, text)| after[path] == *text));
    }
}

#[test]
fn a_bad_address_or_a_missing_key_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    for address in ["", "hub:0", "hub:x", "http://hub", "https://hub/path", "$(id)", "0.0.0.0"] {
        assert!(init_error(dir.path(), Some(address)).starts_with("--address"), "{address}");
    }
    assert_eq!(init(dir.path(), None).unwrap().join.address, "192.0.2.7:3333");
    let pinned = init(dir.path(), Some("other:8443")).unwrap().join;
    assert_eq!(pinned.address, "other:8443");
    assert_eq!(
        init(dir.path(), Some("192.0.2.7")).unwrap().join.fingerprint,
        pinned.fingerprint,
        "it keeps its names"
    );
    assert_eq!(init(dir.path(), Some("hub")).unwrap().join.address, "hub:3333");
    fs::remove_file(dir.path().join("tls.key")).unwrap();
    assert!(init_error(dir.path(), None).contains("tls.key is missing"));
}

#[test]
fn a_configuration_by_hand_is_kept_and_the_missing_keys_are_named() {
    let dir = tempfile::tempdir().unwrap();
    let (config, at) = (dir.path().join("hub.toml"), dir.path().display());
    let mut settings = format!(
        "listen = \"192.0.2.9:4444\"\ntls.cert_file = \"{at}/own.crt\"\ntls.key_file = \"{at}/own.key\"\n"
    );
    fs::write(&config, &settings).unwrap();
    let error = init_error(dir.path(), None);
    let keys: Vec<_> =
        error.lines().filter_map(|line| line.strip_prefix("  in [auth]: ")).collect();
    assert_eq!((keys.len(), error.lines().count()), (3, 7), "{error}");
    settings = format!("{settings}[auth]\n{}\n", keys.join("\n"));
    fs::write(&config, &settings).unwrap();
    let hub = init(dir.path(), None).unwrap();
    assert_eq!((hub.join.address.as_str(), hub.page.as_deref()), ("192.0.2.9:4444", None));
    assert_eq!(fs::read_to_string(&config).unwrap(), settings);

    let mut ca = CertificateParams::new(Vec::new()).unwrap();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(DnType::CommonName, "a CA");
    let issuer = Issuer::new(ca, KeyPair::generate().unwrap());
    let leaf = CertificateParams::new(vec!["hub".to_owned()]).unwrap();
    let key = KeyPair::from_pem(&fs::read_to_string(dir.path().join("own.key")).unwrap()).unwrap();
    fs::write(dir.path().join("own.crt"), leaf.signed_by(&key, &issuer).unwrap().pem()).unwrap();
    assert!(
        init(dir.path(), None).unwrap().join.to_string().starts_with("lockkeeper://hub:4444/ca/")
    );
    assert!(init_error(dir.path(), Some("other")).contains("is not valid for other"));
}

#[test]
fn the_missing_keys_give_the_settings_of_a_new_hub_but_keep_a_configured_etcd() {
    for address in [None, Some("https://hub")] {
        let dir = tempfile::tempdir().unwrap();
        let (config, new) = (dir.path().join("hub.toml"), init(dir.path(), address).unwrap());
        fs::write(&config, "etcd.endpoints = [\"http://192.0.2.1:2379\"]\n").unwrap();
        assert!(!init_error(dir.path(), address).contains("store = "));

        let edited = "settle = \"0s\"\n";
        fs::write(&config, edited).unwrap();
        let error = init_error(dir.path(), address);
        let dotted = |line: &str| {
            line.replace("  at the top: ", "").replace("  in [", "").replace("]: ", ".")
        };
        let keys: Vec<_> = error.lines().skip(1).map(dotted).collect();
        fs::write(&config, format!("{edited}{}\n", keys.join("\n"))).unwrap();
        assert_eq!(init(dir.path(), address).unwrap().settings, new.settings, "{error}");
    }
}

#[test]
fn a_new_hub_is_strict_and_listens_where_its_address_says() {
    for (address, listen, join, page) in [
        ("hub:8443", "0.0.0.0:8443", "hub:8443", "https://hub:3334/"),
        ("hub:443", "0.0.0.0:3333", "hub:443", "https://hub:3334/"),
        ("[::1]:3334", "0.0.0.0:3334", "[::1]:3334", "https://[::1]:3335/"),
        ("https://hub/", "127.0.0.1:3333", "hub:443", "http://127.0.0.1:3334/"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        init(dir.path(), Some(address)).unwrap();
        let hub = init(dir.path(), None).unwrap();
        assert!(hub.settings.strict && hub.written.is_empty());
        assert_eq!(
            [hub.settings.listen.to_string(), hub.join.address, hub.page.unwrap()],
            [listen, join, page]
        );
        assert_eq!(hub.join.fingerprint == "ca", address.starts_with("https"));
    }
}

#[test]
fn messages_are_added_once_and_bad_ones_change_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let add = |mail: &[&str], webhook: Option<&str>| {
        let (mut hub, config) = (init(dir.path(), None).unwrap(), dir.path().join("hub.toml"));
        let (before, mail) = (files(dir.path()), mail.iter().map(|to| (*to).to_owned()).collect());
        let options =
            MessageOptions { mail, webhook: webhook.map(str::to_owned), webhook_format: None };
        let added =
            add_message_settings(&config, &mut hub, &options, rustix::process::getegid().as_raw());
        added
            .map(|()| (hub.settings.notify.destinations().len(), files(dir.path()) != before))
            .map_err(|error| {
                assert_eq!(files(dir.path()), before);
                error.to_string()
            })
    };
    assert!(add(&["root\nBcc: other"], None).unwrap_err().contains("is not a mail address"));
    assert!(add(&["ops@"], None).unwrap_err().contains("is not a mail address"));
    assert!(add(&[], Some("ftp://secret")).unwrap_err().contains("not one HTTP"));
    assert_eq!(add(&["root"], None), Ok((1, true)));
    assert_eq!(add(&["root"], Some("https://example.com/secret")), Ok((2, true)));
    assert_eq!(add(&["root"], Some("https://example.com/secret")), Ok((2, false)));
    assert!(add(&["other"], None).unwrap_err().contains("has other settings for messages"));
}

#[tokio::test]
async fn a_joined_machine_reaches_the_hub_and_the_probe_notices_a_rotation() {
    let (dir, (store_dir, store)) = (tempfile::tempdir().unwrap(), database());
    let hub = init(dir.path(), None).unwrap();
    let url =
        serve_with_config(store, NO_DELAY_POLICY, &hub.settings, ServerLimits::default()).await;
    let token_file = store_dir.path().join("token");
    fs::write(&token_file, machine_token(&hub.join.token, "own")).unwrap();
    let server = FleetLockServer {
        token_file: Some(token_file),
        ca_file: Some(dir.path().join("tls.crt")),
        ..client_settings(&url)
    };
    LockStore::FleetLock(FleetLockStore::new(&server)).read_fleet().await.unwrap();

    let probe = async || {
        let mut hub = init(dir.path(), None).unwrap();
        (hub.settings.listen, hub.settings.view) = (host(&url).parse().unwrap(), None);
        probe_running_hub(&hub).await
    };
    probe().await.unwrap();
    let tokens = format!("{}\na+newer/join+token=\n", hub.join.token);
    fs::write(dir.path().join("join-tokens"), tokens).unwrap();
    assert!(probe().await.unwrap_err().contains("the token is refused"));
    for name in ["tls.crt", "tls.key"] {
        fs::remove_file(dir.path().join(name)).unwrap();
    }
    assert!(probe().await.unwrap_err().contains("certificate"));
}
