//! The D-Bus names, interfaces and JSON documents of the agent and the executor, shared by the
//! services and their clients.

pub use self::{
    interface::CallAuthorizer,
    json::{Json, JsonOrEmpty},
};

/// The agent's well-known D-Bus name.
pub const AGENT_BUS_NAME: &str = "org.lockkeeper1";
/// The agent's D-Bus object path.
pub const AGENT_OBJECT_PATH: &str = "/org/lockkeeper1";
/// The executor's well-known D-Bus name.
pub const EXECUTOR_BUS_NAME: &str = "org.lockkeeper1.Executor";
/// The executor's D-Bus object path.
pub const EXECUTOR_OBJECT_PATH: &str = "/org/lockkeeper1/Executor";
/// The exit status of `rebootctl probe` if the service gave a wrong response, or none.
pub const PROBE_FAILED_EXIT_CODE: u8 = 1;
/// The exit status of `rebootctl probe` if no request was sent.
pub const PROBE_NOT_RUN_EXIT_CODE: u8 = 3;

#[allow(
    unused_parens,
    reason = "`interface!` wraps each reply type in parentheses, so that no reply becomes `()`"
)]
pub mod agent;
pub mod error;
#[allow(
    unused_parens,
    reason = "`interface!` wraps each reply type in parentheses, so that no reply becomes `()`"
)]
pub mod executor;
mod interface;
mod json;
pub mod rollback;
