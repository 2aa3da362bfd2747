//! `rebootctl run`: runs an administrator's command while this machine holds a lock slot and is
//! drained.

use std::{ffi::OsString, io, time::Duration};

use lockkeeper_api::{
    agent::{CommandTurnDoc, ControlProxy},
    error::parse_error_reply,
};
use lockkeeper_core::{cycle::command::RunCommandProgress, error::format_error_chain};
use lockkeeper_host::foreground::{self, TerminationSignals};
use lockkeeper_systemd::{Systemd, login::read_scheduled_shutdown_file};
use tokio::time::{sleep, timeout};

use crate::{error::CliError, output::ProgressLines};

/// Interval between polls of the agent.
const AGENT_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long to delay exiting after a signal, so that the agent can be told that the command is not
/// running.
const EXIT_DELAY_AFTER_SIGNAL: Duration = Duration::from_secs(5);

/// Runs `command` once this machine has a lock slot and is drained. Waits at most `limit` for that.
pub async fn run_command_under_lock(
    command: &[OsString],
    reason: Option<String>,
    limit: Option<Duration>,
) -> Result<u8, CliError> {
    let (program, args) =
        command.split_first().ok_or_else(|| CliError::failed("no command was given"))?;
    let mut signals = TerminationSignals::catch()
        .map_err(|error| CliError::failed(format!("cannot catch signals: {error}")))?;
    let bus = zbus::Connection::system().await?;
    let mut session = LockedCommandSession {
        control: ControlProxy::new(&bus).await?,
        bus: &bus,
        progress: ProgressLines::default(),
    };
    // Arguments may hold secrets, and the whole fleet sees the reason.
    session
        .control
        .begin_command_turn(&reason.unwrap_or_else(|| program.display().to_string()))
        .await?;
    let turn = tokio::select! {
        biased;
        _ = signals.recv() => Err(CliError::failed("interrupted")),
        turn = session.wait_for_turn() => turn,
        () = sleep(limit.unwrap_or(Duration::MAX)) => Err(CliError::failed("timed out")),
    };
    if let Err(error) = turn {
        // If this call does not reach the agent, it notices that we have disconnected from the bus.
        let _ = timeout(EXIT_DELAY_AFTER_SIGNAL, session.control.end_command_turn()).await;
        return Err(error.with_note("the command was not run"));
    }

    let scheduled = read_scheduled_shutdown_file();
    let code = foreground::run_foreground_program(program, args, &mut signals)
        .await
        .unwrap_or_else(|error| {
            session
                .progress
                .print_if_changed(&format!("cannot run {}: {error}", program.display()));
            if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 }
        });

    let interrupted = async {
        signals.recv().await;
        sleep(EXIT_DELAY_AFTER_SIGNAL).await;
    };
    let finished = tokio::select! {
        finished = session.finish_and_await_slot_release(scheduled.as_deref()) => finished,
        () = interrupted => Err(CliError::failed("interrupted: `rebootctl explain` shows the machine's state")),
    };
    match finished {
        Err(error) if code == 0 => return Err(error),
        Err(error) => session.progress.print_if_changed(&error.to_string()),
        Ok(()) => {}
    }
    Ok(code)
}

/// The D-Bus connection of one `rebootctl run`. The agent identifies its caller by the connection,
/// so all calls must use the same one.
struct LockedCommandSession<'a> {
    bus: &'a zbus::Connection,
    control: ControlProxy<'a>,
    progress: ProgressLines,
}

impl LockedCommandSession<'_> {
    async fn wait_for_turn(&mut self) -> Result<(), CliError> {
        loop {
            let doc = self.query_turn(false).await?;
            match doc.turn {
                RunCommandProgress::Go => return Ok(()),
                RunCommandProgress::Waiting | RunCommandProgress::Ending => {
                    self.print_status_and_sleep(&doc.why.text).await;
                }
                RunCommandProgress::Failed | RunCommandProgress::Over => {
                    return Err(CliError::failed(doc.why.text));
                }
            }
        }
    }

    /// Tells the agent that the command has ended, and waits until the slot is released. A machine
    /// that is about to shut down still looks healthy, so in that case the slot is kept until after
    /// the next boot.
    async fn finish_and_await_slot_release(
        &mut self,
        scheduled_before: Option<&str>,
    ) -> Result<(), CliError> {
        while read_scheduled_shutdown_file()
            .is_some_and(|now| Some(now.as_str()) != scheduled_before)
        {
            self.print_status_and_sleep("waiting for the scheduled shutdown").await;
        }
        let going_down =
            Systemd::new(self.bus.clone()).is_shutting_down().await.map_err(|error| {
                CliError::failed(format!(
                    "cannot tell whether the machine is going down: {}",
                    format_error_chain(&error)
                ))
                .with_note(
                    "it counts as out of service until it has rebooted, or until `rebootctl \
                     cancel`",
                )
            })?;
        if going_down {
            self.progress.print_if_changed(
                "the machine is going down, and counts as out of service until it is back and \
                 healthy",
            );
            return Ok(());
        }
        let mut doc = self.query_turn(true).await?;
        loop {
            match doc.turn {
                RunCommandProgress::Over => break,
                RunCommandProgress::Failed => return Err(CliError::failed(doc.why.text)),
                RunCommandProgress::Waiting
                | RunCommandProgress::Go
                | RunCommandProgress::Ending => {
                    self.print_status_and_sleep(&doc.why.text).await;
                }
            }
            doc = self.query_turn(false).await?;
        }
        self.progress.print_if_changed("the machine is back in service");
        Ok(())
    }

    /// Fetches the state of our turn; with `ended`, also reports that the command has ended.
    /// Retries until the agent responds, because the command may have restarted it.
    async fn query_turn(&mut self, ended: bool) -> Result<CommandTurnDoc, CliError> {
        loop {
            let response = if ended {
                self.control.end_command_turn().await
            } else {
                self.control.command_turn_progress().await
            };
            match response {
                Ok(response) => return Ok(response.parse()?),
                // Only the bus's reply that the agent is away: a refusal or a lost bus would last.
                Err(error) if parse_error_reply(&error).is_some() => match CliError::from(error) {
                    away @ CliError::Agent(_) => {
                        self.print_status_and_sleep(&away.to_string()).await;
                    }
                    refusal => return Err(refusal),
                },
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn print_status_and_sleep(&mut self, why: &str) {
        self.progress.print_if_changed(why);
        sleep(AGENT_POLL_INTERVAL).await;
    }
}
