//! Checks the SBOM and the licence list that `scripts/crates` generates against `Cargo.lock`.
#![allow(clippy::unwrap_used, reason = "a test that cannot read the tree has failed")]
#![expect(clippy::disallowed_methods, reason = "runs the script that generates the lists")]

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    process::Command,
};

use serde_json::Value;

/// A crate's name and version.
type CrateId = (String, String);

fn read_toml(file: &str) -> toml::Table {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
    fs::read_to_string(path).unwrap().parse().unwrap()
}

fn json_string(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

/// Returns each crate in `Cargo.lock` with its checksum, which cargo has verified.
fn locked_checksums() -> BTreeMap<CrateId, Option<String>> {
    let packages = read_toml("Cargo.lock")["package"].as_array().unwrap().clone();
    let field = |package: &toml::Value, name: &str| {
        package.get(name).map(|value| value.as_str().unwrap().to_owned())
    };
    let crate_id = |p: &toml::Value| (field(p, "name").unwrap(), field(p, "version").unwrap());
    packages.iter().map(|p| (crate_id(p), field(p, "checksum"))).collect()
}

#[test]
fn every_crate_in_the_programs_is_listed_with_its_licence() {
    let dir = tempfile::tempdir().unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/crates");
    let output = Command::new(script).arg(dir.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let list = fs::read_to_string(dir.path().join("sbom.cdx.json")).unwrap();
    let list: Value = serde_json::from_str(&list).unwrap();
    let licences = fs::read_to_string(dir.path().join("licences.txt")).unwrap();

    let locked = locked_checksums();
    let mut listed = BTreeSet::new();
    for component in list["components"].as_array().unwrap() {
        let (name, version) = (json_string(&component["name"]), json_string(&component["version"]));
        let digest = json_string(&component["hashes"][0]["content"]);
        assert_eq!(component["purl"], format!("pkg:cargo/{name}@{version}"));
        assert_eq!(locked[&(name.clone(), version.clone())], Some(digest), "{name}");
        let licence = json_string(&component["licenses"][0]["expression"]);
        assert!(licences.contains(&format!("\n{name} {version}: {licence}\n")), "{name}");
        listed.insert(name);
    }
    for name in ["tokio", "reqwest", "zbus", "etcd-client", "bollard", "tough", "redb"] {
        assert!(listed.contains(name), "{name}");
    }
    // Dev-dependencies are not linked into the programs, so they must not be listed.
    assert!(!listed.contains("proptest"));
    assert!(!listed.contains("lockkeeper-core"));
    assert!(licences.contains("Permission is hereby granted, free of charge"));
}

#[test]
fn an_option_is_not_taken_for_the_directory() {
    let dir = tempfile::tempdir().unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/crates");
    let output = Command::new(script).arg("--help").current_dir(dir.path()).output().unwrap();
    assert!(!output.status.success());
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}
