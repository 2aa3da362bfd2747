//! Running other programs: fixed environment, no stdin, captured output, one error type.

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

use tokio::{
    io::{AsyncRead, AsyncReadExt as _},
    time::{Instant, timeout},
};
use tracing::{debug, info};

use super::command_line;

/// A program that could not be run, or that said no.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// It could not be started.
    #[error("cannot run {program}")]
    Start {
        /// Which.
        program: String,
        /// Why.
        source: std::io::Error,
    },
    /// It did not come to its end, and was stopped.
    #[error("{program} had not ended after {} minutes, and was stopped (command: {line})", .limit.as_secs() / 60)]
    Late {
        /// Which.
        program: String,
        /// How long it was waited for.
        limit: Duration,
        /// The whole command, for a shell.
        line: String,
    },
    /// It ended with a bad status.
    #[error("{program} ended with {status}: {stderr} (command: {line})")]
    Status {
        /// Which.
        program: String,
        /// `exit status: 100`, `signal: 9 (SIGKILL)`.
        status: String,
        /// The last lines of its standard error, or of its output when that is empty.
        stderr: String,
        /// The whole command, for a shell.
        line: String,
    },
}

/// A program to run: absolute environment, standard input closed, output captured.
#[derive(Debug)]
pub struct Command {
    program: String,
    inner: tokio::process::Command,
    online: bool,
    log_option: Option<&'static str>,
    limit: Duration,
}

/// Matches the units in which [`Command::online`] runs programs.
pub const FETCH_UNITS: &str = "lockkeeper-fetch-*";

/// Matches the units of [`Command::in_save_unit`].
pub const SAVE_UNITS: &str = "lockkeeper-save-*";

/// No program takes longer, unless it is said to.
const LIMIT: Duration = Duration::from_secs(3600);
/// What fetches packages or writes a whole system may take long on a slow line or disk.
const LONG: Duration = Duration::from_secs(24 * 3600);
/// Limit for each of standard output and standard error. All records of a whole archive take 50 MB.
const MAX_OUTPUT_BYTES: u64 = 128 << 20;
/// systemd ends a unit first.
const LEEWAY: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 60 });

impl Command {
    /// `program` is looked up in the fixed system path only.
    #[must_use]
    #[allow(clippy::disallowed_methods)] // this is the adapter
    pub fn new(program: &str) -> Self {
        let mut inner = tokio::process::Command::new(program);
        inner
            .env_clear()
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
            .env("LC_ALL", "C.UTF-8")
            .env("HOME", "/root")
            .stdin(Stdio::null())
            .kill_on_drop(true);
        Self { program: program.to_owned(), inner, online: false, log_option: None, limit: LIMIT }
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

    /// Runs in another directory.
    #[must_use]
    pub fn current_dir(mut self, dir: &Path) -> Self {
        self.inner.current_dir(dir);
        self
    }

    /// It needs the network. Where this process has none, [`Self::finish`] and [`Self::output`] have systemd
    /// run it, fenced in by what drop-ins say of `lockkeeper-fetch-.service` (systemd.unit(5)).
    #[must_use]
    pub fn online(self) -> Self {
        Self { online: true, limit: LONG, ..self }
    }

    /// It is stopped when it has not ended after so long.
    #[must_use]
    pub fn within(self, limit: Duration) -> Self {
        Self { limit, ..self }
    }

    /// [`Self::run_apart`] gives it one more descriptor of the log, and appends its number to `option`.
    #[must_use]
    pub fn with_log_descriptor(self, option: &'static str) -> Self {
        Self { log_option: Some(option), ..self }
    }

    /// In a transient unit of its own: what fences this process in does not hold for it.
    #[must_use]
    pub fn outside(self) -> Self {
        self.within(LONG).by_systemd(&[])
    }

    /// In a transient unit with the sandbox that the drop-in for `lockkeeper-save-.service` describes.
    #[must_use]
    pub fn in_save_unit(self) -> Self {
        self.within(LONG).by_systemd(&[unit_option(SAVE_UNITS)])
    }

    fn by_systemd(self, options: &[String]) -> Self {
        let arguments = crate::systemd_run::arguments(self.inner.as_std(), self.limit);
        let unit = Self::new("systemd-run").args(options).args(arguments);
        Self { program: self.program, limit: self.limit, ..unit }
    }

    /// Starts it, and lets `next` read what it prints. How it ends is not seen: `next` is the one to
    /// notice that something is missing.
    pub fn pipe(mut self, mut next: Self) -> Result<Self, CommandError> {
        let start = |source| CommandError::Start { program: self.program.clone(), source };
        self.inner.stdout(Stdio::piped()).stderr(Stdio::null());
        debug!("{}: started", self.line());
        let mut child = self.inner.spawn().map_err(start)?;
        let output = child.stdout.take().map(TryInto::<Stdio>::try_into);
        if let Some(output) = output {
            next.inner.stdin(output.map_err(start)?);
        }
        // When its reader is gone, so is it.
        tokio::spawn(async move { child.wait().await });
        Ok(next)
    }

    /// Runs it to its end and returns what it printed.
    pub async fn output(self) -> Result<String, CommandError> {
        let (program, line) = (self.program.clone(), self.line());
        let done = self.finish().await?;
        if done.status.success() {
            return Ok(done.stdout);
        }
        let stderr = last_lines(done.said(), 5);
        Err(CommandError::Status {
            program,
            status: done.status.to_string(),
            stderr,
            line: for_error(&line),
        })
    }

    /// Runs it to its end, whatever its status: for programs whose words matter when they say no.
    pub async fn finish(self) -> Result<Finished, CommandError> {
        let mut ready = self;
        let (begun, limit, line) = (Instant::now(), ready.limit, ready.line());
        if ready.online && !has_network() {
            ready = ready.by_systemd(&[unit_option(FETCH_UNITS)]);
        }
        let late =
            || CommandError::Late { program: ready.program.clone(), limit, line: for_error(&line) };
        let out =
            timeout(limit + LEEWAY, capture(&mut ready.inner)).await.map_err(|_late| late())?;
        if begun.elapsed() >= limit && out.as_ref().is_ok_and(|out| !out.status.success()) {
            return Err(late());
        }
        let out =
            out.map_err(|source| CommandError::Start { program: ready.program.clone(), source })?;
        log_end(&line, out.status, begun);
        Ok(Finished {
            status: out.status,
            stdout: String::from_utf8_lossy(&out.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&out.stderr).into_owned(),
        })
    }

    /// Runs it to its end on its own: output into `log` (no pipe to us that could break), in its own
    /// process group, and not killed with us. For work that must not be cut off half-way.
    pub async fn run_apart(mut self, log: &File) -> Result<ExitStatus, CommandError> {
        let start = |source| CommandError::Start { program: self.program.clone(), source };
        let handles = || io::Result::Ok((log.try_clone()?, log.try_clone()?));
        let (out, err) = handles().map_err(start)?;
        self.inner.stdout(out).stderr(err).process_group(0).kill_on_drop(false);
        let (begun, line) = (Instant::now(), self.line());
        let child = if let Some(option) = self.log_option {
            // Unlike a clone, a duplicate stays open in the child.
            let inherited = rustix::io::dup(log).map_err(|error| start(error.into()))?;
            self.inner.arg(format!("{option}{}", inherited.as_raw_fd())).spawn()
        } else {
            self.inner.spawn()
        };
        child
            .map_err(start)?
            .wait()
            .await
            .inspect(|status| log_end(&line, *status, begun))
            .map_err(start)
    }

    fn line(&self) -> String {
        command_line::of(self.inner.as_std())
    }
}

/// The option of `systemd-run` for a new unit whose name matches `pattern`.
fn unit_option(pattern: &str) -> String {
    static STARTED: AtomicU32 = AtomicU32::new(0);
    let number = STARTED.fetch_add(1, Ordering::Relaxed);
    format!("--unit={}{}-{number}", pattern.trim_end_matches('*'), process::id())
}

/// The path this program was started from, also when an upgrade has replaced the file since.
pub fn own_program() -> io::Result<PathBuf> {
    let path = std::env::current_exe()?;
    let text = path.to_string_lossy();
    Ok(text.strip_suffix(" (deleted)").map_or_else(|| path.clone(), PathBuf::from))
}

/// Like `Command::output`, but fails and kills the program if it prints too much. Truncated output could be
/// mistaken for a complete result.
async fn capture(command: &mut tokio::process::Command) -> io::Result<process::Output> {
    async fn read(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        if let Some(pipe) = pipe
            && pipe.take(MAX_OUTPUT_BYTES + 1).read_to_end(&mut bytes).await? as u64
                > MAX_OUTPUT_BYTES
        {
            let limit = MAX_OUTPUT_BYTES >> 20;
            return Err(io::Error::other(format!("it printed more than {limit} MiB")));
        }
        Ok(bytes)
    }
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let (stdout, stderr) = tokio::try_join!(read(child.stdout.take()), read(child.stderr.take()))?;
    Ok(process::Output { status: child.wait().await?, stdout, stderr })
}

fn log_end(line: &str, status: ExitStatus, begun: Instant) {
    debug!("{line}: {status} after {:.3?}", begun.elapsed());
}

/// Errors end up in `explain` and in the login message, so a long command goes to the journal instead.
fn for_error(line: &str) -> String {
    if line.len() <= 300 {
        return line.to_owned();
    }
    info!("this command failed: {line}");
    "see the journal".to_owned()
}

/// Whether this process may speak over a network: `RestrictAddressFamilies=` of its unit may say no.
#[must_use]
pub fn has_network() -> bool {
    UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).is_ok()
}

/// How a program ended.
#[derive(Debug)]
pub struct Finished {
    /// Its exit status.
    pub status: ExitStatus,
    /// Its output.
    pub stdout: String,
    /// Its standard error.
    pub stderr: String,
}

impl Finished {
    /// Its standard error, or its output when that is empty.
    #[must_use]
    pub fn said(&self) -> &str {
        if self.stderr.trim().is_empty() { &self.stdout } else { &self.stderr }
    }
}

/// The last `count` non-empty lines, joined with `; `.
#[must_use]
pub fn last_lines(text: &str, count: usize) -> String {
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|l| !l.is_empty()).collect();
    lines[lines.len().saturating_sub(count)..].join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_error_has_a_command_that_a_shell_runs_the_same_way() {
        let fails = Command::new("sh").args(["-c", "echo \"$@\"; false", "-", "it's  $HOME; `id`"]);
        let Err(CommandError::Status { line, stderr, .. }) = fails.output().await else {
            panic!("it did not fail");
        };
        let pasted = Command::new("sh").args(["-c", &line]).finish().await.unwrap();
        assert_eq!([stderr.as_str(), pasted.stdout.trim()], ["it's  $HOME; `id`"; 2]);
    }

    #[tokio::test]
    async fn an_error_shows_no_password() {
        let fails = Command::new("false").arg("Proxy=http://me:s@cret@localhost/a@b");
        let error = fails.output().await.unwrap_err().to_string();
        assert!(error.contains("Proxy=http://localhost/a@b") && !error.contains("cret"), "{error}");
    }

    #[tokio::test]
    async fn a_program_that_prints_too_much_is_an_error() {
        let flood = Command::new("head").args(["-c", "200M", "/dev/zero"]).finish().await;
        let error = lockkeeper_core::error::chain(&flood.map(drop).unwrap_err());
        assert_eq!(error, "cannot run head: it printed more than 128 MiB");
    }

    #[tokio::test]
    async fn what_hangs_is_stopped_and_named() {
        let hangs = Command::new("sleep").arg("3600").within(Duration::from_millis(100));
        let error = hangs.finish().await.unwrap_err();
        assert!(matches!(error, CommandError::Late { .. }), "{error}");
        assert!(error.to_string().starts_with("sleep had not ended after"), "{error}");
    }
}
