//! Tests the commands that root runs beside a running hub: backup and restore, moves, and people.

use std::{fs, net::Ipv4Addr, path::PathBuf, time::Duration};

use jiff::Timestamp;
use lockkeeper_fleet::shared_settings::SharedSetting;
use lockkeeper_hub::{
    init::{HubHost, PreparedHub, prepare_hub_files},
    manage::{
        backup::{Backup, write_backup},
        moving::{MoveOptions, NextCertificate, move_hub},
        people::{PersonRole, grant, revoke},
        status::{fetch_status, format_status, resume},
    },
};
use lockkeeper_lock::{
    LockStore,
    fleetlock::{
        AddressReader, FleetLockServer, FleetLockStore, HUB_ADDRESSES_FILE, join::machine_token,
    },
};
use rcgen::{CertificateParams, DnType, Issuer, KeyPair};
use support::{hub::client_settings, wait::eventually};
use tempfile::TempDir;

use super::{
    halt::halt,
    loss::Agent,
    program::{RunningHub, start_hub},
    wire::host,
};

/// A hub as `init` sets it up, but in a temporary directory.
struct TestHub {
    dir: TempDir,
    config: PathBuf,
    host: HubHost,
    files: PreparedHub,
    running: Option<RunningHub>,
    /// The address that machines were configured with.
    url: String,
}

impl TestHub {
    fn start() -> Self {
        Self::with_store_in("state")
    }

    fn with_store_in(directory: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let gid = rustix::process::getegid().as_raw();
        let machine = HubHost {
            names: vec!["192.0.2.7".to_owned()],
            any_address: Ipv4Addr::LOCALHOST.into(),
            gid,
        };
        let config = dir.path().join("etc/hub.toml");
        prepare_hub_files(&config, &machine, None).unwrap();
        let store = dir.path().join(directory);
        fs::create_dir_all(&store).unwrap();
        let text =
            fs::read_to_string(&config).unwrap().replace(":3333", ":0").replace(":3334", ":0");
        let text = format!("{text}[embedded]\npath = \"{}/slots.redb\"\n", store.display());
        fs::write(&config, &text).unwrap();
        let running = start_hub(&config);
        let address = host(&running.1);
        fs::write(&config, text.replacen("127.0.0.1:0", address, 1)).unwrap();
        fs::copy(dir.path().join("etc/tls.crt"), dir.path().join("pinned.pem")).unwrap();
        let (files, url) =
            (prepare_hub_files(&config, &machine, None).unwrap(), format!("https://{address}"));
        Self { dir, config, host: machine, files, running: Some(running), url }
    }

    /// Restarts the hub on the same port at another address.
    fn restart_at(&mut self, ip: &str) {
        self.running = None;
        let text = fs::read_to_string(&self.config).unwrap().replacen("127.0.0.1", ip, 1);
        fs::write(&self.config, text).unwrap();
        self.running = Some(start_hub(&self.config));
    }

    fn server(&self, id: &str, secret: &str) -> FleetLockServer {
        let token_file = self.dir.path().join(format!("{id}-{secret}"));
        fs::write(&token_file, machine_token(secret, id)).unwrap();
        let ca_file = Some(self.dir.path().join("pinned.pem"));
        FleetLockServer { token_file: Some(token_file), ca_file, ..client_settings(&self.url) }
    }

    fn agent(&self, id: &'static str) -> Agent {
        Agent::new(id, &self.server(id, &self.files.join.token), self.dir.path())
    }

    /// Returns root's client on the machine `id`.
    fn administrator(&self, id: &str, secret: &str) -> LockStore {
        let store = FleetLockStore::new(&self.server(id, secret));
        LockStore::FleetLock(
            store.following_moves(&self.dir.path().join(id), AddressReader::Administrator),
        )
    }

    async fn status(&self) -> String {
        format_status(&fetch_status(&self.files.settings).await.unwrap())
    }
}

#[tokio::test]
async fn a_backup_of_a_running_hub_is_restored_and_waits_for_every_machine() {
    let mut hub = TestHub::start();
    let (a, b, file) = (hub.agent("a"), hub.agent("b"), hub.dir.path().join("backup.tar"));
    a.report().await;
    b.report().await;
    a.store.apply_semaphore_change("g", &halt("a", None)).await.unwrap();
    let root = |hub: &TestHub| hub.administrator("a", &hub.files.admin_join.token);
    let change = |key: &str, toml: Option<&str>| {
        let (key, toml) = (key.to_owned(), toml.map(str::to_owned));
        SharedSetting { group: None, key, toml, by: String::new(), at: Timestamp::UNIX_EPOCH }
    };
    root(&hub).shared_settings(Some(&change("packages.deny", Some(r#"["x"]"#)))).await.unwrap();
    assert!(write_backup(&hub.config, &file).unwrap().is_empty());
    root(&hub).shared_settings(Some(&change("packages.deny", None))).await.unwrap();
    let freeze = change("freeze", Some(r#"[{ from = "2099-01-01", to = "2099-01-02" }]"#));
    let settings = root(&hub).shared_settings(Some(&freeze)).await.unwrap().values;
    a.report().await;
    b.report().await;
    // A machine's own word changes no setting.
    let memory = hub.dir.path().join("b/hub-memory.json");
    fs::write(&memory, fs::read_to_string(&memory).unwrap().replace(r#""freeze""#, r#""window""#))
        .unwrap();

    let whole = fs::read(&file).unwrap();
    for length in (0..whole.len() - 1536).step_by(whole.len() / 40 / 512 * 512 + 512) {
        fs::write(&file, &whole[..length]).unwrap();
        assert!(
            Backup::check(&file, &hub.config)
                .unwrap_err()
                .to_string()
                .contains("nothing was changed"),
            "{length}"
        );
    }
    let (token, mut damaged) = (hub.files.join.token.as_bytes(), whole.clone());
    damaged[whole.windows(token.len()).position(|bytes| bytes == token).unwrap()] ^= 1;
    fs::write(&file, damaged).unwrap();
    assert!(Backup::check(&file, &hub.config).is_err());
    fs::write(&file, whole).unwrap();
    hub.running = None;
    fs::write(hub.dir.path().join("etc/tls.key"), "another hub's").unwrap();
    let owner = (rustix::process::geteuid().as_raw(), hub.host.gid);
    let kept = Backup::check(&file, &hub.config).unwrap().restore(owner).await.unwrap();
    assert_eq!(fs::read_to_string(kept[0].join("tls.key")).unwrap(), "another hub's");
    assert!(kept[1].join("slots.redb").exists());

    // The certificate gets the new name, and machines that pin the old one accept it.
    prepare_hub_files(&hub.config, &hub.host, Some("127.0.0.2")).unwrap();
    hub.restart_at("127.0.0.2");
    hub.url = hub.url.replace("127.0.0.1", "127.0.0.2");
    assert_eq!(hub.agent("a").report().await.halts().count(), 2);
    assert!(
        hub.status().await.contains("Heard from: 1 machine\nWaiting for: b\n"),
        "{}",
        hub.status().await
    );
    assert!(resume(&hub.files.settings).await.unwrap().contains("grants slots again"));
    assert_eq!(
        hub.agent("b").report().await.halts().map(|halt| halt.by.to_string()).collect::<Vec<_>>(),
        ["a"]
    );
    assert!(hub.status().await.starts_with("The hub grants slots, and knows 2 machines."));
    assert_eq!(root(&hub).shared_settings(None).await.unwrap().values, settings);
}

#[tokio::test]
async fn a_store_beside_the_configuration_is_restored_too() {
    for directory in ["etc", "etc/store"] {
        let mut hub = TestHub::with_store_in(directory);
        let file = hub.dir.path().join("backup.tar");
        hub.agent("a").report().await;
        write_backup(&hub.config, &file).unwrap();
        hub.running = None;

        let owner = (rustix::process::geteuid().as_raw(), hub.host.gid);
        Backup::check(&file, &hub.config).unwrap().restore(owner).await.unwrap();

        hub.restart_at("127.0.0.1");
        assert!(hub.status().await.contains("Waiting for: a\n"), "{}", hub.status().await);
    }
}

#[tokio::test]
async fn machines_follow_a_move_and_root_follows_only_the_hubs_word() {
    let mut hub = TestHub::start();
    let (a, b) = (hub.agent("a"), hub.agent("b"));
    a.report().await;
    b.report().await;
    let address = Some(host(&hub.url).replace("127.0.0.1", "127.0.0.3"));
    let options = MoveOptions {
        address,
        certificate: NextCertificate::New,
        timeout: Duration::ZERO,
        force: false,
    };
    let key = || fs::read(hub.config.with_file_name("tls.key")).unwrap();
    let old_key = key();
    for (untold, agent) in [("a, b.", &a), ("b.", &b)] {
        let refusal = move_hub(&hub.config, &hub.host, &options).await.unwrap_err().to_string();
        assert!(refusal.contains(&format!("told: {untold}")) && key() == old_key, "{refusal}");
        let next = hub.url.replace("127.0.0.1", "127.0.0.3");
        assert!(refusal.contains(&format!("announcement of {next} stays in force")), "{refusal}");
        agent.report().await;
    }
    move_hub(&hub.config, &hub.host, &options).await.unwrap();
    assert_ne!(key(), old_key);
    hub.restart_at("127.0.0.3");
    let root = hub.administrator("a", &hub.files.admin_join.token);
    root.read_fleet().await.unwrap();
    hub.agent("a").take_slot().await;
    assert_eq!(b.report().await.holders.len(), 1);

    // An agent that changes the address cannot make root send its token there.
    let file = hub.dir.path().join("a").join(HUB_ADDRESSES_FILE);
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("127.0.0.3", "127.0.0.4")).unwrap();
    assert!(root.read_fleet().await.unwrap_err().to_string().starts_with(&hub.url));
}

#[tokio::test]
async fn one_person_or_machine_is_revoked_alone_and_a_rotation_shows_who_is_behind() {
    let hub = TestHub::start();
    let mut admins = Vec::new();
    for name in ["alice", "bob"] {
        let text = grant(&hub.config, &hub.host, PersonRole::Administrator, name).await.unwrap();
        assert_eq!(
            grant(&hub.config, &hub.host, PersonRole::Administrator, name).await.unwrap(),
            text
        );
        admins.push(hub.administrator(name, text.trim().rsplit('/').next().unwrap()));
    }
    let viewer = grant(&hub.config, &hub.host, PersonRole::Viewer, "alice").await.unwrap();
    assert!(grant(&hub.config, &hub.host, PersonRole::Viewer, "a b\n").await.is_err());
    let again = prepare_hub_files(&hub.config, &hub.host, None).unwrap();
    assert_eq!(
        (&again.viewer_token, &again.admin_join),
        (&hub.files.viewer_token, &hub.files.admin_join)
    );

    let (a, b, new) = (hub.agent("a"), hub.agent("b"), "the-newer-join-token");
    a.report().await;
    b.report().await;
    fs::write(
        hub.config.with_file_name("join-tokens"),
        format!("{}\n{new}\n", hub.files.join.token),
    )
    .unwrap();
    revoke(&hub.config, hub.host.gid, "alice").await.unwrap();
    assert!(admins[0].read_fleet().await.is_err() && admins[1].read_fleet().await.is_ok());
    for (admin, is_revoked) in admins.iter().zip([true, false]) {
        let LockStore::FleetLock(admin) = admin else { unreachable!() };
        assert_eq!(admin.is_token_refused().await.unwrap(), is_revoked);
    }
    assert!(
        !fs::read_to_string(hub.config.with_file_name("viewers"))
            .unwrap()
            .contains(viewer.trim().rsplit(' ').next().unwrap())
    );
    Agent::new("b", &hub.server("b", new), hub.dir.path()).report().await;
    let status = hub.status().await;
    assert!(status.contains("line 1, old: a\nauth.join_token_file, line 2: b\nauth.admin_token_file, line 1 (bob): bob\n"), "{status}");

    grant(&hub.config, &hub.host, PersonRole::Viewer, "b").await.unwrap();
    assert!(revoke(&hub.config, hub.host.gid, "b").await.unwrap().contains("still has access"));
    assert!(
        revoke(&hub.config, hub.host.gid, "c")
            .await
            .unwrap_err()
            .to_string()
            .contains("is called c")
    );
    revoke(&hub.config, hub.host.gid, "a").await.unwrap();
    assert!(a.store.read_fleet().await.unwrap_err().to_string().contains("was revoked"));
    b.report().await;
}

#[tokio::test]
async fn a_move_never_replaces_a_certificate_from_a_ca() {
    let hub = TestHub::start();
    let mut ca = CertificateParams::new(Vec::new()).unwrap();
    ca.distinguished_name.push(DnType::CommonName, "a CA");
    let (issuer, key) =
        (Issuer::new(ca, KeyPair::generate().unwrap()), KeyPair::generate().unwrap());
    let own = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap().signed_by(&key, &issuer);
    fs::write(hub.config.with_file_name("tls.crt"), own.unwrap().pem()).unwrap();
    fs::write(hub.config.with_file_name("tls.key"), key.serialize_pem()).unwrap();
    let (certificate, timeout) = (NextCertificate::New, Duration::ZERO);
    let options = MoveOptions { address: None, certificate, timeout, force: true };
    let refusal = move_hub(&hub.config, &hub.host, &options).await.unwrap_err().to_string();
    assert!(refusal.contains("not one that the hub has made"), "{refusal}");
    assert_eq!(
        fs::read_to_string(hub.config.with_file_name("tls.key")).unwrap(),
        key.serialize_pem()
    );
}

#[tokio::test]
async fn a_machine_takes_no_slot_from_a_hub_whose_successor_runs() {
    let hub = TestHub::start();
    let a = hub.agent("a");
    let address = Some(host(&hub.url).replace("127.0.0.1", "127.0.0.5"));
    let (certificate, timeout) = (NextCertificate::Same, Duration::ZERO);
    let options = MoveOptions { address, certificate, timeout, force: false };
    a.report().await;
    move_hub(&hub.config, &hub.host, &options).await.unwrap_err();
    a.report().await;
    move_hub(&hub.config, &hub.host, &options).await.unwrap();

    let config = hub.config.with_file_name("successor.toml");
    let text = fs::read_to_string(&hub.config).unwrap().replacen("127.0.0.1", "127.0.0.5", 1);
    fs::write(&config, text.replace("slots.redb", "successor.redb")).unwrap();
    let _successor = start_hub(&config);
    let is_holder = eventually("it has a slot", || async { a.report().await.holders.pop() });
    tokio::join!(a.take_slot(), is_holder);
    assert!(hub.agent("untold").report().await.holders.is_empty());
}
