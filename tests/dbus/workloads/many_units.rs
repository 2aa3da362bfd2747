//! Tests a machine with more services than the bus lets a connection ask about at once.

use std::time::Duration;

use lockkeeper_systemd::Systemd;
use support::bus::Bus;
use zbus::{ObjectPath, OwnedObjectPath};

const SERVICE_PATH: &str = "/org/freedesktop/systemd1/unit/any";

type UnitListEntry =
    (String, String, String, String, String, String, OwnedObjectPath, u32, String, OwnedObjectPath);

/// Lists this many services.
struct Manager(usize);

#[zbus::interface(name = "org.freedesktop.systemd1.Manager")]
impl Manager {
    fn list_units_by_patterns(
        &self,
        states: Vec<String>,
        patterns: Vec<String>,
    ) -> Vec<UnitListEntry> {
        drop((states, patterns));
        let (text, path) = (String::new, || ObjectPath::try_from(SERVICE_PATH).unwrap().into());
        let row = |n| {
            (
                format!("{n}.service"),
                text(),
                text(),
                text(),
                text(),
                text(),
                path(),
                0,
                text(),
                path(),
            )
        };
        (0..self.0).map(row).collect()
    }
}

/// Answers nothing before this time.
struct BusyService(tokio::time::Instant);

#[zbus::interface(name = "org.freedesktop.systemd1.Service")]
impl BusyService {
    #[zbus(property, name = "NRestarts")]
    async fn restarts(&self) -> u32 {
        tokio::time::sleep_until(self.0).await;
        0
    }
}

#[tokio::test]
async fn restarts_of_many_services_are_read_from_a_busy_systemd() {
    let bus = Bus::start();
    let (server, systemd) = (bus.connect().await, Systemd::new(bus.connect().await));
    let service = BusyService(tokio::time::Instant::now() + Duration::from_secs(1));
    server.object_server().at("/org/freedesktop/systemd1", Manager(300)).await.unwrap();
    server.object_server().at(SERVICE_PATH, service).await.unwrap();
    server.request_name("org.freedesktop.systemd1").await.unwrap();
    assert!(systemd.auto_restart_counts().await.unwrap().is_empty());
}
