//! Keeps a copy of the last valid configuration. An agent that starts with an invalid configuration
//! falls back to the copy, just as it keeps its old settings after a failed reload.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use lockkeeper_config::{self as config, ConfigErrors, Loaded, Sources, settings::Settings};
use lockkeeper_core::error::chain;
use lockkeeper_host::state_file;
use serde::{Deserialize, Serialize};
use tracing::{error, warn};

use super::paths::Paths;

const FILE: &str = "last-good.json";
const SCHEMA: u32 = 1;
/// Version 0.1 kept a copy of each file below this directory.
const LEGACY_DIRECTORY: &str = "last-good";

/// All configuration files in one JSON document, so that a single rename replaces them atomically.
#[derive(PartialEq, Serialize, Deserialize)]
struct Document {
    schema: u32,
    files: Sources,
}

/// Loads the configuration. If it is invalid, returns the last good one together with an error
/// message.
pub(super) fn load(paths: &Paths) -> Result<(Loaded, Option<String>), ConfigErrors> {
    match config::load(&paths.config_root) {
        Ok(loaded) => {
            keep(paths, &loaded);
            Ok((loaded, None))
        }
        Err(errors) => {
            let Some(last_good) = recall(paths) else { return Err(errors) };
            let why = mistakes(&errors);
            error!("{why}");
            Ok((last_good, Some(why)))
        }
    }
}

/// Saves a valid configuration as the fallback for later starts.
pub(super) fn keep(paths: &Paths, loaded: &Loaded) {
    let file = paths.state_dir.join(FILE);
    let document = Document { schema: SCHEMA, files: loaded.sources.clone() };
    let is_stored = state_file::read::<Document>(&file, SCHEMA)
        .is_ok_and(|old| old.as_ref() == Some(&document));
    if !is_stored && let Err(error) = state_file::write(&file, &document) {
        return warn!("cannot save a copy of the last good configuration: {}", chain(&error));
    }
    // The legacy directory is usually absent, and is ignored once the JSON file exists.
    let _ = fs::remove_dir_all(paths.state_dir.join(LEGACY_DIRECTORY));
}

fn recall(paths: &Paths) -> Option<Loaded> {
    let legacy = paths.state_dir.join(LEGACY_DIRECTORY);
    let sources = match state_file::read::<Document>(&paths.state_dir.join(FILE), SCHEMA).ok()? {
        Some(document) => document.files,
        None if legacy.join("etc").is_dir() => config::load(&legacy).ok()?.sources,
        None => return None,
    };
    sources.evaluate(&paths.config_root).ok()
}

/// Returns a message if the configuration files on disk are invalid, or differ from the active
/// settings.
pub(super) fn unread(root: &Path, in_force: &Settings) -> Option<String> {
    match config::load(root) {
        Ok(loaded) if loaded.settings == *in_force => None,
        Ok(_) => {
            Some("its files were changed: run `systemctl reload lockkeeperd` to apply them".into())
        }
        Err(errors) => Some(mistakes(&errors)),
    }
}

fn mistakes(errors: &ConfigErrors) -> String {
    format!("{}; the last good configuration stays in force", chain(errors))
}

/// Returns the link target and inode of /etc/localtime, which change whenever the time zone does.
pub(super) fn zone_mark(root: &Path) -> Option<(PathBuf, u64)> {
    let link = root.join("etc/localtime");
    let inode = fs::symlink_metadata(&link).ok()?.ino();
    Some((fs::read_link(&link).unwrap_or_default(), inode))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use lockkeeper_config::settings::Strategy;

    use super::*;

    const MAIN: &str = "etc/lockkeeper/lockkeeper.toml";
    const REBOOT: &str = "strategy = \"reboot\"\n";
    const WINDOW: &str = "[[window]]\nstart = \"02:00\"\nlength = \"1h\"\n";
    const BAD: &str = "strategie = 1\n";

    fn machine() -> (tempfile::TempDir, Paths) {
        let dir = tempfile::tempdir().unwrap();
        let paths =
            Paths { config_root: dir.path().join("root"), state_dir: dir.path().join("state") };
        fs::create_dir(&paths.state_dir).unwrap();
        (dir, paths)
    }

    fn write(root: &Path, name: &str, text: &str) {
        let file = root.join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, text).unwrap();
    }

    /// Makes the configuration invalid, and returns the strategy and number of windows that the
    /// agent then starts with.
    fn after_a_mistake(paths: &Paths) -> (Strategy, usize) {
        write(&paths.config_root, MAIN, BAD);
        let (Loaded { settings, .. }, why) = load(paths).unwrap();
        let why = why.unwrap();
        assert!(why.contains("strategie") && why.contains("stays in force"), "{why}");
        (settings.strategy, settings.schedule.windows.len())
    }

    #[test]
    fn a_bad_configuration_leaves_the_last_good_one_in_force() {
        let (_dir, paths) = machine();
        write(&paths.config_root, MAIN, BAD);
        assert!(load(&paths).is_err(), "there is no last good configuration yet");
        write(&paths.config_root, MAIN, REBOOT);
        assert_eq!(load(&paths).unwrap().1, None);
        assert_eq!(after_a_mistake(&paths), (Strategy::Reboot, 0));
    }

    #[test]
    fn a_strategy_is_never_remembered_without_its_window() {
        let (_dir, paths) = machine();
        write(&paths.config_root, MAIN, REBOOT);
        // A file-by-file copy would fail on this file: its name is too long to add a temporary
        // suffix.
        let longest_name = format!("etc/lockkeeper/conf.d/{}.toml", "w".repeat(250));
        write(&paths.config_root, &longest_name, WINDOW);
        load(&paths).unwrap();
        assert_eq!(after_a_mistake(&paths), (Strategy::Reboot, 1));
    }

    #[test]
    fn an_interrupted_write_leaves_the_previous_configuration_whole() {
        let (_dir, paths) = machine();
        write(&paths.config_root, MAIN, WINDOW);
        load(&paths).unwrap();
        write(&paths.config_root, MAIN, REBOOT);
        symlink("/dev/full", paths.state_dir.join(".last-good.json.new")).unwrap();
        load(&paths).unwrap();
        assert_eq!(after_a_mistake(&paths), (Strategy::Off, 1));
    }

    #[test]
    fn the_copy_of_an_earlier_version_counts_until_it_is_replaced() {
        let (_dir, paths) = machine();
        let legacy = paths.state_dir.join("last-good");
        write(&legacy, MAIN, REBOOT);
        write(&legacy, "etc/lockkeeper/conf.d/window.toml", WINDOW);
        assert_eq!(after_a_mistake(&paths), (Strategy::Reboot, 1));
        write(&paths.config_root, MAIN, REBOOT);
        load(&paths).unwrap();
        assert!(!legacy.exists());
        assert_eq!(after_a_mistake(&paths), (Strategy::Reboot, 0));
    }
}
