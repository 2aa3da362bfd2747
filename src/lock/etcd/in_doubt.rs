//! Admissions that were sent to etcd and never answered.

use std::{collections::BTreeSet, sync::Mutex};

/// Pollers (group and node) with an admission under way of which nothing is known yet. Without a
/// ticket, whose end would void it, it could still land after its claimant has departed.
pub(super) type InDoubt = Mutex<BTreeSet<(String, String)>>;
