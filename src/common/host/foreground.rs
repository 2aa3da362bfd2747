//! Runs a user's command in the foreground as a shell would, with this process's terminal,
//! environment and privileges.

use std::{
    ffi::{OsStr, OsString},
    fs,
    future::poll_fn,
    io,
    os::unix::process::ExitStatusExt as _,
    task::Poll,
};

use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::{self, SignalKind};

/// Handlers for the signals that would otherwise terminate this process.
#[derive(Debug)]
pub struct TerminationSignals(Vec<(Signal, unix::Signal)>);

impl TerminationSignals {
    /// Starts catching SIGHUP, SIGINT, SIGQUIT and SIGTERM. Signals that are already ignored
    /// (`nohup`) stay ignored, also for the command.
    pub fn catch() -> io::Result<Self> {
        let status = fs::read_to_string("/proc/self/status")?;
        let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
        let ignored = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
        [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM]
            .into_iter()
            .filter(|signal| ignored & (1 << (signal.as_raw() - 1)) == 0)
            .map(|signal| Ok((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?)))
            .collect::<io::Result<_>>()
            .map(Self)
    }

    /// Waits for the next caught signal.
    pub async fn recv(&mut self) -> Signal {
        poll_fn(|context| {
            let mut all = self.0.iter_mut();
            all.find_map(|(signal, stream)| stream.poll_recv(context).is_ready().then_some(*signal))
                .map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

/// Runs `program` and waits for it to exit, even if signals arrive. Returns its exit code, or 128
/// plus the number of the signal that killed it.
#[allow(clippy::disallowed_methods)] // the command must inherit our environment and terminal
pub async fn run_foreground_program(
    program: &OsStr,
    args: &[OsString],
    signals: &mut TerminationSignals,
) -> io::Result<u8> {
    let mut child = tokio::process::Command::new(program).args(args).spawn()?;
    let pid = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
    let status = loop {
        tokio::select! {
            biased;
            signal = signals.recv() => {
                // Forward only SIGHUP and SIGTERM. The terminal sends SIGINT and SIGQUIT to the
                // command itself.
                if let Some(pid) = pid && [Signal::HUP, Signal::TERM].contains(&signal) {
                    let _ = kill_process(pid, signal);
                }
            }
            status = child.wait() => break status?,
        }
    };
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    Ok(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX))
}
