//! `rebootctl run`: runs an administrator's command while this machine holds a lock slot and is
//! drained.

use std::{
    ffi::OsString,
    io::{self, Write as _},
    time::Duration,
};

use lockkeeper_api::agent::{ControlProxy, TurnDoc};
use lockkeeper_core::{cycle::command::Turn, error::chain, text::one_line};
use lockkeeper_host::foreground::{self, Signals};
use lockkeeper_systemd::{Systemd, login::scheduled_shutdown};
use tokio::time::{sleep, timeout};

use crate::{error::CliError, output::for_people};

/// Interval between polls of the agent.
const LOOK: Duration = Duration::from_millis(250);
/// How long to delay exiting after a signal, so that the agent can be told that the command is not
/// running.
const LAST_WORD: Duration = Duration::from_secs(5);

/// Runs `command` once this machine has a lock slot and is drained. Waits at most `limit` for that.
pub async fn run(
    command: &[OsString],
    reason: Option<String>,
    limit: Option<Duration>,
) -> Result<u8, CliError> {
    let (program, args) = command.split_first().ok_or_else(|| failed("no command was given"))?;
    let mut signals =
        Signals::catch().map_err(|error| failed(format!("cannot catch signals: {error}")))?;
    let bus = zbus::Connection::system().await?;
    let mut session =
        Session { control: ControlProxy::new(&bus).await?, bus: &bus, said: String::new() };
    // Arguments may hold secrets, and the whole fleet sees the reason.
    session.control.begin_turn(&reason.unwrap_or_else(|| program.display().to_string())).await?;
    let turn = tokio::select! {
        biased;
        _ = signals.received() => Err(failed("interrupted")),
        turn = session.wait_for_turn() => turn,
        () = sleep(limit.unwrap_or(Duration::MAX)) => Err(failed("timed out")),
    };
    if let Err(error) = turn {
        // If this call does not reach the agent, it notices that we have disconnected from the bus.
        let _ = timeout(LAST_WORD, session.control.end_turn()).await;
        return Err(error.but("the command was not run"));
    }

    let scheduled = scheduled_shutdown();
    let code = foreground::run(program, args, &mut signals).await.unwrap_or_else(|error| {
        session.say(&format!("cannot run {}: {error}", program.display()));
        if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 }
    });

    let interrupted = async {
        signals.received().await;
        sleep(LAST_WORD).await;
    };
    let back = tokio::select! {
        back = session.finish(scheduled.as_deref()) => back,
        () = interrupted => Err(failed("interrupted: `rebootctl explain` shows the machine's state")),
    };
    match back {
        Err(error) if code == 0 => return Err(error),
        Err(error) => session.say(&error.to_string()),
        Ok(()) => {}
    }
    Ok(code)
}

/// The D-Bus connection of one `rebootctl run`. The agent identifies its caller by the connection,
/// so all calls must use the same one.
struct Session<'a> {
    bus: &'a zbus::Connection,
    control: ControlProxy<'a>,
    said: String,
}

impl Session<'_> {
    async fn wait_for_turn(&mut self) -> Result<(), CliError> {
        loop {
            let doc = self.ask(false).await?;
            match doc.turn {
                Turn::Go => return Ok(()),
                Turn::Waiting | Turn::Ending => self.wait(&doc.why.text).await,
                Turn::Failed | Turn::Over => return Err(failed(doc.why.text)),
            }
        }
    }

    /// Tells the agent that the command has ended, and waits until the slot is released. A machine
    /// that is about to shut down still looks healthy, so in that case the slot is kept until after
    /// the next boot.
    async fn finish(&mut self, scheduled_before: Option<&str>) -> Result<(), CliError> {
        while scheduled_shutdown().is_some_and(|now| Some(now.as_str()) != scheduled_before) {
            self.wait("keeping the slot for the scheduled shutdown").await;
        }
        let going_down = Systemd::new(self.bus.clone()).is_going_down().await.map_err(|error| {
            failed(format!("cannot tell whether the machine is going down: {}", chain(&error)))
                .but("it keeps the slot until it has rebooted, or until `rebootctl cancel`")
        })?;
        if going_down {
            self.say("the machine is going down, and keeps the slot until it is back and healthy");
            return Ok(());
        }
        let mut doc = self.ask(true).await?;
        loop {
            match doc.turn {
                Turn::Over => break,
                Turn::Failed => return Err(failed(doc.why.text)),
                Turn::Waiting | Turn::Go | Turn::Ending => self.wait(&doc.why.text).await,
            }
            doc = self.ask(false).await?;
        }
        self.say("the machine is back in service");
        Ok(())
    }

    /// Fetches the state of our turn; with `ended`, also reports that the command has ended.
    /// Retries until the agent responds, because the command may have restarted it.
    async fn ask(&mut self, ended: bool) -> Result<TurnDoc, CliError> {
        loop {
            let said =
                if ended { self.control.end_turn().await } else { self.control.turn().await };
            match said {
                Ok(said) => return Ok(said.parse()?),
                Err(error @ zbus::Error::MethodError(..)) => {
                    self.wait(&CliError::from(error).to_string()).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn wait(&mut self, why: &str) {
        self.say(why);
        sleep(LOOK).await;
    }

    /// Prints a status line unless it repeats the previous one. Uses standard error, because
    /// standard output belongs to the command, and ignores write errors, because the terminal may
    /// be gone.
    fn say(&mut self, text: &str) {
        if self.said != text {
            let line = one_line(&for_people(text));
            let _ = writeln!(io::stderr(), "rebootctl: {line}");
            text.clone_into(&mut self.said);
        }
    }
}

fn failed(text: impl Into<String>) -> CliError {
    CliError::Failed(text.into())
}
