//! Stores what the machine has been running between cycles, and which failures are accepted.

use std::path::PathBuf;

use lockkeeper_host::state_file::{self, StateFileError};
use lockkeeper_workloads::in_service::{SERVICE_MEMORY_SCHEMA, ServiceMemory};

use crate::context::ExecutorContext;

fn memory_path(context: &ExecutorContext) -> PathBuf {
    context.record_file.with_file_name("in-service.json")
}

/// A damaged file counts as empty, and is filled again with what is running.
pub(super) fn load_memory(context: &ExecutorContext) -> ServiceMemory {
    let stored = state_file::read_state_file(&memory_path(context), SERVICE_MEMORY_SCHEMA);
    let mut memory: ServiceMemory = stored.ok().flatten().unwrap_or_default();
    memory.schema = SERVICE_MEMORY_SCHEMA;
    memory
}

pub(super) fn save_memory(
    context: &ExecutorContext,
    memory: &ServiceMemory,
) -> Result<(), StateFileError> {
    state_file::write_state_file(&memory_path(context), memory)
}
