//! What all stores have in common: versions, dates and the reading of values.

use std::time::Duration;

use lockkeeper_core::lock::semaphore::{Holder, SCHEMA, Slots};

use super::error::StoreError;

/// Fencing token of an acquired slot (etcd: the revision of the transaction that admitted us).
pub type Token = i64;

/// `slots` with the admission of `claim` dated by the time it `waited`, on the claimant's own clock.
pub(super) fn dated(mut slots: Slots, claim: &Holder, waited: Duration) -> Slots {
    let waited = jiff::SignedDuration::try_from(waited).unwrap_or_default();
    let same =
        |h: &&mut Holder| h.node == claim.node && h.nonce == claim.nonce && h.since == claim.since;
    for holder in slots.holders.iter_mut().filter(same) {
        holder.since = claim.since.checked_add(waited).unwrap_or(claim.since);
    }
    slots
}

/// The semaphore as stored at `place` (a key, a path).
///
/// # Errors
/// When it is none, or a newer program's.
pub fn parse_slots(bytes: &[u8], place: &str) -> Result<Slots, StoreError> {
    parse(bytes, place)
}

/// A value that says its schema, as stored at `place`. A newer one is refused and so never
/// overwritten by a program that would lose half of it.
pub(super) fn parse<T: serde::de::DeserializeOwned>(
    bytes: &[u8],
    place: &str,
) -> Result<T, StoreError> {
    #[derive(serde::Deserialize)]
    struct Schema {
        schema: u32,
    }
    let unusable = |what: String| StoreError::Unusable { what: format!("{place}: {what}") };
    let not_ours = |cause| unusable(format!("not a value of lockkeeper's ({cause})"));
    let Schema { schema } = serde_json::from_slice(bytes).map_err(not_ours)?;
    if schema > SCHEMA {
        return Err(unusable(format!(
            "written by a newer lockkeeper (schema {schema}, known here {SCHEMA}): update this one"
        )));
    }
    serde_json::from_slice(bytes).map_err(not_ours)
}
