//! The state of a systemd unit, and the rules that decide whether the unit belongs in the workload
//! record and whether it counts as failing.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};

use super::restore_policy::RestorePolicy;

/// A restarted workload that stays up, or keeps starting, for this long is not considered to be in
/// a restart loop.
pub const FRESH: SignedDuration = SignedDuration::from_secs(60);

/// The current properties of a systemd unit. States are the strings that systemd reports.
#[allow(clippy::struct_excessive_bools, reason = "the flags are independent systemd properties")]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unit {
    /// The unit name, such as `web.service`.
    pub name: String,
    /// systemd's `LoadState`: `loaded`, `not-found`, `masked`, `bad-setting` or `error`.
    pub load: String,
    /// systemd's `ActiveState`, such as `active`, `inactive`, `failed` or `activating`.
    pub active: String,
    /// systemd's `SubState`, such as `running` or `auto-restart`.
    pub sub: String,
    /// systemd's `Result` of the last run, such as `success` or `exit-code`.
    pub result: String,
    /// The `Type=` of a service, such as `simple` or `oneshot`, or the file system type of a mount.
    /// Empty for other units.
    pub service_type: String,
    /// The D-Bus name that the service acquires, or empty. For workloads, it is set only if the
    /// name is activatable.
    pub bus_name: String,
    /// Whether the unit was created at run time without a unit file, for example by `systemd-run`.
    pub transient: bool,
    /// The units that pull this unit in: `WantedBy`, `RequiredBy`, `BoundBy` and `UpheldBy`.
    pub wanted_by: Vec<String>,
    /// The sockets, timers, paths and automounts that start this unit on demand.
    pub triggered_by: Vec<String>,
    /// The units whose stop also stops this unit: `Requires`, `Requisite`, `BindsTo` and `PartOf`.
    pub needs: Vec<String>,
    /// The path of the unit file, or of the source file for a generated unit. Empty if there is
    /// none.
    pub file: String,
    /// systemd's `UnitFileState`, such as `enabled`, `disabled` or `static` (cannot be enabled).
    pub file_state: String,
    /// The paths of the unit file and its drop-ins, in the order in which systemd reads them.
    pub settings: Vec<String>,
    /// The restore settings from the `[X-Lockkeeper]` section of the unit's files.
    pub restore_policy: RestorePolicy,
    /// The `ExecStart=` commands, each as a list of arguments.
    pub starts: Vec<Vec<String>>,
    /// The `ExecCondition=` and `ExecStartPre=` commands.
    pub before: Vec<Vec<String>>,
    /// The `ExecStop=` and `ExecStopPost=` commands.
    pub ends: Vec<Vec<String>>,
    /// The unit's `WorkingDirectory=`. Empty for the root directory.
    pub directory: String,
    /// Whether systemd has a queued or running job for the unit.
    pub busy: bool,
    /// How often systemd has restarted the unit automatically since it was started.
    pub restarts: u32,
    /// Whether the unit is a `nofail` mount, which the boot does not require.
    pub nofail: bool,
    /// Whether systemd stops the unit once no other unit needs it (`StopWhenUnneeded=`).
    pub while_needed: bool,
    /// When an activating unit began to start. For any other unit, when its state last changed.
    pub since: Option<Timestamp>,
}

/// systemd units, keyed by unit name.
pub type Units = BTreeMap<String, Unit>;

impl Unit {
    /// Returns the unit type from the name's suffix, such as `service` or `timer`.
    #[must_use]
    pub fn kind(&self) -> &str {
        self.name.rsplit('.').next().unwrap_or_default()
    }

    /// Returns whether the unit is active and can be expected to run after a reboot too.
    #[must_use]
    pub fn ought_to_run(&self) -> bool {
        let kept = match self.kind() {
            "service" => {
                let runs = self.sub == "running" || self.is_reloading();
                (runs && self.service_type != "oneshot") || self.has_set_up()
            }
            "timer" | "socket" | "path" | "mount" => true,
            // A target that no unit pulls in was started or isolated by hand, or is the default
            // target.
            "target" => self.wanted_by.is_empty(),
            _ => false,
        };
        kept && (self.active == "active" || self.is_reloading())
            && !self.file.is_empty()
            && !self.comes_and_goes()
            && self.is_workload()
    }

    /// Returns whether the service was started by hand and remains active after its command exited,
    /// like a tunnel, a firewall or a Compose project. Such services are left to systemd if the
    /// boot or a device starts them.
    fn has_set_up(&self) -> bool {
        let by_hand = self.wanted_by.is_empty() && self.triggered_by.is_empty();
        let with_device = self.needs.iter().any(|name| name.ends_with(".device"));
        self.sub == "exited" && by_hand && !with_device
    }

    /// Returns whether the unit's command has exited and may be unsafe to run again. That is
    /// assumed if the unit has neither a stop command (`ExecStop=`) nor an `[Install]` section to
    /// start it at each boot.
    #[must_use]
    pub fn is_done(&self) -> bool {
        let each_boot = !matches!(self.file_state.as_str(), "static" | "");
        self.sub == "exited" && self.ends.is_empty() && !each_boot
    }

    /// Returns whether the unit is running and reloading its configuration.
    fn is_reloading(&self) -> bool {
        matches!(self.active.as_str(), "reloading" | "refreshing")
    }

    /// Returns whether the unit is a required workload that has failed or is waiting for an
    /// automatic restart.
    #[must_use]
    pub fn failing(&self) -> bool {
        (self.active == "failed" || self.between_restarts()) && self.is_workload() && self.judged()
    }

    /// Returns whether the unit is a `oneshot` service whose command is still running.
    #[must_use]
    pub(crate) fn is_job(&self) -> bool {
        self.service_type == "oneshot" && self.active == "activating"
    }

    /// Describes the unit's state for messages, such as `db.service is activating (start)`.
    #[must_use]
    pub fn state(&self) -> String {
        format!("{} is {} ({})", self.name, self.active, self.sub)
    }

    /// Returns whether systemd is still waiting for the unit to start, reload or stop. systemd
    /// enforces its own timeout, which the service may extend. A unit that was restarted
    /// automatically only recently does not count, because it may be in a restart loop.
    #[must_use]
    pub fn still_starting(&self, now: Option<Timestamp>) -> bool {
        let age = now.zip(self.since).map(|(now, since)| now.duration_since(since));
        let again = self.restarts > 0 && age.is_none_or(|age| age < FRESH);
        match self.active.as_str() {
            "activating" => !self.between_restarts() && !again,
            "reloading" | "refreshing" => true,
            "deactivating" => self.busy,
            _ => false,
        }
    }

    /// Returns whether systemd is waiting to restart the unit after a failure.
    #[must_use]
    pub(crate) fn between_restarts(&self) -> bool {
        self.active == "activating" && self.sub.starts_with("auto-restart")
    }

    /// Returns whether a failure of the unit makes the node unhealthy.
    #[must_use]
    pub fn judged(&self) -> bool {
        self.restore_policy.judged()
    }

    /// Returns `false` for login sessions, transient units and lockkeeper's own units, which are
    /// neither restored nor checked. The hub and the balancer serve other machines, so they count
    /// as ordinary workloads.
    #[must_use]
    pub fn is_workload(&self) -> bool {
        const NAMES: [&str; 3] = ["user@", "user-runtime-dir@", "lockkeeper"];
        const FOR_OTHERS: [&str; 2] = ["lockkeeper-hub.service", "lockkeeper-balancer.service"];
        let named = NAMES.iter().any(|n| self.name.starts_with(n));
        let session = self.name.starts_with("session-") && self.kind() == "scope";
        !self.transient && !session && (!named || FOR_OTHERS.contains(&self.name.as_str()))
    }

    /// Returns whether the unit is started on demand and stops when it is no longer needed.
    fn comes_and_goes(&self) -> bool {
        const NAMES: [&str; 4] = ["getty@", "serial-getty@", "container-getty@", "console-getty."];
        let pulled = !self.wanted_by.is_empty();
        let on_demand = !self.triggered_by.is_empty() || !self.bus_name.is_empty();
        let by_device = pulled && self.wanted_by.iter().all(|w| w.ends_with(".device"));
        let internal = self.name.starts_with("systemd-")
            && self.kind() == "service"
            && !self.name.starts_with("systemd-nspawn@")
            && (!pulled || !self.bus_name.is_empty());
        NAMES.iter().any(|n| self.name.starts_with(n))
            || (on_demand && !pulled)
            || by_device
            || internal
    }
}

/// Unit fixtures for tests.
#[cfg(test)]
pub(crate) mod testing {
    use super::Unit;

    pub fn service(name: &str) -> Unit {
        Unit {
            name: name.to_owned(),
            load: "loaded".to_owned(),
            active: "active".to_owned(),
            sub: "running".to_owned(),
            result: "success".to_owned(),
            service_type: "simple".to_owned(),
            wanted_by: vec!["multi-user.target".to_owned()],
            file: format!("/lib/systemd/system/{name}"),
            ..Unit::default()
        }
    }

    pub fn words(list: &[&str]) -> Vec<String> {
        list.iter().map(|w| (*w).to_owned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{
        testing::{service, words},
        *,
    };

    #[test]
    fn what_ought_to_run_again_is_told_from_what_comes_and_goes() {
        let by_hand = Unit { wanted_by: vec![], ..service("by-hand.service") };
        let tunnel = Unit {
            sub: "exited".to_owned(),
            service_type: "oneshot".to_owned(),
            ..by_hand.clone()
        };
        let cases: Vec<(bool, Unit)> = vec![
            (true, service("web.service")),
            (true, by_hand.clone()),
            (true, service("systemd-networkd.service")),
            (true, Unit { wanted_by: vec![], ..service("systemd-nspawn@db.service") }),
            (true, Unit { triggered_by: words(&["docker.socket"]), ..service("docker.service") }),
            (true, Unit { bus_name: "org.example".to_owned(), ..service("broker.service") }),
            (true, Unit { sub: "waiting".to_owned(), ..service("tidy.timer") }),
            (true, Unit { sub: "listening".to_owned(), ..service("web.socket") }),
            (true, Unit { sub: "mounted".to_owned(), ..service("srv.mount") }),
            (true, Unit { wanted_by: vec![], ..service("shop.target") }),
            (false, service("network-online.target")),
            (
                false,
                Unit { file: String::new(), sub: "mounted".to_owned(), ..service("run-x.mount") },
            ),
            (false, Unit { triggered_by: words(&["web.socket"]), ..by_hand.clone() }),
            (false, Unit { bus_name: "org.example".to_owned(), ..by_hand.clone() }),
            (
                false,
                Unit {
                    bus_name: "org.x.hostname1".to_owned(),
                    ..service("systemd-hostnamed.service")
                },
            ),
            (false, Unit { wanted_by: vec![], ..service("systemd-ask-password-wall.service") }),
            (false, Unit { wanted_by: words(&["dev-bus-usb.device"]), ..service("usb.service") }),
            (false, Unit { service_type: "oneshot".to_owned(), ..service("job.service") }),
            (false, Unit { sub: "exited".to_owned(), ..service("old.service") }),
            (true, tunnel.clone()),
            (false, Unit { needs: words(&["sys-subsystem-net-devices-eth0.device"]), ..tunnel }),
            (
                false,
                Unit {
                    active: "reloading".to_owned(),
                    sub: "reload".to_owned(),
                    ..service("multi-user.target")
                },
            ),
            (false, Unit { transient: true, ..service("run-u7.service") }),
            (false, service("getty@tty1.service")),
            (false, service("user@1000.service")),
            (false, service("session-3.scope")),
            (true, service("session-cache.service")),
            (true, service("lockkeeper-hub.service")),
            (true, service("lockkeeper-balancer.service")),
            (
                true,
                Unit {
                    active: "reloading".to_owned(),
                    sub: "reload".to_owned(),
                    ..service("nginx.service")
                },
            ),
            (false, service("lockkeeper-boot-complete.service")),
            (false, service("lockkeeperd.service")),
            (false, service("lockkeeper-apply-0123456789ab.service")),
            (
                false,
                Unit {
                    active: "failed".to_owned(),
                    sub: "failed".to_owned(),
                    ..service("bad.service")
                },
            ),
        ];
        for (expected, unit) in cases {
            assert_eq!(unit.ought_to_run(), expected, "{unit:?}");
        }
    }

    #[test]
    fn what_may_be_done_a_second_time_is_told_by_its_unit() {
        let stop = vec![words(&["wg-quick", "down", "wg0"])];
        for (state, ends, done) in [
            ("static", vec![], true),
            ("static", stop.clone(), false),
            ("disabled", vec![], false),
            ("disabled", stop, false),
        ] {
            let file_state = state.to_owned();
            let unit = Unit { sub: "exited".to_owned(), file_state, ends, ..service("a.service") };
            assert_eq!(unit.is_done(), done, "{unit:?}");
            assert!(!Unit { sub: "running".to_owned(), ..unit }.is_done());
        }
    }

    #[test]
    fn failing_units_are_those_failed_or_caught_between_restarts() {
        let failed =
            Unit { active: "failed".to_owned(), sub: "failed".to_owned(), ..service("a.service") };
        let looping = Unit {
            active: "activating".to_owned(),
            sub: "auto-restart".to_owned(),
            ..service("b.service")
        };
        let queued = Unit { sub: "auto-restart-queued".to_owned(), ..looping.clone() };
        let starting = Unit { sub: "start".to_owned(), ..looping.clone() };
        assert!(failed.failing() && looping.failing() && queued.failing());
        assert!(!starting.failing() && !service("c.service").failing());
        assert!(!Unit { transient: true, ..failed.clone() }.failing());
        assert!(!Unit { name: "lockkeeperd.service".to_owned(), ..failed.clone() }.failing());
        assert!(!Unit { name: "user@1000.service".to_owned(), ..failed }.failing());
    }
}
