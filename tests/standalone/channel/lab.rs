//! The fixture for the channel tests: a published channel, an HTTP server for it, and a node's
//! client. Also has helpers that forge signed metadata.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use jiff::Timestamp;
use lockkeeper_channel::{
    ChannelError, ChannelErrorKind,
    client::{ChannelClient, VerifiedChannel},
};
use lockkeeper_config::settings::ChannelSettings;
use lockkeeper_download::remote::{DownloadOptions, MirrorTransport};
use lockkeeper_host::clock;
use lockkeeper_publish::{ChannelPublisher, SignatureLifetimes};
use lockkeeper_releases::{
    choose::ChannelNodeFacts,
    listing::ReleaseOffer,
    release::{Release, ReleasePackage, ReleaseSystemSet},
    release_state::NodeReleaseState,
    rollout::Rollout,
};
use olpc_cjson::CanonicalFormatter;
use semver::Version;
use serde::Serialize as _;
use serde_json::Value;
use support::server::FileServer;
use tempfile::TempDir;

/// Download options with a timeout that a busy machine does not reach.
pub const DOWNLOAD_OPTIONS: DownloadOptions =
    DownloadOptions { idle_timeout: Duration::from_secs(30), min_rate: 1000, max_rate: 0 };

pub struct ChannelFixture {
    pub dir: TempDir,
    pub server: FileServer,
    pub download_options: DownloadOptions,
    client: ChannelClient,
}

impl ChannelFixture {
    /// Creates a channel with release 1.0.0, and lets the node verify it once.
    pub async fn new() -> Self {
        Self::with_roots(1, 1).await
    }

    pub async fn with_roots(roots: usize, threshold: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let channel_dir = dir.path().join("channel");
        let names = ["alpha", "stable"].map(str::to_owned);
        let lifetimes = SignatureLifetimes::default();
        let creation = ChannelPublisher::create(
            &channel_dir,
            &names,
            (roots, threshold),
            lifetimes,
            clock::wall_clock_now(),
        );
        creation.await.unwrap();
        let trusted_root = dir.path().join("root.json");
        fs::copy(channel_dir.join("public/metadata/1.root.json"), &trusted_root).unwrap();
        let server = FileServer::serve(&channel_dir.join("public")).await;
        let client = ChannelClient::new(&trusted_root, &dir.path().join("store"));
        let lab = Self { dir, server, download_options: DOWNLOAD_OPTIONS, client };
        lab.publish("1.0.0").await;
        assert_eq!(lab.offered_versions().await.unwrap(), ["1.0.0"]);
        lab
    }

    pub fn channel_dir(&self) -> PathBuf {
        self.dir.path().join("channel")
    }

    pub fn metadata_path(&self, name: &str) -> PathBuf {
        self.channel_dir().join("public/metadata").join(name)
    }

    pub fn key_path(&self, name: &str) -> PathBuf {
        self.channel_dir().join("keys").join(format!("{name}.pem"))
    }

    pub fn publisher(&self) -> ChannelPublisher {
        ChannelPublisher::open(&self.channel_dir()).unwrap()
    }

    /// Adds a release to the `stable` channel and offers it to all nodes.
    pub async fn publish(&self, version: &str) {
        let mut publisher = self.publisher();
        let version = Version::parse(version).unwrap();
        publisher.put_release(&sample_release(&version)).unwrap();
        let mut listing = publisher.channel_listing("stable").unwrap();
        listing.releases.push(ReleaseOffer::new(version, Rollout::ALL_NODES));
        publisher.put_listing(&listing).unwrap();
        publisher.commit(clock::wall_clock_now()).await.unwrap();
    }

    /// Returns the settings of a node that follows `stable` on these servers.
    pub fn settings(&self, servers: &[&FileServer]) -> ChannelSettings {
        ChannelSettings {
            name: "stable".to_owned(),
            urls: servers.iter().map(|server| server.url.clone()).collect(),
            root: self.dir.path().join("root.json"),
            ca_file: None,
            ..ChannelSettings::default()
        }
    }

    pub fn remote(&self) -> MirrorTransport {
        MirrorTransport::new(
            std::slice::from_ref(&self.server.url),
            None,
            self.download_options.clone(),
        )
        .unwrap()
    }

    pub async fn open(&self) -> Result<VerifiedChannel, ChannelError> {
        self.client.fetch_and_verify_metadata(self.remote()).await
    }

    /// Verifies the channel as the node does, and returns the versions listed in `stable`.
    pub async fn offered_versions(&self) -> Result<Vec<String>, ChannelError> {
        let listing = self.open().await?.fetch_listing("stable").await?;
        Ok(listing.releases.iter().map(|offer| offer.version.to_string()).collect())
    }

    /// Returns the node's stored metadata by file name, without `latest_known_time.json`.
    pub fn stored_metadata(&self) -> BTreeMap<String, Value> {
        let current = self.dir.path().join("store/current");
        let files = fs::read_dir(current).unwrap().map(|file| file.unwrap());
        let not_the_time = |file: &fs::DirEntry| file.file_name() != "latest_known_time.json";
        let read = |file: fs::DirEntry| {
            let text = fs::read(file.path()).unwrap();
            (file.file_name().into_string().unwrap(), serde_json::from_slice(&text).unwrap())
        };
        files.filter(not_the_time).map(read).collect()
    }

    /// Asserts that verifying the channel fails with `reason` and leaves the node's stored metadata
    /// unchanged. Returns the error message.
    pub async fn assert_rejected(&self, reason: ChannelErrorKind) -> String {
        let before = self.stored_metadata();
        let error =
            self.offered_versions().await.expect_err("the channel should have been rejected");
        assert_eq!(error.kind, reason, "{error}");
        assert!(self.stored_metadata() == before, "the stored metadata changed: {error}");
        error.to_string()
    }
}

/// Returns a node that runs no release yet.
pub fn new_node() -> ChannelNodeFacts {
    ChannelNodeFacts::from_release_state(&NodeReleaseState::default(), "0123".into(), None, None)
        .unwrap()
}

pub fn sample_release(version: &Version) -> Release {
    let package = ReleasePackage {
        name: "tool".to_owned(),
        arch: "amd64".to_owned(),
        version: version.to_string(),
        sha256: "ab".repeat(32),
        size: 1000,
    };
    let set = ReleaseSystemSet {
        distribution: "debian".to_owned(),
        codename: "bookworm".to_owned(),
        arch: "amd64".to_owned(),
        archives: Vec::new(),
        packages: vec![package],
        image: None,
    };
    Release::new(version.clone(), Timestamp::UNIX_EPOCH, vec![set])
}

/// Returns the contents of every file in `dir`, by path.
pub fn snapshot_files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    files.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

pub fn restore_files(files: &BTreeMap<PathBuf, Vec<u8>>) {
    for (path, text) in files {
        fs::write(path, text).unwrap();
    }
}

pub fn load_key_pair(path: &Path) -> Ed25519KeyPair {
    let text = fs::read(path).unwrap();
    Ed25519KeyPair::from_pkcs8(pem::parse(text).unwrap().contents()).unwrap()
}

/// Returns the key id and the public key of `pair`, in the format of TUF's `root.json`.
pub fn public_key_entry(pair: &Ed25519KeyPair) -> (String, Value) {
    let key = serde_json::json!({
        "keytype": "ed25519", "scheme": "ed25519",
        "keyval": { "public": lockkeeper_core::digest::encode_hex(pair.public_key().as_ref()) },
    });
    let key: tough::schema::key::Key = serde_json::from_value(key).unwrap();
    let id = lockkeeper_core::digest::encode_hex(&key.key_id().unwrap());
    (id, serde_json::to_value(key).unwrap())
}

/// Applies `change` to the signed metadata at `path`, and signs it again with `keys`, whether or
/// not they are trusted.
pub fn forge_metadata(path: &Path, keys: &[&Ed25519KeyPair], change: impl FnOnce(&mut Value)) {
    let mut document: Value = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
    change(&mut document["signed"]);
    let mut bytes = Vec::new();
    let mut canonical =
        serde_json::Serializer::with_formatter(&mut bytes, CanonicalFormatter::new());
    document["signed"].serialize(&mut canonical).unwrap();
    let signature = |pair: &&Ed25519KeyPair| {
        let signature_hex = lockkeeper_core::digest::encode_hex(pair.sign(&bytes).as_ref());
        serde_json::json!({ "keyid": public_key_entry(pair).0, "sig": signature_hex })
    };
    document["signatures"] = keys.iter().map(signature).collect();
    fs::write(path, serde_json::to_vec(&document).unwrap()).unwrap();
}
