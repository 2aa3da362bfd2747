//! Runs external programs with a fixed environment, no standard input, captured output and a
//! timeout.

use std::{
    ffi::OsStr,
    fs::File,
    io,
    net::{Ipv4Addr, UdpSocket},
    os::fd::AsRawFd as _,
    path::{Path, PathBuf},
    process::{self, ExitStatus, Stdio},
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use lockkeeper_core::text::{self, DurationPrecision};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _},
    time::{Instant, timeout},
};
use tracing::{debug, info};

use super::command_line;

/// A program could not be run, timed out, or exited with an error.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// The program could not be started.
    #[error("cannot run {program}")]
    Start { program: String, source: std::io::Error },
    /// The program exceeded its timeout, and was stopped.
    #[error("{program} did not finish within {} minutes, and was stopped (command: {line})", .limit.as_secs() / 60)]
    TimedOut {
        program: String,
        /// The timeout that was exceeded.
        limit: Duration,
        /// The full command line, quoted for a shell.
        line: String,
    },
    /// The program exited with a non-zero status, or was killed by a signal.
    #[error("{program} ended with {status}: {stderr} (command: {line})")]
    Status {
        program: String,
        /// The exit status as text, such as `exit status: 100` or `signal: 9 (SIGKILL)`.
        status: String,
        /// The last lines of the program's standard error, or of its standard output if standard
        /// error is empty.
        stderr: String,
        /// The full command line, quoted for a shell.
        line: String,
    },
}

/// A builder for running an external program. No environment variables are inherited, standard
/// input is /dev/null, and the output is captured.
#[derive(Debug)]
pub struct HostCommand {
    program: String,
    inner: tokio::process::Command,
    needs_network: bool,
    log_option: Option<&'static str>,
    limit: Duration,
}

/// Matches the transient units that run programs marked with [`HostCommand::with_network`].
pub const FETCH_UNIT_PATTERN: &str = "lockkeeper-fetch-*";

/// Matches the transient units that [`HostCommand::in_save_unit`] creates.
pub const SAVE_UNIT_PATTERN: &str = "lockkeeper-save-*";

/// The timeout for a program, unless the caller sets another one.
const DEFAULT_COMMAND_TIMEOUT: Duration = Duration::from_secs(3600);
/// The timeout for programs that download packages or write a whole system image, which can take
/// long on a slow connection or disk.
const LONG_COMMAND_TIMEOUT: Duration = Duration::from_hours(24);
/// Size limit for standard output and for standard error. The package records of a whole repository
/// take 50 MB.
const MAX_COMMAND_OUTPUT_BYTES: u64 = 128 << 20;
/// Extra time before we kill a program ourselves, so that systemd's timeout fires first for
/// programs in a unit.
const COMMAND_KILL_GRACE: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 60 });

impl HostCommand {
    /// Creates a command. `program` is looked up only in a fixed system `PATH`.
    #[must_use]
    #[allow(clippy::disallowed_methods)] // all external programs are run through this type
    pub fn new(program: &str) -> Self {
        let mut inner = tokio::process::Command::new(program);
        inner
            .env_clear()
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
            .env("LC_ALL", "C.UTF-8")
            .env("HOME", "/root")
            .stdin(Stdio::null())
            .kill_on_drop(true);
        Self {
            program: program.to_owned(),
            inner,
            needs_network: false,
            log_option: None,
            limit: DEFAULT_COMMAND_TIMEOUT,
        }
    }

    /// Adds one argument.
    #[must_use]
    pub fn arg(mut self, arg: impl AsRef<OsStr>) -> Self {
        self.inner.arg(arg);
        self
    }

    /// Adds arguments.
    #[must_use]
    pub fn args<S: AsRef<OsStr>>(mut self, args: impl IntoIterator<Item = S>) -> Self {
        self.inner.args(args);
        self
    }

    /// Adds an environment variable.
    #[must_use]
    pub fn env(mut self, key: &str, value: impl AsRef<OsStr>) -> Self {
        self.inner.env(key, value);
        self
    }

    /// Sets the program's standard input.
    #[must_use]
    pub fn with_stdin(mut self, input: impl Into<Stdio>) -> Self {
        self.inner.stdin(input);
        self
    }

    /// Sets the program's working directory.
    #[must_use]
    pub fn current_dir(mut self, dir: &Path) -> Self {
        self.inner.current_dir(dir);
        self
    }

    /// Marks the program as needing the network. If this process has no network access,
    /// [`Self::run_unchecked`] and [`Self::output`] run the program in a transient unit, sandboxed
    /// by the drop-ins for `lockkeeper-fetch-.service` (systemd.unit(5)).
    #[must_use]
    pub fn with_network(self) -> Self {
        Self { needs_network: true, limit: LONG_COMMAND_TIMEOUT, ..self }
    }

    /// Sets the time after which the program is killed.
    #[must_use]
    pub fn with_timeout(self, limit: Duration) -> Self {
        Self { limit, ..self }
    }

    /// Makes [`Self::run_detached`] pass the program an extra file descriptor for the log, whose
    /// number is appended to `option`.
    #[must_use]
    pub fn with_log_descriptor(self, option: &'static str) -> Self {
        Self { log_option: Some(option), ..self }
    }

    /// Runs the program in its own transient unit, outside this process's sandbox.
    #[must_use]
    pub fn outside_sandbox(self) -> Self {
        self.with_timeout(LONG_COMMAND_TIMEOUT).wrap_in_systemd_run(&[])
    }

    /// Runs the program in a transient unit, sandboxed by the drop-in for
    /// `lockkeeper-save-.service`.
    #[must_use]
    pub fn in_save_unit(self) -> Self {
        self.with_timeout(LONG_COMMAND_TIMEOUT)
            .wrap_in_systemd_run(&[unique_unit_name_option(SAVE_UNIT_PATTERN)])
    }

    fn wrap_in_systemd_run(self, options: &[String]) -> Self {
        let arguments = crate::systemd_run::systemd_run_arguments(self.inner.as_std(), self.limit);
        let unit = Self::new("systemd-run").args(options).args(arguments);
        Self { program: self.program, limit: self.limit, ..unit }
    }

    /// Starts the program, and connects its output to the standard input of `next`. Its exit status
    /// is ignored, so `next` must detect truncated input.
    pub fn spawn_and_pipe_into(mut self, mut next: Self) -> Result<Self, CommandError> {
        let start = |source| CommandError::Start { program: self.program.clone(), source };
        self.inner.stdout(Stdio::piped()).stderr(Stdio::null());
        debug!("{}: started", self.shell_line());
        let mut child = self.inner.spawn().map_err(start)?;
        let output = child.stdout.take().map(TryInto::<Stdio>::try_into);
        if let Some(output) = output {
            next.inner.stdin(output.map_err(start)?);
        }
        // Reap the child in the background. It exits when its reader closes the pipe.
        tokio::spawn(async move { child.wait().await });
        Ok(next)
    }

    /// Runs the program and returns its standard output. A non-zero exit status is an error.
    pub async fn output(self) -> Result<String, CommandError> {
        let (program, line) = (self.program.clone(), self.shell_line());
        let done = self.run_unchecked().await?;
        if done.status.success() {
            return Ok(done.stdout);
        }
        let stderr = last_lines(done.error_output(), 5);
        Err(CommandError::Status {
            program,
            status: done.status.to_string(),
            stderr,
            line: command_line_for_error(&line),
        })
    }

    /// Runs the program and returns its output whatever the exit status, for callers that need the
    /// output of a failed run.
    pub async fn run_unchecked(self) -> Result<CommandOutput, CommandError> {
        let mut command = self;
        let (started, limit, line) = (Instant::now(), command.limit, command.shell_line());
        if command.needs_network && !process_may_use_network() {
            command = command.wrap_in_systemd_run(&[unique_unit_name_option(FETCH_UNIT_PATTERN)]);
        }
        let timed_out = || CommandError::TimedOut {
            program: command.program.clone(),
            limit,
            line: command_line_for_error(&line),
        };
        let out =
            timeout(limit + COMMAND_KILL_GRACE, capture_size_limited_output(&mut command.inner))
                .await
                .map_err(|_elapsed| timed_out())?;
        if started.elapsed() >= limit && out.as_ref().is_ok_and(|out| !out.status.success()) {
            return Err(timed_out());
        }
        let out =
            out.map_err(|source| CommandError::Start { program: command.program.clone(), source })?;
        log_command_exit(&line, out.status, started);
        Ok(CommandOutput {
            status: out.status,
            stdout: String::from_utf8_lossy(&out.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&out.stderr).into_owned(),
        })
    }

    /// Runs the program to completion so that it survives if this process dies, for work that must
    /// not be interrupted. It gets its own process group, and writes directly to `log` instead of a
    /// pipe that could break.
    pub async fn run_detached(mut self, log: &File) -> Result<ExitStatus, CommandError> {
        let start = |source| CommandError::Start { program: self.program.clone(), source };
        let handles = || io::Result::Ok((log.try_clone()?, log.try_clone()?));
        let (out, err) = handles().map_err(start)?;
        self.inner.stdout(out).stderr(err).process_group(0).kill_on_drop(false);
        let (started, line) = (Instant::now(), self.shell_line());
        let child = if let Some(option) = self.log_option {
            // Unlike `try_clone`, `dup` does not set close-on-exec, so the child inherits the
            // descriptor.
            let inherited = rustix::io::dup(log).map_err(|error| start(error.into()))?;
            self.inner.arg(format!("{option}{}", inherited.as_raw_fd())).spawn()
        } else {
            self.inner.spawn()
        };
        child
            .map_err(start)?
            .wait()
            .await
            .inspect(|status| log_command_exit(&line, *status, started))
            .map_err(start)
    }

    fn shell_line(&self) -> String {
        command_line::to_shell_line(self.inner.as_std())
    }
}

/// Returns a `--unit=` option for `systemd-run` with a unique name that matches `pattern`.
fn unique_unit_name_option(pattern: &str) -> String {
    static UNITS_STARTED: AtomicU32 = AtomicU32::new(0);
    let number = UNITS_STARTED.fetch_add(1, Ordering::Relaxed);
    format!("--unit={}{}-{number}", pattern.trim_end_matches('*'), process::id())
}

/// Returns the path of the running executable, even if an upgrade has replaced the file since.
pub fn own_executable() -> io::Result<PathBuf> {
    let path = std::env::current_exe()?;
    let text = path.to_string_lossy();
    Ok(text.strip_suffix(" (deleted)").map_or_else(|| path.clone(), PathBuf::from))
}

/// Like tokio's `Command::output`, but fails and kills the program if it prints too much. Truncated
/// output could be mistaken for a complete result.
async fn capture_size_limited_output(
    command: &mut tokio::process::Command,
) -> io::Result<process::Output> {
    async fn read_size_limited_pipe(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        if let Some(pipe) = pipe
            && pipe.take(MAX_COMMAND_OUTPUT_BYTES + 1).read_to_end(&mut bytes).await? as u64
                > MAX_COMMAND_OUTPUT_BYTES
        {
            let limit = MAX_COMMAND_OUTPUT_BYTES >> 20;
            return Err(io::Error::other(format!("it printed more than {limit} MiB")));
        }
        Ok(bytes)
    }
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let (stdout, stderr) = tokio::try_join!(
        read_size_limited_pipe(child.stdout.take()),
        read_size_limited_pipe(child.stderr.take())
    )?;
    Ok(process::Output { status: child.wait().await?, stdout, stderr })
}

fn log_command_exit(line: &str, status: ExitStatus, started: Instant) {
    debug!(
        "{line}: {status} after {}",
        text::format_duration(started.elapsed(), DurationPrecision::Seconds)
    );
}

/// Returns the command line to quote in an error. Errors appear in `rebootctl explain` and the
/// login message, so a long command is logged to the journal instead.
fn command_line_for_error(line: &str) -> String {
    if line.len() <= 300 {
        return line.to_owned();
    }
    info!("this command failed: {line}");
    "see the journal".to_owned()
}

/// Returns whether this process can use the network, which `RestrictAddressFamilies=` in its unit
/// may forbid.
#[must_use]
pub fn process_may_use_network() -> bool {
    UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).is_ok()
}

/// The exit status and output of a finished program.
#[derive(Debug)]
pub struct CommandOutput {
    pub status: ExitStatus,
    pub stdout: String,
    pub stderr: String,
}

impl CommandOutput {
    /// Returns the program's standard error, or its standard output if standard error is empty.
    #[must_use]
    pub fn error_output(&self) -> &str {
        if self.stderr.trim().is_empty() { &self.stdout } else { &self.stderr }
    }
}

/// Returns the last `count` non-empty lines of `text`, joined with `; `.
#[must_use]
pub fn last_lines(text: &str, count: usize) -> String {
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|l| !l.is_empty()).collect();
    lines[lines.len().saturating_sub(count)..].join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn command_line_in_an_error_can_be_pasted_into_a_shell() {
        let fails =
            HostCommand::new("sh").args(["-c", "echo \"$@\"; false", "-", "it's  $HOME; `id`"]);
        let Err(CommandError::Status { line, stderr, .. }) = fails.output().await else {
            panic!("expected the command to fail");
        };
        let pasted = HostCommand::new("sh").args(["-c", &line]).run_unchecked().await.unwrap();
        assert_eq!([stderr.as_str(), pasted.stdout.trim()], ["it's  $HOME; `id`"; 2]);
    }

    #[tokio::test]
    async fn an_error_shows_no_password() {
        let fails = HostCommand::new("false").arg("Proxy=http://me:s@cret@localhost/a@b");
        let error = fails.output().await.unwrap_err().to_string();
        assert!(error.contains("Proxy=http://localhost/a@b") && !error.contains("cret"), "{error}");
    }

    #[tokio::test]
    async fn a_program_that_prints_too_much_is_an_error() {
        let flood =
            HostCommand::new("head").args(["-c", "200M", "/dev/zero"]).run_unchecked().await;
        let error = lockkeeper_core::error::format_error_chain(&flood.map(drop).unwrap_err());
        assert_eq!(error, "cannot run head: it printed more than 128 MiB");
    }

    #[tokio::test]
    async fn hanging_program_is_killed_and_named_in_the_error() {
        let hangs = HostCommand::new("sleep").arg("3600").with_timeout(Duration::from_millis(100));
        let error = hangs.run_unchecked().await.unwrap_err();
        assert!(matches!(error, CommandError::TimedOut { .. }), "{error}");
        assert!(error.to_string().starts_with("sleep did not finish within"), "{error}");
    }
}
