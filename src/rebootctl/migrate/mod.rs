//! The I/O of `rebootctl migrate`: reads the reboot lock of locksmith or airlock, which is never
//! modified, and imports it into lockkeeper's store. Also reads and disables unattended-upgrades.

use std::collections::BTreeMap;

use lockkeeper_core::migrate::Source;
use lockkeeper_lock::{
    StoreError,
    etcd::{Access, foreign},
};

mod carry;
mod keys_api;
pub mod unattended;

pub use carry::{apply, look};

/// Reads all etcd keys and values under the prefix of `source`. Finding none is not an error.
///
/// # Errors
/// Fails if etcd cannot be reached, or does not serve the API version that `source` uses.
pub async fn read(source: Source, access: &Access) -> Result<BTreeMap<String, String>, StoreError> {
    match source {
        Source::Locksmith => keys_api::read(access, source.prefix()).await,
        Source::Airlock => foreign::read(access, source.prefix()).await,
    }
}
