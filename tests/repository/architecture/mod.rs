//! Checks architecture rules that the compiler cannot: decisions are pure, no crate uses a later
//! layer, the executor links no network client, files are short and have no import cycles, and
//! ARCHITECTURE.md lists every crate.
#![allow(clippy::unwrap_used, reason = "a test that cannot read the tree has failed")]

mod imports;

use std::{
    fs,
    path::{Path, PathBuf},
};

/// The directories of `src` that hold crates, the lowest layer first.
const LAYERS: [&str; 5] = ["decisions", "common", "system", "network", "programs"];

/// The line limit for a crate, with its unit tests. A change to a crate recompiles all of it.
const MAX_CRATE_LINES: usize = 20_000;

/// I/O, clock and async APIs that the crates in `src/decisions` must not use.
const FORBIDDEN_IN_DECISIONS: &[&str] = &[
    "std::fs",
    "std::net",
    "std::process",
    "std::env",
    "std::thread",
    "std::io",
    "SystemTime",
    "Instant",
    "Timestamp::now",
    "tokio",
    "async fn",
];

/// The line limit for source files. A longer file usually has more than one responsibility.
const MAX_FILE_LINES: usize = 600;

fn rust_files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries.fold(Vec::new(), |mut found, path| {
        if path.is_dir() {
            found.extend(rust_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
        found
    })
}

fn src_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src")
}

/// Returns the module path of a source file.
fn module_path(path: &Path) -> imports::RustPath {
    let inside = path.strip_prefix(src_dir()).unwrap().with_extension("");
    let words = inside.iter().skip(1).map(|word| word.to_str().unwrap().to_owned());
    words.filter(|word| word != "mod" && word != "lib").collect()
}

/// Returns the content of a source file without its comments.
fn code_without_comments(path: &Path) -> String {
    let text = fs::read_to_string(path).unwrap();
    let lines = text.lines().map(|line| line.split("//").next().unwrap_or_default());
    lines.collect::<Vec<_>>().join("\n")
}

/// Returns the name and the directory of each crate in a layer.
fn crates_in(layer: &str) -> impl Iterator<Item = (String, PathBuf)> {
    let entries = fs::read_dir(src_dir().join(layer)).unwrap().map(Result::unwrap);
    entries.map(|entry| (entry.file_name().into_string().unwrap(), entry.path()))
}

fn depends_on(crate_dir: &Path, name: &str) -> bool {
    let manifest = fs::read_to_string(crate_dir.join("Cargo.toml")).unwrap();
    let manifest: toml::Table = manifest.parse().unwrap();
    manifest["dependencies"].get(format!("lockkeeper-{name}")).is_some()
}

#[test]
fn every_crate_is_in_the_overview() {
    let overview = fs::read_to_string(src_dir().join("../ARCHITECTURE.md")).unwrap();
    for (name, _) in LAYERS.into_iter().flat_map(crates_in) {
        assert!(overview.contains(&format!(" | `{name}` |")), "ARCHITECTURE.md lacks {name}");
    }
}

#[test]
fn no_crate_uses_a_later_layer() {
    for (index, layer) in LAYERS.into_iter().enumerate() {
        for (name, dir) in crates_in(layer) {
            for (later, _) in LAYERS[index + 1..].iter().copied().flat_map(crates_in) {
                assert!(!depends_on(&dir, &later), "{name} uses {later}");
            }
        }
    }
}

/// So a change to these crates does not rebuild the agent, the executor or the hub.
#[test]
fn only_rebootctl_uses_the_doctor_and_the_migration() {
    let users = LAYERS.into_iter().flat_map(crates_in);
    let users = users.filter(|(_, dir)| depends_on(dir, "doctor") || depends_on(dir, "migrate"));
    assert_eq!(users.map(|(name, _)| name).collect::<Vec<_>>(), ["migrate", "rebootctl"]);
}

#[test]
fn crates_stay_within_the_line_limit() {
    for (name, dir) in LAYERS.into_iter().flat_map(crates_in) {
        let count = |path: &PathBuf| fs::read_to_string(path).unwrap().lines().count();
        let lines: usize = rust_files(&dir).iter().map(count).sum();
        assert!(lines <= MAX_CRATE_LINES, "{name} has {lines} lines");
    }
}

/// Detects linked crates by their source paths, which remain in a binary for panic messages.
///
/// `hyper` is allowed, because the executor needs it for the container engines' sockets. It pulls
/// in `h2`, because cargo enables the features that the etcd client needs for all programs.
#[test]
fn the_executor_links_no_network_client() {
    let executor = fs::read(env!("CARGO_BIN_EXE_lockkeeper-executor")).unwrap();
    let agent = fs::read(env!("CARGO_BIN_EXE_lockkeeperd")).unwrap();
    for name in ["reqwest", "rustls", "tokio-rustls", "hyper-rustls", "tonic", "etcd-client"] {
        let source = regex::bytes::Regex::new(&format!(r"/{name}-[0-9.]+/src/")).unwrap();
        assert!(
            source.is_match(&agent),
            "the agent links {name} but it was not found, so the detection is broken"
        );
        assert!(!source.is_match(&executor), "the executor links {name}");
    }
}

#[test]
fn source_files_have_no_import_cycles() {
    let tests = regex::Regex::new(r"#\[cfg\(test\)\]\n(#.*\n)*.*mod [a-z_]+ \{").unwrap();
    let without_tests =
        |path: &Path| tests.split(&code_without_comments(path)).next().unwrap().to_owned();
    let files = rust_files(&src_dir())
        .iter()
        .map(|path| (module_path(path), without_tests(path)))
        .collect();
    let graph = imports::build_graph(&files);
    assert!(graph.values().flatten().count() > graph.len(), "too few imports were recognized");
    assert_eq!(
        imports::find_cycle(graph),
        None,
        "move the items that these files share to a separate file"
    );
}

#[test]
fn decisions_are_pure() {
    for path in rust_files(&src_dir().join("decisions")) {
        let code = code_without_comments(&path);
        for word in FORBIDDEN_IN_DECISIONS {
            assert!(!code.contains(word), "{}: decisions may not use {word}", path.display());
        }
    }
}

#[test]
fn source_files_stay_within_the_line_limit() {
    for path in rust_files(&src_dir()) {
        let lines = fs::read_to_string(&path).unwrap().lines().count();
        assert!(lines <= MAX_FILE_LINES, "{} has {lines} lines", path.display());
    }
}
