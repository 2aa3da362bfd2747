//! Waits for commands that run over SSH, and keeps a cycle from waiting for those who wait for it.

use std::time::Duration;

use lockkeeper_api::error::is_unknown_method;
use lockkeeper_core::cycle::verdict::{Verdict, VerdictCode};
use lockkeeper_workloads::remote_commands::Callers;
use tokio::time::{Instant, sleep, timeout};

use super::context::EffectContext;
use crate::{
    executor_calls::{ExecutorCallError, QUICK_EXECUTOR_CALL_TIMEOUT, parse_executor_response},
    input::DriverInput,
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl EffectContext {
    /// An executor from before an upgrade may lack the method, which counts as no callers.
    pub(super) async fn find_callers(&self) -> Result<Callers, ExecutorCallError> {
        let executor = self.executor_proxy().await?;
        let call = executor.find_callers(self.ssh_command_limit.as_secs());
        match timeout(QUICK_EXECUTOR_CALL_TIMEOUT, call).await {
            Err(_) => Err(ExecutorCallError::Timeout(QUICK_EXECUTOR_CALL_TIMEOUT)),
            Ok(Err(error)) if is_unknown_method(&error) => Ok(Callers::default()),
            Ok(response) => parse_executor_response(&response.map_err(ExecutorCallError::Reply)?),
        }
    }

    /// Waits until no command runs over SSH, but not for longer than one command may take.
    /// Returns whether there were any, and they have ended.
    pub(super) async fn wait_for_remote_commands(&self) -> bool {
        let mut has_waited = false;
        let (deadline, mut shown) = (Instant::now() + self.ssh_command_limit, Vec::new());
        loop {
            let found = self.find_callers().await.ok().filter(|_| Instant::now() < deadline);
            let commands = found.unwrap_or_default().remote_commands;
            if commands != shown {
                let note = commands.first().map(|text| Verdict::new(VerdictCode::AtWork, text));
                let _ = self.inputs.send(DriverInput::EffectNote(note));
                shown = commands;
            }
            if shown.is_empty() {
                return has_waited && Instant::now() < deadline;
            }
            has_waited = true;
            sleep(POLL_INTERVAL).await;
        }
    }
}
