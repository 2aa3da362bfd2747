//! A fake systemd that supports one-shot transient services. It runs the program with the given
//! file descriptors, kills its process group on timeout, and reports the result until the unit is
//! stopped.

use std::{
    collections::BTreeMap,
    os::{
        fd::{AsFd, OwnedFd},
        unix::process::{CommandExt, ExitStatusExt},
    },
    process::{Command, Stdio},
    sync::{Arc, Mutex},
    time::Duration,
};

use zbus::{
    Connection, DBusError, ObjectPath, OwnedObjectPath, OwnedVariant, Variant,
    object_server::ObjectServer,
};

#[derive(Debug, DBusError)]
#[zbus(prefix = "org.freedesktop.systemd1")]
pub enum FakeSystemdError {
    #[zbus(error)]
    ZBus(zbus::Error),
    UnitExists(String),
    UnitNotLoaded(String),
}

/// The state and exit status of a fake unit.
#[derive(Clone, Debug)]
pub struct UnitState {
    active: &'static str,
    result: &'static str,
    code: i32,
    status: i32,
}

const INACTIVE: UnitState = UnitState { active: "inactive", result: "success", code: 0, status: 0 };
const RUNNING: UnitState = UnitState { active: "activating", ..INACTIVE };

pub type Units = Arc<Mutex<BTreeMap<String, UnitState>>>;

/// A fake of systemd's manager object.
#[derive(Default)]
pub struct FakeSystemd {
    pub units: Units,
    /// The units that were started, in order, each with the number of units running at that moment.
    pub started: Arc<Mutex<Vec<(String, usize)>>>,
}

impl FakeSystemd {
    pub async fn serve(self, bus: Connection) -> Connection {
        bus.object_server().at("/org/freedesktop/systemd1", self).await.unwrap();
        bus.request_name("org.freedesktop.systemd1").await.unwrap();
        bus
    }
}

fn unit_object_path(name: &str) -> OwnedObjectPath {
    let name = name.bytes().map(|byte| format!("_{byte:02x}")).collect::<Vec<_>>().concat();
    ObjectPath::try_from(format!("/org/freedesktop/systemd1/unit/{name}")).unwrap().into()
}

type UnitListEntry =
    (String, String, String, String, String, String, OwnedObjectPath, u32, String, OwnedObjectPath);
type AuxiliaryUnits = Vec<(String, Vec<(String, OwnedVariant)>)>;

#[zbus::interface(name = "org.freedesktop.systemd1.Manager")]
impl FakeSystemd {
    #[allow(clippy::unused_self, reason = "D-Bus interface methods must take self")]
    fn list_units_by_patterns(
        &self,
        states: Vec<String>,
        patterns: Vec<String>,
    ) -> Vec<UnitListEntry> {
        drop((states, patterns));
        Vec::new()
    }

    async fn load_unit(
        &self,
        name: String,
        #[zbus(object_server)] server: &ObjectServer,
    ) -> Result<OwnedObjectPath, FakeSystemdError> {
        let path = unit_object_path(&name);
        let unit = || (name.clone(), self.units.clone());
        server.at(&path, Unit(unit().0, unit().1)).await?;
        server.at(&path, Service(unit().0, unit().1)).await?;
        Ok(path)
    }

    fn start_transient_unit(
        &self,
        name: String,
        mode: &str,
        properties: Vec<(String, OwnedVariant)>,
        auxiliary: AuxiliaryUnits,
    ) -> Result<OwnedObjectPath, FakeSystemdError> {
        drop(auxiliary);
        assert_eq!(mode, "fail");
        let mut units = self.units.lock().unwrap();
        if units.contains_key(&name) {
            return Err(FakeSystemdError::UnitExists(format!("Unit {name} was already loaded")));
        }
        units.insert(name.clone(), RUNNING);
        let running = units.values().filter(|unit| unit.active == "activating").count();
        self.started.lock().unwrap().push((name.clone(), running));
        let units = self.units.clone();
        let spec = ServiceSpec::from_properties(properties);
        std::thread::spawn(move || {
            let end = spec.run();
            units.lock().unwrap().insert(name, end);
        });
        Ok(unit_object_path("job"))
    }

    fn stop_unit(&self, name: &str, mode: &str) -> OwnedObjectPath {
        assert_eq!(mode, "replace");
        self.units.lock().unwrap().remove(name);
        unit_object_path("job")
    }

    #[allow(clippy::unused_self, reason = "D-Bus interface methods must take self")]
    fn reset_failed_unit(&self, name: &str) -> Result<(), FakeSystemdError> {
        Err(FakeSystemdError::UnitNotLoaded(format!("Unit {name} not loaded.")))
    }
}

/// Unescapes a command argument as systemd does: `$$` becomes `$`. Panics on a single `$`, which
/// systemd would expand as a variable.
fn unescape_dollars(word: &str) -> String {
    let plain = word.split("$$").inspect(|part| assert!(!part.contains('$'), "{word}"));
    plain.collect::<Vec<_>>().join("$")
}

/// The command, environment, timeout and standard streams of a transient service.
#[derive(Default)]
struct ServiceSpec {
    argv: Vec<String>,
    environment: Vec<String>,
    timeout: Duration,
    stdin: Option<OwnedFd>,
    stdout: Option<OwnedFd>,
    stderr: Option<OwnedFd>,
}

impl ServiceSpec {
    fn from_properties(properties: Vec<(String, OwnedVariant)>) -> Self {
        let mut spec = Self::default();
        for (name, value) in properties {
            let fd = |value: OwnedVariant| match &*value {
                Variant::Fd(fd) => Some(fd.as_fd().try_clone_to_owned().unwrap()),
                other => panic!("{name} is {other:?}"),
            };
            match &*name {
                "ExecStart" => {
                    let all = Vec::<(String, Vec<String>, bool)>::try_from(value).unwrap();
                    let [(program, argv, _)] = &all[..] else {
                        panic!("expected exactly one ExecStart command")
                    };
                    assert_eq!(*program, argv[0]);
                    spec.argv = argv.iter().map(|word| unescape_dollars(word)).collect();
                }
                "Environment" => spec.environment = value.try_into().unwrap(),
                "TimeoutStartUSec" => {
                    spec.timeout = Duration::from_micros(value.try_into().unwrap());
                }
                "StandardInputFileDescriptor" => spec.stdin = fd(value),
                "StandardOutputFileDescriptor" => spec.stdout = fd(value),
                "StandardErrorFileDescriptor" => spec.stderr = fd(value),
                _ => {}
            }
        }
        spec
    }

    fn run(self) -> UnitState {
        let stdio = |fd: Option<OwnedFd>| fd.map_or_else(Stdio::null, Stdio::from);
        let mut command = Command::new(&self.argv[0]);
        command.args(&self.argv[1..]).env_clear().process_group(0);
        command.envs(self.environment.iter().map(|pair| pair.split_once('=').unwrap()));
        command.stdin(stdio(self.stdin)).stdout(stdio(self.stdout)).stderr(stdio(self.stderr));
        let Ok(mut child) = command.spawn() else {
            return UnitState { active: "failed", result: "exit-code", code: 1, status: 203 };
        };
        drop(command);
        let deadline = std::time::Instant::now() + self.timeout;
        let mut timed_out = false;
        let status = loop {
            if let Some(status) = child.try_wait().unwrap() {
                break status;
            }
            if std::time::Instant::now() >= deadline {
                timed_out = true;
                let group = rustix::process::Pid::from_child(&child);
                let _ = rustix::process::kill_process_group(group, rustix::process::Signal::KILL);
            }
            std::thread::sleep(Duration::from_millis(5));
        };
        match (timed_out, status.code(), status.signal()) {
            (true, _, signal) => UnitState {
                active: "failed",
                result: "timeout",
                code: 2,
                status: signal.unwrap_or(0),
            },
            (_, Some(0), _) => UnitState { active: "active", code: 1, ..INACTIVE },
            (_, Some(status), _) => {
                UnitState { active: "failed", result: "exit-code", code: 1, status }
            }
            (_, None, signal) => UnitState {
                active: "failed",
                result: "signal",
                code: 2,
                status: signal.unwrap_or(0),
            },
        }
    }
}

fn unit_state(name: &str, units: &Units) -> UnitState {
    units.lock().unwrap().get(name).cloned().unwrap_or(INACTIVE)
}

struct Unit(String, Units);

#[zbus::interface(name = "org.freedesktop.systemd1.Unit")]
impl Unit {
    #[zbus(property)]
    fn job(&self) -> (u32, OwnedObjectPath) {
        let running = unit_state(&self.0, &self.1).active == "activating";
        (u32::from(running), unit_object_path("job"))
    }

    #[zbus(property)]
    fn active_state(&self) -> String {
        unit_state(&self.0, &self.1).active.to_owned()
    }
}

struct Service(String, Units);

#[zbus::interface(name = "org.freedesktop.systemd1.Service")]
impl Service {
    #[zbus(property)]
    fn result(&self) -> String {
        unit_state(&self.0, &self.1).result.to_owned()
    }

    #[zbus(property)]
    fn exec_main_code(&self) -> i32 {
        unit_state(&self.0, &self.1).code
    }

    #[zbus(property)]
    fn exec_main_status(&self) -> i32 {
        unit_state(&self.0, &self.1).status
    }
}
