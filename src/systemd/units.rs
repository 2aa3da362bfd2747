//! Lists units and reads their properties, for recording and verifying workloads and for deciding
//! which services can be restarted.

use std::{
    collections::{BTreeMap, HashMap},
    net::SocketAddr,
};

use futures_util::future::try_join_all;
use jiff::Timestamp;
use lockkeeper_core::{
    baseline::observed::{Port, Transport},
    error::chain,
    reboot::stale::{RestartFacts, RestartObstacle},
    workloads::{
        boot::{BootGraph, PODMAN_RESTART},
        health::Evidence,
        record::{SystemdUnit, Units},
        restore_policy::RestorePolicy,
        workload_state::RestartCounts,
    },
};
use zbus::{OwnedObjectPath, OwnedVariant, proxy::CacheProperties};

use super::{Systemd, SystemdError, call_error, proxies::ManagerProxy};
use crate::restore_policies;

/// The unit types that may be workloads.
const WORKLOAD_UNIT_PATTERNS: [&str; 6] =
    ["*.service", "*.timer", "*.socket", "*.path", "*.mount", "*.target"];
/// The D-Bus interface that all unit types implement.
const UNIT_INTERFACE: &str = "org.freedesktop.systemd1.Unit";
/// systemd treats an empty interface name as "all interfaces of the unit".
const ALL_INTERFACES: &str = "";

impl Systemd {
    pub(super) async fn manager(&self) -> Result<ManagerProxy<'_>, SystemdError> {
        ManagerProxy::builder(&self.bus)
            .cache_properties(CacheProperties::No)
            .build()
            .await
            .map_err(call_error("the connection to systemd"))
    }

    /// Returns systemd's overall state: `starting`, `running`, `degraded`, …
    pub async fn system_state(&self) -> Result<String, SystemdError> {
        self.manager().await?.system_state().await.map_err(call_error("reading SystemState"))
    }

    /// Returns the names of the loaded units that are in one of `states` and match one of
    /// `patterns`. An empty list matches everything.
    pub async fn list_unit_names(
        &self,
        states: &[&str],
        patterns: &[&str],
    ) -> Result<Vec<String>, SystemdError> {
        let rows = self.manager().await?.list_units_by_patterns(states, patterns).await;
        Ok(rows.map_err(call_error("ListUnitsByPatterns"))?.into_iter().map(|row| row.0).collect())
    }

    /// Checks whether any unit that matches `patterns` is running, starting, reloading or stopping.
    /// Needs no privileges.
    pub async fn check_busy_units(&self, patterns: &[String]) -> Evidence {
        let patterns: Vec<&str> = patterns.iter().map(String::as_str).collect();
        if patterns.is_empty() {
            return Evidence::No;
        }
        // Active units that have finished (`exited`, `elapsed`) or are only waiting do not count as
        // busy.
        let states = ["running", "activating", "reloading", "deactivating"];
        match self.list_unit_names(&states, &patterns).await {
            Ok(names) if names.is_empty() => Evidence::No,
            Ok(names) => {
                let sentence = |name: String| format!("{name} is running");
                Evidence::Yes { reasons: names.into_iter().map(sentence).collect() }
            }
            Err(error) => Evidence::Unknown { why: chain(&error) },
        }
    }

    /// Reads the current state of one unit. A unit that does not exist has `load` set to
    /// "not-found".
    pub async fn read_unit(&self, name: &str) -> Result<SystemdUnit, SystemdError> {
        // Unit types other than targets also need properties from their own interface. A separate
        // `Get` for each would cost the bus about as much as it saves systemd, and the values would
        // be from different moments.
        let interface =
            if name.rsplit('.').next() == Some("target") { UNIT_INTERFACE } else { ALL_INTERFACES };
        Ok(parse_unit(name, &self.read_properties(name, interface).await?))
    }

    /// Keeps a unit loaded until this connection closes. systemd unloads an inactive unit that
    /// nothing refers to, and then forgets which of its conditions was false.
    pub async fn keep_loaded(&self, name: &str) -> Result<(), SystemdError> {
        self.manager().await?.ref_unit(name).await.map_err(call_error(format!("RefUnit {name}")))
    }

    /// Returns the TCP and UDP ports of a socket unit.
    pub async fn socket_ports(&self, name: &str) -> Result<Vec<Port>, SystemdError> {
        let listen: Vec<(String, String)> =
            self.read_properties(name, ALL_INTERFACES).await?.get("Listen");
        let parse = |(kind, address): &(String, String)| {
            let transport = match kind.as_str() {
                "Stream" => Transport::Tcp,
                "Datagram" => Transport::Udp,
                _ => return None,
            };
            // Paths and vsock addresses do not parse. An interface may follow after `%`.
            let address: SocketAddr = address.split('%').next()?.parse().ok()?;
            Some(Port { number: address.port(), transport })
        };
        Ok(listen.iter().filter_map(parse).collect())
    }

    /// Returns the units that `name` lists in `Requires=`.
    pub async fn required_units(&self, name: &str) -> Result<Vec<String>, SystemdError> {
        Ok(self.common_properties(name).await?.get("Requires"))
    }

    /// Reads only the properties that all unit types share. For the others, systemd has to read a
    /// dozen kernel files.
    pub(super) async fn common_properties(&self, name: &str) -> Result<PropertyMap, SystemdError> {
        self.read_properties(name, UNIT_INTERFACE).await
    }

    async fn read_properties(
        &self,
        name: &str,
        interface: &str,
    ) -> Result<PropertyMap, SystemdError> {
        let path = self.manager().await?.load_unit(name).await;
        let path = path.map_err(call_error(format!("LoadUnit {name}")))?;
        let proxy = self.properties_proxy("org.freedesktop.systemd1", path).await;
        let proxy = proxy.map_err(call_error(format!("the path of {name}")))?;
        let all =
            proxy.get_all(interface).await.map_err(call_error(format!("GetAll of {name}")))?;
        if !all.contains_key("ActiveState") {
            return Err(SystemdError::Property { unit: name.to_owned(), property: "ActiveState" });
        }
        Ok(PropertyMap(all))
    }

    /// Reads the current state of each unit in `names`.
    pub async fn read_units(&self, names: &[String]) -> Result<Units, SystemdError> {
        let mut units = Units::new();
        for name in names {
            units.insert(name.clone(), self.read_unit(name).await?);
        }
        Ok(units)
    }

    /// Returns the active units that may be workloads, the failing units, and the units that are
    /// starting or stopping.
    pub async fn workload_units(&self) -> Result<Units, SystemdError> {
        let names = self.list_unit_names(&["active"], &WORKLOAD_UNIT_PATTERNS).await?;
        let mut units = self.read_units(&names).await?;
        units.extend(self.transitioning_units().await?);
        // A bus name only suggests that D-Bus started the service if the name is activatable.
        let activatable = self.activatable_name_filter().await;
        for unit in units.values_mut().filter(|unit| !activatable(&unit.bus_name)) {
            unit.bus_name.clear();
        }
        for unit in units.values_mut().filter(|unit| unit.should_be_recorded()) {
            unit.restore_policy = restore_policies::from_unit_files(unit);
        }
        units.extend(self.failing_units().await?);
        Ok(units)
    }

    /// Returns a predicate for whether a bus name is D-Bus activatable. If the bus cannot list
    /// those names, every name counts as activatable.
    async fn activatable_name_filter(&self) -> impl Fn(&str) -> bool + use<> {
        let names = async {
            let bus = zbus::fdo::DBusProxy::new(&self.bus).await.ok()?;
            bus.list_activatable_names().await.ok()
        };
        let names: Option<Vec<String>> =
            names.await.map(|names| names.iter().map(ToString::to_string).collect());
        move |name| names.as_ref().is_none_or(|names| names.iter().any(|known| known == name))
    }

    /// Returns every service that systemd has loaded, running or not.
    pub async fn loaded_services(&self) -> Result<Units, SystemdError> {
        let names = self.list_unit_names(&[], &["*.service"]).await?;
        self.read_units(&names).await
    }

    /// Collects the data needed to predict what the next boot will start: the workload units with
    /// their restore policies, all targets, and the guest machines that no service runs.
    pub async fn read_boot_graph(&self) -> Result<BootGraph, SystemdError> {
        let mut units = self.workload_units().await?;
        // While the machine is still booting, the targets that pull in other units are not active
        // yet.
        let mut targets = self.list_unit_names(&[], &["*.target"]).await?;
        targets.retain(|name| !units.contains_key(name));
        units.extend(self.read_units(&targets).await?);
        let restart = self.read_unit(PODMAN_RESTART).await?;
        if restart.load == "loaded" {
            units.insert(restart.name.clone(), restart);
        }
        let default = self.common_properties("default.target").await?.get("Id");
        // machined only runs on the system bus.
        let machines = match self.runtime_dir() {
            None => self.manually_started_machines().await?,
            Some(_) => Vec::new(),
        };
        let ready =
            self.manager().await?.finish_timestamp().await.ok().and_then(timestamp_from_micros);
        Ok(BootGraph {
            units,
            default_target: default,
            machines,
            finished_at: ready,
            root_user_manager: None,
            root_lingers: false,
        })
    }

    /// Returns the services that are loaded but inactive.
    pub async fn stopped_services(&self) -> Result<Units, SystemdError> {
        let names = self.list_unit_names(&["inactive"], &["*.service"]).await?;
        self.read_units(&names).await
    }

    /// Returns the units that have failed or are waiting for an automatic restart, except those
    /// that health verification ignores.
    pub async fn failing_units(&self) -> Result<Units, SystemdError> {
        let names =
            self.list_unit_names(&["failed", "auto-restart", "auto-restart-queued"], &[]).await?;
        let mut units = self.read_units(&names).await?;
        for unit in units.values_mut().filter(|unit| unit.is_failing()) {
            unit.restore_policy = restore_policies::from_unit_files(unit);
        }
        units.retain(|_, unit| unit.is_failing());
        Ok(units)
    }

    /// Returns the services and mounts that are starting, reloading or stopping.
    pub async fn transitioning_units(&self) -> Result<Units, SystemdError> {
        let states = ["activating", "reloading", "refreshing", "deactivating"];
        let names = self.list_unit_names(&states, &["*.service", "*.mount"]).await?;
        self.read_units(&names).await
    }

    /// Reads the properties that decide whether each unit in `names` can be restarted. Units that
    /// systemd does not know are omitted.
    pub async fn restart_facts(
        &self,
        names: &[String],
    ) -> Result<BTreeMap<String, RestartFacts>, SystemdError> {
        // Send all queries at once, because sequential round trips take longer than systemd's own
        // work.
        let all = try_join_all(names.iter().map(|name| self.restart_facts_if_known(name))).await?;
        Ok(all.into_iter().flatten().collect())
    }

    /// Returns `None` for a unit that has disappeared, so that one missing unit does not fail the
    /// whole query.
    async fn restart_facts_if_known(
        &self,
        name: &str,
    ) -> Result<Option<(String, RestartFacts)>, SystemdError> {
        match self.read_restart_facts(name).await {
            Err(SystemdError::Call { call, source: zbus::Error::MethodError(error, ..) })
                if is_unit_specific_error(&error) =>
            {
                tracing::debug!("{call} failed: {error}");
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    async fn read_restart_facts(&self, name: &str) -> Result<(String, RestartFacts), SystemdError> {
        let path = self.manager().await?.load_unit(name).await;
        let path = path.map_err(call_error(format!("LoadUnit {name}")))?;
        let proxy = self.properties_proxy("org.freedesktop.systemd1", path).await;
        let proxy = proxy.map_err(call_error(format!("the path of {name}")))?;
        // Skip the other service properties, for which systemd would read a dozen kernel files.
        let unit = proxy.get_all(UNIT_INTERFACE).await;
        let mut all = unit.map_err(call_error(format!("GetAll of {name}")))?;
        for property in ["Type", "StandardInput"] {
            let value = proxy.get("org.freedesktop.systemd1.Service", property).await;
            all.insert(
                property.to_owned(),
                value.map_err(call_error(format!("{property} of {name}")))?,
            );
        }
        Ok((name.to_owned(), parse_restart_facts(&PropertyMap(all))))
    }

    /// Returns how often systemd has automatically restarted each running service. Omits services
    /// that were never restarted, and those that health verification ignores.
    pub async fn restart_counts(&self) -> Result<RestartCounts, SystemdError> {
        let states = ["active", "reloading", "refreshing"];
        let rows = self.manager().await?.list_units_by_patterns(&states, &["*.service"]).await;
        let rows = rows.map_err(call_error("ListUnitsByPatterns"))?;
        // Read only `NRestarts` at first. Reading all properties of a service makes systemd read a
        // dozen kernel files.
        let all =
            try_join_all(rows.into_iter().map(|row| self.name_if_restarted(row.0, row.6))).await?;
        let names: Vec<String> = all.into_iter().flatten().collect();
        let mut units = self.read_units(&names).await?;
        units.retain(|_, unit| {
            unit.is_workload() && restore_policies::from_unit_files(unit).is_required()
        });
        Ok(units.into_iter().map(|(name, unit)| (name, unit.restarts)).collect())
    }

    /// Returns `name` if systemd has restarted that service, and `None` if it has not or the
    /// service is gone.
    async fn name_if_restarted(
        &self,
        name: String,
        path: OwnedObjectPath,
    ) -> Result<Option<String>, SystemdError> {
        let proxy = self.properties_proxy("org.freedesktop.systemd1", path).await;
        let proxy = proxy.map_err(call_error(format!("the path of {name}")))?;
        match proxy.get("org.freedesktop.systemd1.Service", "NRestarts").await {
            Ok(count) => Ok((u32::try_from(count).unwrap_or_default() > 0).then_some(name)),
            Err(zbus::Error::MethodError(error, ..)) if is_unit_specific_error(&error) => Ok(None),
            Err(error) => Err(call_error(format!("NRestarts of {name}"))(error)),
        }
    }
}

/// Returns whether a D-Bus error concerns one unit and not the connection: it comes from systemd
/// itself, the unit has no object, or its name is invalid.
fn is_unit_specific_error(error: &str) -> bool {
    error.starts_with("org.freedesktop.systemd1.")
        || matches!(error.rsplit('.').next(), Some("UnknownObject" | "InvalidArgs"))
}

/// One entry of a property such as `ExecStart`: program, arguments, whether failure is ignored, and
/// details of the last run.
type ExecCommandRow = (String, Vec<String>, bool, u64, u64, u64, u64, u32, i32, i32);

/// One entry of `Conditions` or `Asserts`: the setting's name, whether it is triggering (`|`),
/// whether it is negated (`!`), its value, and the last result (negative if false, 0 if untested).
type ConditionRow = (String, bool, bool, String, i32);

/// Returns the conditions that prevented a start, in unit file syntax. Triggering conditions are
/// alternatives, so they count only if all of them are false.
fn format_unmet_conditions(rows: &[ConditionRow]) -> Vec<String> {
    let all_triggers_false = rows.iter().all(|(_, trigger, _, _, result)| !*trigger || *result < 0);
    rows.iter()
        .filter(|(_, trigger, _, _, result)| *result < 0 && (!*trigger || all_triggers_false))
        .map(|(name, trigger, negated, value, _)| {
            let trigger = if *trigger { "|" } else { "" };
            let negated = if *negated { "!" } else { "" };
            format!("{name}={trigger}{negated}{value}")
        })
        .collect()
}

/// A snapshot of all properties of one D-Bus object.
pub(super) struct PropertyMap(pub(super) HashMap<String, OwnedVariant>);

impl PropertyMap {
    /// Returns the property, or the type's default value if the object does not have it.
    pub(super) fn get<T>(&self, property: &str) -> T
    where
        T: TryFrom<OwnedVariant> + Default,
    {
        let value = self.0.get(property).and_then(|value| value.try_clone().ok());
        value.and_then(|value| T::try_from(value).ok()).unwrap_or_default()
    }

    /// Returns the argument lists of all commands in the given `Exec…` properties.
    fn commands(&self, properties: &[&str]) -> Vec<Vec<String>> {
        let all = properties.iter().flat_map(|property| self.get::<Vec<ExecCommandRow>>(property));
        all.map(|command| command.1).collect()
    }

    /// Returns when the unit entered its current state or, if it is activating, when it began to
    /// start.
    fn state_since(&self) -> Option<Timestamp> {
        let starting = self.get::<String>("ActiveState") == "activating";
        let change = if starting { "InactiveExitTimestamp" } else { "StateChangeTimestamp" };
        timestamp_from_micros(self.get(change))
    }

    /// Returns whether the unit is an fstab mount with `nofail`. systemd makes every other fstab
    /// mount a requirement of a `*-fs.target`.
    fn is_nofail_mount(&self, name: &str, fragment: &str) -> bool {
        let required = self.get::<Vec<String>>("RequiredBy");
        name.rsplit('.').next() == Some("mount")
            && fragment.starts_with("/run/systemd/generator")
            && !required.iter().any(|by| by.ends_with("-fs.target"))
    }

    /// Returns the conditions and assertions that prevented the unit's last start.
    fn unmet_conditions(&self) -> Vec<String> {
        [("ConditionResult", "Conditions"), ("AssertResult", "Asserts")]
            .into_iter()
            .filter(|(result, _)| !self.get::<bool>(result))
            .flat_map(|(_, list)| format_unmet_conditions(&self.get::<Vec<ConditionRow>>(list)))
            .collect()
    }

    fn has_job(&self) -> bool {
        let job = self.0.get("Job").and_then(|value| value.try_clone().ok());
        job.and_then(|job| <(u32, OwnedObjectPath)>::try_from(job).ok())
            .is_some_and(|(id, _)| id != 0)
    }
}

/// Converts a systemd timestamp in microseconds, where zero means "never".
fn timestamp_from_micros(micros: u64) -> Option<Timestamp> {
    let micros = i64::try_from(micros).ok().filter(|micros| *micros > 0)?;
    Timestamp::from_microsecond(micros).ok()
}

fn parse_restart_facts(properties: &PropertyMap) -> RestartFacts {
    let refuses = properties.get("RefuseManualStop") || properties.get("RefuseManualStart");
    let connection = properties.get::<String>("StandardInput") == "socket";
    let obstacle = match (properties.get("Transient"), connection, refuses) {
        (true, ..) => Some(RestartObstacle::Transient),
        (_, true, _) => Some(RestartObstacle::PerConnection),
        (_, _, true) => Some(RestartObstacle::RefusesManualRestart),
        _ => None,
    };
    RestartFacts {
        load_state: properties.get("LoadState"),
        service_type: properties.get("Type"),
        obstacle,
        outdated: properties.get("NeedDaemonReload"),
    }
}

fn parse_unit(name: &str, properties: &PropertyMap) -> SystemdUnit {
    let source: String = properties.get("SourcePath");
    let fragment: String = properties.get("FragmentPath");
    // Use `SourcePath` only for services: for a mount it is /etc/fstab, or /proc/self/mountinfo if
    // mounted manually.
    let generated = name.ends_with(".service") && !source.is_empty();
    let mut wanted_by = Vec::new();
    for property in ["WantedBy", "RequiredBy", "BoundBy", "UpheldBy"] {
        wanted_by.extend(properties.get::<Vec<String>>(property));
    }
    let mut needs = Vec::new();
    for property in ["Requires", "Requisite", "BindsTo", "PartOf"] {
        needs.extend(properties.get::<Vec<String>>(property));
    }
    let mut settings = vec![fragment.clone()];
    settings.extend(properties.get::<Vec<String>>("DropInPaths"));
    settings.retain(|path| !path.is_empty());
    SystemdUnit {
        name: name.to_owned(),
        load: properties.get("LoadState"),
        active: properties.get("ActiveState"),
        sub: properties.get("SubState"),
        result: properties.get("Result"),
        service_type: properties.get("Type"),
        bus_name: properties.get("BusName"),
        transient: properties.get("Transient"),
        wanted_by,
        triggered_by: properties.get("TriggeredBy"),
        requires: needs,
        file: if generated { source } else { fragment.clone() },
        file_state: properties.get("UnitFileState"),
        config_files: settings,
        restore_policy: RestorePolicy::default(),
        exec_start: properties.commands(&["ExecStart"]),
        exec_start_pre: properties.commands(&["ExecCondition", "ExecStartPre"]),
        exec_stop: properties.commands(&["ExecStop", "ExecStopPost"]),
        working_directory: properties
            .get::<String>("WorkingDirectory")
            .trim_start_matches('!')
            .to_owned(),
        has_job: properties.has_job(),
        restarts: properties.get("NRestarts"),
        nofail: properties.is_nofail_mount(name, &fragment),
        stop_when_unneeded: properties.get("StopWhenUnneeded"),
        since: properties.state_since(),
        stopped_at: timestamp_from_micros(properties.get("InactiveEnterTimestamp")),
        unmet_conditions: properties.unmet_conditions(),
        main_pid: properties.get("MainPID"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn triggering_conditions_are_unmet_only_if_all_are_false() {
        let row = |trigger: bool, negated: bool, path: &str, result: i32| {
            ("ConditionPathExists".to_owned(), trigger, negated, path.to_owned(), result)
        };
        let rows =
            [row(true, false, "/a", -1), row(true, false, "/b", 1), row(false, true, "/c", -1)];
        assert_eq!(format_unmet_conditions(&rows), ["ConditionPathExists=!/c"]);
        let rows =
            [row(true, false, "/a", -1), row(true, true, "/b", -1), row(false, true, "/c", 1)];
        assert_eq!(
            format_unmet_conditions(&rows),
            ["ConditionPathExists=|/a", "ConditionPathExists=|!/b"]
        );
        assert_eq!(format_unmet_conditions(&[row(false, false, "/untested", 0)]), [""; 0]);
    }
}
