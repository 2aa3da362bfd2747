//! Tests of configuration loading: file precedence, valid values, and error messages.

#![allow(clippy::unwrap_used, reason = "test helpers may panic, like the tests themselves")]

mod cli;
mod documents;
mod layers;
mod mistakes;
mod named_files;
mod values;

use std::{fs, path::PathBuf};

use lockkeeper_config::{self as config, ConfigError, ConfigErrors, Loaded};
use tempfile::TempDir;

const ETC: &str = "etc/lockkeeper/lockkeeper.toml";

/// A temporary root directory that holds a machine's configuration files.
struct Machine(TempDir);

impl Machine {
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

    fn link(&self, path: &str, target: &str) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(target, path).unwrap();
    }

    fn load(&self) -> Result<Loaded, ConfigErrors> {
        config::load(self.0.path())
    }

    /// Returns the origin of `key`, with the temporary root directory removed from the path.
    fn origin(&self, loaded: &Loaded, key: &str) -> String {
        self.relative(&loaded.origin(key).unwrap().to_string())
    }

    fn relative(&self, text: &str) -> String {
        text.replace(&format!("{}/", self.0.path().display()), "/")
    }
}

/// Loads a configuration whose only file is `/etc/lockkeeper/lockkeeper.toml` with content `text`.
fn etc(text: &str) -> Result<Loaded, ConfigErrors> {
    Machine::new(&[(ETC, text)]).load()
}

/// Returns the errors in the configuration `text`. Panics if it is valid.
fn mistakes(text: &str) -> Vec<ConfigError> {
    match etc(text) {
        Ok(_) => panic!("invalid configuration was accepted:\n{text}"),
        Err(errors) => errors.0,
    }
}

/// Returns the errors in the configuration `text`, each formatted as `line:column: key: problem;
/// help`. Panics if it is valid.
fn told(text: &str) -> Vec<String> {
    let machine = Machine::new(&[(ETC, text)]);
    match machine.load() {
        Ok(_) => panic!("invalid configuration was accepted:\n{text}"),
        Err(errors) => {
            let shown = machine.relative(&errors.to_string());
            let place = "/etc/lockkeeper/lockkeeper.toml:";
            shown.lines().map(|line| line.strip_prefix(place).unwrap().to_owned()).collect()
        }
    }
}
