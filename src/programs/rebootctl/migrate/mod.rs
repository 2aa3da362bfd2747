//! The I/O of `rebootctl migrate`: reads the reboot lock of locksmith or airlock, which is never
//! modified, and imports it into lockkeeper's store. Also reads and disables unattended-upgrades.

use std::collections::BTreeMap;

use lockkeeper_lock::{
    LockStoreError,
    etcd::{EtcdConnectionSettings, foreign},
};
use lockkeeper_migrate::ForeignLockProgram;

mod etcd_v2;
mod import;
pub mod unattended;

pub use import::{apply_lock_migration, read_destination_groups_before_import};

/// Reads all etcd keys and values under the prefix of `source`. Finding none is not an error.
///
/// # Errors
/// Fails if etcd cannot be reached, or does not serve the API version that `source` uses.
pub async fn read_foreign_lock_etcd_keys(
    source: ForeignLockProgram,
    access: &EtcdConnectionSettings,
) -> Result<BTreeMap<String, String>, LockStoreError> {
    match source {
        ForeignLockProgram::Locksmith => {
            etcd_v2::read_etcd_v2_prefix(access, source.key_prefix()).await
        }
        ForeignLockProgram::Airlock => {
            foreign::read_etcd_keys_with_prefix(access, source.key_prefix()).await
        }
    }
}
