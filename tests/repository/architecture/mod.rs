//! Checks architecture rules that the compiler cannot: `core` is pure, the executor links no
//! network client, files are short and have no import cycles, and ARCHITECTURE.md lists every
//! crate.
#![allow(clippy::unwrap_used, reason = "a test that cannot read the tree has failed")]

mod imports;

use std::{
    fs,
    path::{Path, PathBuf},
};

/// I/O, clock and async APIs that the `core` crate must not use.
const FORBIDDEN_IN_CORE: &[&str] = &[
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
    let words = inside.iter().map(|word| word.to_str().unwrap().to_owned());
    words.filter(|word| word != "mod" && word != "lib").collect()
}

/// Returns the content of a source file without its comments.
fn code_without_comments(path: &Path) -> String {
    let text = fs::read_to_string(path).unwrap();
    let lines = text.lines().map(|line| line.split("//").next().unwrap_or_default());
    lines.collect::<Vec<_>>().join("\n")
}

#[test]
fn every_crate_is_in_the_overview() {
    let overview = fs::read_to_string(src_dir().join("../ARCHITECTURE.md")).unwrap();
    for entry in fs::read_dir(src_dir()).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        assert!(overview.contains(&format!("\n| `{name}` |")), "ARCHITECTURE.md lacks {name}");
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
    let crates = "core workloads releases selection slots template fleet doctor migrate";
    for path in crates.split(' ').flat_map(|name| rust_files(&src_dir().join(name))) {
        let code = code_without_comments(&path);
        for word in FORBIDDEN_IN_CORE {
            assert!(!code.contains(word), "{}: core may not use {word}", path.display());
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
