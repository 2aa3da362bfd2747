//! Checks that everything mentioned in the top-level pages and in `docs/` exists: commands and
//! their options, configuration keys, links, make targets and shipped files.
#![allow(clippy::unwrap_used, reason = "a test that cannot read the tree has failed")]

mod markdown;
mod shell;

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use clap::{Parser, error::ErrorKind};
use lockkeeper_config as config;
use lockkeeper_rebootctl::Args;
use markdown::{Page, sections};
use regex::Regex;

fn tree() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn pages() -> Vec<Page> {
    let folders = ["docs", "docs/design"].map(|folder| fs::read_dir(tree().join(folder)).unwrap());
    let files = folders.into_iter().flatten().map(|entry| entry.unwrap().path());
    let mut paths: Vec<PathBuf> =
        files.filter(|path| path.extension().is_some_and(|e| e == "md")).collect();
    paths.sort();
    let top = ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "SECURITY.md"];
    paths.extend(top.map(|name| tree().join(name)));
    assert!(paths.len() > 20, "{paths:?}");
    paths.into_iter().map(Page::read).collect()
}

/// Fails the test with all of `problems`, if there are any.
fn none(wrong: &[String]) {
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Returns the usage error that `rebootctl` gives for `arguments`, if any. With `allow_incomplete`,
/// required arguments may be missing, because prose may mention a command without them.
fn refused(arguments: &[String], mention: bool) -> Option<String> {
    let given = std::iter::once("rebootctl").chain(arguments.iter().map(String::as_str));
    let error = Args::try_parse_from(given).err()?;
    let fine = match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => true,
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
        | ErrorKind::MissingSubcommand
        | ErrorKind::MissingRequiredArgument => mention,
        _ => false,
    };
    (!fine).then(|| error.to_string())
}

#[test]
fn each_command_is_one_that_rebootctl_takes() {
    let (mut seen, mut wrong) = (0, Vec::new());
    for page in pages() {
        let commands = page.blocks.iter().map(|block| (block.text.as_str(), block.line, false));
        let spans = page.spans.iter().map(|span| (span.text.as_str(), span.line, true));
        for (text, line, mention) in commands.chain(spans) {
            for call in shell::calls(text, "rebootctl") {
                seen += 1;
                let said = refused(&call.arguments, mention || call.is_cut);
                let place = |said| {
                    format!(
                        "{}:{line}: rebootctl {}: {said}",
                        page.name(),
                        call.arguments.join(" ")
                    )
                };
                wrong.extend(said.map(place));
            }
        }
    }
    none(&wrong);
    assert!(seen > 200, "only {seen} were found");
}

#[test]
fn each_example_of_a_configuration_is_good() {
    let (mut seen, mut wrong) = (BTreeSet::new(), Vec::new());
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("example.toml");
    let table = Regex::new(r"(?m)^(\[\[?[a-z_]+\]\]?|strategy = .*)$").unwrap();
    for page in pages() {
        for block in page.blocks.iter().filter(|block| block.language == "toml") {
            fs::write(&file, &block.text).unwrap();
            // An example may start with a comment that gives the path of its file.
            let place = block.text.lines().next().and_then(|line| line.strip_prefix("# /"));
            let whose = match place {
                Some(path) if path.ends_with("/hub.toml") => "hub",
                Some(path) if !path.starts_with("etc/lockkeeper/") => "another",
                _ => "agent",
            };
            let error = match whose {
                "hub" => config::hub::load(&file).err().map(|errors| errors.to_string()),
                "another" => block.text.parse::<toml::Table>().err().map(|error| error.to_string()),
                _ => config::load_file(&file).err().map(|errors| errors.to_string()),
            };
            wrong.extend(error.map(|error| format!("{}:{}: {error}", page.name(), block.line)));
            seen.insert((whose, page.name()));
        }
        // A TOML block that is not marked as `toml` would escape this check.
        let bare = page
            .blocks
            .iter()
            .filter(|block| block.language.is_empty() && table.is_match(&block.text));
        wrong.extend(
            bare.map(|block| format!("{}:{}: TOML without ```toml", page.name(), block.line)),
        );
    }
    none(&wrong);
    let whose: BTreeSet<_> = seen.iter().map(|(whose, _)| *whose).collect();
    assert_eq!(whose, ["agent", "another", "hub"].into());
    assert!(seen.len() > 12, "{seen:?}");
}

#[test]
fn each_link_leads_to_a_page_and_a_section() {
    let (mut seen, mut wrong) = (0, Vec::new());
    for page in pages() {
        for link in page.links.iter().filter(|link| !link.text.contains("://")) {
            seen += 1;
            let (file, section) = link.text.split_once('#').unwrap_or((&link.text, ""));
            let path =
                if file.is_empty() { page.path.clone() } else { page.path.with_file_name(file) };
            let is_there = match fs::read_to_string(&path) {
                Ok(text) => section.is_empty() || sections(&text).contains(section),
                // Images cannot be read as text, so only check that the file exists.
                Err(_) => section.is_empty() && path.is_file(),
            };
            if !is_there {
                wrong.push(format!("{}:{}: broken link to {}", page.name(), link.line, link.text));
            }
        }
    }
    none(&wrong);
    assert!(seen > 150, "only {seen} were found");
}

#[test]
fn each_page_is_in_the_table_of_the_readme() {
    let readme = Page::read(tree().join("README.md"));
    let linked: BTreeSet<_> = readme.links.iter().map(|link| link.text.as_str()).collect();
    let all = pages();
    let names = all.iter().map(Page::name).filter(|name| name != "README.md");
    let missing: Vec<_> = names.filter(|name| !linked.contains(name.as_str())).collect();
    none(&missing);
}

#[test]
#[allow(clippy::disallowed_methods, reason = "runs the cluster lab's Python script")]
fn each_command_block_is_typed_on_a_node_or_left_out_with_a_reason() {
    let script = tree().join("tests/cluster/lab/blocks.py");
    let done = std::process::Command::new("python3").arg(script).output().unwrap();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
}

#[test]
fn each_target_of_make_is_one() {
    let makefile = fs::read_to_string(tree().join("Makefile")).unwrap();
    let mut wrong = Vec::new();
    for page in pages() {
        for (text, line) in page.code() {
            for call in shell::calls(text, "make") {
                let target = call.arguments.first().cloned().unwrap_or_default();
                if !makefile.lines().any(|rule| rule.starts_with(&format!("{target}:"))) {
                    wrong.push(format!("{}:{line}: make {target}", page.name()));
                }
            }
        }
    }
    none(&wrong);
}

#[test]
fn each_shipped_file_is_shipped() {
    let path = Regex::new(r"/(usr/share/lockkeeper|usr/lib/systemd/system)/[\w./@-]*\w").unwrap();
    let (mut seen, mut wrong) = (0, Vec::new());
    for page in pages() {
        for (text, line) in page.code() {
            for found in path.find_iter(text) {
                seen += 1;
                if !tree().join("units").join(&found.as_str()[1..]).exists() {
                    wrong.push(format!(
                        "{}:{line}: {} is not shipped",
                        page.name(),
                        found.as_str()
                    ));
                }
            }
        }
    }
    none(&wrong);
    assert!(seen > 5, "only {seen} were found");
}
