//! Finds the certificates of a FleetLock server and of its client.

use lockkeeper_fleet::certificates::CertificateDates;

use super::{FleetLockStore, access::AccessRequest};

impl FleetLockStore {
    /// The hub also reports the certificates that only it can see, such as its own for etcd.
    pub(crate) async fn certificates(&self) -> Vec<CertificateDates> {
        let Some(mut found) = self.http.transport.certificates().await else { return Vec::new() };
        if let Ok(Some(access)) = self.access(&AccessRequest::default()).await {
            let is_new = |reported: &CertificateDates| {
                !found.iter().any(|seen| {
                    (seen.not_before, seen.not_after) == (reported.not_before, reported.not_after)
                })
            };
            let reported: Vec<_> = access.certificates.into_iter().filter(is_new).collect();
            found.extend(reported);
        }
        found
    }
}
