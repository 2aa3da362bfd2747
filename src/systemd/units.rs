//! Lists units and reads their properties, for recording and verifying workloads and for deciding
//! which services can be restarted.

use std::collections::{BTreeMap, HashMap};

use futures_util::future::try_join_all;
use jiff::Timestamp;
use lockkeeper_core::{
    error::chain,
    reboot::stale::{Facts, Obstacle},
    workloads::{
        boot::{Boot, PODMAN_RESTART},
        health::Evidence,
        record::{Unit, Units},
        restore_policy::RestorePolicy,
        workload_state::Restarts,
    },
};
use zbus::{OwnedObjectPath, OwnedVariant, proxy::CacheProperties};

use super::{Systemd, SystemdError, failed, proxies::ManagerProxy};
use crate::restore_policies;

/// The unit types that may be workloads.
const RECORDED: [&str; 6] = ["*.service", "*.timer", "*.socket", "*.path", "*.mount", "*.target"];
/// The D-Bus interface that all unit types implement.
const UNIT: &str = "org.freedesktop.systemd1.Unit";
/// systemd treats an empty interface name as "all interfaces of the unit".
const ALL_INTERFACES: &str = "";

impl Systemd {
    pub(super) async fn manager(&self) -> Result<ManagerProxy<'_>, SystemdError> {
        ManagerProxy::builder(&self.bus)
            .cache_properties(CacheProperties::No)
            .build()
            .await
            .map_err(failed("the connection to systemd"))
    }

    /// Returns systemd's overall state: `starting`, `running`, `degraded`, …
    pub async fn state(&self) -> Result<String, SystemdError> {
        self.manager().await?.system_state().await.map_err(failed("reading SystemState"))
    }

    /// Returns the names of the loaded units that are in one of `states` and match one of
    /// `patterns`. An empty list matches everything.
    pub async fn names(
        &self,
        states: &[&str],
        patterns: &[&str],
    ) -> Result<Vec<String>, SystemdError> {
        let rows = self.manager().await?.list_units_by_patterns(states, patterns).await;
        Ok(rows.map_err(failed("ListUnitsByPatterns"))?.into_iter().map(|row| row.0).collect())
    }

    /// Checks whether any unit that matches `patterns` is running, starting, reloading or stopping.
    /// Needs no privileges.
    pub async fn busy(&self, patterns: &[String]) -> Evidence {
        let patterns: Vec<&str> = patterns.iter().map(String::as_str).collect();
        if patterns.is_empty() {
            return Evidence::No;
        }
        // Active units that have finished (`exited`, `elapsed`) or are only waiting do not count as
        // busy.
        let states = ["running", "activating", "reloading", "deactivating"];
        match self.names(&states, &patterns).await {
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
    pub async fn unit(&self, name: &str) -> Result<Unit, SystemdError> {
        // Unit types other than targets also need properties from their own interface. A separate
        // `Get` for each would cost the bus about as much as it saves systemd, and the values would
        // be from different moments.
        let interface =
            if name.rsplit('.').next() == Some("target") { UNIT } else { ALL_INTERFACES };
        Ok(unit(name, &self.properties(name, interface).await?))
    }

    /// Returns the units that `name` lists in `Requires=`.
    pub async fn required(&self, name: &str) -> Result<Vec<String>, SystemdError> {
        Ok(self.common_properties(name).await?.get("Requires"))
    }

    /// Reads only the properties that all unit types share. For the others, systemd has to read a
    /// dozen kernel files.
    pub(super) async fn common_properties(&self, name: &str) -> Result<Look, SystemdError> {
        self.properties(name, UNIT).await
    }

    async fn properties(&self, name: &str, interface: &str) -> Result<Look, SystemdError> {
        let path = self.manager().await?.load_unit(name).await;
        let path = path.map_err(failed(format!("LoadUnit {name}")))?;
        let proxy = self.object("org.freedesktop.systemd1", path).await;
        let proxy = proxy.map_err(failed(format!("the path of {name}")))?;
        let all = proxy.get_all(interface).await.map_err(failed(format!("GetAll of {name}")))?;
        if !all.contains_key("ActiveState") {
            return Err(SystemdError::Property { unit: name.to_owned(), property: "ActiveState" });
        }
        Ok(Look(all))
    }

    /// Reads the current state of each unit in `names`.
    pub async fn units(&self, names: &[String]) -> Result<Units, SystemdError> {
        let mut units = Units::new();
        for name in names {
            units.insert(name.clone(), self.unit(name).await?);
        }
        Ok(units)
    }

    /// Returns the active units that may be workloads, the failing units, and the units that are
    /// starting or stopping.
    pub async fn workloads(&self) -> Result<Units, SystemdError> {
        let names = self.names(&["active"], &RECORDED).await?;
        let mut units = self.units(&names).await?;
        units.extend(self.under_way().await?);
        // A bus name only suggests that D-Bus started the service if the name is activatable.
        let activatable = self.activatable().await;
        for unit in units.values_mut().filter(|unit| !activatable(&unit.bus_name)) {
            unit.bus_name.clear();
        }
        for unit in units.values_mut().filter(|unit| unit.ought_to_run()) {
            unit.restore_policy = restore_policies::of_unit(unit);
        }
        units.extend(self.failing().await?);
        Ok(units)
    }

    /// Returns a predicate for whether a bus name is D-Bus activatable. If the bus cannot list
    /// those names, every name counts as activatable.
    async fn activatable(&self) -> impl Fn(&str) -> bool + use<> {
        let names = async {
            let bus = zbus::fdo::DBusProxy::new(&self.bus).await.ok()?;
            bus.list_activatable_names().await.ok()
        };
        let names: Option<Vec<String>> =
            names.await.map(|names| names.iter().map(ToString::to_string).collect());
        move |name| names.as_ref().is_none_or(|names| names.iter().any(|known| known == name))
    }

    /// Returns every service that systemd has loaded, running or not.
    pub async fn services(&self) -> Result<Units, SystemdError> {
        let names = self.names(&[], &["*.service"]).await?;
        self.units(&names).await
    }

    /// Collects the data needed to predict what the next boot will start: the workload units with
    /// their restore policies, all targets, and the guest machines that no service runs.
    pub async fn boot(&self) -> Result<Boot, SystemdError> {
        let mut units = self.workloads().await?;
        // While the machine is still booting, the targets that pull in other units are not active
        // yet.
        let mut targets = self.names(&[], &["*.target"]).await?;
        targets.retain(|name| !units.contains_key(name));
        units.extend(self.units(&targets).await?);
        let restart = self.unit(PODMAN_RESTART).await?;
        if restart.load == "loaded" {
            units.insert(restart.name.clone(), restart);
        }
        let default = self.common_properties("default.target").await?.get("Id");
        // machined only runs on the system bus.
        let machines = match self.runtime() {
            None => self.machines_by_hand().await?,
            Some(_) => Vec::new(),
        };
        let ready = self.manager().await?.finish_timestamp().await.ok().and_then(moment);
        Ok(Boot { units, default, machines, ready, root: None, root_lingers: false })
    }

    /// Returns the services that are loaded but inactive.
    pub async fn stopped_services(&self) -> Result<Units, SystemdError> {
        let names = self.names(&["inactive"], &["*.service"]).await?;
        self.units(&names).await
    }

    /// Returns the units that have failed or are waiting for an automatic restart, except those
    /// that health verification ignores.
    pub async fn failing(&self) -> Result<Units, SystemdError> {
        let names = self.names(&["failed", "auto-restart", "auto-restart-queued"], &[]).await?;
        let mut units = self.units(&names).await?;
        for unit in units.values_mut().filter(|unit| unit.failing()) {
            unit.restore_policy = restore_policies::of_unit(unit);
        }
        units.retain(|_, unit| unit.failing());
        Ok(units)
    }

    /// Returns the services and mounts that are starting, reloading or stopping.
    pub async fn under_way(&self) -> Result<Units, SystemdError> {
        let states = ["activating", "reloading", "refreshing", "deactivating"];
        let names = self.names(&states, &["*.service", "*.mount"]).await?;
        self.units(&names).await
    }

    /// Reads the properties that decide whether each unit in `names` can be restarted. Units that
    /// systemd does not know are omitted.
    pub async fn facts(&self, names: &[String]) -> Result<BTreeMap<String, Facts>, SystemdError> {
        // Send all queries at once, because sequential round trips take longer than systemd's own
        // work.
        let all = try_join_all(names.iter().map(|name| self.facts_if_known(name))).await?;
        Ok(all.into_iter().flatten().collect())
    }

    /// Returns `None` for a unit that has disappeared, so that one missing unit does not fail the
    /// whole query.
    async fn facts_if_known(&self, name: &str) -> Result<Option<(String, Facts)>, SystemdError> {
        match self.facts_of(name).await {
            Err(SystemdError::Call { call, source: zbus::Error::MethodError(error, ..) })
                if is_about_the_unit(&error) =>
            {
                tracing::debug!("{call} failed: {error}");
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    async fn facts_of(&self, name: &str) -> Result<(String, Facts), SystemdError> {
        let path = self.manager().await?.load_unit(name).await;
        let path = path.map_err(failed(format!("LoadUnit {name}")))?;
        let proxy = self.object("org.freedesktop.systemd1", path).await;
        let proxy = proxy.map_err(failed(format!("the path of {name}")))?;
        // Skip the other service properties, for which systemd would read a dozen kernel files.
        let unit = proxy.get_all(UNIT).await;
        let mut all = unit.map_err(failed(format!("GetAll of {name}")))?;
        for property in ["Type", "StandardInput"] {
            let value = proxy.get("org.freedesktop.systemd1.Service", property).await;
            all.insert(
                property.to_owned(),
                value.map_err(failed(format!("{property} of {name}")))?,
            );
        }
        Ok((name.to_owned(), facts(&Look(all))))
    }

    /// Returns how often systemd has automatically restarted each running service. Omits services
    /// that were never restarted, and those that health verification ignores.
    pub async fn restarts(&self) -> Result<Restarts, SystemdError> {
        let states = ["active", "reloading", "refreshing"];
        let rows = self.manager().await?.list_units_by_patterns(&states, &["*.service"]).await;
        let rows = rows.map_err(failed("ListUnitsByPatterns"))?;
        // Read only `NRestarts` at first. Reading all properties of a service makes systemd read a
        // dozen kernel files.
        let all = try_join_all(rows.into_iter().map(|row| self.restarted(row.0, row.6))).await?;
        let names: Vec<String> = all.into_iter().flatten().collect();
        let mut units = self.units(&names).await?;
        units.retain(|_, unit| unit.is_workload() && restore_policies::of_unit(unit).judged());
        Ok(units.into_iter().map(|(name, unit)| (name, unit.restarts)).collect())
    }

    /// Returns `name` if systemd has restarted that service, and `None` if it has not or the
    /// service is gone.
    async fn restarted(
        &self,
        name: String,
        path: OwnedObjectPath,
    ) -> Result<Option<String>, SystemdError> {
        let proxy = self.object("org.freedesktop.systemd1", path).await;
        let proxy = proxy.map_err(failed(format!("the path of {name}")))?;
        match proxy.get("org.freedesktop.systemd1.Service", "NRestarts").await {
            Ok(count) => Ok((u32::try_from(count).unwrap_or_default() > 0).then_some(name)),
            Err(zbus::Error::MethodError(error, ..)) if is_about_the_unit(&error) => Ok(None),
            Err(error) => Err(failed(format!("NRestarts of {name}"))(error)),
        }
    }
}

/// Returns whether a D-Bus error concerns one unit and not the connection: it comes from systemd
/// itself, the unit has no object, or its name is invalid.
fn is_about_the_unit(error: &str) -> bool {
    error.starts_with("org.freedesktop.systemd1.")
        || matches!(error.rsplit('.').next(), Some("UnknownObject" | "InvalidArgs"))
}

/// One entry of a property such as `ExecStart`: program, arguments, whether failure is ignored, and
/// details of the last run.
type Command = (String, Vec<String>, bool, u64, u64, u64, u64, u32, i32, i32);

/// A snapshot of all properties of one D-Bus object.
pub(super) struct Look(pub(super) HashMap<String, OwnedVariant>);

impl Look {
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
        let all = properties.iter().flat_map(|property| self.get::<Vec<Command>>(property));
        all.map(|command| command.1).collect()
    }

    /// Returns when the unit entered its current state or, if it is activating, when it began to
    /// start.
    fn since(&self) -> Option<Timestamp> {
        let starting = self.get::<String>("ActiveState") == "activating";
        let change = if starting { "InactiveExitTimestamp" } else { "StateChangeTimestamp" };
        moment(self.get(change))
    }

    /// Returns whether the unit is an fstab mount with `nofail`. systemd makes every other fstab
    /// mount a requirement of a `*-fs.target`.
    fn nofail(&self, name: &str, fragment: &str) -> bool {
        let required = self.get::<Vec<String>>("RequiredBy");
        name.rsplit('.').next() == Some("mount")
            && fragment.starts_with("/run/systemd/generator")
            && !required.iter().any(|by| by.ends_with("-fs.target"))
    }

    fn busy(&self) -> bool {
        let job = self.0.get("Job").and_then(|value| value.try_clone().ok());
        job.and_then(|job| <(u32, OwnedObjectPath)>::try_from(job).ok())
            .is_some_and(|(id, _)| id != 0)
    }
}

/// Converts a systemd timestamp in microseconds, where zero means "never".
fn moment(micros: u64) -> Option<Timestamp> {
    let micros = i64::try_from(micros).ok().filter(|micros| *micros > 0)?;
    Timestamp::from_microsecond(micros).ok()
}

fn facts(look: &Look) -> Facts {
    let refuses = look.get("RefuseManualStop") || look.get("RefuseManualStart");
    let connection = look.get::<String>("StandardInput") == "socket";
    let obstacle = match (look.get("Transient"), connection, refuses) {
        (true, ..) => Some(Obstacle::Transient),
        (_, true, _) => Some(Obstacle::Connection),
        (_, _, true) => Some(Obstacle::Refuses),
        _ => None,
    };
    Facts {
        load: look.get("LoadState"),
        service_type: look.get("Type"),
        obstacle,
        outdated: look.get("NeedDaemonReload"),
    }
}

fn unit(name: &str, look: &Look) -> Unit {
    let source: String = look.get("SourcePath");
    let fragment: String = look.get("FragmentPath");
    // Use `SourcePath` only for services: for a mount it is /etc/fstab, or /proc/self/mountinfo if
    // mounted manually.
    let generated = name.ends_with(".service") && !source.is_empty();
    let mut wanted_by = Vec::new();
    for property in ["WantedBy", "RequiredBy", "BoundBy", "UpheldBy"] {
        wanted_by.extend(look.get::<Vec<String>>(property));
    }
    let mut needs = Vec::new();
    for property in ["Requires", "Requisite", "BindsTo", "PartOf"] {
        needs.extend(look.get::<Vec<String>>(property));
    }
    let mut settings = vec![fragment.clone()];
    settings.extend(look.get::<Vec<String>>("DropInPaths"));
    settings.retain(|path| !path.is_empty());
    Unit {
        name: name.to_owned(),
        load: look.get("LoadState"),
        active: look.get("ActiveState"),
        sub: look.get("SubState"),
        result: look.get("Result"),
        service_type: look.get("Type"),
        bus_name: look.get("BusName"),
        transient: look.get("Transient"),
        wanted_by,
        triggered_by: look.get("TriggeredBy"),
        needs,
        file: if generated { source } else { fragment.clone() },
        file_state: look.get("UnitFileState"),
        settings,
        restore_policy: RestorePolicy::default(),
        starts: look.commands(&["ExecStart"]),
        before: look.commands(&["ExecCondition", "ExecStartPre"]),
        ends: look.commands(&["ExecStop", "ExecStopPost"]),
        directory: look.get::<String>("WorkingDirectory").trim_start_matches('!').to_owned(),
        busy: look.busy(),
        restarts: look.get("NRestarts"),
        nofail: look.nofail(name, &fragment),
        while_needed: look.get("StopWhenUnneeded"),
        since: look.since(),
    }
}
