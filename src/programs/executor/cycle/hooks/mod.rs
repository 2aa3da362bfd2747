//! The `RunHooks` method: runs the administrator's hook programs at fixed points of the update
//! cycle.
//!
//! The facts passed to hooks come from the executor's own state and from the system; the agent adds
//! only descriptive text. The drain and the hooks still due for it are stored before any hook runs.

use std::time::Duration;

use lockkeeper_api::executor::{HookCycleInfo, HooksReport};
use lockkeeper_config::{
    self as config,
    settings::{HookSettings, Settings},
};
use lockkeeper_core::{cycle::hook::HookPoint, error::format_error_chain};
use lockkeeper_host::state_file;
use lockkeeper_systemd::scripts::{self, ScriptEntry, ScriptSpec};
use lockkeeper_workloads::container_images::journal::StartedUpdate;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::{
    context::ExecutorContext,
    error::WorkloadError,
    workloads::{drained, record},
};

mod document;
mod restart;
mod state;

use document::HookInput;
use state::HookState;

/// The minimum time between retries of failed `post-boot` hooks.
const POST_BOOT_RETRY_DELAY: Duration = Duration::from_secs(30);

/// The time and reason of the last failure of the `post-boot` hooks. Not persisted.
pub(crate) type LastPostBootFailure = Option<(Instant, String)>;

/// Runs the hooks for `point`, unless they are not due or have already run in this cycle.
pub async fn run_hooks(
    context: &ExecutorContext,
    point: HookPoint,
    cycle: HookCycleInfo,
    last_failure: &mut LastPostBootFailure,
) -> Result<HooksReport, WorkloadError> {
    let cycle = cycle.with_truncated_fields();
    let state = HookState::read(&context.hooks_file);
    let settings = load_hook_settings(context);
    let runner = HookRunner { context, point, settings, containers: None };
    match point {
        HookPoint::PreLock => runner.run_all(&cycle).await,
        // These run only for an update, in `run_container_hooks`.
        HookPoint::PreContainers => Ok(HooksReport::Done),
        HookPoint::PreReboot => {
            // Update the workload record first, so that workloads that these hooks stop are
            // restored after the reboot.
            record::refresh_workload_record(context, record::StepAfterRecordRefresh::Reboot).await;
            runner.run_all(&cycle).await
        }
        HookPoint::PreApply => {
            // If the drain is repeated, its hooks have already stopped services.
            if !state.drained {
                // If the workloads cannot be listed, the `Record` method reports that.
                let before = if runner.find_hooks().is_empty() {
                    None
                } else {
                    record::build_current_workload_record(context).await.ok()
                };
                drained::store(context, before.as_ref())?;
            }
            HookState::drain_started().write(&context.hooks_file)?;
            // The last cycle may have used it up.
            state_file::reserve_emergency_disk_space(context.layout.state_dir());
            runner.run_all(&cycle).await
        }
        HookPoint::PostBoot => {
            if cycle.is_restoring() {
                state.with_post_boot_due().write(&context.hooks_file)?;
                *last_failure = None;
            } else if !state.is_post_boot_due() {
                return Ok(HooksReport::Done);
            } else if let Some((_, reason)) =
                last_failure.as_ref().filter(|t| t.0.elapsed() < POST_BOOT_RETRY_DELAY)
            {
                return Ok(HooksReport::Refused { reason: reason.clone() });
            }
            let report = runner.run_all(&cycle).await?;
            match &report {
                HooksReport::Done => HookState::read(&context.hooks_file)
                    .with_post_boot_done()
                    .write(&context.hooks_file)?,
                HooksReport::Refused { reason } => {
                    *last_failure = Some((Instant::now(), reason.clone()));
                }
            }
            Ok(report)
        }
        HookPoint::InService => {
            if !state.drained {
                return Ok(HooksReport::Done);
            }
            let report = runner.run_all(&cycle).await?;
            if report == HooksReport::Done {
                HookState::default().write(&context.hooks_file)?;
                drained::store(context, None)?;
            }
            Ok(report)
        }
        HookPoint::OnFailure => {
            if state.has_reported_failure(&cycle) {
                return Ok(HooksReport::Done);
            }
            let report = runner.run_all(&cycle).await?;
            HookState::read(&context.hooks_file)
                .with_on_failure_hooks_done(&cycle)
                .write(&context.hooks_file)?;
            Ok(report)
        }
    }
}

/// Runs the `pre-containers` hooks for the update that is about to start.
pub(crate) async fn run_container_hooks(
    context: &ExecutorContext,
    update: &StartedUpdate,
) -> Result<HooksReport, WorkloadError> {
    let (point, settings) = (HookPoint::PreContainers, load_hook_settings(context));
    let runner = HookRunner { context, point, settings, containers: Some(update) };
    let (phase, reason) = ("applying".to_owned(), update.update.job_reason());
    runner
        .run_all(&HookCycleInfo {
            phase,
            reason,
            only_containers: true,
            ..HookCycleInfo::default()
        })
        .await
}

/// Returns the `[hooks]` settings. If the configuration is unreadable, returns the strict defaults,
/// under which no hook is advisory.
fn load_hook_settings(context: &ExecutorContext) -> HookSettings {
    match config::load_config(&context.config_root) {
        Ok(loaded) => loaded.settings.hooks,
        Err(errors) => {
            warn!("cannot read the configuration, so no hook is treated as advisory: {errors}");
            Settings::default().hooks
        }
    }
}

/// Runs the hooks of one point in the update cycle.
struct HookRunner<'a> {
    context: &'a ExecutorContext,
    point: HookPoint,
    settings: HookSettings,
    containers: Option<&'a StartedUpdate>,
}

impl HookRunner<'_> {
    fn find_hooks(&self) -> Vec<ScriptEntry> {
        let dir = format!("hooks.d/{}", self.point.name());
        scripts::find_scripts(&self.context.config_root, &scripts::script_search_dirs(&dir))
    }

    /// Runs the point's hooks in file name order.
    async fn run_all(&self, cycle: &HookCycleInfo) -> Result<HooksReport, WorkloadError> {
        let hooks = self.find_hooks();
        if hooks.is_empty() {
            return Ok(HooksReport::Done);
        }
        let document = HookInput::build(self.context, self.point, cycle, self.containers).await?;
        let mut refusals = Vec::new();
        for hook in hooks {
            let Some(why) = self.run_hook(&hook, &document).await else { continue };
            let name = format!("{}/{}", self.point.name(), hook.name);
            let advisory = !self.point.is_enforced() || self.settings.is_advisory(&name);
            let why = format!("hook {name} {why}");
            warn!("{why}{}", if advisory { " (advisory)" } else { "" });
            if advisory {
                continue;
            }
            refusals.push(why);
            if self.point.stops_at_first_failure() {
                break;
            }
        }
        if refusals.is_empty() {
            return Ok(HooksReport::Done);
        }
        Ok(HooksReport::Refused { reason: refusals.join("; ") })
    }

    /// Runs one hook and returns the reason if it fails.
    async fn run_hook(&self, hook: &ScriptEntry, document: &HookInput) -> Option<String> {
        let program = match &hook.program {
            Ok(program) => program,
            Err(why) => return Some(format!("was not run: {why}")),
        };
        let point = self.point.name();
        let unit = format!("lockkeeper-hook-{point}-{}.service", hook.name);
        let description = format!("lockkeeper hook {point}/{}", hook.name);
        let order = ScriptSpec {
            unit: &unit,
            description: &description,
            program,
            arguments: &[],
            environment: &document.environment.iter().map(String::as_str).collect::<Vec<_>>(),
            input: document.json.as_bytes(),
            limit: self.settings.timeout_for(&format!("{point}/{}", hook.name)),
        };
        info!("running hook {point}/{}", hook.name);
        match scripts::run_script_in_unit(self.context.systemd.bus(), &order).await {
            Ok(ended) => ended.failure().map(|why| why.to_string()),
            Err(error) => Some(format!("cannot be run: {}", format_error_chain(&error))),
        }
    }
}
