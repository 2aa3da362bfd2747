//! Fakes of systemd, logind, machined and `NetworkManager` for a test's private bus. They implement
//! only the calls that lockkeeper makes.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use zbus::{Connection, DBusError, ObjectPath, OwnedObjectPath, fdo, object_server::SignalEmitter};

/// D-Bus errors with the names that systemd uses.
#[derive(Debug, DBusError)]
#[zbus(prefix = "org.freedesktop.systemd1")]
pub enum SystemdError {
    #[zbus(error)]
    ZBus(zbus::Error),
    NoSuchUnit(String),
    AlreadySubscribed(String),
}

/// A fake systemd manager. A unit's name determines the result of starting it: `good.service`
/// succeeds, `bad.service` fails, and `slow.service` never finishes.
#[derive(Default)]
pub struct FakeSystemd {
    subscribed: bool,
    jobs: u32,
    /// The unit names passed to `ResetFailedUnit`.
    pub reset: Arc<Mutex<Vec<String>>>,
    /// The value of `SoftRebootsCount`. `None` simulates a systemd without that property.
    pub soft_reboots: Option<u32>,
}

impl FakeSystemd {
    /// Serves the fake on `bus` until the returned connection is dropped.
    pub async fn serve(self, bus: Connection) -> Connection {
        bus.object_server().at("/org/freedesktop/systemd1", self).await.unwrap();
        bus.request_name("org.freedesktop.systemd1").await.unwrap();
        bus
    }
}

fn job_path(id: u32) -> OwnedObjectPath {
    ObjectPath::try_from(format!("/org/freedesktop/systemd1/job/{id}")).unwrap().into()
}

#[zbus::interface(name = "org.freedesktop.systemd1.Manager")]
impl FakeSystemd {
    fn subscribe(&mut self) -> Result<(), SystemdError> {
        if std::mem::replace(&mut self.subscribed, true) {
            return Err(SystemdError::AlreadySubscribed("again".to_owned()));
        }
        Ok(())
    }

    #[allow(clippy::unused_self, reason = "D-Bus interface methods must take self")]
    fn load_unit(&self, name: &str) -> Result<OwnedObjectPath, SystemdError> {
        Err(SystemdError::NoSuchUnit(format!("Unit name {name} is not valid.")))
    }

    fn reset_failed_unit(&mut self, name: &str) -> Result<(), SystemdError> {
        self.reset.lock().unwrap().push(name.to_owned());
        Err(SystemdError::NoSuchUnit(format!("Unit {name} not loaded.")))
    }

    /// Simulates a busy systemd: emits `JobRemoved` for many other jobs and for this one before
    /// replying.
    async fn start_unit(
        &mut self,
        name: &str,
        mode: &str,
        #[zbus(signal_emitter)] emitter: SignalEmitter<'_>,
    ) -> Result<OwnedObjectPath, SystemdError> {
        assert_eq!(mode, "replace");
        let result = match name {
            "good.service" => "done",
            "bad.service" => "failed",
            "slow.service" => "",
            _ => return Err(SystemdError::NoSuchUnit(format!("Unit {name} not found."))),
        };
        for _ in 0..500 {
            self.jobs += 1;
            Self::job_removed(&emitter, self.jobs, job_path(self.jobs), "other.service", "done")
                .await?;
        }
        self.jobs += 1;
        if !result.is_empty() && self.subscribed {
            Self::job_removed(&emitter, self.jobs, job_path(self.jobs), name, result).await?;
        }
        Ok(job_path(self.jobs))
    }

    #[zbus(property)]
    fn soft_reboots_count(&self) -> fdo::Result<u32> {
        self.soft_reboots.ok_or_else(|| fdo::Error::UnknownProperty("before 256".to_owned()))
    }

    #[zbus(signal)]
    async fn job_removed(
        emitter: &SignalEmitter<'_>,
        id: u32,
        job: OwnedObjectPath,
        unit: &str,
        result: &str,
    ) -> zbus::Result<()>;
}

/// D-Bus errors with the names that logind uses.
#[derive(Debug, DBusError)]
#[zbus(prefix = "org.freedesktop.login1")]
pub enum LoginError {
    #[zbus(error)]
    ZBus(zbus::Error),
    OperationInProgress(String),
}

/// The fake logind's response to `RebootWithFlags`.
#[derive(Clone, Copy)]
pub enum RebootResponse {
    Accepted,
    AccessDenied,
    InvalidFlags,
    InProgress,
}

/// A fake of logind's manager object.
pub struct FakeLogind {
    pub inhibitors: Vec<(String, String, String, String, u32, u32)>,
    pub response: RebootResponse,
    pub preparing: bool,
    /// Each user's UID, name, and whether lingering is enabled.
    pub users: Vec<(u32, &'static str, bool)>,
    /// How long `ListInhibitors` takes.
    pub delay: Duration,
    /// The reboot requests received, each as method name and argument.
    pub requests: Arc<Mutex<Vec<String>>>,
}

impl FakeLogind {
    pub fn new(response: RebootResponse) -> Self {
        Self {
            inhibitors: Vec::new(),
            response,
            preparing: false,
            users: Vec::new(),
            delay: Duration::ZERO,
            requests: Arc::default(),
        }
    }

    /// Serves the fake on `bus` until the returned connection is dropped.
    pub async fn serve(self, bus: Connection) -> Connection {
        for (uid, _, linger) in &self.users {
            bus.object_server().at(user_path(*uid), User { linger: *linger }).await.unwrap();
        }
        bus.object_server().at("/org/freedesktop/login1", self).await.unwrap();
        bus.request_name("org.freedesktop.login1").await.unwrap();
        bus
    }
}

#[zbus::interface(name = "org.freedesktop.login1.Manager")]
impl FakeLogind {
    async fn list_inhibitors(&self) -> Vec<(String, String, String, String, u32, u32)> {
        tokio::time::sleep(self.delay).await;
        self.inhibitors.clone()
    }

    fn list_users(&self) -> Vec<(u32, String, OwnedObjectPath)> {
        let row = |(uid, name, _): &(u32, &str, bool)| (*uid, (*name).to_owned(), user_path(*uid));
        // Also list a user whose object is gone, as if their last session had just ended.
        let gone = (77, "gone".to_owned(), user_path(77));
        self.users.iter().map(row).chain([gone]).collect()
    }

    fn reboot(&self, interactive: bool) {
        self.requests.lock().unwrap().push(format!("Reboot {interactive}"));
    }

    fn reboot_with_flags(&self, flags: u64) -> Result<(), BoxError> {
        self.requests.lock().unwrap().push(format!("RebootWithFlags {flags}"));
        match self.response {
            RebootResponse::Accepted => Ok(()),
            RebootResponse::AccessDenied => {
                Err(Box::new(fdo::Error::AccessDenied("Operation inhibited".to_owned())))
            }
            RebootResponse::InvalidFlags => {
                Err(Box::new(fdo::Error::InvalidArgs("Invalid flags parameter".to_owned())))
            }
            RebootResponse::InProgress => {
                Err(Box::new(LoginError::OperationInProgress("already in progress".to_owned())))
            }
        }
    }

    #[zbus(property)]
    fn preparing_for_shutdown(&self) -> bool {
        self.preparing
    }
}

fn user_path(uid: u32) -> OwnedObjectPath {
    ObjectPath::try_from(format!("/org/freedesktop/login1/user/_{uid}")).unwrap().into()
}

/// A fake of logind's user object.
struct User {
    linger: bool,
}

#[zbus::interface(name = "org.freedesktop.login1.User")]
impl User {
    #[zbus(property)]
    fn linger(&self) -> bool {
        self.linger
    }
}

/// A fake of machined's manager object. Each entry is a machine's name, the program that registered
/// it, and its unit.
pub struct FakeMachined(pub Vec<(&'static str, &'static str, &'static str)>);

impl FakeMachined {
    /// Serves the fake on `bus` until the returned connection is dropped.
    pub async fn serve(self, bus: Connection) -> Connection {
        for (name, _, unit) in &self.0 {
            bus.object_server().at(machine_path(name), Machine { unit }).await.unwrap();
        }
        bus.object_server().at("/org/freedesktop/machine1", self).await.unwrap();
        bus.request_name("org.freedesktop.machine1").await.unwrap();
        bus
    }
}

#[zbus::interface(name = "org.freedesktop.machine1.Manager")]
impl FakeMachined {
    fn list_machines(&self) -> Vec<(String, String, String, OwnedObjectPath)> {
        let row = |(name, by, _): &(&str, &str, &str)| {
            let class = if *by == "libvirt-qemu" { "vm" } else { "container" };
            ((*name).to_owned(), class.to_owned(), (*by).to_owned(), machine_path(name))
        };
        self.0.iter().map(row).collect()
    }
}

fn machine_path(name: &str) -> OwnedObjectPath {
    ObjectPath::try_from(format!("/org/freedesktop/machine1/machine/{name}")).unwrap().into()
}

/// A fake of machined's machine object.
struct Machine {
    unit: &'static str,
}

#[zbus::interface(name = "org.freedesktop.machine1.Machine")]
impl Machine {
    #[zbus(property)]
    fn unit(&self) -> String {
        self.unit.to_owned()
    }
}

type BoxError = zbus::BoxDBusError;

/// A fake `NetworkManager` with only the `Metered` property. With `None`, reading it fails.
pub struct FakeNetworkManager(pub Option<u32>);

impl FakeNetworkManager {
    /// Serves the fake on `bus` until the returned connection is dropped.
    pub async fn serve(self, bus: Connection) -> Connection {
        bus.object_server().at("/org/freedesktop/NetworkManager", self).await.unwrap();
        bus.request_name("org.freedesktop.NetworkManager").await.unwrap();
        bus
    }
}

#[zbus::interface(name = "org.freedesktop.NetworkManager")]
impl FakeNetworkManager {
    #[zbus(property)]
    fn metered(&self) -> fdo::Result<u32> {
        self.0.ok_or_else(|| fdo::Error::Failed("simulated failure".to_owned()))
    }
}
