//! `rebootctl run`: runs an administrator's command while this machine holds a lock slot and is
//! drained.

use std::{
    ffi::OsString,
    io::{self, Write as _},
    time::Duration,
};

use lockkeeper_api::agent::{ControlProxy, TurnDoc};
use lockkeeper_core::{cycle::command::CommandTurn, error::chain, text::one_line};
use lockkeeper_host::foreground::{self, TerminationSignals};
use lockkeeper_systemd::{Systemd, login::scheduled_shutdown};
use tokio::time::{sleep, timeout};

use crate::{error::CliError, output::format_for_terminal};

/// Interval between polls of the agent.
const AGENT_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long to delay exiting after a signal, so that the agent can be told that the command is not
/// running.
const END_TURN_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs `command` once this machine has a lock slot and is drained. Waits at most `limit` for that.
pub async fn run(
    command: &[OsString],
    reason: Option<String>,
    limit: Option<Duration>,
) -> Result<u8, CliError> {
    let (program, args) =
        command.split_first().ok_or_else(|| command_error("no command was given"))?;
    let mut signals = TerminationSignals::catch()
        .map_err(|error| command_error(format!("cannot catch signals: {error}")))?;
    let bus = zbus::Connection::system().await?;
    let mut session = RunSession {
        control: ControlProxy::new(&bus).await?,
        bus: &bus,
        last_message: String::new(),
    };
    // Arguments may hold secrets, and the whole fleet sees the reason.
    session.control.begin_turn(&reason.unwrap_or_else(|| program.display().to_string())).await?;
    let turn = tokio::select! {
        biased;
        _ = signals.recv() => Err(command_error("interrupted")),
        turn = session.wait_for_turn() => turn,
        () = sleep(limit.unwrap_or(Duration::MAX)) => Err(command_error("timed out")),
    };
    if let Err(error) = turn {
        // If this call does not reach the agent, it notices that we have disconnected from the bus.
        let _ = timeout(END_TURN_TIMEOUT, session.control.end_turn()).await;
        return Err(error.with_note("the command was not run"));
    }

    let scheduled = scheduled_shutdown();
    let code = foreground::run(program, args, &mut signals).await.unwrap_or_else(|error| {
        session.report_status(&format!("cannot run {}: {error}", program.display()));
        if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 }
    });

    let interrupted = async {
        signals.recv().await;
        sleep(END_TURN_TIMEOUT).await;
    };
    let finished = tokio::select! {
        finished = session.finish(scheduled.as_deref()) => finished,
        () = interrupted => Err(command_error("interrupted: `rebootctl explain` shows the machine's state")),
    };
    match finished {
        Err(error) if code == 0 => return Err(error),
        Err(error) => session.report_status(&error.to_string()),
        Ok(()) => {}
    }
    Ok(code)
}

/// The D-Bus connection of one `rebootctl run`. The agent identifies its caller by the connection,
/// so all calls must use the same one.
struct RunSession<'a> {
    bus: &'a zbus::Connection,
    control: ControlProxy<'a>,
    last_message: String,
}

impl RunSession<'_> {
    async fn wait_for_turn(&mut self) -> Result<(), CliError> {
        loop {
            let doc = self.query_turn(false).await?;
            match doc.turn {
                CommandTurn::Go => return Ok(()),
                CommandTurn::Waiting | CommandTurn::Ending => {
                    self.report_and_sleep(&doc.why.text).await;
                }
                CommandTurn::Failed | CommandTurn::Over => return Err(command_error(doc.why.text)),
            }
        }
    }

    /// Tells the agent that the command has ended, and waits until the slot is released. A machine
    /// that is about to shut down still looks healthy, so in that case the slot is kept until after
    /// the next boot.
    async fn finish(&mut self, scheduled_before: Option<&str>) -> Result<(), CliError> {
        while scheduled_shutdown().is_some_and(|now| Some(now.as_str()) != scheduled_before) {
            self.report_and_sleep("keeping the slot for the scheduled shutdown").await;
        }
        let going_down =
            Systemd::new(self.bus.clone()).is_shutting_down().await.map_err(|error| {
                command_error(format!(
                    "cannot tell whether the machine is going down: {}",
                    chain(&error)
                ))
                .with_note("it keeps the slot until it has rebooted, or until `rebootctl cancel`")
            })?;
        if going_down {
            self.report_status(
                "the machine is going down, and keeps the slot until it is back and healthy",
            );
            return Ok(());
        }
        let mut doc = self.query_turn(true).await?;
        loop {
            match doc.turn {
                CommandTurn::Over => break,
                CommandTurn::Failed => return Err(command_error(doc.why.text)),
                CommandTurn::Waiting | CommandTurn::Go | CommandTurn::Ending => {
                    self.report_and_sleep(&doc.why.text).await;
                }
            }
            doc = self.query_turn(false).await?;
        }
        self.report_status("the machine is back in service");
        Ok(())
    }

    /// Fetches the state of our turn; with `ended`, also reports that the command has ended.
    /// Retries until the agent responds, because the command may have restarted it.
    async fn query_turn(&mut self, ended: bool) -> Result<TurnDoc, CliError> {
        loop {
            let response =
                if ended { self.control.end_turn().await } else { self.control.turn().await };
            match response {
                Ok(response) => return Ok(response.parse()?),
                Err(error @ zbus::Error::MethodError(..)) => {
                    self.report_and_sleep(&CliError::from(error).to_string()).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn report_and_sleep(&mut self, why: &str) {
        self.report_status(why);
        sleep(AGENT_POLL_INTERVAL).await;
    }

    /// Prints a status line unless it repeats the previous one. Uses standard error, because
    /// standard output belongs to the command, and ignores write errors, because the terminal may
    /// be gone.
    fn report_status(&mut self, text: &str) {
        if self.last_message != text {
            let line = one_line(&format_for_terminal(text));
            let _ = writeln!(io::stderr(), "rebootctl: {line}");
            text.clone_into(&mut self.last_message);
        }
    }
}

fn command_error(text: impl Into<String>) -> CliError {
    CliError::Failed(text.into())
}
