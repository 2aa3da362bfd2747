//! Finds the programs without a unit and the jobs of cron, and stores what earlier looks have shown of them.

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use jiff::{SignedDuration, Timestamp};
use lockkeeper_core::{error::format_error_chain, glob::matches_any_glob};
use lockkeeper_host::{
    clock, processes::list_processes, regular_file::read_regular_file, state_file,
};
use lockkeeper_inspect::guests;
use lockkeeper_inspect::supervisor;
use lockkeeper_workloads::{
    baseline::program::{Comeback, Program},
    cron_jobs::{self, JobStarts},
    process::Process,
    programs::find_programs,
    record::WorkloadRecord,
    running_jobs::RunningJob,
    supervisor::SUPERVISOR_UNIT_NAME,
};
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::{context::ExecutorContext, error::WorkloadError};

const SCHEMA: u32 = 1;
const MAX_RETURNED: usize = 1000;
/// Longer than the time between two health checks, so that each restart shows in one of them.
const LASTING_RUN: Duration = Duration::from_secs(10);
/// Any user may have a crontab, and must not keep security fixes off the machine with it.
const MAX_DELAY_BY_USERS: SignedDuration = SignedDuration::from_hours(72);

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct ProgramMemory {
    schema: u32,
    /// The names of the programs and firewalls that have come back after a reboot.
    returned: BTreeSet<String>,
    job_starts: JobStarts,
    /// Since when the jobs of other users than root have delayed the next cycle.
    delayed_since: Option<Timestamp>,
}

fn memory_path(context: &ExecutorContext) -> PathBuf {
    context.record_file.with_file_name("programs.json")
}

/// A lost memory only makes lockkeeper more careful, so errors are no reason to stop.
fn with_memory<T>(context: &ExecutorContext, work: impl FnOnce(&mut ProgramMemory) -> T) -> T {
    let _guard = context.losses_lock.lock();
    let stored = state_file::read_state_file(&memory_path(context), SCHEMA).ok().flatten();
    let before = ProgramMemory { schema: SCHEMA, ..stored.unwrap_or_default() };
    let mut memory = before.clone();
    let result = work(&mut memory);
    if memory != before
        && let Err(error) = state_file::write_state_file(&memory_path(context), &memory)
    {
        warn!("{}", format_error_chain(&error));
    }
    result
}

/// Returns when a process must have started, at the latest, to be more than a part of a restart loop.
pub(crate) fn start_of_lasting_run(context: &ExecutorContext) -> Timestamp {
    let run = LASTING_RUN.min(context.current_verify_settings().settle.saturating_mul(2));
    clock::wall_clock_now().checked_sub(run).unwrap_or_default()
}

/// Returns the programs of logins, and of the services in `record`, which must have their main processes.
pub(crate) fn find_among(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    processes: &[Process],
) -> Vec<Program> {
    let settings = context.current_verify_settings();

    let cutoff = clock::wall_clock_now().checked_sub(settings.timeout).unwrap_or_default();
    let cutoffs = (cutoff, start_of_lasting_run(context));
    let mut found =
        with_memory(context, |memory| find_programs(processes, record, &memory.returned, cutoffs));
    found.retain(|program| !matches_any_glob(&settings.ignore, &program.name()));
    // Supervisor's configuration says more than the time of a start.
    let is_supervised =
        |program: &Program| program.service.as_deref() == Some(SUPERVISOR_UNIT_NAME);
    if found.iter().any(is_supervised)
        && supervisor::manually_started_supervisor_programs().is_empty()
    {
        for program in found.iter_mut().filter(|program| is_supervised(program)) {
            program.comeback = program.comeback.max(Comeback::Likely);
        }
    }
    found
}

/// Returns the ids of the processes that run the programs of logins.
pub(crate) fn find_pids_in_logins(
    context: &ExecutorContext,
) -> Result<BTreeSet<u32>, WorkloadError> {
    let processes = list_processes().map_err(WorkloadError::Processes)?;
    let record = WorkloadRecord::new(String::new(), clock::wall_clock_now(), &[].into(), &[]);
    let programs = find_among(context, &record, &processes);
    let is_program = |process: &&Process| {
        programs.iter().any(|program| program.runs_in(std::slice::from_ref(process)))
    };
    Ok(processes.iter().filter(is_program).map(|process| process.pid).collect())
}

/// Like [`find_among`], for the running `services`.
pub(crate) async fn find_in_services(
    context: &ExecutorContext,
    services: &[String],
) -> Result<Vec<Program>, WorkloadError> {
    if services.is_empty() {
        return Ok(Vec::new());
    }
    let units = context.systemd.read_units(services).await?;
    let mut record = WorkloadRecord::new(String::new(), clock::wall_clock_now(), &units, &[]);
    for unit in &mut record.units {
        unit.main_pid = units.get(&unit.name).map(|now| now.main_pid);
    }
    let mut processes = list_processes().map_err(WorkloadError::Processes)?;
    if context.systemd.runtime_dir().is_some() {
        // The services are those of this user's manager.
        let manager = Some(format!("user@{}.service", rustix::process::geteuid().as_raw()));
        for process in &mut processes {
            process.unit = (process.unit == manager).then(|| process.cgroup.clone());
        }
    }
    Ok(find_among(context, &record, &processes))
}

/// Notes whether the program or firewall `name` has come back after a reboot.
pub(crate) fn note_comeback(context: &ExecutorContext, name: String, is_back: bool) {
    with_memory(context, |memory| {
        if !is_back {
            memory.returned.remove(&name);
        } else if memory.returned.len() < MAX_RETURNED {
            memory.returned.insert(name);
        }
    });
}

pub(crate) fn has_come_back(context: &ExecutorContext, name: &str) -> bool {
    with_memory(context, |memory| memory.returned.contains(name))
}

pub(super) fn find_cron_jobs(context: &ExecutorContext) -> Result<Vec<RunningJob>, WorkloadError> {
    let processes = list_processes().map_err(WorkloadError::Processes)?;
    let now = clock::wall_clock_now();
    let runs = cron_jobs::RUN_LOCK_FILES.iter().filter_map(|(tool, file)| {
        // The tool's own user may control the directory.
        let pid = read_regular_file(&context.layout.path_under_root(file), 1).ok()?;
        cron_jobs::find_locked_run(&processes, tool, &String::from_utf8_lossy(&pid))
    });
    let mut guests = guests::list_running_guests(&processes);
    guests.retain(|guest| !matches_any_glob(&context.ignore, &guest.name));
    let runs = runs.chain(guests::find_libvirt_jobs(&guests));
    Ok(with_memory(context, |memory| {
        let mut jobs = cron_jobs::find_cron_jobs(&processes, &mut memory.job_starts, now);
        jobs.extend(cron_jobs::find_runner_jobs(&processes));
        jobs.extend(cron_jobs::find_installations_in_guests(&processes));
        jobs.retain(|(first, _)| {
            first.unit.as_ref().is_none_or(|unit| !matches_any_glob(&context.ignore, unit))
        });
        jobs.retain(|(first, _)| {
            // The root of a container has no executable on this machine.
            (first.is_root && !first.executable.is_empty())
                || now.duration_since(*memory.delayed_since.get_or_insert(now)) < MAX_DELAY_BY_USERS
        });
        jobs.into_iter().map(|(_, job)| job).chain(runs).collect()
    }))
}

/// Notes that a cycle has begun or ended, so that jobs may delay the next one anew.
pub(crate) fn forget_delay(context: &ExecutorContext) {
    with_memory(context, |memory| memory.delayed_since = None);
}
