//! What a release has stored opens whole in this one: every document that [`FIXTURES`] keeps of it, each read
//! by the code that reads it on a machine.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test that cannot read a sample has failed"
)]

use std::{
    collections::BTreeSet,
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Output,
    time::Duration,
};

use lockkeeper_config::settings::LockChoice;
use lockkeeper_core::{
    container_images::recreate,
    cycle::{resume::resume, state::State},
    images::{self, Name},
    lock::{history::Entry, semaphore::Ticket},
    packages::plan::PlanId,
    workloads::record::Record,
};
use lockkeeper_host::layout::Layout;
use lockkeeper_images::storage::Place;
use lockkeeper_lock::{NodeRecord, SlotStore, parse_slots};
use lockkeeper_packages::plans::{self, Way};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

/// A folder for each release, made by `tests/cluster/samples`.
const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/released");

/// Whether a document of a plan is understood.
type Known = fn(&Layout, &PlanId) -> bool;

fn releases() -> Vec<PathBuf> {
    let folders = fs::read_dir(FIXTURES).unwrap().map(|entry| entry.unwrap().path());
    let folders: Vec<_> = folders.filter(|path| path.is_dir()).collect();
    assert!(!folders.is_empty());
    folders
}

/// The files of that name below a folder.
fn files(folder: &Path, name: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path, name));
        } else if path.ends_with(name) {
            found.push(path);
        }
    }
    found
}

/// What `before` says and `after` does not, by its place.
fn lost(before: &Value, after: &Value, place: &str) -> Vec<String> {
    match (before, after) {
        (Value::Object(before), Value::Object(after)) => {
            let below = |(key, value): (&String, &Value)| {
                let place = format!("{place}.{key}");
                after.get(key).map_or_else(
                    || if value.is_null() { Vec::new() } else { vec![place.clone()] },
                    |now| lost(value, now, &place),
                )
            };
            before.iter().flat_map(below).collect()
        }
        (Value::Array(before), Value::Array(after)) if before.len() == after.len() => {
            let rows = before.iter().zip(after).enumerate();
            rows.flat_map(|(at, (old, new))| lost(old, new, &format!("{place}[{at}]"))).collect()
        }
        _ if before == after => Vec::new(),
        _ => vec![format!("{place}: {before} is {after} now")],
    }
}

/// Reads a text as a `T` that still says all that the text says.
fn whole<T: Serialize + DeserializeOwned>(text: &str, place: &str) -> T {
    let read: T = serde_json::from_str(text).unwrap_or_else(|error| panic!("{place}: {error}"));
    let lost =
        lost(&serde_json::from_str(text).unwrap(), &serde_json::to_value(&read).unwrap(), "");
    assert!(lost.is_empty(), "{place}: {lost:?}");
    read
}

/// The same for each file of that name.
fn all_whole<T: Serialize + DeserializeOwned>(release: &Path, name: &str) -> Vec<T> {
    let found = files(release, name);
    assert!(!found.is_empty(), "no sample of {name}");
    found
        .iter()
        .map(|path| whole(&fs::read_to_string(path).unwrap(), &path.display().to_string()))
        .collect()
}

#[test]
fn an_agent_goes_on_from_every_phase_that_it_was_left_in() {
    for release in releases() {
        let states = all_whole::<State>(&release, "state.json");
        let phases: BTreeSet<&str> = states.iter().map(|state| state.phase.word()).collect();
        assert!(phases.len() >= 16, "samples of {phases:?} only");
        for state in &states {
            let now = state.entered;
            let resumed =
                resume(state.clone(), &state.boot_id, &support::builders::policy("web-1"), now)
                    .state;
            assert_eq!(resumed.denied, state.denied);
            assert_eq!(resumed.phase.held().is_some(), state.phase.held().is_some());
        }
        all_whole::<LockChoice>(&release, "lock.json");
    }
}

#[test]
fn what_ran_and_what_was_staged_is_still_known() {
    for release in releases() {
        all_whole::<Record>(&release, "record.json");
        all_whole::<recreate::Journal>(&release, "recreated.json");
        let documents: [(&str, Known); 6] = [
            ("plan.json", |layout, id| plans::load(layout, id).unwrap().id == *id),
            ("chosen.json", |layout, id| plans::choice(layout, id).unwrap().is_some()),
            ("back.json", |layout, id| plans::way_back(layout, id).unwrap().is_some()),
            ("holds.json", |layout, id| plans::holds(layout, id).unwrap().is_some()),
            ("result.json", |layout, id| plans::result(layout, id, Way::There).unwrap().is_some()),
            ("back-result.json", |layout, id| {
                plans::result(layout, id, Way::Back).unwrap().is_some()
            }),
        ];
        for (name, is_known) in documents {
            let found = files(&release, name);
            assert!(!found.is_empty(), "no sample of {name}");
            for file in found {
                let folder = file.parent().unwrap();
                let id: PlanId = whole(&format!("{:?}", folder.file_name().unwrap()), "its name");
                let layout = Layout::system(folder.parent().unwrap().parent().unwrap());
                assert!(is_known(&layout, &id), "{}", file.display());
            }
        }
    }
}

#[test]
fn what_other_machines_have_in_etcd_is_understood() {
    for release in releases() {
        let (mut held, mut halted) = (0, 0);
        for file in files(&release, "etcd.json") {
            let place = file.display().to_string();
            let keys: Value = serde_json::from_str(&fs::read_to_string(&file).unwrap()).unwrap();
            for (key, value) in keys.as_object().unwrap() {
                let text = value.as_str().unwrap();
                if key.ends_with("/slots") {
                    let slots = parse_slots(text.as_bytes(), &place).unwrap();
                    let lost = lost(
                        &serde_json::from_str(text).unwrap(),
                        &serde_json::to_value(&slots).unwrap(),
                        key,
                    );
                    assert!(lost.is_empty(), "{place}: {lost:?}");
                    held += slots.holders.len();
                    halted += usize::from(slots.halt.is_some());
                } else if key.contains("/history/") {
                    whole::<Entry>(text, &place);
                } else if key.contains("/queue/") {
                    whole::<Ticket>(text, &place);
                } else if key.starts_with("/nodes/") {
                    whole::<NodeRecord>(text, &place);
                }
            }
        }
        assert!(held > 0 && halted > 0, "{held} holders, {halted} halts");
    }
}

#[tokio::test]
async fn a_hub_still_knows_who_holds_a_slot() {
    for release in releases() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("slots.redb");
        fs::copy(release.join("hub/slots.redb"), &file).unwrap();
        let store = SlotStore::Local(
            lockkeeper_hub::database::open(&file, Duration::from_secs(60)).unwrap(),
        );
        let groups = store.groups().await.unwrap();
        assert_eq!(groups, ["web"]);
        let views = store.view(&groups).await.unwrap();
        let holders: Vec<_> = views.values().flat_map(|view| &view.slots.holders).collect();
        assert_eq!(holders.len(), 1);
        assert_eq!(holders[0].node, "a".repeat(32));
    }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy(&path, &target);
        } else {
            fs::copy(&path, &target).unwrap();
            // As the publisher's keys have to be; git keeps no such mode.
            fs::set_permissions(&target, Permissions::from_mode(0o600)).unwrap();
        }
    }
}

#[test]
fn a_publisher_goes_on_in_the_folder_that_he_has() {
    for release in releases() {
        let folder = tempfile::tempdir().unwrap();
        copy(&release.join("channel"), folder.path());
        let run = |arguments: &[&str]| -> Output {
            #[expect(clippy::disallowed_methods, reason = "the program under test")]
            let mut program = std::process::Command::new(env!("CARGO_BIN_EXE_rebootctl"));
            program.arg("channel").args(arguments).current_dir(folder.path()).output().unwrap()
        };
        let done = |arguments: &[&str]| -> String {
            let output = run(arguments);
            let said = String::from_utf8_lossy(&output.stderr).into_owned();
            assert!(output.status.success(), "{arguments:?}: {said}");
            String::from_utf8(output.stdout).unwrap()
        };
        let shown = done(&["show"]);
        for name in ["1.0.0", "1.1.0", "1.2.0", "it eats disks", "a new format"] {
            assert!(shown.contains(name), "{name} is not in\n{shown}");
        }
        done(&["refresh"]);
        done(&["promote", "1.0.0", "--from", "alpha", "--to", "beta"]);
        fs::create_dir(folder.path().join("www")).unwrap();
        done(&["publish", "www"]);
        done(&["verify", "www", "--root", "public/metadata/1.root.json"]);
    }
}

#[test]
fn image_slots_are_as_they_were_left() {
    for release in releases() {
        let root = release.join("image-slots");
        let place = Place::below(&root);
        let [a, b] = [Name::A, Name::B].map(|name| place.found(name).unwrap());
        assert!(a.good && a.tried.is_none() && !b.good && b.tried.is_some(), "{a:?} {b:?}");
        assert_eq!(all_whole::<images::Record>(&root, "slot.json").len(), 2);
        assert!(place.adopted().unwrap().unwrap().complete);
        assert_eq!(place.default_before().unwrap(), Some(Name::A));
        assert_eq!(place.offered().unwrap(), Some(b.record.unwrap().image));
        assert!(place.is_denied(&"3".repeat(64)).unwrap());
    }
}
