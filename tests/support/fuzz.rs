//! What is tried with arbitrary bytes: every parser of ours that reads what came over a network, and what
//! must hold of everything that it takes.
//!
//! `make fuzz` has libFuzzer look for such bytes; `tests/standalone/fuzzing.rs` tries the seeds and variations of them.

use std::{cell::OnceCell, collections::BTreeMap, fs, path::Path, time::Duration};

use jiff::Timestamp;
use lockkeeper_agent::alerts;
use lockkeeper_channel::{client::Client, folder::Folder};
use lockkeeper_core::{
    channel::{
        allowed::{Allowed, NewerVersions},
        choose::{Node, choose},
        graph::Graph,
        index::Index,
        listing::Listing,
        omaha::response::{Offer, Response},
        release::Release,
    },
    fleet::{
        messages::{
            digest::{IfEmpty, digest},
            message::Message,
            webhook,
        },
        overview::{Fleet, Machine},
    },
    lock::semaphore::is_group_name,
    packages::choice::Distribution,
    template::{Keys, Template, Value},
    workloads::health::Evidence,
};
use lockkeeper_host::clock;
use lockkeeper_lock::{
    fleetlock::wire::{LONGEST_GROUP, LONGEST_ID, NodeRequest, Problem, Request},
    parse_slots,
};
use lockkeeper_publish::{Lifetimes, Publisher};
use semver::Version;

/// A channel's listing: what is taken can be written and read again, and no decision by it leads past a
/// barrier, to a withdrawn release, or backwards unless it says so.
pub fn listing(data: &[u8]) {
    let Ok(listing) = Listing::parse(data, "stable") else { return };
    let text = serde_json::to_vec(&listing).unwrap();
    assert_eq!(Listing::parse(&text, "stable").unwrap(), listing);
    let runs: Vec<_> = listing.releases.iter().map(|offer| Some(offer.version.clone())).collect();
    for current in runs.into_iter().chain([None, Some(Version::new(1, 0, 0))]).take(6) {
        for second in [0, 1_800_000_000] {
            decide(&listing, current.clone(), Timestamp::from_second(second).unwrap());
        }
    }
}

fn decide(listing: &Listing, current: Option<Version>, now: Timestamp) {
    let node = Node {
        id: "0123".to_owned(),
        current,
        partial: None,
        agent: Version::new(1, 0, 0),
        within: None,
        denied: [Version::new(1, 1, 0)].into(),
        paced: None,
    };
    let choice = choose(listing, &node, now);
    for held in &choice.held {
        assert!(!held.to_string().is_empty());
    }
    assert!(choice.next_change(now).is_none_or(|at| at > now));
    let Some(target) = choice.target else { return };
    assert!(target.recalled.is_none() && !node.denied.contains(&target.version));
    if let Some(current) = &node.current {
        assert_ne!(target.version, *current);
        let back = listing.offer(current).and_then(|offer| listing.way_back(offer));
        assert!(target.version > *current || back == Some(target));
    }
    let passed = |barrier: &Version| {
        *barrier < target.version && node.current.as_ref().is_none_or(|runs| *barrier > *runs)
    };
    let barriers = listing.releases.iter().filter(|offer| offer.holds().is_some());
    assert!(!barriers.map(|offer| &offer.version).any(passed), "a barrier was passed");
}

/// A release: what is taken can be written and read again, has nothing in it that means something to a
/// path or a line, and allows just what it has.
pub fn release(data: &[u8]) {
    let version = Version::new(1, 0, 0);
    let Ok(release) = Release::parse(data, &version) else { return };
    let text = serde_json::to_vec(&release).unwrap();
    assert_eq!(Release::parse(&text, &version).unwrap(), release);
    for set in &release.sets {
        let id = set.distribution.clone();
        let codename = set.codename.clone();
        let system = Distribution { id, codename, ..Distribution::default() };
        let allowed =
            Allowed::by("stable", &release, &(system, set.arch.clone()), &[], NewerVersions::Keep);
        for package in &set.packages {
            let word = |text: &str| !text.contains(['/', '\n', ' ', '\0']) && !text.is_empty();
            assert!(word(&package.name) && word(&package.arch) && word(&package.version));
            assert_eq!(allowed.objection(&package.key(), &package.version), None);
            assert!(allowed.objection(&package.key(), "0~other").is_some());
            assert_eq!(allowed.file_objection(&package.key(), Some(&package.sha256)), None);
            assert!(allowed.file_objection(&package.key(), None).is_some());
        }
    }
}

/// The index of an image: what is taken is written in just that way, and covers image and data file.
pub fn index(data: &[u8]) {
    let Ok(index) = Index::parse(data) else { return };
    assert_eq!(index.write(), data);
    let mut end = 0;
    for (number, at) in index.places() {
        assert_eq!(at, end);
        end += u64::from(index.pieces()[number as usize].length);
    }
    assert_eq!(end, index.size());
    let mut end = 0;
    for (number, piece) in index.pieces().iter().enumerate() {
        assert_eq!(piece.offset, end);
        end += u64::from(piece.packed);
        assert_eq!(index.find(&piece.digest), u32::try_from(number).ok());
    }
    assert_eq!(end, index.packed_size());
}

/// What a server that paces answers: a node never begins where no way leads on, unless that is the newest.
pub fn graph(data: &[u8]) {
    let Ok(graph) = Graph::parse(data) else { return };
    let beginnings = graph.next(None);
    let ends = beginnings.iter().filter(|one| graph.next(Some(one)).is_empty());
    assert!(ends.take(2).all(|end| Some(end) == beginnings.last()));
}

/// What a server of the Omaha protocol answers: an offer is one version that stands there, and no refusal moves a
/// terminal's cursor.
pub fn omaha(data: &[u8]) {
    let said = |why: String| assert!(!why.is_empty() && !why.contains(char::is_control));
    match Response::parse(data, "{0123}") {
        Ok(response) => match response.offer() {
            Ok(Offer::Release(version)) => {
                assert_eq!(response.check.unwrap().versions, [version.to_string()]);
            }
            Ok(Offer::Nothing(_) | Offer::Underway) => {}
            Err(why) => said(why.to_string()),
        },
        Err(why) => said(why.to_string()),
    }
}

/// The semaphore in etcd: what is taken can be written and read again.
pub fn slots(data: &[u8]) {
    let Ok(slots) = parse_slots(data, "/slots") else { return };
    let text = serde_json::to_vec(&slots).unwrap();
    assert_eq!(parse_slots(&text, "/slots").unwrap(), slots);
    assert!(slots.available() <= slots.max);
}

/// What a client of FleetLock sends, and what a server of it answers.
pub fn fleetlock(data: &[u8]) {
    if let Ok(NodeRequest { id, record: Some(record) }) = serde_json::from_slice(data) {
        // A digest judges the record and makes a forecast of it.
        let fleet = Fleet { machines: [(id, Machine::heard(record))].into(), ..Fleet::default() };
        let message = digest(&fleet, Timestamp::MIN, Timestamp::UNIX_EPOCH, IfEmpty::Send).unwrap();
        assert!(
            !message
                .lines
                .iter()
                .chain([&message.subject])
                .any(|line| line.contains(char::is_control))
        );
    }
    if let Ok(Request { client_params: who }) = serde_json::from_slice(data)
        && who.mistake().is_none()
    {
        assert!(!who.id.is_empty() && who.id.len() <= LONGEST_ID);
        assert!(is_group_name(&who.group) && who.group.len() <= LONGEST_GROUP);
    }
    if let Ok(problem) = serde_json::from_slice::<Problem>(data) {
        let text = serde_json::to_vec(&problem).unwrap();
        assert_eq!(serde_json::from_slice::<Problem>(&text).unwrap(), problem);
    }
}

/// What Prometheus answers: nothing is taken for "no alert fires" but an answer that says so, and no reason
/// moves a terminal's cursor.
pub fn prometheus(data: &[u8]) {
    match alerts::judge(data, &["Watchdog".to_owned()]) {
        Ok(Evidence::No) => {
            // What nobody asks for need not even be text.
            let text = String::from_utf8_lossy(data);
            let value: serde_json::Value = serde_json::from_str(&text).unwrap();
            assert_eq!(value["status"], "success");
        }
        Ok(Evidence::Yes { reasons }) => {
            assert!(!reasons.is_empty() && reasons.len() <= 6);
            assert!(reasons.iter().all(|reason| !reason.contains(char::is_control)));
        }
        Ok(Evidence::Unknown { .. }) | Err(_) => {}
    }
}

/// Keys of etcd in the shipped template of nginx's upstream: whatever is in them, what comes out are servers and nothing
/// else.
pub fn upstream(data: &[u8]) {
    let shipped = include_str!("../../units/usr/share/lockkeeper/confd/templates/nginx.conf.tmpl");
    let lines = String::from_utf8_lossy(data).into_owned();
    let pairs = lines.lines().filter_map(|line| line.split_once('='));
    let found: BTreeMap<String, String> =
        pairs.map(|(key, value)| (format!("/k{key}"), value.to_owned())).collect();
    let wanted = ["service", "address", "name"].map(|top| format!("/{top}"));
    let (keys, _left_out) = Keys::below("/k", &wanted, &found).plain();
    let template = Template::parse(shipped).unwrap();
    let Ok(text) = template.render(&Value::Nothing, &keys) else { return };
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with('#')) {
        let braces = line.chars().filter(|letter| "{};".contains(*letter)).count();
        assert!(braces <= 1, "more than one directive in {line:?}");
    }
}

/// A template, of the admin's own: it ends, in a text or an error.
pub fn template(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    if let Ok(body) = webhook::body(&text, &Message::test(&text, Timestamp::UNIX_EPOCH), "topic") {
        serde_json::from_str::<serde_json::Value>(&body).unwrap();
    }
    let Ok(template) = Template::parse(&text) else { return };
    let found = BTreeMap::from([("/a/b".to_owned(), "1".to_owned())]);
    let keys = Keys::below("", &["/a".to_owned()], &found);
    if let Err(error) = template.render(&Value::Nothing, &keys) {
        assert!(!error.to_string().ends_with(": "));
    }
}

/// A channel as it is signed, where one document is edited as `data` says (which, how much goes, two bytes for
/// the place, what comes): it is not believed, unless it says what was signed.
pub fn metadata(data: &[u8]) {
    thread_local! {
        static SIGNED: OnceCell<Signed> = const { OnceCell::new() };
    }
    SIGNED.with(|signed| signed.get_or_init(Signed::new).with(data));
}

struct Signed {
    dir: tempfile::TempDir,
    runtime: tokio::runtime::Runtime,
    documents: Vec<(String, Vec<u8>)>,
}

impl Signed {
    fn new() -> Self {
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let folder = dir.path().join("channel");
        let names = ["stable".to_owned()];
        let lasting = Lifetimes::default();
        let now = clock::wall() - Duration::from_secs(60);
        runtime.block_on(Publisher::create(&folder, &names, (1, 1), lasting, now)).unwrap();
        let public = folder.join("public");
        let mut documents = Vec::new();
        for part in ["metadata", "targets"] {
            for entry in fs::read_dir(public.join(part)).unwrap() {
                let name = entry.unwrap().file_name().into_string().unwrap();
                let text = fs::read(public.join(part).join(&name)).unwrap();
                documents.push((format!("{part}/{name}"), text));
            }
        }
        documents.sort();
        fs::copy(public.join("metadata/1.root.json"), dir.path().join("root.json")).unwrap();
        Self { dir, runtime, documents }
    }

    fn with(&self, data: &[u8]) {
        let [which, goes, high, low, comes @ ..] = data else { return };
        let (name, signed) = &self.documents[usize::from(*which) % self.documents.len()];
        let at = usize::from(u16::from_be_bytes([*high, *low])) % (signed.len() + 1);
        let end = (at + usize::from(*goes)).min(signed.len());
        let forged = &[&signed[..at], comes, &signed[end..]].concat();
        let public = self.dir.path().join("channel/public");
        fs::write(public.join(name), forged).unwrap();
        let believed = self.runtime.block_on(self.read(&public));
        fs::write(public.join(name), signed).unwrap();
        // The first root is not read again by who has it.
        let same = forged == signed || name == "metadata/1.root.json" || is_same(forged, signed);
        assert!(!believed || same, "{name} was believed");
        assert!(believed || forged != signed, "{name} was not believed");
    }

    async fn read(&self, public: &Path) -> bool {
        let store = tempfile::tempdir_in(self.dir.path()).unwrap();
        let client = Client::new(&self.dir.path().join("root.json"), store.path());
        match client.open(Folder::new(public)).await {
            Ok(channel) => channel.listing("stable").await.is_ok(),
            Err(_) => false,
        }
    }
}

/// What is signed is what a document says, and not how that is written.
fn is_same(one: &[u8], other: &[u8]) -> bool {
    let signed = |text: &[u8]| -> Option<serde_json::Value> {
        let document: serde_json::Value = serde_json::from_slice(text).ok()?;
        document.get("signed").cloned()
    };
    signed(one).is_some_and(|one| Some(one) == signed(other))
}

/// A body.
pub type Body = fn(&[u8]);

/// Each of them, by its name.
pub const ALL: [(&str, Body); 11] = [
    ("listing", listing),
    ("release", release),
    ("index", index),
    ("graph", graph),
    ("omaha", omaha),
    ("slots", slots),
    ("fleetlock", fleetlock),
    ("prometheus", prometheus),
    ("upstream", upstream),
    ("template", template),
    ("metadata", metadata),
];
