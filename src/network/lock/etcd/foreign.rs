//! Reads values that other programs have stored in etcd v3.

use std::collections::BTreeMap;

use etcd_client::GetOptions;

use super::{LockStoreError, access::EtcdConnectionSettings, client::EtcdEndpointPool};

/// Returns a consistent snapshot of all keys that start with `prefix`, with their values. Invalid
/// UTF-8 is replaced.
pub async fn read_etcd_keys_with_prefix(
    access: &EtcdConnectionSettings,
    prefix: &str,
) -> Result<BTreeMap<String, String>, LockStoreError> {
    let found = EtcdEndpointPool::new(access)
        .get_key_range(prefix, GetOptions::new().with_prefix())
        .await?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(found.kvs().iter().map(|kv| (text(kv.key()), text(kv.value()))).collect())
}
