//! The snapshot of workload states that restoring and verifying work from.

use std::collections::BTreeMap;

use lockkeeper_containers::Client;
use lockkeeper_core::workloads::{record::Engine, workload_state::Observed};

/// The current state of the node's workloads, with a client for each container engine that
/// responded.
pub(crate) struct Seen {
    pub observed: Observed,
    pub clients: BTreeMap<Engine, Client>,
}
