//! Keeps a copy of the last valid configuration. An agent that starts with an invalid configuration
//! falls back to the copy, just as it keeps its old settings after a failed reload.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use lockkeeper_config::{
    self as config, ConfigErrors, ConfigSources, LoadedConfig, settings::Settings,
};
use lockkeeper_core::error::format_error_chain;
use lockkeeper_host::state_file;
use serde::{Deserialize, Serialize};
use tracing::{error, warn};

use super::paths::AgentPaths;

const LAST_GOOD_CONFIG_FILE: &str = "last-good.json";
const LAST_GOOD_CONFIG_SCHEMA: u32 = 1;
/// Version 0.1 kept a copy of each file below this directory.
const LEGACY_LAST_GOOD_CONFIG_DIR: &str = "last-good";

/// All configuration files in one JSON document, so that a single rename replaces them atomically.
#[derive(PartialEq, Serialize, Deserialize)]
struct LastGoodConfig {
    schema: u32,
    files: ConfigSources,
}

/// Loads the configuration. If it is invalid, returns the last good one together with an error
/// message.
pub(super) fn load_config_or_last_good(
    paths: &AgentPaths,
) -> Result<(LoadedConfig, Option<String>), ConfigErrors> {
    match config::load_config(&paths.config_root) {
        Ok(loaded) => {
            save_last_good_config(paths, &loaded);
            Ok((loaded, None))
        }
        Err(errors) => {
            let Some(last_good) = load_last_good_config(paths) else { return Err(errors) };
            let why = config_fallback_message(&errors);
            error!("{why}");
            Ok((last_good, Some(why)))
        }
    }
}

/// Saves a valid configuration as the fallback for later starts.
pub(super) fn save_last_good_config(paths: &AgentPaths, loaded: &LoadedConfig) {
    let file = paths.state_dir.join(LAST_GOOD_CONFIG_FILE);
    let document =
        LastGoodConfig { schema: LAST_GOOD_CONFIG_SCHEMA, files: loaded.sources.clone() };
    let is_stored = state_file::read_state_file::<LastGoodConfig>(&file, LAST_GOOD_CONFIG_SCHEMA)
        .is_ok_and(|old| old.as_ref() == Some(&document));
    if !is_stored && let Err(error) = state_file::write_state_file(&file, &document) {
        return warn!(
            "cannot save a copy of the last good configuration: {}",
            format_error_chain(&error)
        );
    }
    // The legacy directory is usually absent, and is ignored once the JSON file exists.
    let _ = fs::remove_dir_all(paths.state_dir.join(LEGACY_LAST_GOOD_CONFIG_DIR));
}

fn load_last_good_config(paths: &AgentPaths) -> Option<LoadedConfig> {
    let legacy = paths.state_dir.join(LEGACY_LAST_GOOD_CONFIG_DIR);
    let sources = match state_file::read_state_file::<LastGoodConfig>(
        &paths.state_dir.join(LAST_GOOD_CONFIG_FILE),
        LAST_GOOD_CONFIG_SCHEMA,
    )
    .ok()?
    {
        Some(document) => document.files,
        None if legacy.join("etc").is_dir() => config::load_config(&legacy).ok()?.sources,
        None => return None,
    };
    sources.parse_and_validate(&paths.config_root).ok()
}

/// Returns a message if the configuration files on disk are invalid, or differ from the active
/// settings.
pub(super) fn describe_unapplied_config(root: &Path, active: &Settings) -> Option<String> {
    match config::load_config(root) {
        Ok(loaded) if loaded.settings == *active => None,
        Ok(_) => {
            Some("its files were changed: run `systemctl reload lockkeeperd` to apply them".into())
        }
        Err(errors) => Some(config_fallback_message(&errors)),
    }
}

fn config_fallback_message(errors: &ConfigErrors) -> String {
    format!(
        "{}; the last good configuration stays in force, but checks for updates may fail",
        format_error_chain(errors)
    )
}

/// Returns the link target and inode of /etc/localtime, which change whenever the time zone does.
pub(super) fn time_zone_fingerprint(root: &Path) -> Option<(PathBuf, u64)> {
    let link = root.join("etc/localtime");
    let inode = fs::symlink_metadata(&link).ok()?.ino();
    Some((fs::read_link(&link).unwrap_or_default(), inode))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use lockkeeper_config::settings::Strategy;

    use super::*;

    const MAIN_CONFIG_FILE: &str = "etc/lockkeeper/lockkeeper.toml";
    const REBOOT_STRATEGY_CONFIG: &str = "strategy = \"reboot\"\n";
    const WINDOW_CONFIG: &str = "[[window]]\nstart = \"02:00\"\nlength = \"1h\"\n";
    const INVALID_CONFIG: &str = "strategie = 1\n";

    fn temp_agent_paths() -> (tempfile::TempDir, AgentPaths) {
        let dir = tempfile::tempdir().unwrap();
        let paths = AgentPaths {
            config_root: dir.path().join("root"),
            state_dir: dir.path().join("state"),
        };
        fs::create_dir(&paths.state_dir).unwrap();
        (dir, paths)
    }

    fn write_config_file(root: &Path, name: &str, text: &str) {
        let file = root.join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, text).unwrap();
    }

    /// Makes the configuration invalid, and returns the strategy and number of windows that the
    /// agent then starts with.
    fn load_with_invalid_config(paths: &AgentPaths) -> (Strategy, usize) {
        write_config_file(&paths.config_root, MAIN_CONFIG_FILE, INVALID_CONFIG);
        let (LoadedConfig { settings, .. }, why) = load_config_or_last_good(paths).unwrap();
        let why = why.unwrap();
        assert!(why.contains("strategie") && why.contains("stays in force"), "{why}");
        (settings.strategy, settings.windows.len())
    }

    #[test]
    fn a_bad_configuration_leaves_the_last_good_one_in_force() {
        let (_dir, paths) = temp_agent_paths();
        write_config_file(&paths.config_root, MAIN_CONFIG_FILE, INVALID_CONFIG);
        assert!(
            load_config_or_last_good(&paths).is_err(),
            "there is no last good configuration yet"
        );
        write_config_file(&paths.config_root, MAIN_CONFIG_FILE, REBOOT_STRATEGY_CONFIG);
        assert_eq!(load_config_or_last_good(&paths).unwrap().1, None);
        assert_eq!(load_with_invalid_config(&paths), (Strategy::Reboot, 0));
    }

    #[test]
    fn strategy_is_never_saved_without_its_window() {
        let (_dir, paths) = temp_agent_paths();
        write_config_file(&paths.config_root, MAIN_CONFIG_FILE, REBOOT_STRATEGY_CONFIG);
        // A file-by-file copy would fail on this file: its name is too long to add a temporary
        // suffix.
        let longest_name = format!("etc/lockkeeper/conf.d/{}.toml", "w".repeat(250));
        write_config_file(&paths.config_root, &longest_name, WINDOW_CONFIG);
        load_config_or_last_good(&paths).unwrap();
        assert_eq!(load_with_invalid_config(&paths), (Strategy::Reboot, 1));
    }

    #[test]
    fn interrupted_write_leaves_the_previous_configuration_intact() {
        let (_dir, paths) = temp_agent_paths();
        write_config_file(&paths.config_root, MAIN_CONFIG_FILE, WINDOW_CONFIG);
        load_config_or_last_good(&paths).unwrap();
        write_config_file(&paths.config_root, MAIN_CONFIG_FILE, REBOOT_STRATEGY_CONFIG);
        symlink("/dev/full", paths.state_dir.join(".last-good.json.new")).unwrap();
        load_config_or_last_good(&paths).unwrap();
        assert_eq!(load_with_invalid_config(&paths), (Strategy::Off, 1));
    }

    #[test]
    fn legacy_copy_is_used_until_it_is_replaced() {
        let (_dir, paths) = temp_agent_paths();
        let legacy = paths.state_dir.join("last-good");
        write_config_file(&legacy, MAIN_CONFIG_FILE, REBOOT_STRATEGY_CONFIG);
        write_config_file(&legacy, "etc/lockkeeper/conf.d/window.toml", WINDOW_CONFIG);
        assert_eq!(load_with_invalid_config(&paths), (Strategy::Reboot, 1));
        write_config_file(&paths.config_root, MAIN_CONFIG_FILE, REBOOT_STRATEGY_CONFIG);
        load_config_or_last_good(&paths).unwrap();
        assert!(!legacy.exists());
        assert_eq!(load_with_invalid_config(&paths), (Strategy::Reboot, 0));
    }
}
