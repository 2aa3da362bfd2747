//! Tracks admissions (transactions that take a lock slot) that were sent to etcd but got no
//! response.

use std::{collections::BTreeSet, sync::Mutex};

/// The (group, node) pairs of polling clients with an admission whose outcome is unknown. No ticket
/// guards such an admission, so it could still commit after the client has ended its claim.
pub(super) type UnconfirmedAdmissions = Mutex<BTreeSet<(String, String)>>;
