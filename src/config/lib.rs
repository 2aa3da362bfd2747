//! Configuration: what the files say, what the layers add up to, what the program may rely on.
//!
//! ```text
//! files ─► Fragment (one file, each value with its place) ─► Merged (all layers) ─► Settings
//! ```
//!
//! [`load`] reads a machine's files, [`load_file`] one file over the built-in values. Both collect
//! every error of every file. `keys` is the one list of what can be configured; `layers` the one
//! list of where it is read from.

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

use keys::Merged;
use layers::Layer;
use zones::Zones;

/// A good configuration, and where each part of it comes from.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// What the program may rely on.
    pub settings: Settings,
    /// Every key with its value and origin, in the order of the manual.
    pub keys: Vec<Effective>,
    /// The files that were read, weakest first. Masked and missing ones are not among them.
    pub files: Vec<PathBuf>,
    /// What they say in vain.
    pub replaced: Vec<Replaced>,
    /// The contents of `files`.
    pub sources: Sources,
}

/// The paths and contents of a configuration's files, as they were read; the weakest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sources(Vec<(String, String)>);

impl Sources {
    /// Evaluates the contents again, in the present time zone of the machine at `root`. Reads no configuration file.
    pub fn evaluate(&self, root: &Path) -> Result<Loaded, ConfigErrors> {
        let layer = |(path, text): &(String, String)| Layer {
            path: Path::new(path).into(),
            text: text.clone(),
        };
        let layers: Vec<Layer> = self.0.iter().map(layer).collect();
        assemble(&layers, &Zones::new(root), Vec::new())
    }
}

/// Reads the configuration of the machine whose root directory is `root` (`/`, except in tests).
/// Files that do not exist are fine.
pub fn load(root: &Path) -> Result<Loaded, ConfigErrors> {
    let mut errors = Vec::new();
    let layers = layers::read(root, &mut errors);
    assemble(&layers, &Zones::new(root), errors)
}

/// Reads one file, which must exist, over the built-in values, as if no other were there.
pub fn load_file(path: &Path) -> Result<Loaded, ConfigErrors> {
    let mut errors = Vec::new();
    let layers: Vec<Layer> = layers::read_one(path, &mut errors).into_iter().collect();
    assemble(&layers, &Zones::new(Path::new("/")), errors)
}

/// Reads the configuration below `root` as if there were one more drop-in, `name`, in its
/// /etc/lockkeeper/conf.d.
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
    let (mut merged, mut replaced) = (Merged::built_in(), Vec::new());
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
    // What is built in is there to be replaced.
    replaced.retain(|one| !one.place.file.ends_with(layers::BUILT_IN));
    let keys = merged.effective();
    let files = files.into_iter().map(Path::to_owned).collect();
    let source = |layer: &Layer| (layer.path.to_string_lossy().into_owned(), layer.text.clone());
    let sources = Sources(layers.iter().map(source).collect());
    Ok(Loaded { settings: merged.into_settings(), keys, files, replaced, sources })
}

impl Loaded {
    /// Where the value of `key` comes from; `None` for a key that does not exist.
    #[must_use]
    pub fn origin(&self, key: &str) -> Option<&Origin> {
        self.keys.iter().find(|effective| effective.key == key).map(|effective| &effective.origin)
    }
}
