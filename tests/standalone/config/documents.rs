//! Checks that the shipped configuration file and the manual agree with the code.

use std::{fs, path::PathBuf};

use lockkeeper_config::{CONFIG_SOURCE_PRECEDENCE, settings::Settings};
use lockkeeper_core::window::SCHEDULE_SEARCH_HORIZON;

use super::load_text;

fn repo_path(path: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(path)
}

fn read_repo_file(path: &str) -> String {
    fs::read_to_string(repo_path(path)).unwrap()
}

/// During an upgrade the previous executor reads this file, and it rejects unknown keys.
#[test]
fn shipped_file_sets_no_key() {
    let text = read_repo_file("units/lockkeeper.toml");
    assert_eq!(text.parse::<toml::Table>().unwrap(), toml::Table::new());
}

#[test]
fn settings_in_the_shipped_file_are_the_defaults_or_valid_examples() {
    let text = read_repo_file("units/lockkeeper.toml");
    let (_introduction, text) = text.split_once("\n\n").unwrap();
    let is_setting = |line: &&str| !line.starts_with(' ') || line.starts_with("  ");
    let lines: Vec<_> =
        text.lines().filter_map(|line| line.strip_prefix('#')).filter(is_setting).collect();
    let lists = lines.iter().position(|line| line.starts_with("[[")).unwrap();
    let loaded = load_text(&lines[..lists].join("\n")).unwrap();
    assert_eq!(loaded.settings, Settings::default());
    let unset = loaded.keys.iter().filter(|key| key.origin.location().is_none());
    assert_eq!(unset.map(|key| &key.key).collect::<Vec<_>>(), ["window", "freeze", "probe"]);

    // A probe has only one target.
    for others in
        [&["tcp", "command"][..], &["http", "status", "command"], &["http", "status", "tcp"]]
    {
        let mut entries = lines[lists..].to_vec();
        entries.retain(|line| !others.iter().any(|key| line.starts_with(key)));
        let Settings { windows, freezes, probes, .. } =
            load_text(&entries.join("\n")).unwrap().settings;
        assert_eq!([windows.len(), freezes.len(), probes.len()], [1; 3]);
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
