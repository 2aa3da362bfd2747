//! The transitions for a new kernel that fails its [trial](crate::reboot::kernel_trial). The
//! executor keeps the boot loader pinned to the previous kernel, so the cycle only has to halt the
//! group, roll back, and reboot.

use super::StateMachine;
use crate::{
    cycle::state::{FailureCause, Job, Phase, PhaseEffectStatus},
    health::{FailureDetails, HealthReport},
};

impl StateMachine<'_> {
    /// Fails the cycle because the machine has fallen back to the previous kernel by itself.
    pub(super) fn fail_after_kernel_fallback(
        &mut self,
        mut job: Job,
        reason: String,
        mut report: HealthReport,
    ) {
        job.adopt_earlier_updates(&report);
        self.fail_cycle(job, FailureCause::Health, reason);
        // The report is about the previous kernel's boot. Of the new one's, only the fall is known.
        *report.details = FailureDetails::default();
        self.quarantine_unhealthy_update(report);
        if let Phase::Failed { job: job @ Job { plan: None, .. }, reason, .. } =
            &mut self.state.phase
        {
            job.note_rollback(FailureCause::Health, reason, true, false);
        }
    }

    /// Notes in `job` that the running kernel has failed. The reboot that leaves it ignores
    /// maintenance windows, because the machine is out of service until then.
    pub(super) fn note_failed_kernel(&self, job: &mut Job) {
        job.failure_mut().kernel_boot = Some(self.state.boot_id.clone());
        job.immediate = true;
    }

    /// Reboots a failed machine that still runs the failed kernel, once the halt and any rollback
    /// have been attempted. The halt need not have succeeded: the kernel may have lost the network.
    pub(super) fn leave_failed_kernel(&mut self) {
        let Phase::Failed { job, cause: cause @ FailureCause::Health, reason, halted, .. } =
            &self.state.phase
        else {
            return;
        };
        let is_halt_attempted =
            *halted || matches!(self.state.task, PhaseEffectStatus::Later { .. });
        if !job.must_leave_kernel(&self.state.boot_id)
            || !is_halt_attempted
            || self.can_roll_back(job, *cause)
        {
            return;
        }
        let mut job = job.clone();
        // Going back to the previous kernel counts as a rollback, which carries an unpublished halt across the reboot.
        if job.first_failure().is_none() {
            job.note_rollback(*cause, reason, job.plan.is_none(), *halted);
        } else if *halted {
            job.note_halt_written();
        }
        self.reboot_from_failed_kernel(job);
    }

    pub(super) fn reboot_from_failed_kernel(&mut self, job: Job) {
        let (boot, reasons) =
            (self.state.boot_id.clone(), vec!["the kernel has failed".to_owned()]);
        self.enter_phase(Phase::Rebooting { job, boot, reasons, requests: 0 });
    }
}
