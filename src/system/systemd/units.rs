//! Lists units and reads their properties, for recording and verifying workloads and for deciding
//! which services can be restarted.

use std::{
    collections::{BTreeMap, HashMap},
    net::SocketAddr,
    sync::PoisonError,
};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;
use lockkeeper_api::error::parse_error_reply;
use lockkeeper_core::{
    health::Evidence,
    reboot::stale::{ServiceRestartFacts, ServiceRestartObstacle},
};
use lockkeeper_workloads::{
    baseline::observed::{Port, TransportProtocol},
    boot::{BootDependencyGraph, PODMAN_RESTART_UNIT},
    record::{SystemdUnit, Units},
    restore_policy::RestorePolicy,
    workload_state::RestartCounts,
};
use zbus::{OwnedObjectPath, OwnedVariant, proxy::CacheProperties};

use super::{
    Systemd, SystemdError, evidence_from_reasons,
    proxies::{ManagerProxy, PropertiesProxy},
    wrap_dbus_call_error,
};
use crate::restore_policies;

/// The unit types that may be workloads.
const WORKLOAD_UNIT_PATTERNS: [&str; 6] =
    ["*.service", "*.timer", "*.socket", "*.path", "*.mount", "*.target"];
const TRANSITIONAL_STATES: &[&str] = &["activating", "reloading", "refreshing", "deactivating"];
/// The D-Bus interface that all unit types implement.
const UNIT_DBUS_INTERFACE: &str = "org.freedesktop.systemd1.Unit";
/// systemd treats an empty interface name as "all interfaces of the unit".
const ALL_UNIT_DBUS_INTERFACES: &str = "";
/// The bus refuses calls of a connection that already waits for 128 replies.
const MAX_QUERIES_AT_ONCE: usize = 16;

impl Systemd {
    pub(super) async fn manager_proxy(&self) -> Result<ManagerProxy<'_>, SystemdError> {
        ManagerProxy::builder(&self.bus)
            .cache_properties(CacheProperties::No)
            .build()
            .await
            .map_err(wrap_dbus_call_error("the connection to systemd"))
    }

    /// Returns systemd's overall state: `starting`, `running`, `degraded`, …
    pub async fn system_state(&self) -> Result<String, SystemdError> {
        self.manager_proxy()
            .await?
            .system_state()
            .await
            .map_err(wrap_dbus_call_error("reading SystemState"))
    }

    /// Returns the names of the loaded units that are in one of `states` and match one of
    /// `patterns`. An empty list matches everything.
    pub async fn list_unit_names(
        &self,
        states: &[&str],
        patterns: &[&str],
    ) -> Result<Vec<String>, SystemdError> {
        let rows = self.manager_proxy().await?.list_units_by_patterns(states, patterns).await;
        Ok(rows
            .map_err(wrap_dbus_call_error("ListUnitsByPatterns"))?
            .into_iter()
            .map(|row| row.0)
            .collect())
    }

    /// Returns the names of the services' unit files, including templates and generated ones.
    pub async fn list_service_files(&self) -> Result<Vec<String>, SystemdError> {
        let rows =
            self.manager_proxy().await?.list_unit_files_by_patterns(&[], &["*.service"]).await;
        let rows = rows.map_err(wrap_dbus_call_error("ListUnitFilesByPatterns"))?;
        Ok(rows.iter().filter_map(|(path, _)| Some(path.rsplit_once('/')?.1.to_owned())).collect())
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
        let names = self.list_unit_names(&states, &patterns).await;
        let sentence = |name: String| format!("{name} is running");
        evidence_from_reasons(names.map(|names| names.into_iter().map(sentence).collect()))
    }

    /// Reads the current state of one unit. A unit that does not exist has `load` set to
    /// "not-found".
    pub async fn read_unit(&self, name: &str) -> Result<SystemdUnit, SystemdError> {
        // Unit types other than targets also need properties from their own interface. A separate
        // `Get` for each would cost the bus about as much as it saves systemd, and the values would
        // be from different moments.
        let interface = if name.rsplit('.').next() == Some("target") {
            UNIT_DBUS_INTERFACE
        } else {
            ALL_UNIT_DBUS_INTERFACES
        };
        Ok(unit_from_dbus_properties(name, &self.read_unit_properties(name, interface).await?))
    }

    /// Keeps a unit loaded until this connection closes. systemd unloads an inactive unit that
    /// nothing refers to, and then forgets which of its conditions was false.
    ///
    /// Each unit is referenced only once. Older systemd, such as 247, miscounts a second reference:
    /// after a `daemon-reload`, PID 1 then crashes when this connection closes.
    pub async fn keep_unit_loaded(&self, name: &str) -> Result<(), SystemdError> {
        if !self.kept_units.lock().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned()) {
            return Ok(());
        }
        self.manager_proxy()
            .await?
            .ref_unit(name)
            .await
            .map_err(wrap_dbus_call_error(format!("RefUnit {name}")))
    }

    /// Returns the TCP and UDP ports of a socket unit.
    pub async fn socket_ports(&self, name: &str) -> Result<Vec<Port>, SystemdError> {
        let listen: Vec<(String, String)> = self
            .read_unit_properties(name, ALL_UNIT_DBUS_INTERFACES)
            .await?
            .get_or_default("Listen");
        let parse = |(kind, address): &(String, String)| {
            let transport = match kind.as_str() {
                "Stream" => TransportProtocol::Tcp,
                "Datagram" => TransportProtocol::Udp,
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
        Ok(self.read_common_unit_properties(name).await?.get_or_default("Requires"))
    }

    /// Reads only the properties that all unit types share. For the others, systemd has to read a
    /// dozen kernel files.
    pub(super) async fn read_common_unit_properties(
        &self,
        name: &str,
    ) -> Result<DbusPropertyMap, SystemdError> {
        self.read_unit_properties(name, UNIT_DBUS_INTERFACE).await
    }

    async fn load_unit_proxy(&self, name: &str) -> Result<PropertiesProxy<'static>, SystemdError> {
        let path = self.manager_proxy().await?.load_unit(name).await;
        let path = path.map_err(wrap_dbus_call_error(format!("LoadUnit {name}")))?;
        let proxy = self.properties_proxy("org.freedesktop.systemd1", path).await;
        proxy.map_err(wrap_dbus_call_error(format!("the path of {name}")))
    }

    async fn read_unit_properties(
        &self,
        name: &str,
        interface: &str,
    ) -> Result<DbusPropertyMap, SystemdError> {
        let proxy = self.load_unit_proxy(name).await?;
        let all = proxy
            .get_all(interface)
            .await
            .map_err(wrap_dbus_call_error(format!("GetAll of {name}")))?;
        if !all.contains_key("ActiveState") {
            return Err(SystemdError::Property { unit: name.to_owned(), property: "ActiveState" });
        }
        Ok(DbusPropertyMap(all))
    }

    /// Reads the current state of each unit in `names`.
    pub async fn read_units(&self, names: &[String]) -> Result<Units, SystemdError> {
        let mut units = Units::new();
        for name in names {
            units.insert(name.clone(), self.read_unit(name).await?);
        }
        Ok(units)
    }

    /// Returns the services that are active, starting or stopping, and the failing units.
    pub async fn workload_services(&self) -> Result<Units, SystemdError> {
        self.workload_units(&["*.service"]).await
    }

    /// Returns the units that match `patterns` and are active, starting or stopping, and the failing units.
    async fn workload_units(&self, patterns: &[&str]) -> Result<Units, SystemdError> {
        // One listing: a service that restarts could be absent from each of two.
        let states = [&["active"], TRANSITIONAL_STATES].concat();
        let names = self.list_unit_names(&states, patterns).await?;
        let mut units = self.read_units(&names).await?;
        // A bus name only suggests that D-Bus started the service if the name is activatable.
        let activatable = self.dbus_activatable_predicate().await;
        for unit in units.values_mut().filter(|unit| !activatable(&unit.bus_name)) {
            unit.bus_name.clear();
        }
        for unit in units.values_mut().filter(|unit| unit.should_be_recorded()) {
            unit.restore_policy = restore_policies::restore_policy_from_unit_files(unit);
        }
        units.extend(self.failing_units().await?);
        Ok(units)
    }

    /// Returns a predicate for whether a bus name is D-Bus activatable. If the bus cannot list
    /// those names, every name counts as activatable.
    async fn dbus_activatable_predicate(&self) -> impl Fn(&str) -> bool + use<> {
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
    pub async fn read_boot_graph(&self) -> Result<BootDependencyGraph, SystemdError> {
        let mut units = self.workload_units(&WORKLOAD_UNIT_PATTERNS).await?;
        // While the machine is still booting, the targets that pull in other units are not active
        // yet.
        let mut targets = self.list_unit_names(&[], &["*.target"]).await?;
        targets.retain(|name| !units.contains_key(name));
        units.extend(self.read_units(&targets).await?);
        let restart = self.read_unit(PODMAN_RESTART_UNIT).await?;
        if restart.load == "loaded" {
            units.insert(restart.name.clone(), restart);
        }
        let default =
            self.read_common_unit_properties("default.target").await?.get_or_default("Id");
        // A user's service manager has no machines, because machined only runs on the system bus.
        let machines = match self.runtime_dir() {
            None => self.manually_started_guests().await?,
            Some(_) => Vec::new(),
        };
        let ready = self
            .manager_proxy()
            .await?
            .finish_timestamp()
            .await
            .ok()
            .and_then(timestamp_from_micros);
        Ok(BootDependencyGraph {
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
            unit.restore_policy = restore_policies::restore_policy_from_unit_files(unit);
        }
        units.retain(|_, unit| unit.is_failing());
        Ok(units)
    }

    /// Returns the services and mounts that are starting, reloading or stopping.
    pub async fn transitioning_units(&self) -> Result<Units, SystemdError> {
        let names = self.list_unit_names(TRANSITIONAL_STATES, &["*.service", "*.mount"]).await?;
        self.read_units(&names).await
    }

    /// Reads the units that a timer has started, and that have not ended yet.
    pub async fn units_started_by_timers(&self) -> Result<Units, SystemdError> {
        let mut names = Vec::new();
        for timer in self.list_unit_names(&["running"], &["*.timer"]).await? {
            names.extend(
                self.read_common_unit_properties(&timer)
                    .await?
                    .get_or_default::<Vec<String>>("Triggers"),
            );
        }
        self.read_units(&names).await
    }

    /// Reads the properties that decide whether each unit in `names` can be restarted. Units that
    /// systemd does not know are omitted.
    pub async fn restart_facts_by_unit(
        &self,
        names: &[String],
    ) -> Result<BTreeMap<String, ServiceRestartFacts>, SystemdError> {
        let queries = names.iter().map(|name| self.restart_facts_if_known(name)).collect();
        Ok(run_queries(queries).await?.into_iter().collect())
    }

    /// Returns `None` for a unit that has disappeared, so that one missing unit does not fail the
    /// whole query.
    async fn restart_facts_if_known(
        &self,
        name: &str,
    ) -> Result<Option<(String, ServiceRestartFacts)>, SystemdError> {
        match self.read_restart_facts(name).await {
            Err(SystemdError::Call { call, source: error }) if is_unit_specific_error(&error) => {
                tracing::debug!("{call} failed: {error}");
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    async fn read_restart_facts(
        &self,
        name: &str,
    ) -> Result<(String, ServiceRestartFacts), SystemdError> {
        let proxy = self.load_unit_proxy(name).await?;
        // Skip the other service properties, for which systemd would read a dozen kernel files.
        let unit = proxy.get_all(UNIT_DBUS_INTERFACE).await;
        let mut all = unit.map_err(wrap_dbus_call_error(format!("GetAll of {name}")))?;
        for property in ["Type", "StandardInput", "Restart", "KillMode", "MainPID"] {
            let value = proxy.get("org.freedesktop.systemd1.Service", property).await;
            all.insert(
                property.to_owned(),
                value.map_err(wrap_dbus_call_error(format!("{property} of {name}")))?,
            );
        }
        Ok((name.to_owned(), parse_restart_facts(name, &DbusPropertyMap(all))))
    }

    /// Returns how often systemd has automatically restarted each service. Omits services that were
    /// never restarted, jobs that are being retried, and services that health verification
    /// ignores.
    pub async fn auto_restart_counts(&self) -> Result<RestartCounts, SystemdError> {
        // Do not filter by state: a service in a restart loop can be in any of them.
        let rows = self.manager_proxy().await?.list_units_by_patterns(&[], &["*.service"]).await;
        let rows = rows.map_err(wrap_dbus_call_error("ListUnitsByPatterns"))?;
        // Read only `NRestarts` at first. Reading all properties of a service makes systemd read a
        // dozen kernel files.
        let queries = rows.into_iter().map(|row| self.unit_name_if_auto_restarted(row.0, row.6));
        let names = run_queries(queries.collect()).await?;
        let mut units = self.read_units(&names).await?;
        units.retain(|_, unit| {
            unit.is_workload()
                && !unit.is_timers_job()
                && (unit.service_type != "oneshot" || unit.active == "active")
                && restore_policies::restore_policy_from_unit_files(unit).is_required()
        });
        Ok(units.into_iter().map(|(name, unit)| (name, unit.restarts)).collect())
    }

    /// Returns `name` if systemd has restarted that service, and `None` if it has not or the
    /// service is gone.
    async fn unit_name_if_auto_restarted(
        &self,
        name: String,
        path: OwnedObjectPath,
    ) -> Result<Option<String>, SystemdError> {
        let proxy = self.properties_proxy("org.freedesktop.systemd1", path).await;
        let proxy = proxy.map_err(wrap_dbus_call_error(format!("the path of {name}")))?;
        match proxy.get("org.freedesktop.systemd1.Service", "NRestarts").await {
            Ok(count) => Ok((u32::try_from(count).unwrap_or_default() > 0).then_some(name)),
            Err(error) if is_unit_specific_error(&error) => Ok(None),
            Err(error) => Err(wrap_dbus_call_error(format!("NRestarts of {name}"))(error)),
        }
    }
}

/// Runs several of `queries` at a time, because sequential round trips take longer than systemd's own
/// work, and returns what they find.
async fn run_queries<T>(
    queries: Vec<impl Future<Output = Result<Option<T>, SystemdError>>>,
) -> Result<Vec<T>, SystemdError> {
    let found: Vec<_> = stream::iter(queries).buffered(MAX_QUERIES_AT_ONCE).try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}

/// Returns whether a D-Bus error concerns one unit and not the connection: it comes from systemd
/// itself, the unit has no object, or its name is invalid.
fn is_unit_specific_error(error: &zbus::Error) -> bool {
    parse_error_reply(error).is_some_and(|(name, _)| {
        name.starts_with("org.freedesktop.systemd1.")
            || matches!(name.rsplit('.').next(), Some("UnknownObject" | "InvalidArgs"))
    })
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
pub(super) struct DbusPropertyMap(pub(super) HashMap<String, OwnedVariant>);

impl DbusPropertyMap {
    /// Returns the property, or the type's default value if the object does not have it.
    pub(super) fn get_or_default<T>(&self, property: &str) -> T
    where
        T: TryFrom<OwnedVariant> + Default,
    {
        let value = self.0.get(property).and_then(|value| value.try_clone().ok());
        value.and_then(|value| T::try_from(value).ok()).unwrap_or_default()
    }

    /// Joins the lists in the given properties.
    fn joined_lists<T>(&self, properties: &[&str]) -> Vec<T>
    where
        Vec<T>: TryFrom<OwnedVariant>,
    {
        properties.iter().flat_map(|property| self.get_or_default::<Vec<T>>(property)).collect()
    }

    /// Returns the argument lists of all commands in the given `Exec…` properties.
    fn exec_command_lines(&self, properties: &[&str]) -> Vec<Vec<String>> {
        let all = self.joined_lists::<ExecCommandRow>(properties);
        all.into_iter().map(|command| command.1).collect()
    }

    /// Returns when the unit entered its current state or, if it is activating, when it began to
    /// start.
    fn unit_state_entered_at(&self) -> Option<Timestamp> {
        let starting = self.get_or_default::<String>("ActiveState") == "activating";
        let change = if starting { "InactiveExitTimestamp" } else { "StateChangeTimestamp" };
        timestamp_from_micros(self.get_or_default(change))
    }

    /// Returns whether the unit is an fstab mount with `nofail`. systemd makes every other fstab
    /// mount a requirement of a `*-fs.target`.
    fn is_nofail_mount(&self, name: &str, fragment: &str) -> bool {
        let required = self.get_or_default::<Vec<String>>("RequiredBy");
        name.rsplit('.').next() == Some("mount")
            && fragment.starts_with("/run/systemd/generator")
            && !required.iter().any(|by| by.ends_with("-fs.target"))
    }

    /// Returns the conditions and assertions that prevented the unit's last start.
    fn unmet_conditions(&self) -> Vec<String> {
        [("ConditionResult", "Conditions"), ("AssertResult", "Asserts")]
            .into_iter()
            .filter(|(result, _)| !self.get_or_default::<bool>(result))
            .flat_map(|(_, list)| {
                format_unmet_conditions(&self.get_or_default::<Vec<ConditionRow>>(list))
            })
            .collect()
    }

    fn has_pending_unit_job(&self) -> bool {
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

fn parse_restart_facts(name: &str, properties: &DbusPropertyMap) -> ServiceRestartFacts {
    let refuses = properties.get_or_default("RefuseManualStop")
        || properties.get_or_default("RefuseManualStart");
    let connection = properties.get_or_default::<String>("StandardInput") == "socket";
    let unit = unit_from_dbus_properties(name, properties);
    let obstacle = match (unit.transient, connection, refuses) {
        _ if unit.is_timers_job() => Some(ServiceRestartObstacle::TimerJob),
        (true, ..) => Some(ServiceRestartObstacle::Transient),
        (_, true, _) => Some(ServiceRestartObstacle::PerConnection),
        (_, _, true) => Some(ServiceRestartObstacle::RefusesManualRestart),
        _ => None,
    };
    ServiceRestartFacts {
        load_state: unit.load,
        service_type: unit.service_type,
        obstacle,
        outdated: properties.get_or_default("NeedDaemonReload"),
        main_pid: properties.get_or_default("MainPID"),
        started_micros: properties.get_or_default("InactiveExitTimestampMonotonic"),
        started_at: timestamp_from_micros(properties.get_or_default("InactiveExitTimestamp")),
        spares_children: ["process", "none"]
            .contains(&&*properties.get_or_default::<String>("KillMode")),
    }
}

pub(super) fn unit_from_dbus_properties(name: &str, properties: &DbusPropertyMap) -> SystemdUnit {
    let source: String = properties.get_or_default("SourcePath");
    let fragment: String = properties.get_or_default("FragmentPath");
    // Use `SourcePath` only for services: for a mount it is /etc/fstab, or /proc/self/mountinfo if
    // mounted manually.
    let generated = name.ends_with(".service") && !source.is_empty();
    let mut settings = vec![fragment.clone()];
    settings.extend(properties.get_or_default::<Vec<String>>("DropInPaths"));
    settings.retain(|path| !path.is_empty());
    SystemdUnit {
        name: name.to_owned(),
        load: properties.get_or_default("LoadState"),
        active: properties.get_or_default("ActiveState"),
        sub: properties.get_or_default("SubState"),
        result: properties.get_or_default("Result"),
        service_type: properties.get_or_default("Type"),
        bus_name: properties.get_or_default("BusName"),
        transient: properties.get_or_default("Transient"),
        wanted_by: properties.joined_lists(&["WantedBy", "RequiredBy", "BoundBy", "UpheldBy"]),
        triggered_by: properties.get_or_default("TriggeredBy"),
        requires: properties.joined_lists(&["Requires", "Requisite", "BindsTo", "PartOf"]),
        file: if generated { source } else { fragment.clone() },
        file_state: properties.get_or_default("UnitFileState"),
        config_files: settings,
        restore_policy: RestorePolicy::default(),
        exec_start: properties.exec_command_lines(&["ExecStart"]),
        exec_start_pre: properties.exec_command_lines(&["ExecCondition", "ExecStartPre"]),
        exec_stop: properties.exec_command_lines(&["ExecStop", "ExecStopPost"]),
        working_directory: properties
            .get_or_default::<String>("WorkingDirectory")
            .trim_start_matches('!')
            .to_owned(),
        has_job: properties.has_pending_unit_job(),
        restarts: properties.get_or_default("NRestarts"),
        restart: properties.get_or_default("Restart"),
        nofail: properties.is_nofail_mount(name, &fragment),
        stop_when_unneeded: properties.get_or_default("StopWhenUnneeded"),
        since: properties.unit_state_entered_at(),
        stopped_at: timestamp_from_micros(properties.get_or_default("InactiveEnterTimestamp")),
        last_start: timestamp_from_micros(properties.get_or_default("InactiveExitTimestamp")),
        unmet_conditions: properties.unmet_conditions(),
        main_pid: properties.get_or_default("MainPID"),
        // `CLD_EXITED` is 1; the higher codes are for signals (waitid(2)).
        was_killed: properties.get_or_default::<i32>("ExecMainCode") > 1,
        has_no_start_timeout: properties.get_or_default::<u64>("TimeoutStartUSec") == u64::MAX,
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

    #[test]
    fn a_unit_that_has_gone_does_not_fail_a_query() {
        let reply = |error| zbus::Error::FDO(Box::new(error));
        assert!(is_unit_specific_error(&reply(zbus::fdo::Error::UnknownObject(String::new()))));
        assert!(!is_unit_specific_error(&reply(zbus::fdo::Error::NoReply(String::new()))));
    }
}
