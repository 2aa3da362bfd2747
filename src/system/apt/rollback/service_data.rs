//! Watches the data directories of the packages that are rolled back. An old version's scripts may
//! move data that they do not know aside, and start their service on an empty directory. The service
//! is then kept from starting, and the rollback fails.

use std::{
    collections::BTreeSet,
    fs,
    io::Write as _,
    path::{Path, PathBuf},
    time::SystemTime,
};

use lockkeeper_core::{
    error::format_error_chain, packages::plan::PlanId, text::sanitize_to_one_line,
};
use lockkeeper_host::{command, layout::SystemPathLayout, state_file};
use lockkeeper_packages::{TransactionRefusal, durable, plans};
use serde::{Deserialize, Serialize};

use super::{
    data_directory::{self, DataDirectory, Displacement},
    data_users,
    prepared::PreparedRollback,
};
use crate::{
    AptError,
    program::{has_systemd, noninteractive_command},
};

/// The subcommand of `lockkeeper-executor` that a watched service runs before it starts, and the exit
/// code with which it says that the service's data has been displaced.
pub const CHECK_DATA_SUBCOMMAND: &str = "check-data";
pub const DATA_DISPLACED_EXIT_CODE: u8 = 75;
/// The subcommand that such a service runs after it has stopped.
pub const SAMPLE_DATA_SUBCOMMAND: &str = "sample-data";

const SCHEMA: u32 = 1;
/// The directories in `/var/lib` that package tools regenerate, or that hold other programs' data.
const NOT_A_SERVICES_DATA: [&str; 16] = [
    "apache2",
    "apt",
    "containerd",
    "containers",
    "dbus",
    "dkms",
    "docker",
    "dpkg",
    "kubelet",
    "machines",
    "misc",
    "pam",
    "portables",
    "private",
    "systemd",
    "ucf",
];
/// The places of a service's drop-in: during the rollback, and after it has displaced the data.
const UNTIL_REBOOT: &str = "run";
const LASTING: &str = "etc";
const DROP_IN_NAME: &str = "lockkeeper-data.conf";

/// The data directories of a plan's packages, as they were when its rollback began.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct ServiceData {
    schema: u32,
    /// Each directory, with the services that use it.
    directories: Vec<(DataDirectory, BTreeSet<String>)>,
}

/// Returns a sentence for each data directory that a plan's rollback has displaced, and that is not
/// back.
#[must_use]
pub fn find_displaced_data(layout: &SystemPathLayout, id: &PlanId) -> Vec<String> {
    let data = ServiceData::load(layout, id);
    let found = data.displaced(layout, id);
    // Once the data is back, its later changes have nothing to do with the rollback.
    if found.is_empty() && data.directories.iter().any(|(directory, _)| directory.ended.is_some()) {
        let _ = durable::remove_file_or_dir(&state_dir(layout, id));
    }
    found.into_iter().map(|(sentence, _)| sentence).collect()
}

/// Refuses any update while data is displaced: it would start the service without its data, or be
/// blamed for the service that does not start.
#[must_use]
pub(crate) fn find_install_refusal(layout: &SystemPathLayout) -> Option<TransactionRefusal> {
    let plans = plans::list_package_plans(layout).unwrap_or_default();
    plans
        .iter()
        .flat_map(|id| find_displaced_data(layout, id))
        .next()
        .map(TransactionRefusal::DataDisplaced)
}

/// Like [`find_displaced_data`], for the directories of a service that is about to start. If there is
/// none, records that the service has started with its data, or ends a check that is no longer needed.
#[must_use]
pub fn check_before_start(layout: &SystemPathLayout, id: &PlanId, unit: &str) -> Vec<String> {
    let data = ServiceData::load(layout, id);
    let own = data.displaced(layout, id).into_iter().filter(|(_, units)| units.contains(unit));
    let sentences: Vec<String> = own.map(|(sentence, _)| sentence).collect();
    if data.directories.is_empty() {
        remove_drop_ins(layout, unit);
    } else if sentences.is_empty() && data.units().any(|known| known == unit) {
        let _ = fs::write(state_dir(layout, id).join(unit), "");
    }
    sentences
}

/// A service may rename and delete most of its files when it stops, as one with a Raft log does. That must not be
/// taken for the work of a package's script.
pub fn sample_after_stop(
    layout: &SystemPathLayout,
    id: &PlanId,
    unit: &str,
) -> Result<(), AptError> {
    let mut data = ServiceData::load(layout, id);
    let own = data
        .directories
        .iter_mut()
        .filter(|(own, units)| own.ended.is_none() && units.contains(unit));
    let mut is_watched = false;
    for (directory, _) in own {
        directory.accept_changes_in_place(layout.root());
        is_watched = true;
    }
    if is_watched {
        state_file::write_state_file(&record_path(layout, id), &data)?;
    }
    Ok(())
}

impl ServiceData {
    /// Samples the data directories, unless an earlier attempt has displaced one, and has their
    /// services check them before each start.
    pub async fn watch(layout: &SystemPathLayout, ready: &PreparedRollback) -> Self {
        let mut data = Self::load(layout, &ready.plan.id);
        if data.displaced(layout, &ready.plan.id).is_empty() {
            let _ = durable::recreate_dir(&state_dir(layout, &ready.plan.id));
            data = Self::sample(layout, ready).await;
        }
        data.set_end(None);
        // Without these the data is still checked at the end, so they do not stop the rollback.
        let stored = state_file::write_state_file(&record_path(layout, &ready.plan.id), &data);
        let guarded = stored
            .map_err(AptError::from)
            .and_then(|()| guard(layout, &ready.plan.id, data.units(), UNTIL_REBOOT));
        if let Err(error) = guarded {
            tracing::warn!("services cannot check their data: {}", format_error_chain(&error));
        }
        if data.units().next().is_some() {
            run_systemctl(layout, ready, "daemon-reload", &[]).await;
        }
        data
    }

    /// Stops the services whose data is displaced, and keeps them from starting until it is back. Returns
    /// a sentence for each such directory.
    pub async fn finish(
        mut self,
        layout: &SystemPathLayout,
        ready: &PreparedRollback,
    ) -> Vec<String> {
        // Services that have stopped have updated the stored sample.
        let stored = Self::load(layout, &ready.plan.id);
        if stored.directories.len() == self.directories.len() {
            self.directories = stored.directories;
        }
        let (sentences, units): (Vec<String>, Vec<_>) =
            self.displaced(layout, &ready.plan.id).into_iter().unzip();
        let affected: BTreeSet<String> = units.into_iter().flatten().collect();
        let is_lasting = guard(layout, &ready.plan.id, affected.iter(), LASTING).is_ok();
        for unit in self.units() {
            if !affected.contains(unit) {
                remove_drop_ins(layout, unit);
            } else if is_lasting {
                let _ = fs::remove_file(drop_in_path(layout, UNTIL_REBOOT, unit));
            }
        }
        if self.units().next().is_some() {
            run_systemctl(layout, ready, "daemon-reload", &[]).await;
        }
        let instances: Vec<String> =
            affected.iter().map(|unit| unit.replace("@.", "@*.")).collect();
        if !instances.is_empty() {
            run_systemctl(layout, ready, "stop", &instances).await;
        }
        if sentences.is_empty() {
            let _ = durable::remove_file_or_dir(&state_dir(layout, &ready.plan.id));
        } else {
            self.set_end(Some(data_directory::now()));
            let _ = state_file::write_state_file(&record_path(layout, &ready.plan.id), &self);
        }
        for sentence in &sentences {
            let _ = writeln!(&ready.log.file, "lockkeeper: {sentence}");
        }
        sentences
    }

    fn load(layout: &SystemPathLayout, id: &PlanId) -> Self {
        state_file::read_state_file(&record_path(layout, id), SCHEMA)
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    async fn sample(layout: &SystemPathLayout, ready: &PreparedRollback) -> Self {
        let sources = data_users::read_sources(layout, ready).await;
        let named = data_users::services_by_directory(&sources);
        let shipped: BTreeSet<&Path> =
            sources.values().flat_map(|source| source.files.lines()).map(Path::new).collect();
        let sample = |(path, units): (String, _)| {
            let name = path.strip_prefix("/var/lib/").unwrap_or_default();
            if NOT_A_SERVICES_DATA.contains(&name) || name.starts_with("lockkeeper") {
                return None;
            }
            Some((
                DataDirectory::sample(layout.root(), &path, |file| !shipped.contains(file))?,
                units,
            ))
        };
        let mut directories: Vec<_> = named.into_iter().filter_map(sample).collect();
        data_users::add_other_services(layout, &mut directories);
        Self { schema: SCHEMA, directories }
    }

    fn set_end(&mut self, ended: Option<SystemTime>) {
        for (directory, _) in &mut self.directories {
            directory.ended = ended;
        }
    }

    fn units(&self) -> impl Iterator<Item = &String> {
        self.directories.iter().flat_map(|(_, units)| units)
    }

    /// Returns a sentence for each displaced directory, with its services. A package without a service
    /// may well regenerate its directory, so only a move counts there. Once a service has started with
    /// its data, changes in place are its own.
    fn displaced(&self, layout: &SystemPathLayout, id: &PlanId) -> Vec<(String, BTreeSet<String>)> {
        let describe = |(directory, units): &(DataDirectory, BTreeSet<String>)| {
            let Displacement { from, to, is_in_place } =
                directory.find_displacement(layout.root())?;
            let has_started = |unit| state_dir(layout, id).join(unit).exists();
            if is_in_place && (units.is_empty() || units.iter().any(has_started)) {
                return None;
            }
            let from = from.display();
            let sentence = match to {
                Some(to) => {
                    format!("the rollback has moved the data of {from} to {}", to.display())
                }
                None if units.is_empty() => return None,
                None => format!(
                    "the rollback has deleted the data of {from}, or moved it to an unknown place"
                ),
            };
            let stopped = if units.is_empty() {
                ""
            } else {
                ", so its service cannot be started until the data is back"
            };
            Some((sanitize_to_one_line(&(sentence + stopped)), units.clone()))
        };
        self.directories.iter().filter_map(describe).collect()
    }
}

/// Has `units` check their data before each start.
///
/// Only one exit code keeps a service from starting. So the drop-in does no harm if the rollback
/// installs an executor that lacks the subcommand.
fn guard<'a>(
    layout: &SystemPathLayout,
    id: &PlanId,
    units: impl Iterator<Item = &'a String>,
    place: &str,
) -> Result<(), AptError> {
    let program = command::own_executable().map_err(AptError::io("find", "/proc/self/exe"))?;
    for unit in units.filter(|_| has_systemd(layout)) {
        let check = format!("{} {CHECK_DATA_SUBCOMMAND} {id} {unit}", program.display());
        let sample = format!("{} {SAMPLE_DATA_SUBCOMMAND} {id} {unit}", program.display());
        let text = format!(
            "# The service does not start while a rollback has displaced its data.\n\
                 [Service]\nExecCondition=+/bin/sh -c '{check}; test $$? != {DATA_DISPLACED_EXIT_CODE}'\n\
                 ExecStopPost=-+/bin/sh -c 'test $$SERVICE_RESULT = exec-condition || {sample}'\n"
        );
        let path = drop_in_path(layout, place, unit);
        let written =
            path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::write(&path, text));
        written.map_err(AptError::io("write", &path))?;
    }
    Ok(())
}

fn remove_drop_ins(layout: &SystemPathLayout, unit: &str) {
    for path in [UNTIL_REBOOT, LASTING].map(|place| drop_in_path(layout, place, unit)) {
        let _ = fs::remove_file(&path).and_then(|()| path.parent().map_or(Ok(()), fs::remove_dir));
    }
}

fn record_path(layout: &SystemPathLayout, id: &PlanId) -> PathBuf {
    state_dir(layout, id).join("sample.json")
}

/// Besides the sample, this directory has an empty file for each service that has started with its data.
fn state_dir(layout: &SystemPathLayout, id: &PlanId) -> PathBuf {
    layout.rollback_dir(id).join("service-data")
}

fn drop_in_path(layout: &SystemPathLayout, place: &str, unit: &str) -> PathBuf {
    layout.path_under_root(&format!("{place}/systemd/system/{unit}.d/{DROP_IN_NAME}"))
}

async fn run_systemctl(
    layout: &SystemPathLayout,
    ready: &PreparedRollback,
    verb: &str,
    units: &[String],
) {
    if has_systemd(layout) {
        let systemctl = noninteractive_command(layout, "systemctl").args([verb, "--"]).args(units);
        let _ = systemctl.run_detached(&ready.log.file).await;
    }
}
