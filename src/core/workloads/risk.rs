//! Detects reboot risks that the workload record does not cover, so that they can be reported in
//! advance: manual mounts that would be lost, and port conflicts between services and containers.

use jiff::Timestamp;

use super::{
    boot::Boot,
    record::{Container, Unit, Units},
};

/// Directories under which container engines, the kernel and login sessions manage their own
/// mounts.
const OTHERS: [&str; 17] = [
    "/boot",
    "/dev",
    "/proc",
    "/run",
    "/snap",
    "/sys",
    "/tmp",
    "/var/lib/containerd",
    "/var/lib/containers",
    "/var/lib/docker",
    "/var/lib/incus",
    "/var/lib/kubelet",
    "/var/lib/lxc",
    "/var/lib/lxcfs",
    "/var/lib/lxd",
    "/var/lib/machines",
    "/var/lib/snapd",
];

/// Returns the mount point and file system type of each file system that was mounted by hand since
/// the boot. These mounts have no unit file, so nothing mounts them again after a reboot.
pub(crate) fn mounted_by_hand(boot: &Boot) -> impl Iterator<Item = (String, &str)> {
    let automatic: Vec<String> =
        boot.units.values().filter(|unit| unit.service_type == "autofs").map(place).collect();
    let by_hand = boot.units.values().filter(move |unit| {
        let place = place(unit);
        let others = OTHERS.iter().copied().chain(automatic.iter().map(String::as_str));
        unit.kind() == "mount"
            && unit.active == "active"
            && (unit.file.is_empty() || unit.transient)
            && place != "/"
            && !others.into_iter().any(|folder| is_below(&place, folder))
            && is_later(unit.since, boot.ready)
    });
    by_hand.map(|unit| (place(unit), unit.service_type.as_str()))
}

/// Returns the mount point of a mount unit, by unescaping the unit's name (systemd.unit(5)).
fn place(unit: &Unit) -> String {
    let name = unit.name.rsplit_once('.').map_or(unit.name.as_str(), |(name, _)| name);
    let mut path = vec![b'/'];
    let mut rest = name.as_bytes();
    while let Some((letter, after)) = rest.split_first() {
        let code = after.get(1..3).and_then(|digits| std::str::from_utf8(digits).ok());
        match code.and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(byte) if rest.starts_with(b"\\x") => {
                path.push(byte);
                rest = &after[3..];
            }
            _ => {
                path.push(if *letter == b'-' { b'/' } else { *letter });
                rest = after;
            }
        }
    }
    if name == "-" {
        path.truncate(1);
    }
    String::from_utf8_lossy(&path).into_owned()
}

fn is_below(place: &str, folder: &str) -> bool {
    place.strip_prefix(folder).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns a warning for each possible port conflict after a reboot: an enabled service was
/// stopped, and a container that listens on host ports was started afterwards. The boot starts
/// both, and one may not get its port.
#[must_use]
pub fn ports(boot: &Boot, stopped: &Units, containers: &[Container]) -> Vec<String> {
    let mut sentences = Vec::new();
    for unit in stopped.values().filter(|unit| was_stopped(unit, boot)) {
        let later = |container: &&Container| {
            container.running
                && !container.ports.is_empty()
                && is_later(container.started, unit.since)
        };
        for container in containers.iter().filter(later) {
            let Container { name, engine, ports, .. } = container;
            let ports = ports.join(", ");
            sentences.push(format!(
                "{} is stopped but enabled, so it starts at the next boot and may take a port from container \
                    {name} ({engine}), which was started later (ports: {ports}); if they conflict, run `systemctl \
                    disable {}`",
                unit.name, unit.name
            ));
        }
    }
    sentences
}

/// Returns whether the service starts at boot but was stopped after the boot finished.
fn was_stopped(unit: &Unit, boot: &Boot) -> bool {
    unit.active == "inactive"
        && unit.service_type != "oneshot"
        && unit.triggered_by.is_empty()
        && unit.is_workload()
        && boot.starts(unit)
        && is_later(unit.since, boot.ready)
}

/// Returns whether `at` is later than `than`, or `false` if either time is unknown.
fn is_later(at: Option<Timestamp>, than: Option<Timestamp>) -> bool {
    at.zip(than).is_some_and(|(at, than)| at > than)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workloads::{container::testing::running, unit::testing::service};

    fn at(second: i64) -> Option<Timestamp> {
        Timestamp::from_second(second).ok()
    }

    fn boot(units: &[Unit]) -> Boot {
        let units = units.iter().map(|unit| (unit.name.clone(), unit.clone())).collect();
        let default = "multi-user.target".to_owned();
        Boot { units, default, ready: at(100), ..Boot::default() }
    }

    #[test]
    fn a_mount_by_hand_is_told_from_those_of_others() {
        let mount = |name: &str, kind: &str| Unit {
            file: String::new(),
            service_type: kind.to_owned(),
            since: at(200),
            wanted_by: Vec::new(),
            ..service(name)
        };
        let by_hand = mount("srv-shop\\x2ddata.mount", "nfs4");
        let boot = boot(&[
            Unit { since: at(50), ..mount("srv-of\\x2dthe\\x2dhost.mount", "ext4") },
            Unit {
                file: "/run/systemd/generator/srv.mount".to_owned(),
                ..mount("srv.mount", "xfs")
            },
            Unit { active: "inactive".to_owned(), ..mount("mnt.mount", "ext4") },
            mount("run-user-1000.mount", "tmpfs"),
            mount("var-lib-docker-overlay2-ab-merged.mount", "overlay"),
            mount("-.mount", "ext4"),
            mount("net.mount", "autofs"),
            mount("net-nas-files.mount", "nfs4"),
            mount("running.mount", "ext4"),
            by_hand,
        ]);
        let found: Vec<_> = mounted_by_hand(&boot).collect();
        let expected = [("/running".to_owned(), "ext4"), ("/srv/shop-data".to_owned(), "nfs4")];
        assert_eq!(found, expected);
    }

    #[test]
    fn a_service_that_was_stopped_and_not_disabled_comes_back_and_may_take_a_port() {
        let boot = boot(&[]);
        let apache = Unit {
            active: "inactive".to_owned(),
            sub: "dead".to_owned(),
            since: at(200),
            ..service("apache2.service")
        };
        let nginx =
            Container { ports: vec!["80".to_owned()], started: at(300), ..running("nginx") };
        let disabled = Unit { wanted_by: Vec::new(), ..apache.clone() };
        let ended_at_boot = Unit { since: at(50), ..apache.clone() };
        let never_ran = Unit { since: None, ..apache.clone() };
        let job = Unit { service_type: "oneshot".to_owned(), ..apache.clone() };
        let before = Container { started: at(150), ..nginx.clone() };
        let silent = Container { ports: Vec::new(), ..nginx.clone() };
        for (unit, container, named) in [
            (&apache, &nginx, true),
            (&apache, &before, false),
            (&apache, &silent, false),
            (&disabled, &nginx, false),
            (&ended_at_boot, &nginx, false),
            (&never_ran, &nginx, false),
            (&job, &nginx, false),
        ] {
            let stopped = Units::from([(unit.name.clone(), unit.clone())]);
            let said = ports(&boot, &stopped, std::slice::from_ref(container));
            assert_eq!(said.len(), usize::from(named), "{unit:?} {container:?}: {said:?}");
        }
    }
}
