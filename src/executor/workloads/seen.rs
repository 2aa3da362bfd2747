//! The result of one look at the machine.

use std::collections::BTreeMap;

use lockkeeper_containers::Client;
use lockkeeper_core::workloads::{record::Engine, workload_state::Observed};

/// The node as it is now, and a client of each engine that answers.
pub(crate) struct Seen {
    pub observed: Observed,
    pub clients: BTreeMap<Engine, Client>,
}
