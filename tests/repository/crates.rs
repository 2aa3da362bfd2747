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
type Crate = (String, String);

fn table(file: &str) -> toml::Table {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
    fs::read_to_string(path).unwrap().parse().unwrap()
}

fn word(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

/// Returns each crate in `Cargo.lock` with its checksum, which cargo has verified.
fn locked() -> BTreeMap<Crate, Option<String>> {
    let packages = table("Cargo.lock")["package"].as_array().unwrap().clone();
    let field = |package: &toml::Value, name: &str| {
        package.get(name).map(|value| value.as_str().unwrap().to_owned())
    };
    let named = |p: &toml::Value| (field(p, "name").unwrap(), field(p, "version").unwrap());
    packages.iter().map(|p| (named(p), field(p, "checksum"))).collect()
}

#[test]
fn every_crate_in_the_programs_is_listed_with_its_licence() {
    let folder = tempfile::tempdir().unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/crates");
    let output = Command::new(script).arg(folder.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let list = fs::read_to_string(folder.path().join("sbom.cdx.json")).unwrap();
    let list: Value = serde_json::from_str(&list).unwrap();
    let licences = fs::read_to_string(folder.path().join("licences.txt")).unwrap();

    let locked = locked();
    let mut listed = BTreeSet::new();
    for component in list["components"].as_array().unwrap() {
        let (name, version) = (word(&component["name"]), word(&component["version"]));
        let digest = word(&component["hashes"][0]["content"]);
        assert_eq!(component["purl"], format!("pkg:cargo/{name}@{version}"));
        assert_eq!(locked[&(name.clone(), version.clone())], Some(digest), "{name}");
        let licence = word(&component["licenses"][0]["expression"]);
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
