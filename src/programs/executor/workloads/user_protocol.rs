//! The JSON request and response that the executor exchanges with a per-user helper process
//! (`as_user`).

use std::collections::BTreeMap;

use lockkeeper_core::disturbance::DisturbanceKind;
use lockkeeper_workloads::{
    cluster::ClusterManagers,
    container::ContainerEngine,
    in_service::{ServiceMemory, WorkloadStatuses},
    outlook::RebootOutlook,
    record::WorkloadRecord,
    rootless::WorkloadHealth,
};
use serde::{Deserialize, Serialize};

use crate::container_images::rootless_protocol::ImageRequest;

/// The subcommand that starts the executable as a user helper.
pub const USER_HELPER_SUBCOMMAND: &str = "as-user";

/// Returns the directory below `/var/lib` in which a user's helper keeps its state.
pub(super) fn state_dir_of_user(uid: u32) -> String {
    format!("lockkeeper-users/{uid}")
}

/// A request from the executor to a per-user helper process.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct UserHelperRequest {
    pub task: UserHelperTask,
    /// `workloads.ignore`: glob patterns of workloads that are neither restored nor verified.
    pub ignore: Vec<String>,
    /// Whether `workloads.resurrected` is set to `stop`.
    pub stop_resurrected: bool,
    /// `workloads.start_anyway`: glob patterns of workloads to start even if a cluster manager is
    /// present.
    pub start_anyway: Vec<String>,
    /// The cluster managers that the executor detected on this machine.
    pub managers: ClusterManagers,
}

/// The operation that a per-user helper performs on the user's rootless workloads.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum UserHelperTask {
    /// List the user's running workloads.
    Record,
    /// Update the user's workload record with the workloads started and stopped since it was taken.
    Renew {
        record: Box<WorkloadRecord>,
        /// Whether the machine is about to reboot.
        leaving: bool,
    },
    /// Start the user's recorded workloads that are not running.
    Restore {
        record: Box<WorkloadRecord>,
        /// How long to wait for systemd and the container engines to start workloads by themselves.
        grace_secs: u64,
    },
    /// Compare the user's workloads with the record and report failures.
    Verify { record: Box<WorkloadRecord> },
    /// Find the state of the user's workloads between cycles.
    Observe(Box<ServiceMemory>),
    /// Predict what a reboot would do to the user's workloads.
    Foresee,
    /// Run a test container in this engine.
    TestEngine(ContainerEngine),
    /// Find out whether the container with this workload name was killed.
    FindKill { workload: String },
    /// Take a step of an update of the user's container images.
    Images(Box<ImageRequest>),
    /// Restart these services, which use replaced files.
    Restart { services: Vec<String>, step: RestartStep },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RestartStep {
    /// Only find out which services must not be restarted.
    Foresee,
    Restart,
}

/// The response of a per-user helper process to the executor.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum UserHelperResponse {
    /// The new or updated record of the user's running workloads.
    Recorded(Box<WorkloadRecord>),
    /// The names of the workloads that the helper started.
    Restored(Vec<String>),
    /// The result of verifying the user's workloads.
    Judged(WorkloadHealth),
    /// The state of each of the user's workloads.
    Observed(WorkloadStatuses),
    /// The predicted effect of a reboot on the user's workloads.
    Foreseen(Box<RebootOutlook>),
    /// The test container has run.
    Tested,
    /// How a container was killed, if it was.
    Kill(Option<DisturbanceKind>),
    /// The result of a step of an image update, whose type depends on the step.
    Images(serde_json::Value),
    /// The services that are not restarted, each with the reason.
    NotRestarted(BTreeMap<String, String>),
    /// The helper failed with this error message.
    Unable(String),
}
