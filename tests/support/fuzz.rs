//! The fuzz targets: each feeds arbitrary bytes to one of lockkeeper's parsers for untrusted input,
//! and checks invariants on the input that it accepts.
//!
//! `make fuzz` runs them under libFuzzer; `tests/standalone/fuzzing.rs` runs them on the seeds and
//! on mutations of those.

use std::{cell::OnceCell, collections::BTreeMap, fs, path::Path, time::Duration};

use jiff::Timestamp;
use lockkeeper_agent::alerts;
use lockkeeper_apt::exact::writes::{Writer, Writes, parse_events};
use lockkeeper_channel::{client::ChannelClient, directory::DirectoryTransport};
use lockkeeper_core::{health::Evidence, lock::semaphore::is_valid_lock_group_name};
use lockkeeper_fleet::{
    incidents::find_incidents,
    messages::{
        digest::{DigestCycles, EmptyDigestPolicy, build_digest_notification},
        message::Notification,
        webhook,
    },
    overview::{Fleet, FleetMachine},
    wording::name_next_window,
};
use lockkeeper_host::clock;
use lockkeeper_lock::{
    fleetlock::{
        join::JoinString,
        wire::{
            FleetLockProblem, LockOrUnlockRequest, MAX_CLIENT_ID_BYTES, MAX_GROUP_NAME_BYTES,
            PublishNodeRecordRequest,
        },
    },
    parse_stored_semaphore,
};
use lockkeeper_publish::{ChannelPublisher, SignatureLifetimes};
use lockkeeper_releases::{
    allowed::AllowedPackages,
    choose::{ChannelNodeFacts, ReleaseDirection, choose_release},
    graph::UpdateGraph,
    index::ChunkIndex,
    listing::ChannelListing,
    omaha::response::{OmahaOffer, OmahaResponse},
    package_index::parse_index,
    release::{NodeSystem, Release},
};
use lockkeeper_routine::compose::Supply;
use lockkeeper_template::{ConfdTemplate, TemplateEtcdKeys, TemplateValue};
use lockkeeper_workloads::{
    baseline::{
        observed::{ListeningSocket, Port},
        sites, sockets,
    },
    container_images::{compose, newer_tags, standalone},
};
use semver::Version;

/// Fuzzes the configurations of web servers, and the list of Unix sockets. A request may go only to
/// where the server listens.
pub fn baseline(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let open = ListeningSocket {
        port: Port::tcp(80),
        address: [127, 0, 0, 1].into(),
        backlog: 511,
        unit: String::new(),
    };
    let read = |_: &str| vec![text.to_string()];
    for program in ["nginx", "haproxy", "apache2"] {
        for site in sites::find_sites(program, &[&open], &read) {
            assert_eq!(site.address, open.local_connect_address());
            assert_eq!(site.url().matches(['/', '@', '#', '?']).count(), 3);
        }
    }
    assert!(sockets::parse_listening_sockets(&text).values().all(|path| path.starts_with('/')));
}

/// Fuzzes what is read of a registry, Compose and Docker. No tag may be newer than itself, and nothing
/// that a container's user has set may be missing from the request for its successor.
pub fn containers(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let tags: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
    for tag in &tags {
        assert!(!newer_tags::find_newer_tags(tag, &tags).contains(tag));
        assert!(
            compose::name_before_interrupted_recreation(tag).is_none_or(|name| tag.ends_with(name))
        );
    }
    assert!(
        compose::find_difference_in_dry_run(&format!("{text}\nVolume a Creating"), &[]).is_some()
    );
    if let Ok(inspected) = serde_json::from_slice::<serde_json::Value>(data) {
        let request = standalone::creation_request(&inspected, &serde_json::Value::Null);
        let user = &inspected["Config"]["User"];
        assert!(user.as_str().is_none_or(|name| name.is_empty() || request["User"] == *user));
    }
}

/// Fuzzes a channel's release listing. An accepted listing must round-trip, and no release chosen
/// from it may skip a barrier, be recalled, or be a downgrade that the listing does not allow.
pub fn listing(data: &[u8]) {
    let Ok(listing) = ChannelListing::parse(data, "stable") else { return };
    let text = serde_json::to_vec(&listing).unwrap();
    assert_eq!(ChannelListing::parse(&text, "stable").unwrap(), listing);
    let versions: Vec<_> =
        listing.releases.iter().map(|offer| Some(offer.version.clone())).collect();
    for current in versions.into_iter().chain([None, Some(Version::new(1, 0, 0))]).take(6) {
        for second in [0, 1_800_000_000] {
            check_release_choice(
                &listing,
                current.clone(),
                Timestamp::from_second(second).unwrap(),
            );
        }
    }
}

fn check_release_choice(listing: &ChannelListing, current: Option<Version>, now: Timestamp) {
    let node = ChannelNodeFacts {
        id: "0123".to_owned(),
        current,
        partial: None,
        agent_version: Version::new(1, 0, 0),
        within: None,
        denied: [Version::new(1, 1, 0)].into(),
        pacing: None,
        system: None,
        without_set: [].into(),
    };
    let choice = choose_release(listing, &node, now);
    for held in &choice.held {
        assert!(!held.to_string().is_empty());
    }
    assert!(choice.next_rollout_arrival(now).is_none_or(|at| at > now));
    let Some(target) = choice.target else { return };
    assert!(target.recalled.is_none() && !node.denied.contains(&target.version));
    if let Some(current) = &node.current {
        assert_ne!(target.version, *current);
        let rollback_target =
            listing.find_offer(current).and_then(|offer| listing.rollback_target(offer));
        let replaces_recalled = choice.recalled.is_some_and(|recalled| target.supersedes(recalled));
        assert!(target.version > *current || rollback_target == Some(target) || replaces_recalled);
    }
    let is_skipped = |barrier: &Version| {
        *barrier < target.version && node.current.as_ref().is_none_or(|current| *barrier > *current)
    };
    let barriers = listing.releases.iter().filter(|offer| offer.active_barrier().is_some());
    assert!(!barriers.map(|offer| &offer.version).any(is_skipped), "a barrier release was skipped");
}

/// Fuzzes a release document. An accepted release must round-trip, have no path or line separators
/// in its package fields, and allow exactly the packages that it lists.
pub fn release(data: &[u8]) {
    let version = Version::new(1, 0, 0);
    let Ok(release) = Release::parse(data, &version) else { return };
    let text = serde_json::to_vec(&release).unwrap();
    assert_eq!(Release::parse(&text, &version).unwrap(), release);
    for set in &release.sets {
        let [distribution, codename, arch] =
            [&set.distribution, &set.codename, &set.arch].map(String::clone);
        let system = NodeSystem { distribution, codename, arch, variants: Vec::new() };
        let allowed =
            AllowedPackages::from_release("stable", &release, &system, ReleaseDirection::Forward);
        for package in &set.packages {
            let is_safe = |text: &str| !text.contains(['/', '\n', ' ', '\0']) && !text.is_empty();
            assert!(is_safe(&package.name) && is_safe(&package.arch) && is_safe(&package.version));
            assert_eq!(allowed.version_exclusion(&package.name_arch_key(), &package.version), None);
            assert!(allowed.version_exclusion(&package.name_arch_key(), "0~other").is_some());
            assert_eq!(
                allowed.digest_exclusion(&package.name_arch_key(), Some(&package.sha256)),
                None
            );
            assert!(allowed.digest_exclusion(&package.name_arch_key(), None).is_some());
        }
    }
}

/// Fuzzes an apt index. Its entries keep their identity in a channel's own index, and a release can be composed of them.
pub fn packages(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    for entry in parse_index(&text) {
        let Some(package) = entry.to_release_package() else { continue };
        let kept = entry.to_kept_entry(&package, None);
        let again: Vec<_> =
            parse_index(&kept).map(|again| (again.binary(), again.source())).collect();
        assert_eq!(again, [(entry.binary(), entry.source())]);
    }
    let wanted =
        parse_index(&text).step_by(2).map(|entry| ((entry.name, "amd64"), Some("1"))).collect();
    let left_out =
        parse_index(&text).take(1).map(|entry| (entry.source(), String::new())).collect();
    let supply = Supply::new(
        "amd64",
        wanted,
        parse_index(&text).map(|entry| (500, entry)),
        std::iter::empty(),
    );
    assert!(
        supply.compose(&left_out).set.iter().all(|entry| !left_out.contains_key(&entry.source()))
    );
}

/// Fuzzes an image's chunk index. An accepted index must serialize to the same bytes, and cover the
/// image and the data file without gaps.
pub fn index(data: &[u8]) {
    let Ok(index) = ChunkIndex::parse(data) else { return };
    assert_eq!(index.to_bytes(), data);
    let mut end = 0;
    for (number, at) in index.chunk_offsets_in_image() {
        assert_eq!(at, end);
        end += u64::from(index.chunks()[number as usize].length);
    }
    assert_eq!(end, index.image_size());
    let mut end = 0;
    for (number, chunk) in index.chunks().iter().enumerate() {
        assert_eq!(chunk.offset, end);
        end += u64::from(chunk.compressed_length);
        assert_eq!(index.find_chunk(&chunk.digest), u32::try_from(number).ok());
    }
    assert_eq!(end, index.data_file_size());
}

/// Fuzzes a Cincinnati update graph. A new node must never start at a dead-end version, unless that
/// is the newest one.
pub fn graph(data: &[u8]) {
    let Ok(graph) = UpdateGraph::parse(data) else { return };
    let start_versions = graph.next_releases(None);
    let dead_ends =
        start_versions.iter().filter(|version| graph.next_releases(Some(version)).is_empty());
    assert!(dead_ends.take(2).all(|end| Some(end) == start_versions.last()));
}

/// Fuzzes an Omaha response. An offer must be the single version that the response names, and error
/// messages must not contain control characters.
pub fn omaha(data: &[u8]) {
    let assert_printable =
        |why: String| assert!(!why.is_empty() && !why.contains(char::is_control));
    match OmahaResponse::parse(data, "{0123}") {
        Ok(response) => match response.offer() {
            Ok(OmahaOffer::Release(version)) => {
                assert_eq!(response.check.unwrap().versions, [version.to_string()]);
            }
            Ok(OmahaOffer::NoUpdate(_) | OmahaOffer::InProgress) => {}
            Err(why) => assert_printable(why.to_string()),
        },
        Err(why) => assert_printable(why.to_string()),
    }
}

/// Fuzzes the lock's semaphore as stored in etcd. An accepted value must round-trip.
pub fn slots(data: &[u8]) {
    let Ok(slots) = parse_stored_semaphore(data, "/slots") else { return };
    let text = serde_json::to_vec(&slots).unwrap();
    assert_eq!(parse_stored_semaphore(&text, "/slots").unwrap(), slots);
    assert!(slots.available_slots() <= slots.max);
}

/// Fuzzes `FleetLock` requests and error responses.
pub fn fleetlock(data: &[u8]) {
    if let Ok(PublishNodeRecordRequest { id, record: Some(record) }) = serde_json::from_slice(data)
    {
        // Building a digest message exercises both the evaluation of the node record and the
        // forecast.
        let fleet = Fleet {
            machines: [(id, FleetMachine::new_reporting(record))].into(),
            ..Fleet::default()
        };
        let incidents = find_incidents(&fleet, Timestamp::UNIX_EPOCH, None);
        for (_, reason) in incidents.iter().flat_map(|incident| &incident.reasons) {
            assert!(
                !reason
                    .output()
                    .iter()
                    .chain([&reason.summary()])
                    .any(|line| line.contains(char::is_control))
            );
        }
        for report in fleet.machines.values().filter_map(FleetMachine::report) {
            assert!(
                !name_next_window(report, Timestamp::UNIX_EPOCH, &jiff::tz::TimeZone::UTC)
                    .is_empty()
            );
        }
        let message = build_digest_notification(
            &fleet,
            &DigestCycles::new(&fleet, Timestamp::MIN, Timestamp::UNIX_EPOCH),
            Some(std::time::Duration::ZERO),
            EmptyDigestPolicy::Send,
        )
        .unwrap();
        assert!(
            !message
                .lines
                .iter()
                .chain([&message.subject])
                .any(|line| line.contains(char::is_control))
        );
    }
    if let Ok(LockOrUnlockRequest { client_params: params }) = serde_json::from_slice(data)
        && params.validation_error().is_none()
    {
        assert!(!params.id.is_empty() && params.id.len() <= MAX_CLIENT_ID_BYTES);
        assert!(
            is_valid_lock_group_name(&params.group) && params.group.len() <= MAX_GROUP_NAME_BYTES
        );
    }
    if let Ok(problem) = serde_json::from_slice::<FleetLockProblem>(data) {
        let text = serde_json::to_vec(&problem).unwrap();
        assert_eq!(serde_json::from_slice::<FleetLockProblem>(&text).unwrap(), problem);
    }
}

/// Fuzzes a join string. An accepted one must round-trip, name only the hub in a URL, and be one
/// literal word for a shell, apart from the brackets of an IPv6 address.
pub fn join(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let Ok(join) = text.parse::<JoinString>() else { return };
    let shown = join.to_string();
    assert_eq!(shown, text.trim());
    assert!(shown.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._+/=:[]".contains(&byte)));
    if let Ok(url) = url::Url::parse(&format!("https://{}", join.address)) {
        assert_eq!((url.username(), url.path()), ("", "/"));
    }
}

/// Fuzzes a Prometheus response. Only a successful response may be read as "no alert is firing",
/// and reasons must not contain control characters.
pub fn prometheus(data: &[u8]) {
    /// Not a `Value`: strings that the parser ignores need not be valid Unicode.
    #[derive(serde::Deserialize)]
    struct Response {
        status: String,
    }

    match alerts::evaluate_alerts_response(data, &["Watchdog".to_owned()]) {
        Ok(Evidence::No) => {
            assert!(data.trim_ascii_start().starts_with(b"{"));
            assert_eq!(serde_json::from_slice::<Response>(data).unwrap().status, "success");
        }
        Ok(Evidence::Yes { reasons }) => {
            assert!(!reasons.is_empty() && reasons.len() <= 6);
            assert!(reasons.iter().all(|reason| !reason.contains(char::is_control)));
        }
        Ok(Evidence::Unknown { .. }) | Err(_) => {}
    }
}

/// Fuzzes the etcd keys that fill the shipped nginx upstream template. No key or value may inject
/// an extra directive.
pub fn upstream(data: &[u8]) {
    let shipped = include_str!("../../units/usr/share/lockkeeper/confd/templates/nginx.conf.tmpl");
    let lines = String::from_utf8_lossy(data).into_owned();
    let pairs = lines.lines().filter_map(|line| line.split_once('='));
    let found: BTreeMap<String, String> =
        pairs.map(|(key, value)| (format!("/k{key}"), value.to_owned())).collect();
    let wanted = ["service", "address", "name"].map(|top| format!("/{top}"));
    let (keys, _left_out) =
        TemplateEtcdKeys::select_under_prefix("/k", &wanted, &found).split_off_unsafe_keys();
    let template = ConfdTemplate::parse(shipped).unwrap();
    let Ok(text) = template.render(&TemplateValue::Nil, &keys) else { return };
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with('#')) {
        let braces = line.chars().filter(|letter| "{};".contains(*letter)).count();
        assert!(braces <= 1, "more than one directive in {line:?}");
    }
}

/// Fuzzes an administrator's template, and the same text as a changelog. Rendering must terminate with either text or an error.
pub fn template(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    assert!(lockkeeper_fleet::pending::find_cve_ids(&text).iter().all(|id| text.contains(id)));
    if let Ok(body) = webhook::render_webhook_body(
        &text,
        &Notification::new_test_message(&text, Timestamp::UNIX_EPOCH),
        "",
        "topic",
    ) {
        serde_json::from_str::<serde_json::Value>(&body).unwrap();
    }
    let Ok(template) = ConfdTemplate::parse(&text) else { return };
    let found = BTreeMap::from([("/a/b".to_owned(), "1".to_owned())]);
    let keys = TemplateEtcdKeys::select_under_prefix("", &["/a".to_owned()], &found);
    if let Err(error) = template.render(&TemplateValue::Nil, &keys) {
        assert!(!error.to_string().ends_with(": "));
    }
}

/// Fuzzes the journal of writes. A rollback reverts the transaction's paths, so a path may count as
/// one only if a complete line says so, no other program has written it, and no line is damaged.
pub fn journal(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let (parsed, damaged) = (Writes::parse(&text), Writes::parse(&format!("{text}\0\n")));
    let lines = text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
    let intact = lines.filter(|line| !line.contains(char::is_control));
    let records: Vec<(&str, &str)> = intact.filter_map(|line| line.split_once(' ')).collect();
    for path in text.split([' ', '\n']).filter(|word| word.starts_with('/')) {
        let is_named = |kind: &str| {
            records.iter().any(|&(word, named)| {
                let is_below = path.strip_prefix(named).is_some_and(|rest| rest.starts_with('/'));
                let is_tree = word.strip_suffix("-tree") == Some(kind) && !named.is_empty();
                (named == path && (word == kind || is_tree)) || (is_tree && is_below)
            })
        };
        let writer = parsed.writer_of(path);
        assert!(writer != Writer::Transaction || is_named("own"), "{path}");
        // A rollback keeps the existing accounts in this file, whoever has changed them.
        if path != "/etc/shadow" {
            assert!(writer == Writer::Other || !is_named("other"), "{path}");
            assert!(matches!(damaged.writer_of(path), Writer::Other | Writer::Unknown), "{path}");
        }
    }
}

/// Fuzzes fanotify's events, in which any user may choose the names. An event must not depend on the
/// bytes that follow it.
pub fn fanotify(data: &[u8]) {
    let parse = |bytes: &[u8]| {
        let mut events = Vec::new();
        let are_all = parse_events(bytes, &mut events).is_some();
        (events, are_all)
    };
    let (events, are_all) = parse(data);
    assert!(events.iter().all(|event| event.directory.len() >= 16 && !event.name.contains(&0)));
    assert!(events.starts_with(&parse(&data[..data.len() / 2]).0));
    if are_all && let Some((_, cut)) = data.split_last() {
        assert!(!parse(cut).1, "an incomplete event was accepted");
        assert_eq!(parse(&data.repeat(2)).0[events.len()..], events[..]);
    }
}

/// Fuzzes signature verification by editing one document of a signed channel. The client must
/// reject the document unless its signed content is unchanged.
///
/// `data` holds the document's index, the number of bytes to delete, a two-byte offset, and the
/// bytes to insert.
pub fn metadata(data: &[u8]) {
    thread_local! {
        static SIGNED: OnceCell<SignedChannel> = const { OnceCell::new() };
    }
    SIGNED.with(|signed| signed.get_or_init(SignedChannel::new).check_tampering(data));
}

struct SignedChannel {
    dir: tempfile::TempDir,
    runtime: tokio::runtime::Runtime,
    documents: Vec<(String, Vec<u8>)>,
}

impl SignedChannel {
    fn new() -> Self {
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let channel_dir = dir.path().join("channel");
        let names = ["stable".to_owned()];
        let lifetimes = SignatureLifetimes::default();
        let now = clock::wall_clock_now() - Duration::from_secs(60);
        runtime
            .block_on(ChannelPublisher::create(&channel_dir, &names, (1, 1), lifetimes, now))
            .unwrap();
        let public = channel_dir.join("public");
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

    fn check_tampering(&self, data: &[u8]) {
        let [document_index, delete_count, high, low, inserted @ ..] = data else { return };
        let (name, signed) = &self.documents[usize::from(*document_index) % self.documents.len()];
        let at = usize::from(u16::from_be_bytes([*high, *low])) % (signed.len() + 1);
        let end = (at + usize::from(*delete_count)).min(signed.len());
        let forged = &[&signed[..at], inserted, &signed[end..]].concat();
        let public = self.dir.path().join("channel/public");
        fs::write(public.join(name), forged).unwrap();
        let accepted = self.runtime.block_on(self.is_accepted(&public));
        fs::write(public.join(name), signed).unwrap();
        // The client already trusts the first root, so it never reads that file from the channel.
        let same = forged == signed
            || name == "metadata/1.root.json"
            || has_same_signed_content(forged, signed);
        assert!(!accepted || same, "tampered {name} was accepted");
        assert!(accepted || forged != signed, "unmodified {name} was rejected");
    }

    async fn is_accepted(&self, public: &Path) -> bool {
        let store = tempfile::tempdir_in(self.dir.path()).unwrap();
        let client = ChannelClient::new(&self.dir.path().join("root.json"), store.path());
        match client.fetch_and_verify_metadata(DirectoryTransport::new(public)).await {
            Ok(channel) => channel.fetch_listing("stable").await.is_ok(),
            Err(_) => false,
        }
    }
}

/// Returns whether two documents have the same signed content. Signatures do not cover JSON
/// formatting. The client does not read `_type`: it checks the signature with the type of the role
/// that it asked for.
fn has_same_signed_content(one: &[u8], other: &[u8]) -> bool {
    let signed = |text: &[u8]| -> Option<serde_json::Value> {
        let document: serde_json::Value = serde_json::from_slice(text).ok()?;
        let mut signed = document.get("signed")?.as_object()?.clone();
        signed.remove("_type");
        Some(signed.into())
    };
    signed(one).is_some_and(|one| Some(one) == signed(other))
}

/// The entry point of a fuzz target.
pub type FuzzTarget = fn(&[u8]);

/// All fuzz targets, with their names.
pub const ALL: [(&str, FuzzTarget); 17] = [
    ("baseline", baseline),
    ("containers", containers),
    ("listing", listing),
    ("release", release),
    ("packages", packages),
    ("index", index),
    ("graph", graph),
    ("omaha", omaha),
    ("slots", slots),
    ("fleetlock", fleetlock),
    ("join", join),
    ("prometheus", prometheus),
    ("upstream", upstream),
    ("template", template),
    ("metadata", metadata),
    ("journal", journal),
    ("fanotify", fanotify),
];
