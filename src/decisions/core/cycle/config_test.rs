//! Decides which cycles a failing configuration test blocks, such as `nginx -t`. Such a service
//! still runs, but would not start again after a restart or a reboot.

use std::collections::BTreeMap;

use super::{
    deferral, gate,
    state::{Job, Phase, State},
    verdict::{Verdict, VerdictCode},
};
use crate::{
    glob::matches_any_glob,
    packages::plan::{PackageChange, Plan},
};

/// The output of each failing configuration test, by unit.
pub type ConfigTestFailures = BTreeMap<String, String>;

/// The services whose failing configuration test blocks a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigTestScope {
    /// None: the job may be the repair, or the rollback of the update that broke the test.
    Exempt,
    /// Those whose packages the job's plan changes.
    Plan,
    /// All, because the job is expected to reboot.
    Reboot,
}

impl ConfigTestScope {
    /// Returns the scope for the job of the current phase.
    #[must_use]
    pub fn for_current_job(state: &State) -> Self {
        let Some(job) = state.phase.job() else { return Self::Exempt };
        let plan = state.staged_plan_of(job);
        // A package repair is useful even if the reboot after it is refused.
        let reboot_due = matches!(state.phase, Phase::Rebooting { .. })
            || (deferral::pending_reboot_reasons(state).is_some()
                && !gate::needs_package_repair_step(state, job));
        Self::for_job(job, plan, reboot_due)
    }

    fn for_job(job: &Job, plan: Option<&Plan>, reboot_due: bool) -> Self {
        let rolls_back = job.is_rollback() || job.first_failure().is_some();
        let plan_reboots =
            plan.is_some_and(|plan| plan.packages.iter().any(PackageChange::likely_needs_reboot));
        if rolls_back || job.recovers_from.is_some() || job.run_command_caller().is_some() {
            Self::Exempt
        } else if reboot_due || plan_reboots || job.always_reboot || job.at_boot {
            Self::Reboot
        } else if job.system_plan().is_some() {
            Self::Plan
        } else {
            Self::Exempt
        }
    }
}

/// Returns whether the test of `unit` is due: the unit or its socket is in `active`, and neither
/// `workloads.ignore` nor `verify.ignore` exempts it.
#[must_use]
pub fn is_config_test_due(
    unit: &str,
    active: &[String],
    workloads_ignore: &[String],
    verify_ignore: &[String],
) -> bool {
    activating_units(unit).iter().any(|name| active.contains(name))
        && !matches_any_glob(workloads_ignore, unit)
        && !matches_any_glob(verify_ignore, &format!("config {unit}"))
}

/// Returns `unit` and, for a service, the socket unit that starts it on demand.
#[must_use]
pub fn activating_units(unit: &str) -> Vec<String> {
    let socket = unit.strip_suffix(".service").map(|stem| format!("{stem}.socket"));
    std::iter::once(unit.to_owned()).chain(socket).collect()
}

/// Returns whether `plan` upgrades or removes one of `packages`. Their maintainer scripts restart
/// or stop the service.
#[must_use]
pub fn plan_changes_any(plan: &Plan, packages: &[String]) -> bool {
    plan.packages.iter().any(|package| packages.contains(&package.name))
        || plan.removes.iter().any(|package| packages.contains(&package.name))
}

/// Returns a verdict for each failing test.
pub fn config_test_failure_verdicts(
    failures: &ConfigTestFailures,
) -> impl Iterator<Item = Verdict> {
    failures.iter().map(|(unit, output)| {
        let text = format!(
            "the configuration test of {unit} fails: {output}; the service would not start \
             again, so its restart, its updates and reboots wait: fix the configuration, or add \
             \"config {unit}\" to verify.ignore"
        );
        Verdict::new(VerdictCode::ConfigTestFailed, text)
    })
}

/// Returns the executor's reason for refusing a plan or a reboot, or `None` if no test fails.
#[must_use]
pub fn describe_config_test_refusal(failures: &ConfigTestFailures) -> Option<String> {
    let texts: Vec<String> =
        config_test_failure_verdicts(failures).map(|verdict| verdict.text.into()).collect();
    (!texts.is_empty()).then(|| texts.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        cycle::{
            command::RunCommandCallerId,
            state::{FailedCycle, FailureCause, JobPurpose},
        },
        packages::plan::testing::sample_update_plan,
    };

    fn owned_strings(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn reboots_are_blocked_but_rollbacks_recoveries_and_commands_are_not() {
        let (tool, libc) = (sample_update_plan(&["curl"]), sample_update_plan(&["libc6"]));
        let update = || Job { plan: Some(tool.id.clone()), ..Job::default() };
        let (cause, reason) = (FailureCause::Health, || "".into());
        let mut rolled_back = update();
        rolled_back.note_rollback(cause, &reason(), true, true);
        let failed = Box::new(FailedCycle { job: update(), cause, reason: reason() });
        let command = JobPurpose::Command(RunCommandCallerId("admin".to_owned()));
        let scope = ConfigTestScope::for_job;
        assert_eq!(scope(&update(), Some(&tool), false), ConfigTestScope::Plan);
        assert_eq!(scope(&Job::default(), None, false), ConfigTestScope::Exempt, "a repair");
        for (job, staged, reboot_due) in [
            (update(), Some(&tool), true),
            (update(), Some(&libc), false),
            (Job { at_boot: true, ..update() }, Some(&tool), false),
            (Job { always_reboot: true, ..update() }, Some(&tool), false),
            (Job::default(), None, true),
        ] {
            assert_eq!(scope(&job, staged, reboot_due), ConfigTestScope::Reboot, "{job:?}");
        }
        for job in [
            Job { purpose: JobPurpose::Rollback, ..update() },
            rolled_back,
            Job { recovers_from: Some(failed), ..update() },
            Job { purpose: command, ..Job::default() },
        ] {
            assert_eq!(scope(&job, Some(&libc), true), ConfigTestScope::Exempt, "{job:?}");
        }
    }

    #[test]
    fn test_is_due_while_its_unit_or_socket_is_active_and_not_ignored() {
        let due = |active: &[&str], workloads: &[&str], verify: &[&str]| {
            is_config_test_due(
                "ssh.service",
                &owned_strings(active),
                &owned_strings(workloads),
                &owned_strings(verify),
            )
        };
        assert!(due(&["ssh.service"], &[], &["ssh 22"]));
        assert!(due(&["ssh.socket"], &[], &[]));
        assert!(!due(&["nginx.service"], &[], &[]));
        assert!(!due(&["ssh.service"], &["ssh*"], &[]));
        assert!(!due(&["ssh.service"], &[], &["config *"]));
    }

    #[test]
    fn only_a_plan_with_the_package_of_the_service_changes_it() {
        let owners = owned_strings(&["nginx", "nginx-common"]);
        assert!(plan_changes_any(&sample_update_plan(&["curl", "nginx"]), &owners));
        assert!(!plan_changes_any(&sample_update_plan(&["curl"]), &owners));
    }

    #[test]
    fn refusal_is_recognised_and_quotes_the_program() {
        assert_eq!(describe_config_test_refusal(&ConfigTestFailures::new()), None);
        let failures = [("nginx.service".to_owned(), "no certificate".to_owned())].into();
        let reason = describe_config_test_refusal(&failures).unwrap();
        assert!(reason.contains("nginx.service fails: no certificate"));
    }
}
