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

use lockkeeper_core::{
    reason::Reason,
    text::{self, DurationPrecision},
};
use tail::{MAX_OUTPUT_TAIL_BYTES, OutputTailReader};
use zbus::{Connection, Fd};

use crate::oneshot::{self, OneshotError, OneshotSpec, UnitProperties};

mod discovery;
mod tail;

pub use discovery::{ScriptEntry, UnrunnableScriptReason, find_scripts, resolve_runnable_program};

/// The fixed environment of every script. Nothing is inherited from the caller.
const BASE_SCRIPT_ENVIRONMENT: [&str; 3] = [
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/snap/bin",
    "HOME=/root",
    "LC_ALL=C.UTF-8",
];
/// The exit status with which systemd reports that a program could not be executed.
const EXIT_STATUS_EXEC_FAILED: i32 = 203;
const MAX_DOCUMENT_BYTES: usize = 16 << 20;
pub const READER_MEGABYTES: u64 = 256;
const CAP_DAC_READ_SEARCH: u64 = 1 << 2;

/// Returns the three directories of a script set, such as `health.d`, lowest precedence first.
#[must_use]
pub fn script_search_dirs(set: &str) -> [PathBuf; 3] {
    ["usr/lib/lockkeeper", "etc/lockkeeper", "run/lockkeeper"].map(|at| Path::new(at).join(set))
}

/// The parameters for one run of a script.
#[derive(Debug)]
pub struct ScriptSpec<'a> {
    /// The unit name, such as `lockkeeper-check-10-disk.service`. Only one unit with a given name
    /// runs at a time.
    pub unit: &'a str,
    /// The unit's `Description=`.
    pub description: &'a str,
    /// The program to run, as returned by `trust::resolve_trusted_program`.
    pub program: &'a Path,
    pub arguments: &'a [&'a str],
    /// Environment variables as `NAME=value`, in addition to the fixed ones or in their place.
    pub environment: &'a [&'a str],
    /// The data for the script's standard input, which may be empty.
    pub input: &'a [u8],
    /// The script and all its child processes are killed after this long.
    pub limit: Duration,
}

/// How a script ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptExit {
    /// The script exited with status 0.
    Success,
    /// The script exited with this non-zero status.
    Status(i32),
    /// The script was killed by this signal.
    Signal(i32),
    /// The script exceeded this timeout.
    TimedOut(Duration),
    /// The script could not be executed.
    ExecFailed,
    /// An administrator or systemd stopped the script's unit.
    Stopped,
}

/// How a script ended, and the last part of its output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptResult {
    pub exit: ScriptExit,
    /// The last few kilobytes of the script's standard output and standard error, without control
    /// characters.
    pub output: String,
}

impl fmt::Display for ScriptExit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Success => f.write_str("succeeded"),
            Self::Status(status) => write!(f, "failed with exit status {status}"),
            Self::Signal(signal) => write!(f, "was ended by signal {signal}"),
            Self::TimedOut(limit) => {
                write!(
                    f,
                    "took longer than {}",
                    text::format_duration(*limit, DurationPrecision::Seconds)
                )
            }
            Self::ExecFailed => f.write_str(
                "cannot be executed (look for a noexec mount, or a program built for another \
                 system)",
            ),
            Self::Stopped => f.write_str("was stopped"),
        }
    }
}

/// How a script failed, with the last lines of its output. The message is meant to follow the
/// script's name.
#[derive(Debug, thiserror::Error)]
#[error("{}", Reason::from(exit.to_string()).quoting(last_lines))]
pub struct ScriptFailure {
    exit: ScriptExit,
    last_lines: String,
}

impl ScriptFailure {
    /// Returns the script's last lines, or how it ended if it printed nothing.
    #[must_use]
    pub fn into_message(self) -> String {
        if self.last_lines.is_empty() { format!("it {}", self.exit) } else { self.last_lines }
    }
}

impl ScriptResult {
    /// Returns how the script failed, or `None` if it succeeded.
    #[must_use]
    pub fn failure(&self) -> Option<ScriptFailure> {
        (self.exit != ScriptExit::Success).then(|| ScriptFailure {
            exit: self.exit,
            last_lines: tail::last_lines_excerpt(&self.output),
        })
    }
}

/// Runs a script to completion in its own transient unit, outside the caller's sandbox and process
/// group, and without a shell.
///
/// Callers must not run the same unit name concurrently. If a run started by an earlier lockkeeper
/// process is still going, waits for it and then runs the script again.
pub async fn run_script_in_unit(
    bus: &Connection,
    spec: &ScriptSpec<'_>,
) -> Result<ScriptResult, OneshotError> {
    let input =
        oneshot::create_stdin(spec.input).map_err(OneshotError::wrap_io_error(spec.unit))?;
    run_script_with_stdin_fd(bus, spec, input, Vec::new()).await
}

/// The user that a program runs as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rights {
    Of(u32),
    /// For a parser of this user's files. It has [`READER_MEGABYTES`] of memory. Unless it is root, it can read all
    /// files but write none, and has no network. That right to read also keeps the user from tracing it.
    Reader(u32),
}

impl Rights {
    fn unit_properties(self) -> UnitProperties {
        let (Self::Of(uid) | Self::Reader(uid)) = self;
        let mut properties = vec![("User", uid.to_string().into())];
        if self == Self::Reader(uid) {
            properties.extend([
                ("MemoryMax", (READER_MEGABYTES << 20).into()),
                // This also holds for swap, and without the memory controller. It counts unused stacks, too.
                ("LimitDATA", (READER_MEGABYTES << 21).into()),
                ("LimitCORE", 0_u64.into()),
            ]);
        }
        if self == Self::Reader(uid) && uid != 0 {
            properties.extend([
                ("CapabilityBoundingSet", CAP_DAC_READ_SEARCH.into()),
                ("AmbientCapabilities", CAP_DAC_READ_SEARCH.into()),
                ("NoNewPrivileges", true.into()),
                ("ProtectSystem", "strict".into()),
                ("ProtectHome", "read-only".into()),
                ("PrivateTmp", true.into()),
                ("PrivateDevices", true.into()),
                ("PrivateNetwork", true.into()),
            ]);
        }
        properties
    }
}

/// Like [`run_script_in_unit`], but with other `rights`. Also returns the whole standard output, so the result has
/// only the standard error.
pub async fn run_script_as(
    bus: &Connection,
    spec: &ScriptSpec<'_>,
    rights: Rights,
) -> Result<(ScriptResult, String), OneshotError> {
    let input =
        oneshot::create_stdin(spec.input).map_err(OneshotError::wrap_io_error(spec.unit))?;
    let (all, output) = OutputTailReader::start(MAX_DOCUMENT_BYTES)
        .map_err(OneshotError::wrap_io_error(spec.unit))?;
    let mut more = rights.unit_properties();
    more.push(("StandardOutputFileDescriptor", Fd::from(OwnedFd::from(output)).into()));
    Ok((run_script_with_stdin_fd(bus, spec, input, more).await?, all.finish().await))
}

/// Like [`run_script_in_unit`], but takes an open file descriptor as the standard input.
pub(crate) async fn run_script_with_stdin_fd(
    bus: &Connection,
    spec: &ScriptSpec<'_>,
    input: Option<OwnedFd>,
    more: UnitProperties,
) -> Result<ScriptResult, OneshotError> {
    let (tail, output) = OutputTailReader::start(MAX_OUTPUT_TAIL_BYTES)
        .map_err(OneshotError::wrap_io_error(spec.unit))?;
    // systemd refuses a variable that is set twice.
    let is_replaced = |fixed: &str| {
        spec.environment
            .iter()
            .any(|variable| variable.split('=').next() == fixed.split('=').next())
    };
    let fixed = BASE_SCRIPT_ENVIRONMENT.iter().filter(|fixed| !is_replaced(fixed));
    let environment: Vec<&str> = fixed.chain(spec.environment).copied().collect();
    let program = spec.program.to_string_lossy();
    let argv: Vec<&str> =
        std::iter::once(&*program).chain(spec.arguments.iter().copied()).collect();
    let unit = OneshotSpec {
        // systemd would take the rest for the name of an instance.
        name: &spec.unit.replace('@', "_"),
        description: spec.description,
        argv: &argv,
        environment: &environment,
        limit: spec.limit,
        user: None,
    };
    let result = oneshot::run_oneshot_with_stdin_fd(bus, &unit, input, output, more).await?;
    let exit = match (&*result.result, result.signal, result.status) {
        ("success", ..) => ScriptExit::Success,
        ("timeout", ..) => ScriptExit::TimedOut(spec.limit),
        (_, None, EXIT_STATUS_EXEC_FAILED) => ScriptExit::ExecFailed,
        ("exit-code", None, status) => ScriptExit::Status(status),
        (_, Some(signal), _) => ScriptExit::Signal(signal),
        _ => ScriptExit::Stopped,
    };
    Ok(ScriptResult { exit, output: tail.finish().await })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_message_has_the_exit_reason_and_the_last_output() {
        let message = |end, output: &str| {
            ScriptResult { exit: end, output: output.to_owned() }
                .failure()
                .map(|why| why.to_string())
        };
        assert_eq!(message(ScriptExit::Success, "all is well"), None);
        assert_eq!(
            message(ScriptExit::Status(3), "looking\n\ndisk is full\n").unwrap(),
            "failed with exit status 3: “looking; disk is full”"
        );
        assert_eq!(
            message(ScriptExit::TimedOut(Duration::from_secs(5)), "").unwrap(),
            "took longer than 5 s"
        );
        assert_eq!(
            message(ScriptExit::TimedOut(Duration::from_millis(1500)), " ").unwrap(),
            "took longer than 1.500 s"
        );
        assert_eq!(message(ScriptExit::Signal(9), "").unwrap(), "was ended by signal 9");
        assert!(message(ScriptExit::ExecFailed, "").unwrap().starts_with("cannot be executed ("));
    }
}
