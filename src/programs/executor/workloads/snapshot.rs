//! The snapshot of workload states that restoring and verifying work from.

use std::collections::BTreeMap;

use lockkeeper_containers::EngineClient;
use lockkeeper_workloads::{record::ContainerEngine, workload_state::ObservedWorkloads};

/// The current state of the node's workloads, with a client for each container engine that
/// responded.
pub(crate) struct WorkloadSnapshot {
    pub observed: ObservedWorkloads,
    pub clients: BTreeMap<ContainerEngine, EngineClient>,
}
