//! D-Bus names, interfaces and wire documents (not the core's types).

pub use self::{
    interface::Gate,
    json::{Json, JsonOrEmpty},
};

/// Well-known name of the agent.
pub const AGENT_NAME: &str = "org.lockkeeper1";
/// Object path of the agent.
pub const AGENT_PATH: &str = "/org/lockkeeper1";
/// Well-known name of the executor.
pub const EXECUTOR_NAME: &str = "org.lockkeeper1.Executor";
/// Object path of the executor.
pub const EXECUTOR_PATH: &str = "/org/lockkeeper1/Executor";
/// The exit status of `rebootctl probe` if the service gave a wrong response, or none.
pub const PROBE_FAILED: u8 = 1;
/// The exit status of `rebootctl probe` if no request was sent.
pub const PROBE_NOT_RUN: u8 = 3;

#[allow(unused_parens, reason = "`interface!` writes a reply as `(T)`, so that none is `()`")]
pub mod agent;
pub mod error;
#[allow(unused_parens, reason = "`interface!` writes a reply as `(T)`, so that none is `()`")]
pub mod executor;
mod interface;
mod json;
pub mod rollback;
