//! Checks that everything mentioned in the top-level pages and in `docs/` exists: commands and
//! their options, configuration keys, links, make targets and shipped files.
#![allow(clippy::unwrap_used, reason = "a test that cannot read the tree has failed")]

mod judgement;
mod markdown;
mod promises;
mod shell;

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use clap::{Parser, error::ErrorKind};
use lockkeeper_config as config;
use lockkeeper_rebootctl::Args;
use markdown::{Page, heading_anchors};
use regex::Regex;

fn repo_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read_all_pages() -> Vec<Page> {
    let dirs = ["docs", "docs/design"].map(|dir| fs::read_dir(repo_root().join(dir)).unwrap());
    let files = dirs.into_iter().flatten().map(|entry| entry.unwrap().path());
    let mut paths: Vec<PathBuf> =
        files.filter(|path| path.extension().is_some_and(|e| e == "md")).collect();
    paths.sort();
    let top = ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "SECURITY.md"];
    paths.extend(top.map(|name| repo_root().join(name)));
    assert!(paths.len() > 20, "{paths:?}");
    paths.into_iter().map(Page::read).collect()
}

/// Fails the test with all of `problems`, if there are any.
fn assert_no_problems(problems: &[String]) {
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

/// Returns the usage error that `rebootctl` gives for `arguments`, if any. With `allow_incomplete`,
/// required arguments may be missing, because prose may mention a command without them.
fn usage_error(arguments: &[String], allow_incomplete: bool) -> Option<String> {
    let given = std::iter::once("rebootctl").chain(arguments.iter().map(String::as_str));
    let error = Args::try_parse_from(given).err()?;
    let is_acceptable = match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => true,
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
        | ErrorKind::MissingSubcommand
        | ErrorKind::MissingRequiredArgument => allow_incomplete,
        _ => false,
    };
    (!is_acceptable).then(|| error.to_string())
}

#[test]
fn documented_rebootctl_commands_parse() {
    let (mut seen, mut problems) = (0, Vec::new());
    for page in read_all_pages() {
        let commands = page.blocks.iter().map(|block| (block.text.as_str(), block.line, false));
        let spans = page.spans.iter().map(|span| (span.text.as_str(), span.line, true));
        for (text, line, allow_incomplete) in commands.chain(spans) {
            for call in shell::find_invocations(text, "rebootctl") {
                seen += 1;
                let error = usage_error(&call.arguments, allow_incomplete || call.is_truncated);
                let with_location = |error| {
                    format!(
                        "{}:{line}: rebootctl {}: {error}",
                        page.name(),
                        call.arguments.join(" ")
                    )
                };
                problems.extend(error.map(with_location));
            }
        }
    }
    assert_no_problems(&problems);
    assert!(seen > 200, "only {seen} were found");
}

#[test]
fn every_documented_alarm_has_an_alert_rule() {
    let read = |path: &str| fs::read_to_string(repo_root().join(path)).unwrap();
    let rules = read("units/usr/share/lockkeeper/monitoring/alerts.yml");
    let selector = Regex::new(r#"kind=~?"([^"]+)""#).unwrap();
    let kinds = selector.captures_iter(&rules).map(|found| found.get(1).unwrap().as_str());
    let matched: BTreeSet<&str> = kinds.flat_map(|list| list.split('|')).collect();
    // A row of the table with something in its third column, "alarm".
    let alarm = Regex::new(r"(?m)^\| `([a-z-]+)[^|]*\| (?:critical|warning) \| \w").unwrap();
    let page = read("docs/problems.md");
    let alarms: BTreeSet<&str> =
        alarm.captures_iter(&page).map(|row| row.get(1).unwrap().as_str()).collect();
    assert!(alarms.len() >= 9, "only {alarms:?} were found");
    assert!(alarms.is_subset(&matched), "no rule matches {:?}", &alarms - &matched);
}

#[test]
fn configuration_examples_are_valid() {
    let (mut seen, mut problems) = (BTreeSet::new(), Vec::new());
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("example.toml");
    let table = Regex::new(r"(?m)^(\[\[?[a-z_]+\]\]?|strategy = .*)$").unwrap();
    for page in read_all_pages() {
        for block in page.blocks.iter().filter(|block| block.language == "toml") {
            fs::write(&file, &block.text).unwrap();
            // An example may start with a comment that gives the path of its file.
            let example_path = block.text.lines().next().and_then(|line| line.strip_prefix("# /"));
            let owner = match example_path {
                Some(path) if path.ends_with("/hub.toml") => "hub",
                Some(path) if !path.starts_with("etc/lockkeeper/") => "another",
                _ => "agent",
            };
            let error = match owner {
                "hub" => {
                    config::hub::load_hub_settings(&file).err().map(|errors| errors.to_string())
                }
                "another" => block.text.parse::<toml::Table>().err().map(|error| error.to_string()),
                _ => config::load_single_config_file(&file).err().map(|errors| errors.to_string()),
            };
            problems.extend(error.map(|error| format!("{}:{}: {error}", page.name(), block.line)));
            seen.insert((owner, page.name()));
        }
        // A TOML block that is not marked as `toml` would escape this check.
        let bare = page
            .blocks
            .iter()
            .filter(|block| block.language.is_empty() && table.is_match(&block.text));
        problems.extend(
            bare.map(|block| format!("{}:{}: TOML without ```toml", page.name(), block.line)),
        );
    }
    assert_no_problems(&problems);
    let owners: BTreeSet<_> = seen.iter().map(|(owner, _)| *owner).collect();
    assert_eq!(owners, ["agent", "another", "hub"].into());
    assert!(seen.len() > 12, "{seen:?}");
}

#[test]
fn links_point_to_existing_pages_and_sections() {
    let (mut seen, mut problems) = (0, Vec::new());
    for page in read_all_pages() {
        for link in page.links.iter().filter(|link| !link.text.contains("://")) {
            seen += 1;
            let (file, section) = link.text.split_once('#').unwrap_or((&link.text, ""));
            let path =
                if file.is_empty() { page.path.clone() } else { page.path.with_file_name(file) };
            let exists = match fs::read_to_string(&path) {
                Ok(text) => section.is_empty() || heading_anchors(&text).contains(section),
                // Images cannot be read as text, so only check that the file exists.
                Err(_) => section.is_empty() && path.is_file(),
            };
            if !exists {
                problems.push(format!(
                    "{}:{}: broken link to {}",
                    page.name(),
                    link.line,
                    link.text
                ));
            }
        }
    }
    assert_no_problems(&problems);
    assert!(seen > 150, "only {seen} were found");
}

#[test]
fn each_page_is_in_the_table_of_contents() {
    let contents = Page::read(repo_root().join("docs/SUMMARY.md"));
    let resolve = |link: &str| contents.path.with_file_name(link).canonicalize().unwrap();
    let linked: BTreeSet<_> = contents.links.iter().map(|link| resolve(&link.text)).collect();
    let unlisted = |page: &&Page| !linked.contains(&page.path.canonicalize().unwrap());
    let mut missing: Vec<_> = read_all_pages().iter().filter(unlisted).map(Page::name).collect();
    missing.retain(|name| !["README.md", "docs/SUMMARY.md"].contains(&name.as_str()));
    assert_no_problems(&missing);
}

#[test]
#[allow(clippy::disallowed_methods, reason = "runs the cluster lab's Python script")]
fn each_command_block_is_run_in_the_lab_or_skipped_with_a_reason() {
    let script = repo_root().join("tests/cluster/lab/blocks.py");
    let output = std::process::Command::new("python3").arg(script).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn documented_make_targets_exist() {
    let makefile = fs::read_to_string(repo_root().join("Makefile")).unwrap();
    let mut problems = Vec::new();
    for page in read_all_pages() {
        for (text, line) in page.code_snippets() {
            for call in shell::find_invocations(text, "make") {
                let target = call.arguments.first().cloned().unwrap_or_default();
                if !makefile.lines().any(|rule| rule.starts_with(&format!("{target}:"))) {
                    problems.push(format!("{}:{line}: make {target}", page.name()));
                }
            }
        }
    }
    assert_no_problems(&problems);
}

#[test]
fn documented_package_files_exist() {
    let path = Regex::new(r"/(usr/share/lockkeeper|usr/lib/systemd/system)/[\w./@-]*\w").unwrap();
    let (mut seen, mut problems) = (0, Vec::new());
    for page in read_all_pages() {
        for (text, line) in page.code_snippets() {
            for found in path.find_iter(text) {
                seen += 1;
                if !repo_root().join("units").join(&found.as_str()[1..]).exists() {
                    problems.push(format!(
                        "{}:{line}: {} is not shipped",
                        page.name(),
                        found.as_str()
                    ));
                }
            }
        }
    }
    assert_no_problems(&problems);
    assert!(seen > 5, "only {seen} were found");
}
