//! Finds the administrator's scripts, such as hooks and health checks, verifies that they can be
//! trusted, and runs them.
//!
//! A set of scripts is a directory with the same name in `/usr/lib/lockkeeper`, `/etc/lockkeeper`
//! and `/run/lockkeeper`. A script overrides one of the same name in an earlier directory, and a
//! symlink to `/dev/null` masks it.

use std::{
    fmt,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_core::text::{self, Precision};
use tail::Tail;
use zbus::Connection;

use crate::oneshot::{self, Oneshot, OneshotError};

mod folders;
mod tail;

pub use folders::{Found, Unrunnable, find};

/// The fixed environment of every script. Nothing is inherited from the caller.
const ENVIRONMENT: [&str; 3] = [
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/snap/bin",
    "HOME=/root",
    "LC_ALL=C.UTF-8",
];
/// The exit status with which systemd reports that a program could not be executed.
const NOT_EXECUTED: i32 = 203;

/// Returns the three directories of a script set, such as `health.d`, lowest precedence first.
#[must_use]
pub fn folders(set: &str) -> [PathBuf; 3] {
    ["usr/lib/lockkeeper", "etc/lockkeeper", "run/lockkeeper"].map(|at| Path::new(at).join(set))
}

/// The parameters for one run of a script.
#[derive(Debug)]
pub struct Order<'a> {
    /// The unit name, such as `lockkeeper-check-10-disk.service`. Only one unit with a given name
    /// runs at a time.
    pub unit: &'a str,
    /// The unit's `Description=`.
    pub description: &'a str,
    /// The program to run, as returned by `trust::trusted_program`.
    pub program: &'a Path,
    pub arguments: &'a [&'a str],
    /// Environment variables as `NAME=value`, in addition to the fixed ones.
    pub environment: &'a [&'a str],
    /// The data for the script's standard input, which may be empty.
    pub input: &'a [u8],
    /// The script and all its child processes are killed after this long.
    pub limit: Duration,
}

/// How a script ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The script exited with status 0.
    Well,
    /// The script exited with this non-zero status.
    Status(i32),
    /// The script was killed by this signal.
    Signal(i32),
    /// The script exceeded this timeout.
    Late(Duration),
    /// The script could not be executed.
    Unstarted,
    /// An administrator or systemd stopped the script's unit.
    Stopped,
}

/// How a script ended, and the last part of its output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ended {
    pub end: End,
    /// The last few kilobytes of the script's standard output and standard error, without control
    /// characters.
    pub said: String,
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Well => f.write_str("succeeded"),
            Self::Status(status) => write!(f, "failed with exit status {status}"),
            Self::Signal(signal) => write!(f, "was ended by signal {signal}"),
            Self::Late(limit) => {
                write!(f, "took longer than {}", text::duration(*limit, Precision::Seconds))
            }
            Self::Unstarted => f.write_str("cannot be executed"),
            Self::Stopped => f.write_str("was stopped"),
        }
    }
}

/// How a script failed, with the last lines of its output. The message is meant to follow the
/// script's name.
#[derive(Debug, thiserror::Error)]
#[error("{end}{}{last_lines}", if last_lines.is_empty() { "" } else { ": " })]
pub struct Complaint {
    end: End,
    last_lines: String,
}

impl Ended {
    /// Returns how the script failed, or `None` if it succeeded.
    #[must_use]
    pub fn complaint(&self) -> Option<Complaint> {
        (self.end != End::Well)
            .then(|| Complaint { end: self.end, last_lines: tail::last_lines(&self.said) })
    }
}

/// Runs a script to completion in its own transient unit, outside the caller's sandbox and process
/// group, and without a shell.
///
/// Callers must not run the same unit name concurrently. If a run started by an earlier lockkeeper
/// process is still going, waits for it and then runs the script again.
pub async fn run(bus: &Connection, order: &Order<'_>) -> Result<Ended, OneshotError> {
    let input = oneshot::in_memory(order.input).map_err(OneshotError::io(order.unit))?;
    run_with(bus, order, input).await
}

/// Like [`run`], but takes an open file descriptor as the standard input.
pub(crate) async fn run_with(
    bus: &Connection,
    order: &Order<'_>,
    input: Option<OwnedFd>,
) -> Result<Ended, OneshotError> {
    let (tail, output) = Tail::begin().map_err(OneshotError::io(order.unit))?;
    let environment: Vec<&str> = ENVIRONMENT.iter().chain(order.environment).copied().collect();
    let program = order.program.to_string_lossy();
    let argv: Vec<&str> =
        std::iter::once(&*program).chain(order.arguments.iter().copied()).collect();
    let unit = Oneshot {
        name: order.unit,
        description: order.description,
        argv: &argv,
        environment: &environment,
        limit: order.limit,
        user: None,
    };
    let result = oneshot::run_with(bus, &unit, input, output).await?;
    let end = match (&*result.word, result.signal, result.status) {
        ("success", ..) => End::Well,
        ("timeout", ..) => End::Late(order.limit),
        (_, None, NOT_EXECUTED) => End::Unstarted,
        ("exit-code", None, status) => End::Status(status),
        (_, Some(signal), _) => End::Signal(signal),
        _ => End::Stopped,
    };
    Ok(Ended { end, said: tail.end().await })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_complaint_says_how_it_ended_and_its_last_words() {
        let said = |end, said: &str| {
            Ended { end, said: said.to_owned() }.complaint().map(|why| why.to_string())
        };
        assert_eq!(said(End::Well, "all is well"), None);
        assert_eq!(
            said(End::Status(3), "looking\n\ndisk is full\n").unwrap(),
            "failed with exit status 3: looking; disk is full"
        );
        assert_eq!(said(End::Late(Duration::from_secs(5)), "").unwrap(), "took longer than 5 s");
        assert_eq!(
            said(End::Late(Duration::from_millis(1500)), " ").unwrap(),
            "took longer than 1.500 s"
        );
        assert_eq!(said(End::Signal(9), "").unwrap(), "was ended by signal 9");
        assert_eq!(said(End::Unstarted, "").unwrap(), "cannot be executed");
    }
}
