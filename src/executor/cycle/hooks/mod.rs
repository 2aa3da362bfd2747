//! The `RunHooks` method: runs the administrator's hook programs at fixed points of the update
//! cycle.
//!
//! The facts passed to hooks come from the executor's own state and from the system; the agent adds
//! only descriptive text. The drain and the hooks still due for it are stored before any hook runs.

use std::time::Duration;

use lockkeeper_api::executor::{Cycle, HooksReport};
use lockkeeper_config::{
    self as config,
    settings::{Hooks, Settings},
};
use lockkeeper_core::{cycle::hook::Point, error::chain};
use lockkeeper_systemd::scripts::{self, Found, Order};
use tokio::time::Instant;
use tracing::{info, warn};
use zbus::Connection;

use crate::{context::Context, error::WorkloadError, workloads::record};

mod document;
mod mark;

use document::Document;
use mark::Mark;

/// The minimum time between retries of failed `post-boot` hooks.
const AGAIN: Duration = Duration::from_secs(30);

/// The time and reason of the last failure of the `post-boot` hooks. Not persisted.
pub(crate) type Tried = Option<(Instant, String)>;

/// Runs the hooks for `point`, unless they are not due or have already run in this cycle.
pub async fn run(
    context: &Context,
    bus: &Connection,
    point: Point,
    cycle: Cycle,
    tried: &mut Tried,
) -> Result<HooksReport, WorkloadError> {
    let cycle = cycle.bounded();
    let mark = Mark::read(&context.hooks);
    let run = Run { context, bus, point, settings: settings(context) };
    match point {
        Point::PreLock => run.all(&cycle).await,
        Point::PreReboot => {
            // Update the workload record first, so that workloads that these hooks stop are
            // restored after the reboot.
            record::renew(context, record::Before::Reboot).await;
            run.all(&cycle).await
        }
        Point::PreApply => {
            Mark::of_a_drain().write(&context.hooks)?;
            run.all(&cycle).await
        }
        Point::PostBoot => {
            if cycle.restores() {
                mark.after_a_boot().write(&context.hooks)?;
                *tried = None;
            } else if !mark.owes_post_boot() {
                return Ok(HooksReport::Done);
            } else if let Some((_, reason)) = tried.as_ref().filter(|t| t.0.elapsed() < AGAIN) {
                return Ok(HooksReport::Refused { reason: reason.clone() });
            }
            let report = run.all(&cycle).await?;
            match &report {
                HooksReport::Done => Mark::read(&context.hooks).settled().write(&context.hooks)?,
                HooksReport::Refused { reason } => *tried = Some((Instant::now(), reason.clone())),
            }
            Ok(report)
        }
        Point::InService => {
            if !mark.drained {
                return Ok(HooksReport::Done);
            }
            let report = run.all(&cycle).await?;
            if report == HooksReport::Done {
                Mark::default().write(&context.hooks)?;
            }
            Ok(report)
        }
        Point::OnFailure => {
            if mark.has_told(&cycle) {
                return Ok(HooksReport::Done);
            }
            let report = run.all(&cycle).await?;
            Mark::read(&context.hooks).told(&cycle).write(&context.hooks)?;
            Ok(report)
        }
    }
}

/// Returns the `[hooks]` settings. If the configuration is unreadable, returns the strict defaults,
/// under which no hook is advisory.
fn settings(context: &Context) -> Hooks {
    match config::load(&context.config) {
        Ok(loaded) => loaded.settings.hooks,
        Err(errors) => {
            warn!("cannot read the configuration, so no hook is treated as advisory: {errors}");
            Settings::default().hooks
        }
    }
}

/// Runs the hooks of one point in the update cycle.
struct Run<'a> {
    context: &'a Context,
    bus: &'a Connection,
    point: Point,
    settings: Hooks,
}

impl Run<'_> {
    /// Runs the point's hooks in file name order.
    async fn all(&self, cycle: &Cycle) -> Result<HooksReport, WorkloadError> {
        let set = format!("hooks.d/{}", self.point.word());
        let hooks = scripts::find(&self.context.config, &scripts::folders(&set));
        if hooks.is_empty() {
            return Ok(HooksReport::Done);
        }
        let document = Document::of(self.context, self.point, cycle)?;
        let mut refusals = Vec::new();
        for hook in hooks {
            let Some(why) = self.one(&hook, &document).await else { continue };
            let name = format!("{}/{}", self.point.word(), hook.name);
            let advisory = !self.point.is_asked() || self.settings.is_advisory(&name);
            let why = format!("hook {name} {why}");
            warn!("{why}{}", if advisory { " (advisory)" } else { "" });
            if advisory {
                continue;
            }
            refusals.push(why);
            if self.point.stops_at_a_no() {
                break;
            }
        }
        if refusals.is_empty() {
            return Ok(HooksReport::Done);
        }
        Ok(HooksReport::Refused { reason: refusals.join("; ") })
    }

    /// Runs one hook and returns the reason if it fails.
    async fn one(&self, hook: &Found, document: &Document) -> Option<String> {
        let program = match &hook.program {
            Ok(program) => program,
            Err(why) => return Some(format!("was not run: {why}")),
        };
        let point = self.point.word();
        let unit = format!("lockkeeper-hook-{point}-{}.service", hook.name);
        let description = format!("lockkeeper hook {point}/{}", hook.name);
        let environment = document.environment();
        let order = Order {
            unit: &unit,
            description: &description,
            program,
            arguments: &[],
            environment: &environment.iter().map(String::as_str).collect::<Vec<_>>(),
            input: document.text().as_bytes(),
            limit: self.settings.limit(&format!("{point}/{}", hook.name)),
        };
        info!("running hook {point}/{}", hook.name);
        match scripts::run(self.bus, &order).await {
            Ok(ended) => ended.complaint().map(|why| why.to_string()),
            Err(error) => Some(format!("cannot be run: {}", chain(&error))),
        }
    }
}
