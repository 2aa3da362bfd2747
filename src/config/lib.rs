//! Loads the configuration: parses each TOML file, merges the files by precedence, and validates
//! the result.
//!
//! ```text
//! files ─► Fragment (one file) ─► MergedConfig (all files) ─► Settings (validated)
//! ```
//!
//! [`load`] reads all of a machine's files, and [`load_file`] reads a single file on top of the
//! defaults. Both report all errors at once. The `keys` module defines every configuration key, and
//! `layers` defines which files are read.

mod address;
mod choices;
pub mod confd;
pub mod duration;
mod entries;
mod error;
mod fragment;
pub mod hub;
mod image_slots;
mod keys;
mod layers;
pub mod notify;
mod origin;
pub mod probes;
pub mod rate;
mod reader;
pub mod settings;
mod show;
mod suggest;
mod times;
pub mod unused;
mod validate;
mod value;
mod zones;

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

pub use self::show::Effective;
pub use error::{ConfigError, ConfigErrors, EXIT_CODE, Kind};
pub use keys::known_keys;
pub use layers::PRECEDENCE;
pub use origin::{Origin, Place};
use settings::Settings;
pub use zones::{SystemZone, system_zone};

pub use keys::Replaced;

use keys::MergedConfig;
use layers::Layer;
use zones::Zones;

/// A valid configuration, with the origin of each value.
#[derive(Clone, Debug)]
pub struct Loaded {
    pub settings: Settings,
    /// Every key with its effective value and origin, in the order of the manual.
    pub keys: Vec<Effective>,
    /// The files that were read, lowest precedence first. Excludes masked and missing files.
    pub files: Vec<PathBuf>,
    /// Keys that one file sets and a file of higher precedence overrides.
    pub replaced: Vec<Replaced>,
    /// The contents of the files that were read, for evaluating them again later.
    pub sources: Sources,
}

/// The path and content of each configuration file as it was read, lowest precedence first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sources(Vec<(String, String)>);

impl Sources {
    /// Evaluates the saved file contents again, using the current time zone of the machine at
    /// `root`. Does not read any configuration file.
    pub fn evaluate(&self, root: &Path) -> Result<Loaded, ConfigErrors> {
        let layer = |(path, text): &(String, String)| Layer {
            path: Path::new(path).into(),
            text: text.clone(),
        };
        let layers: Vec<Layer> = self.0.iter().map(layer).collect();
        assemble(&layers, &Zones::new(root), Vec::new())
    }
}

/// Loads the configuration of the machine whose root directory is `root` (`/`, except in tests).
/// Missing files are not an error.
pub fn load(root: &Path) -> Result<Loaded, ConfigErrors> {
    let mut errors = Vec::new();
    let layers = layers::read(root, &mut errors);
    assemble(&layers, &Zones::new(root), errors)
}

/// Loads a single file on top of the defaults, ignoring all other configuration files. The file
/// must exist.
pub fn load_file(path: &Path) -> Result<Loaded, ConfigErrors> {
    let mut errors = Vec::new();
    let layers: Vec<Layer> = layers::read_one(path, &mut errors).into_iter().collect();
    assemble(&layers, &Zones::new(Path::new("/")), errors)
}

/// Loads the configuration under `root` as if `/etc/lockkeeper/conf.d` also held a drop-in called
/// `name` with the content `text`.
pub fn load_with(root: &Path, name: &str, text: &str) -> Result<Loaded, ConfigErrors> {
    let mut errors = Vec::new();
    let layers = layers::read_with(root, name, text, &mut errors);
    assemble(&layers, &Zones::new(root), errors)
}

fn assemble(
    layers: &[Layer],
    zones: &Zones,
    mut errors: Vec<ConfigError>,
) -> Result<Loaded, ConfigErrors> {
    let (mut merged, mut replaced) = (MergedConfig::built_in(), Vec::new());
    for layer in layers {
        let (fragment, found) = fragment::read(&layer.path, &layer.text, zones);
        errors.extend(found);
        merged.overlay(fragment, &mut replaced);
    }
    let files: Vec<&Path> = layers.iter().map(|layer| &*layer.path).collect();
    errors.extend(validate::check(&merged, &files));
    if !errors.is_empty() {
        return Err(ConfigErrors(errors));
    }
    // The shipped file only repeats the defaults, so overriding it is not worth reporting.
    replaced.retain(|key| !key.location.file.ends_with(layers::BUILT_IN));
    let keys = merged.effective();
    let files = files.into_iter().map(Path::to_owned).collect();
    let source = |layer: &Layer| (layer.path.to_string_lossy().into_owned(), layer.text.clone());
    let sources = Sources(layers.iter().map(source).collect());
    Ok(Loaded { settings: merged.into_settings(), keys, files, replaced, sources })
}

impl Loaded {
    /// Returns the origin of the value of `key`, or `None` for an unknown key.
    #[must_use]
    pub fn origin(&self, key: &str) -> Option<&Origin> {
        self.keys.iter().find(|effective| effective.key == key).map(|effective| &effective.origin)
    }
}
