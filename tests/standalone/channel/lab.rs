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
    ChannelError, Reason,
    client::{Channel, Client},
};
use lockkeeper_core::channel::{
    listing::Offer,
    release::{Package, Release, Set},
    rollout::Rollout,
};
use lockkeeper_download::remote::{Manners, Remote};
use lockkeeper_host::clock;
use lockkeeper_publish::{Lifetimes, Publisher};
use olpc_cjson::CanonicalFormatter;
use semver::Version;
use serde::Serialize as _;
use serde_json::Value;
use support::server::Server;
use tempfile::TempDir;

/// Download options with a short timeout, so that tests with slow servers finish quickly.
pub const MANNERS: Manners =
    Manners { silence: Duration::from_millis(400), slowest: 1000, fastest: 0 };

pub struct Lab {
    pub dir: TempDir,
    pub server: Server,
    client: Client,
}

impl Lab {
    /// Creates a channel with release 1.0.0, and lets the node verify it once.
    pub async fn new() -> Self {
        Self::with_roots(1, 1).await
    }

    pub async fn with_roots(roots: usize, threshold: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("channel");
        let names = ["alpha", "stable"].map(str::to_owned);
        let lifetimes = Lifetimes::default();
        let made = Publisher::create(&folder, &names, (roots, threshold), lifetimes, clock::wall());
        made.await.unwrap();
        let trust = dir.path().join("root.json");
        fs::copy(folder.join("public/metadata/1.root.json"), &trust).unwrap();
        let server = Server::of(&folder.join("public")).await;
        let client = Client::new(&trust, &dir.path().join("store"));
        let lab = Self { dir, server, client };
        lab.publish("1.0.0").await;
        assert_eq!(lab.offers().await.unwrap(), ["1.0.0"]);
        lab
    }

    pub fn folder(&self) -> PathBuf {
        self.dir.path().join("channel")
    }

    pub fn metadata(&self, name: &str) -> PathBuf {
        self.folder().join("public/metadata").join(name)
    }

    pub fn key(&self, name: &str) -> PathBuf {
        self.folder().join("keys").join(format!("{name}.pem"))
    }

    pub fn publisher(&self) -> Publisher {
        Publisher::open(&self.folder(), Lifetimes::default()).unwrap()
    }

    /// Adds a release to the `stable` channel and offers it to all nodes.
    pub async fn publish(&self, version: &str) {
        let mut publisher = self.publisher();
        let version = Version::parse(version).unwrap();
        publisher.put_release(&release(&version)).unwrap();
        let mut listing = publisher.listing("stable").unwrap();
        listing.releases.push(Offer::new(version, Rollout::EVERYBODY));
        publisher.put_listing(&listing).unwrap();
        publisher.commit(clock::wall()).await.unwrap();
    }

    pub fn remote(&self) -> Remote {
        Remote::new(std::slice::from_ref(&self.server.url), None, MANNERS).unwrap()
    }

    pub async fn open(&self) -> Result<Channel, ChannelError> {
        self.client.open(self.remote()).await
    }

    /// Verifies the channel as the node does, and returns the versions listed in `stable`.
    pub async fn offers(&self) -> Result<Vec<String>, ChannelError> {
        let listing = self.open().await?.listing("stable").await?;
        Ok(listing.releases.iter().map(|offer| offer.version.to_string()).collect())
    }

    /// Returns the node's stored metadata by file name, without `latest_known_time.json`.
    pub fn store(&self) -> BTreeMap<String, Value> {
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
    pub async fn refused(&self, reason: Reason) -> String {
        let before = self.store();
        let refused = self.offers().await.expect_err("the channel should have been rejected");
        assert_eq!(refused.reason, reason, "{refused}");
        assert!(self.store() == before, "the stored metadata changed: {refused}");
        refused.to_string()
    }
}

pub fn release(version: &Version) -> Release {
    let package = Package {
        name: "tool".to_owned(),
        arch: "amd64".to_owned(),
        version: version.to_string(),
        sha256: "ab".repeat(32),
        size: 1000,
    };
    let set = Set {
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
pub fn saved(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = fs::read_dir(folder).unwrap().map(|file| file.unwrap().path());
    files.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

pub fn restore(files: &BTreeMap<PathBuf, Vec<u8>>) {
    for (path, text) in files {
        fs::write(path, text).unwrap();
    }
}

pub fn pair(path: &Path) -> Ed25519KeyPair {
    let text = fs::read(path).unwrap();
    Ed25519KeyPair::from_pkcs8(pem::parse(text).unwrap().contents()).unwrap()
}

/// Returns the key id and the public key of `pair`, in the format of TUF's `root.json`.
pub fn public(pair: &Ed25519KeyPair) -> (String, Value) {
    let key = serde_json::json!({
        "keytype": "ed25519", "scheme": "ed25519",
        "keyval": { "public": lockkeeper_core::digest::hex(pair.public_key().as_ref()) },
    });
    let key: tough::schema::key::Key = serde_json::from_value(key).unwrap();
    let id = lockkeeper_core::digest::hex(&key.key_id().unwrap());
    (id, serde_json::to_value(key).unwrap())
}

/// Applies `change` to the signed metadata at `path`, and signs it again with `keys`, whether or
/// not they are trusted.
pub fn forge(path: &Path, keys: &[&Ed25519KeyPair], change: impl FnOnce(&mut Value)) {
    let mut document: Value = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
    change(&mut document["signed"]);
    let mut bytes = Vec::new();
    let mut canonical =
        serde_json::Serializer::with_formatter(&mut bytes, CanonicalFormatter::new());
    document["signed"].serialize(&mut canonical).unwrap();
    let signature = |pair: &&Ed25519KeyPair| {
        let made = lockkeeper_core::digest::hex(pair.sign(&bytes).as_ref());
        serde_json::json!({ "keyid": public(pair).0, "sig": made })
    };
    document["signatures"] = keys.iter().map(signature).collect();
    fs::write(path, serde_json::to_vec(&document).unwrap()).unwrap();
}
