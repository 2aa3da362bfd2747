//! Loads the configuration: parses each TOML file, merges the files by precedence, and validates
//! the result.
//!
//! [`load_config`] reads all of a machine's files, and [`load_single_config_file`] reads a single
//! file on top of the defaults. Both report all errors at once. [`settings`] and [`hub`] declare
//! the keys with the macro in `keys`, and `layers` defines which files are read.

mod address;
mod choices;
pub mod confd;
mod conflicts;
pub mod duration;
mod entries;
mod error;
pub mod hub;
mod image_slots;
mod keys;
mod layers;
mod merge;
mod names;
pub mod notify;
mod origin;
pub mod probes;
pub mod rate;
mod reader;
pub mod reboot_times;
pub mod settings;
pub mod shared;
mod show;
mod suggest;
mod times;
pub mod unused;
mod validate;
mod value;
mod windows;
mod zones;

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

pub use self::show::{EffectiveValue, KeyReference};
pub use error::{ConfigError, ConfigErrorKind, ConfigErrors, INVALID_CONFIG_EXIT_CODE};
pub use keys::describe_keys;
pub use layers::CONFIG_SOURCE_PRECEDENCE;
pub use merge::OverriddenKey;
pub use origin::{FileLocation, ValueOrigin};
use settings::Settings;
pub use zones::{SystemTimeZone, system_time_zone};

use layers::ConfigFileLayer;
use merge::Merged;
use zones::TimeZoneResolver;

/// A valid configuration, with the origin of each value.
#[derive(Clone, Debug)]
pub struct LoadedConfig {
    pub settings: Settings,
    /// Every key with its effective value and origin, in the order of the manual.
    pub keys: Vec<EffectiveValue>,
    /// The files that were read, lowest precedence first. Excludes masked and missing files.
    pub files: Vec<PathBuf>,
    /// Keys that one file sets and a file of higher precedence overrides.
    pub overridden: Vec<OverriddenKey>,
    /// The contents of the files that were read, for evaluating them again later.
    pub sources: ConfigSources,
}

/// The path and content of each configuration file as it was read, lowest precedence first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigSources(Vec<(String, String)>);

impl ConfigSources {
    /// Reads the files of the machine at `root` without parsing them. Returns `None` if one is unreadable.
    #[must_use]
    pub fn read(root: &Path) -> Option<Self> {
        let mut errors = Vec::new();
        let layers = layers::read_config_layers(root, &mut errors);
        errors.is_empty().then(|| Self::from_layers(&layers))
    }

    fn from_layers(layers: &[ConfigFileLayer]) -> Self {
        let source = |layer: &ConfigFileLayer| {
            (layer.path.to_string_lossy().into_owned(), layer.text.clone())
        };
        Self(layers.iter().map(source).collect())
    }

    /// Evaluates the saved file contents again, using the current time zone of the machine at
    /// `root`, and the current settings of its fleet. Does not read any configuration file.
    pub fn parse_and_validate(&self, root: &Path) -> Result<LoadedConfig, ConfigErrors> {
        let layer = |(path, text): &(String, String)| ConfigFileLayer {
            path: Path::new(path).into(),
            text: text.clone(),
        };
        let layers: Vec<ConfigFileLayer> = self.0.iter().map(layer).collect();
        merge_and_validate_layers(&layers, Some(root), Vec::new())
    }
}

/// Loads the configuration of the machine whose root directory is `root` (`/`, except in tests).
/// Missing files are not an error.
pub fn load_config(root: &Path) -> Result<LoadedConfig, ConfigErrors> {
    let mut errors = Vec::new();
    let layers = layers::read_config_layers(root, &mut errors);
    merge_and_validate_layers(&layers, Some(root), errors)
}

/// Loads a single file on top of the defaults, ignoring all other configuration files. The file
/// must exist.
pub fn load_single_config_file(path: &Path) -> Result<LoadedConfig, ConfigErrors> {
    let mut errors = Vec::new();
    let layer = layers::read_config_layer(path, &mut errors);
    merge_and_validate_layers(layer.as_slice(), None, errors)
}

/// Loads the configuration under `root` as if `/etc/lockkeeper/conf.d` also held a drop-in called
/// `name` with the content `text`.
pub fn load_config_with_drop_in(
    root: &Path,
    name: &str,
    text: &str,
) -> Result<LoadedConfig, ConfigErrors> {
    load_config_with_drop_in_except(root, (name, text), None)
}

/// Like [`load_config_with_drop_in`], and as if the file `removed` did not exist.
pub fn load_config_with_drop_in_except(
    root: &Path,
    (name, text): (&str, &str),
    removed: Option<&Path>,
) -> Result<LoadedConfig, ConfigErrors> {
    let mut errors = Vec::new();
    let mut layers = layers::read_layers_with_drop_in(root, name, text, &mut errors);
    layers.retain(|layer| Some(&*layer.path) != removed);
    merge_and_validate_layers(&layers, Some(root), errors)
}

/// `root` is the machine whose fleet's settings are added, if any.
fn merge_and_validate_layers(
    layers: &[ConfigFileLayer],
    root: Option<&Path>,
    mut errors: Vec<ConfigError>,
) -> Result<LoadedConfig, ConfigErrors> {
    let zones = &TimeZoneResolver::new(root.unwrap_or(Path::new("/")));
    let Merged { mut settings, values: mut keys, mut overridden } =
        merge::merge_layers(layers, zones, suggest::unknown_key_hint, &mut errors);
    let files: Vec<&Path> = layers.iter().map(|layer| &*layer.path).collect();
    errors.extend(validate::find_conflicting_settings(&settings, &keys, &files));
    if !errors.is_empty() {
        return Err(ConfigErrors(errors));
    }
    // The shipped file of earlier versions repeats the defaults: overriding it is no news.
    overridden.retain(|key| !key.location.file.ends_with(layers::SHIPPED_DEFAULTS_PATH));
    settings.drop_unused_sections();
    if let Some(root) = root {
        shared::add_shared_settings(root, (layers, zones), &mut settings, &mut keys);
    }
    let files = files.into_iter().map(Path::to_owned).collect();
    let sources = ConfigSources::from_layers(layers);
    Ok(LoadedConfig { settings, keys, files, overridden, sources })
}

impl LoadedConfig {
    /// Returns the origin of the value of `key`, or `None` for an unknown key.
    #[must_use]
    pub fn origin_of_key(&self, key: &str) -> Option<&ValueOrigin> {
        self.keys.iter().find(|effective| effective.key == key).map(|effective| &effective.origin)
    }
}

/// Like [`load_config_with_drop_in`], with the text of the file `candidate`.
pub fn load_config_with_candidate(
    root: &Path,
    name: &str,
    candidate: &Path,
) -> Result<LoadedConfig, ConfigErrors> {
    let mut errors = Vec::new();
    let layer = layers::read_config_layer(candidate, &mut errors).ok_or(ConfigErrors(errors))?;
    load_config_with_drop_in(root, name, &layer.text)
}
