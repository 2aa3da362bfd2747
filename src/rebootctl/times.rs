//! Times in sentences, in this machine's zone.

use std::path::Path;

use lockkeeper_config as config;
use lockkeeper_core::local_time::within;

/// `text` with each instant in the zone of this machine.
#[must_use]
pub fn local(text: &str) -> String {
    within(text, &config::system_zone(Path::new("/")).zone)
}
