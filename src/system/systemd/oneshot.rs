//! Runs a program to completion in a transient unit. The program is not confined by the caller's
//! sandbox, and none of its child processes outlive it.

use std::{
    fs::File,
    io::{self, PipeWriter, Seek as _, Write as _},
    os::fd::OwnedFd,
    time::Duration,
};

use lockkeeper_api::error::is_dbus_error_named;
use rustix::fs::{MemfdFlags, memfd_create};
use tokio::time::{Instant, sleep};
use zbus::{Connection, Fd, OwnedObjectPath, Variant};

use super::{
    proxies::{ManagerProxy, PropertiesProxy},
    transient::{self, TransientUnitError},
};

/// The time between SIGTERM and SIGKILL when the unit is stopped.
const ONESHOT_STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Extra time after the unit's timeout for systemd to stop the unit and report the result.
const ONESHOT_TIMEOUT_GRACE: Duration = Duration::from_secs(30);
/// The syslog(3) priority for warnings.
const SYSLOG_WARNING_PRIORITY: i32 = 4;
/// The interval between polls of the unit starts at this value, and doubles up to the maximum.
const INITIAL_UNIT_POLL_INTERVAL: Duration = Duration::from_millis(10);
const MAX_UNIT_POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) type UnitProperties = Vec<(&'static str, Variant<'static>)>;

/// A program to run in a transient one-shot unit.
#[derive(Debug)]
pub struct OneshotSpec<'a> {
    /// The unit name. Only one unit with a given name can exist at a time.
    pub name: &'a str,
    /// The unit's `Description=`.
    pub description: &'a str,
    /// The program's absolute path, followed by its arguments.
    pub argv: &'a [&'a str],
    /// Environment variables, as `NAME=value`.
    pub environment: &'a [&'a str],
    /// All of the unit's processes are killed after this long.
    pub limit: Duration,
    /// The user id to run as, or `None` for root. With a user id, the program also runs in a
    /// sandbox, and its standard error goes to the journal.
    pub user: Option<u32>,
}

/// How a one-shot unit ended, as reported by systemd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OneshotExit {
    /// The unit's `Result` property: `success`, `exit-code`, `signal`, `timeout`, …
    pub result: String,
    /// The exit status of the main process.
    pub status: i32,
    /// The signal that killed the main process, if any.
    pub signal: Option<i32>,
}

/// A program could not be run in a unit, or its result could not be read.
#[derive(Debug, thiserror::Error)]
pub enum OneshotError {
    /// systemd or the bus returned an error.
    #[error(transparent)]
    Systemd(#[from] TransientUnitError),
    /// The pipe for the program's output, or the memory file for its input, could not be created.
    #[error("cannot set up the input and output of {unit}")]
    Io { unit: String, source: io::Error },
    /// An earlier run of the unit did not end in time, or systemd did not report the end of this
    /// run.
    #[error("{unit} has not ended in time")]
    Stuck { unit: String },
}

impl OneshotError {
    /// Returns a closure that wraps an I/O error together with the unit's name.
    pub fn wrap_io_error(unit: &str) -> impl FnOnce(io::Error) -> Self + '_ {
        move |source| Self::Io { unit: unit.to_owned(), source }
    }
}

/// Runs the program with `input` as its standard input and `output` as its standard output.
///
/// If a unit with the same name is still running because its caller died, waits for that unit
/// first. A unit that has ended is removed. Callers must not run the same unit name concurrently.
pub async fn run_oneshot_unit(
    bus: &Connection,
    oneshot: &OneshotSpec<'_>,
    input: &[u8],
    output: PipeWriter,
) -> std::result::Result<OneshotExit, OneshotError> {
    let input = create_stdin(input).map_err(OneshotError::wrap_io_error(oneshot.name))?;
    run_oneshot_with_stdin_fd(bus, oneshot, input, output, Vec::new()).await
}

/// Like [`run_oneshot_unit`], but takes an open file descriptor as the standard input, and `more`
/// properties, which overrule the usual ones.
pub(crate) async fn run_oneshot_with_stdin_fd(
    bus: &Connection,
    oneshot: &OneshotSpec<'_>,
    input: Option<OwnedFd>,
    output: PipeWriter,
    more: UnitProperties,
) -> std::result::Result<OneshotExit, OneshotError> {
    let unit = OneshotUnitHandle::new(bus, oneshot.name).await?;
    let mut properties = oneshot_unit_properties(oneshot, input, OwnedFd::from(output));
    properties.extend(more);
    let mut poller = UnitPoller::with_timeout(oneshot.limit + ONESHOT_TIMEOUT_GRACE);
    loop {
        match unit.manager.start_transient_unit(oneshot.name, "fail", &properties, &[]).await {
            Ok(_) => break,
            Err(error) if is_dbus_error_named(&error, "UnitExists") => {
                unit.remove_if_ended().await?;
            }
            Err(source) => return Err(unit.wrap_dbus_error("run")(source)),
        }
        poller.wait_for_next_poll(&unit).await?;
    }
    // Close our copies of the pipe's write end, or the reader would never see end of file.
    drop(properties);
    let mut poller = UnitPoller::with_timeout(oneshot.limit + ONESHOT_TIMEOUT_GRACE);
    let result = loop {
        if let Some(result) = unit.exit_if_ended().await? {
            break result;
        }
        poller.wait_for_next_poll(&unit).await?;
    };
    unit.remove().await;
    Ok(result)
}

/// Returns a descriptor from which `input` can be read even if this process exits, or `None` for empty
/// input. It is a pipe if the input fits into one: systemd 254 never starts a unit whose standard input
/// is a file without a name.
pub(crate) fn create_stdin(input: &[u8]) -> io::Result<Option<OwnedFd>> {
    if input.is_empty() {
        return Ok(None);
    }
    let (reader, mut writer) = io::pipe()?;
    if rustix::pipe::fcntl_setpipe_size(&writer, input.len()).is_ok() {
        writer.write_all(input)?;
        return Ok(Some(reader.into()));
    }
    let mut file = File::from(memfd_create("lockkeeper-input", MemfdFlags::CLOEXEC)?);
    file.write_all(input)?;
    file.rewind()?;
    Ok(Some(file.into()))
}

fn oneshot_unit_properties<'a>(
    oneshot: &OneshotSpec<'a>,
    input: Option<OwnedFd>,
    output: OwnedFd,
) -> Vec<(&'static str, Variant<'a>)> {
    let usec = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    let (program, arguments) = oneshot.argv.split_first().unwrap_or((&"", &[]));
    let mut properties = vec![
        ("Description", oneshot.description.into()),
        ("Type", "oneshot".into()),
        // Keep the unit loaded after it exits, so that its result can be read.
        ("RemainAfterExit", true.into()),
        ("ExecStart", transient::exec_start_property(program, arguments)),
        ("Environment", oneshot.environment.to_vec().into()),
        ("TimeoutStartUSec", usec(oneshot.limit).into()),
        ("TimeoutStopUSec", usec(ONESHOT_STOP_TIMEOUT).into()),
        // Suppress systemd's routine start and finish messages. The caller logs the outcome.
        ("LogLevelMax", SYSLOG_WARNING_PRIORITY.into()),
    ];
    if let Some(input) = input {
        properties.push(("StandardInputFileDescriptor", Fd::from(input).into()));
    }
    if let Some(user) = oneshot.user {
        properties.extend(sandbox_properties(user));
    } else if let Ok(copy) = output.try_clone() {
        properties.push(("StandardErrorFileDescriptor", Fd::from(copy).into()));
    }
    properties.push(("StandardOutputFileDescriptor", Fd::from(output).into()));
    properties
}

/// Returns the unit properties that run a process as `user` in a read-only sandbox with resource
/// limits.
fn sandbox_properties(user: u32) -> [(&'static str, Variant<'static>); 10] {
    [
        ("User", user.to_string().into()),
        // If both streams had the same type, systemd would send standard error to the standard
        // output's descriptor.
        ("StandardOutput", "null".into()),
        ("StandardError", "journal".into()),
        ("NoNewPrivileges", true.into()),
        ("CapabilityBoundingSet", 0_u64.into()),
        ("ProtectSystem", "strict".into()),
        ("ProtectHome", "read-only".into()),
        ("PrivateDevices", true.into()),
        ("MemoryMax", (256_u64 << 20).into()),
        ("TasksMax", 64_u64.into()),
    ]
}

/// A handle for polling and removing a transient unit.
struct OneshotUnitHandle<'a> {
    name: &'a str,
    bus: &'a Connection,
    manager: ManagerProxy<'a>,
}

impl<'a> OneshotUnitHandle<'a> {
    async fn new(bus: &'a Connection, name: &'a str) -> std::result::Result<Self, OneshotError> {
        Ok(Self { name, bus, manager: transient::systemd_manager_proxy(bus, "run", name).await? })
    }

    fn wrap_dbus_error(
        &self,
        action: &'static str,
    ) -> impl FnOnce(zbus::Error) -> OneshotError + use<'a> {
        let unit = self.name;
        move |source| transient::transient_unit_error(action, unit, source).into()
    }

    async fn properties_proxy(&self) -> std::result::Result<PropertiesProxy<'a>, OneshotError> {
        // `LoadUnit` returns an object path even if the unit does not exist.
        let path: OwnedObjectPath =
            self.manager.load_unit(self.name).await.map_err(self.wrap_dbus_error("show"))?;
        let proxy = PropertiesProxy::builder(self.bus).path(path).build().await;
        proxy.map_err(self.wrap_dbus_error("show"))
    }

    /// Returns the unit's state (`active`, `failed` or `inactive`) once it has finished, or `None`
    /// while it is running or queued.
    async fn final_state(
        &self,
        proxy: &PropertiesProxy<'_>,
    ) -> std::result::Result<Option<String>, OneshotError> {
        let get = async |property| proxy.get("org.freedesktop.systemd1.Unit", property).await;
        let read = async {
            // Read the job before the state: the job exists until the unit has reached its final
            // state.
            let (job, _): (u32, OwnedObjectPath) = get("Job").await?.try_into()?;
            let state: String = get("ActiveState").await?.try_into()?;
            zbus::Result::Ok((job == 0).then_some(state))
        };
        let idle_state = read.await.map_err(self.wrap_dbus_error("show"))?;
        Ok(idle_state.filter(|state| matches!(&**state, "active" | "failed" | "inactive")))
    }

    /// Returns how the unit ended, or `None` while it is running.
    async fn exit_if_ended(&self) -> std::result::Result<Option<OneshotExit>, OneshotError> {
        let proxy = self.properties_proxy().await?;
        let Some(state) = self.final_state(&proxy).await? else { return Ok(None) };
        if state == "inactive" {
            // The unit was stopped and unloaded, so its result can no longer be read.
            let result = "stopped".to_owned();
            return Ok(Some(OneshotExit { result, status: 0, signal: None }));
        }
        let get = async |property| proxy.get("org.freedesktop.systemd1.Service", property).await;
        let read = async {
            let result: String = get("Result").await?.try_into()?;
            let code: i32 = get("ExecMainCode").await?.try_into()?;
            let status: i32 = get("ExecMainStatus").await?.try_into()?;
            zbus::Result::Ok((result, code, status))
        };
        let (result, code, status) = read.await.map_err(self.wrap_dbus_error("show"))?;
        // waitid(2): 1 is CLD_EXITED, 2 CLD_KILLED, 3 CLD_DUMPED.
        let signal = matches!(code, 2 | 3).then_some(status);
        Ok(Some(OneshotExit { result, status, signal }))
    }

    /// Removes the unit of an earlier run, unless it is still running.
    async fn remove_if_ended(&self) -> std::result::Result<(), OneshotError> {
        if self.final_state(&self.properties_proxy().await?).await?.is_some() {
            self.remove().await;
        }
        Ok(())
    }

    /// Stops the unit's remaining processes, and makes systemd unload it. Errors are ignored,
    /// because systemd returns one when there is nothing to do.
    async fn remove(&self) {
        let _ = self.manager.stop_unit(self.name, "replace").await;
        let _ = self.manager.reset_failed_unit(self.name).await;
    }
}

/// Paces the polling of a unit with exponential back-off, until a deadline.
struct UnitPoller {
    deadline: Instant,
    interval: Duration,
}

impl UnitPoller {
    fn with_timeout(limit: Duration) -> Self {
        Self { deadline: Instant::now() + limit, interval: INITIAL_UNIT_POLL_INTERVAL }
    }

    async fn wait_for_next_poll(
        &mut self,
        unit: &OneshotUnitHandle<'_>,
    ) -> std::result::Result<(), OneshotError> {
        if Instant::now() >= self.deadline {
            unit.remove().await;
            return Err(OneshotError::Stuck { unit: unit.name.to_owned() });
        }
        sleep(self.interval).await;
        self.interval = (self.interval * 2).min(MAX_UNIT_POLL_INTERVAL);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    fn sample_property_signatures(user: Option<u32>, input: &[u8]) -> Vec<(&'static str, String)> {
        let oneshot = OneshotSpec {
            name: "x.service",
            description: "x",
            argv: &["/bin/x", "a"],
            environment: &["A=b"],
            limit: Duration::from_secs(1),
            user,
        };
        let (_reader, writer) = io::pipe().unwrap();
        let input = create_stdin(input).unwrap();
        transient::property_dbus_signatures(oneshot_unit_properties(&oneshot, input, writer.into()))
    }

    #[test]
    fn every_property_has_the_type_systemd_expects() {
        let found = sample_property_signatures(None, b"text");
        let expected = [
            ("Description", "s"),
            ("Type", "s"),
            ("RemainAfterExit", "b"),
            ("ExecStart", "a(sasb)"),
            ("Environment", "as"),
            ("TimeoutStartUSec", "t"),
            ("TimeoutStopUSec", "t"),
            ("LogLevelMax", "i"),
            ("StandardInputFileDescriptor", "h"),
            ("StandardErrorFileDescriptor", "h"),
            ("StandardOutputFileDescriptor", "h"),
        ];
        assert_eq!(found, expected.map(|(name, sig)| (name, sig.to_owned())));
    }

    #[test]
    fn user_process_is_sandboxed_and_keeps_stderr_out_of_its_output() {
        let found = sample_property_signatures(Some(1000), b"");
        let has = |name: &str, kind: &str| found.iter().any(|(n, k)| *n == name && k == kind);
        for (name, kind) in [
            ("User", "s"),
            ("StandardOutput", "s"),
            ("StandardError", "s"),
            ("NoNewPrivileges", "b"),
            ("CapabilityBoundingSet", "t"),
            ("ProtectSystem", "s"),
            ("ProtectHome", "s"),
            ("PrivateDevices", "b"),
            ("MemoryMax", "t"),
            ("TasksMax", "t"),
            ("StandardOutputFileDescriptor", "h"),
        ] {
            assert!(has(name, kind), "{name}: {found:?}");
        }
        assert!(!has("StandardErrorFileDescriptor", "h"));
    }

    #[test]
    fn input_of_any_size_can_be_read() {
        for input in ["text".to_owned(), "x".repeat(100_000), "x".repeat(5_000_000)] {
            let mut file = File::from(create_stdin(input.as_bytes()).unwrap().unwrap());
            assert!(input.len() > 1 << 20 || !file.metadata().unwrap().is_file());
            let mut text = String::new();
            file.read_to_string(&mut text).unwrap();
            assert_eq!(text.len(), input.len());
        }
        assert!(create_stdin(b"").unwrap().is_none());
    }
}
