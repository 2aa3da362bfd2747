//! The transitions for `rebootctl run`: accepting a command, and ending the cycle when the command
//! finishes or its caller disconnects.

use super::Machine;
use crate::cycle::{
    command::{Caller, Command, News},
    state::{Job, Phase},
};

impl Machine<'_> {
    pub(super) fn take_command(&mut self, news: News) {
        match news {
            News::Asked(command) => self.command_asked(command),
            News::Ended(caller) => self.caller_left(&caller, true),
            News::Gone(caller) => self.caller_left(&caller, false),
        }
    }

    fn command_asked(&mut self, command: Command) {
        if !self.policy.act {
            self.ignore(
                "strategy is \"off\", so lockkeeper takes no slot for this machine: set another \
                 strategy, or run the command directly",
            );
        } else if self.state.phase.held().is_some() {
            self.ignore("a cycle is in progress: see `rebootctl explain`");
        } else if let Some(other) = &self.state.command {
            self.ignore(&format!("another command is waiting for its turn: {}", other.reason));
        } else {
            self.state.command = Some(command);
            self.state.hold_off = None;
            self.state.in_vain = 0;
        }
    }

    /// Handles a `rebootctl run` caller that has finished or disconnected. `ended` is true if its
    /// command is known not to be running.
    fn caller_left(&mut self, caller: &Caller, ended: bool) {
        if self.state.command.take_if(|command| command.caller == *caller).is_none() {
            return;
        }
        match self.state.phase.clone() {
            Phase::Running { job } if ended => self.command_ended(job),
            phase => {
                if let Some(next) = phase.called_off() {
                    self.go(next);
                }
            }
        }
    }

    /// Treats a command whose caller disconnected as finished, after `rebootctl cancel`. Returns
    /// whether there was such a command.
    pub(super) fn end_lost_command(&mut self) -> bool {
        let (Phase::Running { job }, None) = (&self.state.phase, &self.state.command) else {
            return false;
        };
        self.command_ended(job.clone());
        true
    }

    fn command_ended(&mut self, job: Job) {
        // Check for updates soon: the command may have installed the staged packages, or made a
        // reboot necessary.
        self.state.supply.next_check = self.now.mono;
        self.go(Phase::Restoring { job });
    }
}
