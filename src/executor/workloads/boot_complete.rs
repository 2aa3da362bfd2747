//! The health check that uses systemd's own assessment of a boot: whether `boot-complete.target` is
//! reached.
//!
//! No unit has to pull the target in, so the check starts it if that has not been tried yet.
//! Required units that have failed are not retried: the admin must fix them, and other tools may
//! react to each failure.

use std::time::Duration;

use lockkeeper_core::{
    error::chain,
    workloads::{
        check::{HealthCheckOutcome, HealthCheckResult},
        record::SystemdUnit,
    },
};
use lockkeeper_systemd::{SystemdError, jobs::JobOutcome};

use crate::context::ExecutorContext;

const TARGET: &str = "boot-complete.target";
/// lockkeeper's own unit, which makes `boot-complete.target` wait for lockkeeper's health check.
const LOCKKEEPER_UNIT: &str = "lockkeeper-boot-complete.service";
/// How long to wait for the units that the target requires. A later check picks up slower results.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Checks whether `boot-complete.target` is reached, and returns the result as a required health
/// check.
pub(crate) async fn check_boot_complete(context: &ExecutorContext) -> HealthCheckResult {
    let answer = match evaluate_target(context).await {
        Ok(answer) => answer,
        Err(error) => {
            HealthCheckOutcome::CannotRun(format!("cannot query {TARGET}: {}", chain(&error)))
        }
    };
    HealthCheckResult { name: TARGET.to_owned(), required: true, outcome: answer }
}

async fn evaluate_target(context: &ExecutorContext) -> Result<HealthCheckOutcome, SystemdError> {
    let systemd = &context.systemd;
    let target = systemd.read_unit(TARGET).await?;
    let required = systemd.required_units(TARGET).await?;
    if required.iter().any(|name| name == LOCKKEEPER_UNIT) {
        return Ok(HealthCheckOutcome::CannotRun(format!(
            "{TARGET} waits for lockkeeper ({LOCKKEEPER_UNIT} is enabled), and lockkeeper waits for the target \
                (verify.boot_complete): disable one of the two"
        )));
    }
    let failed =
        systemd.read_units(&required).await?.into_values().filter(|unit| unit.active == "failed");
    let failed: Vec<String> = failed
        .map(|SystemdUnit { name, result, .. }| format!("{name} is failed ({result})"))
        .collect();
    Ok(match target_status(&target, &failed) {
        TargetStatus::Reached => HealthCheckOutcome::Passed,
        TargetStatus::NotReached(why) => not_reached(&why),
        TargetStatus::NotStarted => start_target(context).await?,
    })
}

fn not_reached(why: &str) -> HealthCheckOutcome {
    HealthCheckOutcome::Failed(format!("{TARGET} is not reached: {why}"))
}

/// Whether `boot-complete.target` is reached, not reached, or has not been started yet.
#[derive(Debug, PartialEq, Eq)]
enum TargetStatus {
    Reached,
    NotReached(String),
    /// The target has not been started, and none of the units that it requires has failed.
    NotStarted,
}

fn target_status(target: &SystemdUnit, failed: &[String]) -> TargetStatus {
    match target.active.as_str() {
        "active" => TargetStatus::Reached,
        _ if target.load != "loaded" => TargetStatus::NotReached(format!("it is {}", target.load)),
        _ if !failed.is_empty() => TargetStatus::NotReached(failed.join(", ")),
        "inactive" if !target.has_job => TargetStatus::NotStarted,
        _ => TargetStatus::NotReached("the units it requires are still starting".to_owned()),
    }
}

async fn start_target(context: &ExecutorContext) -> Result<HealthCheckOutcome, SystemdError> {
    let names = [TARGET.to_owned()];
    let end = context.systemd.start(&names, START_TIMEOUT).await?.remove(TARGET);
    Ok(match end {
        Some(JobOutcome::Done) => HealthCheckOutcome::Passed,
        Some(end) => not_reached(&end.to_string()),
        None => not_reached(&JobOutcome::TimedOut.to_string()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_is_started_only_if_idle_and_no_requirement_has_failed() {
        let target = |active: &str, busy| SystemdUnit {
            name: TARGET.to_owned(),
            load: "loaded".to_owned(),
            active: active.to_owned(),
            has_job: busy,
            ..SystemdUnit::default()
        };
        let failed = ["a.service is failed (exit-code)".to_owned()];
        assert_eq!(target_status(&target("active", false), &failed), TargetStatus::Reached);
        assert_eq!(target_status(&target("inactive", false), &[]), TargetStatus::NotStarted);
        assert_eq!(
            target_status(&target("inactive", false), &failed),
            TargetStatus::NotReached("a.service is failed (exit-code)".to_owned())
        );
        let still = TargetStatus::NotReached("the units it requires are still starting".to_owned());
        assert_eq!(target_status(&target("inactive", true), &[]), still);
        let masked = SystemdUnit { load: "masked".to_owned(), ..target("inactive", false) };
        assert_eq!(
            target_status(&masked, &[]),
            TargetStatus::NotReached("it is masked".to_owned())
        );
    }
}
