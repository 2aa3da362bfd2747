//! Says with each check what would go wrong at the next update.

use std::fs;

use lockkeeper_config::{ValueOrigin, load_config};
use lockkeeper_core::{
    cycle::verdict::{Verdict, VerdictCode},
    glob::matches_any_glob,
    packages::plan::Plan,
    text::abbreviated_list,
};
use lockkeeper_host::clock;
use lockkeeper_workloads::{
    record::{Units, WorkloadRecord},
    running_jobs::endless_start_verdicts,
    suspect_packages::FileRole,
};

use super::{attribution::find_files_and_owners, record::add_processes};
use crate::{
    changes::{store::ConfirmedChange, watched},
    context::ExecutorContext,
    error::WorkloadError,
};

/// Reports the services that may never finish starting, and those that `plan` restarts with a configuration
/// that they have not read yet.
pub(crate) async fn find_forewarnings(
    context: &ExecutorContext,
    plan: Option<&Plan>,
) -> Result<Vec<Verdict>, WorkloadError> {
    let (systemd, now) = (&context.systemd, clock::wall_clock_now());
    let mut units: Units = if plan.is_some() {
        systemd.workload_services().await?
    } else {
        systemd.transitioning_units().await?
    };
    units.retain(|name, _| !matches_any_glob(&context.ignore, name));
    let mut verdicts: Vec<Verdict> = endless_start_verdicts(&units, now).collect();
    verdicts.extend(find_killed_services(context).await);
    verdicts.extend(find_lost_strategy(context));
    let Some(plan) = plan else { return Ok(verdicts) };
    let mut record = WorkloadRecord::new(String::new(), now, &units, &[]);
    add_processes(context, &mut record, &units);
    let edited =
        || record.units.iter().filter_map(|unit| Some((&unit.name, unit.edited.as_ref()?)));
    let names: Vec<String> = edited().map(|(name, _)| name.clone()).collect();
    let restarted = find_files_and_owners(context, &names, &record.units)
        .await?
        .units_changed_by(plan, FileRole::Library);
    verdicts.extend(edited().filter(|(name, _)| restarted.contains(*name)).map(|(name, file)| {
        let text = format!(
            "the next update restarts {name}, whose configuration file {file} is newer than its \
             process"
        );
        Verdict::new(VerdictCode::StaleRestart, text)
    }));
    Ok(verdicts)
}

/// Configuration management may purge the file that `init` or `join` has written.
fn find_lost_strategy(context: &ExecutorContext) -> Option<Verdict> {
    let config = load_config(&context.config_root).ok()?;
    let text = "no file in /etc/lockkeeper sets a strategy any more, so nothing is installed: run \
                `rebootctl init` or `join` again, or set strategy = \"off\"";
    let marker = context.record_file.with_file_name("strategy-was-set");
    let is_set = config.origin_of_key("strategy") != Some(&ValueOrigin::BuiltIn);
    if is_set && !marker.exists() {
        fs::write(&marker, "").ok()?;
    }
    (!is_set && marker.exists()).then(|| Verdict::new(VerdictCode::UpdateWaits, text))
}

/// A queue worker that systemd kills loses its task, and will do so again.
async fn find_killed_services(context: &ExecutorContext) -> Option<Verdict> {
    let ConfirmedChange { record, at, .. } = watched::load(context).ok()?.into_iter().next()?;
    let mut killed = context.systemd.units_timed_out(record.taken, at).await;
    killed.retain(|name| {
        record.units.iter().any(|unit| unit.name == *name && unit.program.is_some())
    });
    let text = format!(
        "systemd has killed {} during the last update, after a timeout: if a task was lost, raise TimeoutStopSec=",
        abbreviated_list(killed.iter().map(String::as_str), 3)
    );
    (!killed.is_empty()).then(|| Verdict::new(VerdictCode::Restarted, text))
}
