//! The admin's own programs: which there are, whether they may be trusted, and running one.
//!
//! A set of them is a folder in `/usr/lib/lockkeeper`, `/etc/lockkeeper` and `/run/lockkeeper`. One in a
//! stronger folder replaces one of the same name in a weaker folder; a link to `/dev/null` masks it.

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

/// The environment of each, whatever ours is.
const ENVIRONMENT: [&str; 3] = [
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/snap/bin",
    "HOME=/root",
    "LC_ALL=C.UTF-8",
];
/// systemd's status of a program that could not be started: `EXIT_EXEC`.
const NOT_EXECUTED: i32 = 203;

/// The three folders of a set, the weakest first.
#[must_use]
pub fn folders(set: &str) -> [PathBuf; 3] {
    ["usr/lib/lockkeeper", "etc/lockkeeper", "run/lockkeeper"].map(|at| Path::new(at).join(set))
}

/// One run of a program.
#[derive(Debug)]
pub struct Order<'a> {
    /// `lockkeeper-check-10-disk.service`: while one of that name runs, no second one is started.
    pub unit: &'a str,
    /// What systemd calls it, for people.
    pub description: &'a str,
    /// A path that `trust::trusted` has answered.
    pub program: &'a Path,
    /// Its arguments.
    pub arguments: &'a [&'a str],
    /// `NAME=value`, beside the fixed ones.
    pub environment: &'a [&'a str],
    /// What it reads from its standard input; nothing when empty.
    pub input: &'a [u8],
    /// It is ended, with all it has started, after this long.
    pub limit: Duration,
}

/// How a program ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// With status 0.
    Well,
    /// With another status.
    Status(i32),
    /// By a signal.
    Signal(i32),
    /// It took too long.
    Late(Duration),
    /// It could not be started.
    Unstarted,
    /// Somebody stopped it, or systemd did.
    Stopped,
}

/// How a program ended, and the end of what it said.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ended {
    /// How.
    pub end: End,
    /// The end of its output and its errors, of some kilobytes at most, without control characters.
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

/// How a program failed, with the last lines of its output. The text follows the program's name.
#[derive(Debug, thiserror::Error)]
#[error("{end}{}{last_lines}", if last_lines.is_empty() { "" } else { ": " })]
pub struct Complaint {
    end: End,
    last_lines: String,
}

impl Ended {
    /// What is wrong, to follow the program's name; none when it succeeded.
    #[must_use]
    pub fn complaint(&self) -> Option<Complaint> {
        (self.end != End::Well)
            .then(|| Complaint { end: self.end, last_lines: tail::last_lines(&self.said) })
    }
}

/// Runs a program to its end: in a unit of its own, without any of our fences and outside of our
/// process group. It is executed itself, by no shell. Callers see to it that no two of them run one unit
/// at a time; a run that an earlier process of ours began is waited for, and another one follows.
pub async fn run(bus: &Connection, order: &Order<'_>) -> Result<Ended, OneshotError> {
    let input = oneshot::in_memory(order.input).map_err(OneshotError::io(order.unit))?;
    run_with(bus, order, input).await
}

/// As [`run`], with something open to read in place of its input.
///
/// # Errors
/// As of [`run`].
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
