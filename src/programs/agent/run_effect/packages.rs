//! Lists the installed packages, asks the executor about half-installed ones, has it repair them, and
//! reads whether a reboot is needed.

use std::time::Duration;

use lockkeeper_core::{
    cycle::event::{EffectOutcome, Event},
    packages::unfinished::UnfinishedPackages,
};

use tracing::debug;

use super::{
    DriverInput,
    context::{EffectContext, EffectResult},
};
use crate::{
    executor_calls::{ExecutorCallError, none_if_unknown_method, quick_query},
    history::PackageNews,
};

/// An idle executor has exited after this long without a call.
const EXECUTOR_IDLE_EXIT_WAIT: Duration = Duration::from_secs(35);

/// Repairs half-installed packages. There is no timeout, because a repair must never be abandoned
/// half-way.
pub(super) async fn repair_unfinished_packages(context: EffectContext) -> EffectResult {
    let executor = context.executor_proxy().await?;
    let repaired =
        context.run_with_hung_script_watch(&executor, executor.repair_unfinished_packages()).await;
    repaired.map_err(ExecutorCallError::Reply)?;
    context.scan_unfinished_packages().await?;
    query_reboot_needed(context).await
}

impl EffectContext {
    pub(super) fn send_package_news(&self, news: PackageNews) {
        let _ = self.inputs.send(DriverInput::Packages(Box::new(news)));
    }

    pub(super) async fn send_installed_packages(&self) {
        let installed = crate::installed::read_installed_versions()
            .await
            .map(|installed| installed.by_package)
            .inspect_err(|error| debug!("cannot list the installed packages: {error}"));
        self.send_package_news(PackageNews::Installed(installed.ok()));
    }

    /// Asks the executor for half-installed packages, and also passes the result to the state
    /// machine.
    pub(super) async fn scan_unfinished_packages(
        &self,
    ) -> Result<UnfinishedPackages, ExecutorCallError> {
        let query =
            || async { quick_query(self.executor_proxy().await?.unfinished_package_work()).await };
        let unfinished = if let Some(unfinished) = none_if_unknown_method(query().await)? {
            unfinished
        } else {
            // An executor from before an upgrade is still running. Wait for it to exit, then call
            // the new one.
            tokio::time::sleep(EXECUTOR_IDLE_EXIT_WAIT).await;
            query().await?
        };
        let _ = self.inputs.send(DriverInput::Event(Event::Packages(unfinished.clone())));
        Ok(unfinished)
    }
}

pub(super) async fn query_reboot_needed(context: EffectContext) -> EffectResult {
    let evidence = quick_query(context.executor_proxy().await?.reboot_evidence()).await?;
    Ok(EffectOutcome::RebootEvidenceRead(evidence))
}
