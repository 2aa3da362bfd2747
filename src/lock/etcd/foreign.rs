//! Reads values that other programs have stored in etcd v3.

use std::collections::BTreeMap;

use etcd_client::GetOptions;

use super::{StoreError, access::EtcdAccess, client::EndpointPool};

/// Returns a consistent snapshot of all keys that start with `prefix`, with their values. Invalid
/// UTF-8 is replaced.
pub async fn read_prefix(
    access: &EtcdAccess,
    prefix: &str,
) -> Result<BTreeMap<String, String>, StoreError> {
    let found = EndpointPool::new(access).get(prefix, GetOptions::new().with_prefix()).await?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(found.kvs().iter().map(|kv| (text(kv.key()), text(kv.value()))).collect())
}
