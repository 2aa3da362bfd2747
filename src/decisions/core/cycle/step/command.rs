//! The transitions for `rebootctl run`: accepting a command, and ending the cycle when the command
//! finishes or its caller disconnects.

use super::StateMachine;
use crate::cycle::{
    command::{Command, RunCommandCallerId, RunCommandEvent},
    state::{Job, Phase},
};

impl StateMachine<'_> {
    pub(super) fn handle_run_command_event(&mut self, event: RunCommandEvent) {
        match event {
            RunCommandEvent::Requested(command) => self.handle_run_command_request(command),
            RunCommandEvent::Ended(caller) => self.handle_run_command_caller_exit(&caller, true),
            RunCommandEvent::Disconnected(caller) => {
                self.handle_run_command_caller_exit(&caller, false);
            }
        }
    }

    fn handle_run_command_request(&mut self, command: Command) {
        let if_off = "strategy is \"off\", so lockkeeper takes no slot for this machine: set another \
                 strategy, or run the command directly";
        if let Some(why) = self.policy.mode.refusal(if_off) {
            self.ignore_event(why);
        } else if self.state.phase.job_holding_slot().is_some() {
            self.ignore_event("a cycle is in progress: see `rebootctl explain`");
        } else if let Some(other) = &self.state.command {
            self.ignore_event(&format!(
                "another command is waiting for its turn: {}",
                other.reason
            ));
        } else {
            self.state.command = Some(command);
            self.override_current_freezes();
            self.state.hold_off = None;
            self.state.aborted_cycles = 0;
        }
    }

    /// Handles a `rebootctl run` caller that has finished or disconnected. `ended` is true if its
    /// command is known not to be running.
    fn handle_run_command_caller_exit(&mut self, caller: &RunCommandCallerId, ended: bool) {
        if self.state.command.take_if(|command| command.caller == *caller).is_none() {
            return;
        }
        match self.state.phase.clone() {
            Phase::Running { job } if ended => self.finish_run_command(job),
            phase => {
                if let Some(next) = phase.into_cancelled() {
                    self.enter_phase(next);
                }
            }
        }
    }

    /// Treats a command whose caller disconnected as finished, after `rebootctl cancel`. Returns
    /// whether there was such a command.
    pub(super) fn end_disconnected_run_command(&mut self) -> bool {
        let (Phase::Running { job }, None) = (&self.state.phase, &self.state.command) else {
            return false;
        };
        self.finish_run_command(job.clone());
        true
    }

    fn finish_run_command(&mut self, job: Job) {
        // Check for updates soon: the command may have installed the staged packages, or made a
        // reboot necessary.
        self.state.preparation.next_check = self.now.mono;
        self.enter_phase(Phase::Restoring { job });
    }
}
