//! Reading units: lists, and one unit's properties in one call.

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

/// Kinds of units that may carry a workload.
const RECORDED: [&str; 6] = ["*.service", "*.timer", "*.socket", "*.path", "*.mount", "*.target"];
/// The interface that all types of units have.
const UNIT: &str = "org.freedesktop.systemd1.Unit";
/// systemd takes the empty name for all interfaces of a unit.
const ALL_INTERFACES: &str = "";

impl Systemd {
    pub(super) async fn manager(&self) -> Result<ManagerProxy<'_>, SystemdError> {
        ManagerProxy::builder(&self.bus)
            .cache_properties(CacheProperties::No)
            .build()
            .await
            .map_err(failed("the connection to systemd"))
    }

    /// `starting`, `running`, `degraded`, …: how far the boot has come.
    pub async fn state(&self) -> Result<String, SystemdError> {
        self.manager().await?.system_state().await.map_err(failed("reading SystemState"))
    }

    /// Names of the loaded units in one of `states` that match one of `patterns` (all when empty).
    pub async fn names(
        &self,
        states: &[&str],
        patterns: &[&str],
    ) -> Result<Vec<String>, SystemdError> {
        let rows = self.manager().await?.list_units_by_patterns(states, patterns).await;
        Ok(rows.map_err(failed("ListUnitsByPatterns"))?.into_iter().map(|row| row.0).collect())
    }

    /// Does a unit that matches one of `patterns` run, or stand between two states? Any user may ask.
    pub async fn busy(&self, patterns: &[String]) -> Evidence {
        let patterns: Vec<&str> = patterns.iter().map(String::as_str).collect();
        if patterns.is_empty() {
            return Evidence::No;
        }
        // Active ones that have ended (`exited`, `elapsed`) or that wait for something are not at work.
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

    /// One unit as it is now; one that does not exist has `load` "not-found".
    pub async fn unit(&self, name: &str) -> Result<Unit, SystemdError> {
        // Other types need properties of their own interface. A `Get` for each costs the bus about as much as it
        // saves systemd, and the values would be from different moments.
        let interface =
            if name.rsplit('.').next() == Some("target") { UNIT } else { ALL_INTERFACES };
        Ok(unit(name, &self.properties(name, interface).await?))
    }

    /// Names of the units that `name` cannot do without.
    pub async fn required(&self, name: &str) -> Result<Vec<String>, SystemdError> {
        Ok(self.common_properties(name).await?.get("Requires"))
    }

    /// The properties that all types of units have. For the rest, systemd reads a dozen files of the kernel's.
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

    /// Each of `names` as it is now, by name.
    pub async fn units(&self, names: &[String]) -> Result<Units, SystemdError> {
        let mut units = Units::new();
        for name in names {
            units.insert(name.clone(), self.unit(name).await?);
        }
        Ok(units)
    }

    /// Every active unit that may carry a workload, every failing one, and what is on its way up or down.
    pub async fn workloads(&self) -> Result<Units, SystemdError> {
        let names = self.names(&["active"], &RECORDED).await?;
        let mut units = self.units(&names).await?;
        units.extend(self.under_way().await?);
        // A name that the bus cannot start a service by says nothing about who did.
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

    /// Whether the bus starts somebody for a name. Where it does not say, it may for each.
    async fn activatable(&self) -> impl Fn(&str) -> bool + use<> {
        let names = async {
            let bus = zbus::fdo::DBusProxy::new(&self.bus).await.ok()?;
            bus.list_activatable_names().await.ok()
        };
        let names: Option<Vec<String>> =
            names.await.map(|names| names.iter().map(ToString::to_string).collect());
        move |name| names.as_ref().is_none_or(|names| names.iter().any(|known| known == name))
    }

    /// Every service that systemd has loaded, whether it runs or not.
    pub async fn services(&self) -> Result<Units, SystemdError> {
        let names = self.names(&[], &["*.service"]).await?;
        self.units(&names).await
    }

    /// What tells what a boot pulls in: every active unit that may carry a workload, with its restore policy, every
    /// target, and the machines that no service runs.
    pub async fn boot(&self) -> Result<Boot, SystemdError> {
        let mut units = self.workloads().await?;
        // While the machine still boots, what pulls the others in is not active yet.
        let mut targets = self.names(&[], &["*.target"]).await?;
        targets.retain(|name| !units.contains_key(name));
        units.extend(self.units(&targets).await?);
        let restart = self.unit(PODMAN_RESTART).await?;
        if restart.load == "loaded" {
            units.insert(restart.name.clone(), restart);
        }
        let default = self.common_properties("default.target").await?.get("Id");
        // machined is the system's.
        let machines = match self.runtime() {
            None => self.machines_by_hand().await?,
            Some(_) => Vec::new(),
        };
        let ready = self.manager().await?.finish_timestamp().await.ok().and_then(moment);
        Ok(Boot { units, default, machines, ready, root: None, root_lingers: false })
    }

    /// Services that are loaded and do not run.
    pub async fn stopped_services(&self) -> Result<Units, SystemdError> {
        let names = self.names(&["inactive"], &["*.service"]).await?;
        self.units(&names).await
    }

    /// Every unit that has failed or waits for its automatic restart, but for those nobody judges.
    pub async fn failing(&self) -> Result<Units, SystemdError> {
        let names = self.names(&["failed", "auto-restart", "auto-restart-queued"], &[]).await?;
        let mut units = self.units(&names).await?;
        for unit in units.values_mut().filter(|unit| unit.failing()) {
            unit.restore_policy = restore_policies::of_unit(unit);
        }
        units.retain(|_, unit| unit.failing());
        Ok(units)
    }

    /// Every service and mount that is on its way up or down.
    pub async fn under_way(&self) -> Result<Units, SystemdError> {
        let states = ["activating", "reloading", "refreshing", "deactivating"];
        let names = self.names(&states, &["*.service", "*.mount"]).await?;
        self.units(&names).await
    }

    /// What decides whether each of `names` can be restarted, by name; without those that systemd says
    /// nothing of.
    pub async fn facts(&self, names: &[String]) -> Result<BTreeMap<String, Facts>, SystemdError> {
        // All at once: waiting for each answer in turn takes longer than systemd does.
        let all = try_join_all(names.iter().map(|name| self.facts_if_known(name))).await?;
        Ok(all.into_iter().flatten().collect())
    }

    /// One unit may be gone by now; that must not hide the others.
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
        // Not everything: for the rest systemd reads a dozen files of the kernel's.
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

    /// How often systemd has restarted each running service by itself, but for those nobody judges. What has never
    /// been is left out.
    pub async fn restarts(&self) -> Result<Restarts, SystemdError> {
        let states = ["active", "reloading", "refreshing"];
        let rows = self.manager().await?.list_units_by_patterns(&states, &["*.service"]).await;
        let rows = rows.map_err(failed("ListUnitsByPatterns"))?;
        // One number of each: all there is to know of a service makes systemd read a dozen files of the kernel's.
        let all = try_join_all(rows.into_iter().map(|row| self.restarted(row.0, row.6))).await?;
        let names: Vec<String> = all.into_iter().flatten().collect();
        let mut units = self.units(&names).await?;
        units.retain(|_, unit| unit.is_workload() && restore_policies::of_unit(unit).judged());
        Ok(units.into_iter().map(|(name, unit)| (name, unit.restarts)).collect())
    }

    /// Its name, if systemd has restarted this service; it may be gone by now.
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

/// systemd's own errors, and those of a unit that has no object, or whose name is none.
fn is_about_the_unit(error: &str) -> bool {
    error.starts_with("org.freedesktop.systemd1.")
        || matches!(error.rsplit('.').next(), Some("UnknownObject" | "InvalidArgs"))
}

/// One command of a service: program, words, whether failure is ignored, and how it went last.
type Command = (String, Vec<String>, bool, u64, u64, u64, u64, u32, i32, i32);

/// All properties of one object, as they were in one moment.
pub(super) struct Look(pub(super) HashMap<String, OwnedVariant>);

impl Look {
    /// The property, or the type's empty value when this kind of object does not have it.
    pub(super) fn get<T>(&self, property: &str) -> T
    where
        T: TryFrom<OwnedVariant> + Default,
    {
        let value = self.0.get(property).and_then(|value| value.try_clone().ok());
        value.and_then(|value| T::try_from(value).ok()).unwrap_or_default()
    }

    /// The words of the commands in these properties.
    fn commands(&self, properties: &[&str]) -> Vec<Vec<String>> {
        let all = properties.iter().flat_map(|property| self.get::<Vec<Command>>(property));
        all.map(|command| command.1).collect()
    }

    /// When the present state, or the way to it, began.
    fn since(&self) -> Option<Timestamp> {
        let starting = self.get::<String>("ActiveState") == "activating";
        let change = if starting { "InactiveExitTimestamp" } else { "StateChangeTimestamp" };
        moment(self.get(change))
    }

    /// systemd makes a mount of fstab a requirement of the boot, unless it has `nofail`.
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

/// What systemd tells in microseconds; zero stands for never.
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
    // A mount of fstab has /etc/fstab for its source, one made by hand /proc/self/mountinfo.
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
