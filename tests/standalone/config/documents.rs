//! Checks that the shipped configuration file and the manual agree with the code.

use std::{collections::BTreeSet, fs, path::PathBuf};

use lockkeeper_config::{
    self as config, CONFIG_SOURCE_PRECEDENCE, LoadedConfig, known_keys, settings::Settings,
};
use lockkeeper_core::window::SCHEDULE_SEARCH_HORIZON;

use super::TestRoot;

fn repo_path(path: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(path)
}

fn read_repo_file(path: &str) -> String {
    fs::read_to_string(repo_path(path)).unwrap()
}

fn load_shipped_config() -> LoadedConfig {
    config::load_single_config_file(&repo_path("units/lockkeeper.toml")).unwrap()
}

#[test]
fn shipped_file_matches_the_defaults() {
    let (shipped, built_in) = (load_shipped_config(), TestRoot::new(&[]).load().unwrap());
    assert_eq!(shipped.settings, Settings::default());
    assert_eq!(built_in.settings, Settings::default());
    let text = read_repo_file("units/lockkeeper.toml");
    let released = read_repo_file("tests/fixtures/released/bd3603d/interface.txt");
    for (shipped, built_in) in shipped.keys.iter().zip(&built_in.keys) {
        let key = shipped.key.as_str();
        assert_eq!((&shipped.key, &shipped.value), (&built_in.key, &built_in.value));
        if ["window", "freeze", "probe"].contains(&key) {
            assert!(shipped.origin.location().is_none(), "{key}");
        } else if released.split_whitespace().any(|word| word == key) {
            assert!(shipped.origin.location().is_some(), "{key} is missing from the shipped file");
        } else {
            // New keys must be commented out: during an upgrade the previous executor reads this
            // file, and it rejects unknown keys.
            let comment = format!("\n# {} = {}", key.rsplit('.').next().unwrap(), shipped.value);
            assert!(
                shipped.origin.location().is_none() && text.contains(&comment),
                "{key} must be a comment"
            );
        }
    }
}

#[test]
fn examples_in_the_shipped_file_are_valid() {
    let text = read_repo_file("units/lockkeeper.toml");
    let example = text.lines().map(|line| {
        let bare = line.strip_prefix("# ").unwrap_or(line);
        let is_toml = bare.starts_with("[[")
            || bare.split_once(" = ").is_some_and(|(key, _)| !key.contains(' '));
        if is_toml { bare } else { line }
    });
    let machine = TestRoot::new(&[("example.toml", &example.collect::<Vec<_>>().join("\n"))]);
    let loaded = config::load_single_config_file(&machine.path("example.toml")).unwrap();
    assert_eq!(loaded.settings.schedule.windows.len(), 1);
    assert_eq!(loaded.settings.schedule.freezes.len(), 1);
    assert_eq!(loaded.settings.probes.len(), 3);
}

#[test]
fn manual_documents_exactly_the_known_keys_with_their_defaults() {
    let manual = read_repo_file("docs/configuration.md");
    let rows = manual.lines().filter_map(|line| line.strip_prefix("| `"));
    let keys: Vec<(String, String)> = rows
        .map(|row| {
            let (key, rest) = row.split_once('`').unwrap();
            (key.to_owned(), rest.to_owned())
        })
        .collect();
    let documented: BTreeSet<&str> = keys.iter().map(|(key, _)| key.as_str()).collect();
    assert_eq!(documented, known_keys().collect::<BTreeSet<_>>());
    assert_eq!(documented.len(), keys.len(), "a key is documented twice");
    for built_in in TestRoot::new(&[]).load().unwrap().keys {
        let row = keys.iter().find(|(key, _)| *key == built_in.key);
        let value = built_in.value.to_string();
        assert!(
            row.is_none_or(|(_, row)| row.contains(&format!("`{value}`"))),
            "the manual must give {value} for {}",
            built_in.key
        );
    }
}

#[test]
fn manual_lists_the_files_in_order_of_precedence() {
    let manual = read_repo_file("docs/configuration.md");
    let mut from = 0;
    for (index, layer) in CONFIG_SOURCE_PRECEDENCE.iter().enumerate() {
        let line = format!("{}. ", index + 1);
        let found = manual[from..].find(&line).and_then(|at| {
            let start = from + at + line.len();
            manual[start..].trim_start_matches('`').starts_with(layer).then_some(start)
        });
        from = found.unwrap_or_else(|| panic!("{layer} is not number {} of the list", index + 1));
    }
}

#[test]
fn schedule_manual_states_the_search_horizon() {
    let days = SCHEDULE_SEARCH_HORIZON.as_secs() / 86_400;
    assert!(read_repo_file("docs/schedules.md").contains(&format!("{days} days")));
}
