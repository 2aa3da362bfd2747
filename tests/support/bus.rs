//! A private D-Bus bus for tests: a real `dbus-daemon` that only one test uses.
#![expect(clippy::disallowed_methods, reason = "starts the daemon")]

use std::{
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use tempfile::TempDir;
use tokio::time::timeout;
use zbus::{Connection, connection};

/// A private `dbus-daemon`, which is killed on drop.
pub struct Bus {
    daemon: Child,
    address: String,
    _dir: TempDir,
}

impl Bus {
    /// Starts a bus without activatable services.
    pub fn start() -> Self {
        Self::start_with(None)
    }

    /// Starts a bus. If `service` is `Some((name, program))`, the bus activates `program` when
    /// `name` is called.
    pub fn start_with(service: Option<(&str, &Path)>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let address = format!("unix:path={}", dir.path().join("socket").display());
        let services = dir.path().join("services");
        fs::create_dir(&services).unwrap();
        if let Some((name, program)) = service {
            let text = format!("[D-BUS Service]\nName={name}\nExec={}\n", program.display());
            fs::write(services.join(format!("{name}.service")), text).unwrap();
        }
        let config = dir.path().join("bus.conf");
        fs::write(&config, configuration(&address, &services)).unwrap();
        let mut daemon = Command::new("dbus-daemon")
            .arg(format!("--config-file={}", config.display()))
            .args(["--nofork", "--nopidfile", "--nosyslog", "--print-address"])
            .env("DBUS_SYSTEM_BUS_ADDRESS", &address)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("dbus-daemon is installed");
        // `dbus-daemon` prints its address once it is listening.
        let mut line = String::new();
        BufReader::new(daemon.stdout.take().unwrap()).read_line(&mut line).unwrap();
        assert!(line.starts_with("unix:"), "{line}");
        Self { daemon, address, _dir: dir }
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    /// Opens a new connection to the bus.
    pub async fn connect(&self) -> Connection {
        let connecting = connection::Builder::address(self.address.as_str()).build();
        timeout(Duration::from_secs(20), connecting)
            .await
            .expect("the bus accepts the connection in time")
            .unwrap()
    }
}

impl Drop for Bus {
    fn drop(&mut self) {
        self.daemon.kill().unwrap();
        self.daemon.wait().unwrap();
    }
}

fn configuration(address: &str, services: &Path) -> String {
    format!(
        r#"<!DOCTYPE busconfig PUBLIC "-//freedesktop//DTD D-BUS Bus Configuration 1.0//EN"
 "http://www.freedesktop.org/standards/dbus/1.0/busconfig.dtd">
<busconfig>
  <type>session</type>
  <listen>{address}</listen>
  <auth>EXTERNAL</auth>
  <servicedir>{}</servicedir>
  <policy context="default">
    <allow send_destination="*" eavesdrop="true"/>
    <allow eavesdrop="true"/>
    <allow own="*"/>
  </policy>
</busconfig>
"#,
        services.display()
    )
}
