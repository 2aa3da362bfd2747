//! Checks that no dependency requires a newer Rust than the `rust-version` in `Cargo.toml`. Clippy
//! checks lockkeeper's own code (`incompatible_msrv`).
#![allow(clippy::unwrap_used, reason = "a test that cannot read the tree has failed")]
#![expect(clippy::disallowed_methods, reason = "runs cargo metadata")]

use std::process::Command;

use semver::Version;
use serde_json::Value;

/// Parses a Rust version, treating `1.89` as `1.89.0`.
fn parse_version(text: &str) -> Version {
    let zeros = ".0".repeat(2 - text.matches('.').count());
    Version::parse(&format!("{text}{zeros}")).unwrap()
}

#[test]
fn no_dependency_requires_a_newer_rust_version() {
    let output = Command::new(env!("CARGO"))
        .args([
            "metadata",
            "--format-version=1",
            "--locked",
            "--filter-platform=x86_64-unknown-linux-gnu",
        ])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
    let crates = metadata["packages"].as_array().unwrap();
    assert!(crates.len() > 100, "found only {} crates", crates.len());

    let ours = parse_version(env!("CARGO_PKG_RUST_VERSION"));
    let required_version = |package: &Value| {
        Some((parse_version(package["rust_version"].as_str()?), package["name"].to_string()))
    };
    let newer: Vec<_> =
        crates.iter().filter_map(required_version).filter(|(rust, _)| *rust > ours).collect();
    assert_eq!(
        newer,
        [],
        "raise rust-version in Cargo.toml, or use older versions of these crates"
    );
}
