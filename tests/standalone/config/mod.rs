//! Tests of configuration loading: file precedence, valid values, and error messages.

#![allow(clippy::unwrap_used, reason = "test helpers may panic, like the tests themselves")]

mod cli;
mod documents;
mod every_key;
mod layers;
mod mistakes;
mod named_files;
mod shared;
mod values;

use std::{fs, path::PathBuf};

use lockkeeper_config::{self as config, ConfigError, ConfigErrors, LoadedConfig};
use tempfile::TempDir;

const ETC_CONFIG: &str = "etc/lockkeeper/lockkeeper.toml";

/// A temporary root directory that holds a machine's configuration files.
struct TestRoot(TempDir);

impl TestRoot {
    fn new(files: &[(&str, &str)]) -> Self {
        let machine = Self(tempfile::tempdir().unwrap());
        for (path, text) in files {
            machine.write(path, text);
        }
        machine
    }

    fn path(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    fn write(&self, path: &str, text: impl AsRef<[u8]>) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn symlink(&self, path: &str, target: &str) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(target, path).unwrap();
    }

    fn load(&self) -> Result<LoadedConfig, ConfigErrors> {
        config::load_config(self.0.path())
    }

    /// Returns the origin of `key`, with the temporary root directory removed from the path.
    fn origin(&self, loaded: &LoadedConfig, key: &str) -> String {
        self.strip_root(&loaded.origin_of_key(key).unwrap().to_string())
    }

    fn strip_root(&self, text: &str) -> String {
        text.replace(&format!("{}/", self.0.path().display()), "/")
    }
}

/// Loads a configuration whose only file is `/etc/lockkeeper/lockkeeper.toml` with content `text`.
fn load_text(text: &str) -> Result<LoadedConfig, ConfigErrors> {
    TestRoot::new(&[(ETC_CONFIG, text)]).load()
}

/// Returns the errors in the configuration `text`. Panics if it is valid.
fn load_errors(text: &str) -> Vec<ConfigError> {
    match load_text(text) {
        Ok(_) => panic!("invalid configuration was accepted:\n{text}"),
        Err(errors) => errors.0,
    }
}

/// Returns the errors in the configuration `text`, each formatted as `line:column: key: problem;
/// help`. Panics if it is valid.
fn error_messages(text: &str) -> Vec<String> {
    let machine = TestRoot::new(&[(ETC_CONFIG, text)]);
    match machine.load() {
        Ok(_) => panic!("invalid configuration was accepted:\n{text}"),
        Err(errors) => {
            let shown = machine.strip_root(&errors.to_string());
            let file_prefix = "/etc/lockkeeper/lockkeeper.toml:";
            shown.lines().map(|line| line.strip_prefix(file_prefix).unwrap().to_owned()).collect()
        }
    }
}
