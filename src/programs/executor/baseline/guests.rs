//! Records the running virtual machines and system containers, and starts them again after a reboot.

use std::{path::Path, time::Duration};

use lockkeeper_core::{error::format_error_chain, glob::matches_any_glob};
use lockkeeper_host::{clock, mounts::read_host_mounts, processes::list_processes};
use lockkeeper_inspect::guests::{is_defined, lacks_mount, list_running_guests, with_prediction};
use lockkeeper_systemd::scripts::{ScriptSpec, run_script_in_unit};
use lockkeeper_workloads::{
    baseline::{
        BaselineFact,
        guest::{Guest, is_guest_orchestrator},
        observed::BaselineMeasurements,
    },
    cluster::ClusterManagers,
    owner::WorkloadAfterReboot,
    process::Process,
    record::WorkloadRecord,
};
use tokio::time::Instant;
use tracing::info;

use crate::{context::ExecutorContext, error::WorkloadError, workloads::record_file};

const START_TIMEOUT: Duration = Duration::from_secs(120);
/// The agent is waiting to check the machine's health. The other guests are started after that.
const TIME_FOR_ALL_STARTS: Duration = Duration::from_secs(20);

pub(super) async fn find_facts(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    processes: &[Process],
) -> Vec<BaselineFact> {
    let mut guests =
        Vec::from_iter(list_running_guests(processes).into_iter().map(with_prediction));
    guests.retain(|guest| !matches_any_glob(&context.ignore, &guest.name));
    // A second copy of a guest would destroy its disk.
    if !guests.is_empty()
        && (record.units.iter().any(|unit| is_guest_orchestrator(&unit.name))
            || context.cluster_managers().await != ClusterManagers::default())
    {
        for guest in &mut guests {
            guest.after_reboot = WorkloadAfterReboot::LeftDown;
        }
    }
    guests.into_iter().map(BaselineFact::Guest).collect()
}

/// Adds to `now`, which must have the processes, what is needed to judge the recorded `guests`.
pub(super) async fn measure(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    guests: Vec<&Guest>,
    now: &mut BaselineMeasurements,
) {
    now.running_guests = list_running_guests(&now.processes);
    let mounts = read_host_mounts(Path::new("/"));
    now.guests_without_mounts =
        guests.iter().copied().filter(|guest| lacks_mount(guest, &mounts)).cloned().collect();
    for guest in guests.into_iter().filter(|guest| !guest.is_among(&now.running_guests)) {
        now.undefined_guests.extend((!is_defined(guest)).then(|| guest.clone()));
        for service in guest.manager.stopping_services() {
            if context
                .systemd
                .read_unit(service)
                .await
                .is_ok_and(|unit| unit.stopped_at > Some(record.taken))
            {
                now.stopped_managers.push(guest.manager);
            }
        }
    }
}

/// Notes which guests the reboot that is about to be requested will stop. Only those are started after it.
pub(crate) async fn note_running_until_reboot(
    context: &ExecutorContext,
) -> Result<(), WorkloadError> {
    let Some(record) = record_file::load_workload_record(context)? else { return Ok(()) };
    // At a rollback's reboot, the guests are down because of the update.
    if record.baseline.iter().all(|fact| fact.guest().is_none())
        || record.boot_id != context.systemd.current_boot_id().await?.0
    {
        return Ok(());
    }
    let running = list_running_guests(&list_processes().map_err(WorkloadError::Processes)?);
    record_file::edit_workload_record(context, |mut record| {
        for fact in &mut record.baseline {
            if let BaselineFact::Guest(guest) = fact {
                guest.ran_until_reboot = guest.is_among(&running);
            }
        }
        record
    })
}

/// Starts those of `guests` whose next attempt is due.
pub(super) async fn start(context: &ExecutorContext, guests: &[Guest]) {
    let began = Instant::now();
    for guest in guests.iter().take_while(|_| began.elapsed() < TIME_FOR_ALL_STARTS) {
        let (name, (program, arguments)) = (guest.to_string(), guest.start_command());
        if !context.lock_restore_progress().tries.is_due(&name, clock::monotonic_now()) {
            continue;
        }
        info!("starting {name}");
        let spec = ScriptSpec {
            unit: "lockkeeper-start-guest.service",
            description: "lockkeeper: start a guest",
            program: Path::new(program),
            arguments: &arguments,
            environment: &[],
            input: &[],
            limit: START_TIMEOUT,
        };
        for arguments in guest.network_start_arguments() {
            let _ = run_script_in_unit(
                context.systemd.bus(),
                &ScriptSpec { arguments: &arguments, ..spec },
            )
            .await;
        }
        let error = match run_script_in_unit(context.systemd.bus(), &spec).await {
            Ok(ended) => ended.failure().map(|failure| format!("{program} {failure}")),
            Err(error) => Some(format_error_chain(&error)),
        };
        context.lock_restore_progress().tries.record_attempt(
            &name,
            error.as_deref(),
            clock::monotonic_now(),
        );
    }
}
