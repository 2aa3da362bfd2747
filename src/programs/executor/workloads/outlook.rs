//! The `Workloads` method: predicts what would happen to each running workload if the node rebooted
//! now.

use std::{collections::BTreeSet, path::Path, time::Duration};

use lockkeeper_containers::{self as containers, ContainerInventory};
use lockkeeper_core::{error::format_error_chain, glob::matches_any_glob};
use lockkeeper_host::{boot, clock};
use lockkeeper_inspect::supervisor;
use lockkeeper_systemd::Systemd;
use lockkeeper_workloads::{
    boot::BootDependencyGraph,
    outlook::RebootOutlook,
    record::{Container, WorkloadRecord},
    risk,
    supervisor::SUPERVISOR_UNIT_NAME as SUPERVISOR_UNIT,
};

use super::{checks, losses, record::add_processes, users};
use crate::{
    baseline::{self, NetworkBaselinePurpose},
    container_images::{rootless, survey::describe_image_upkeep},
    context::ExecutorContext,
    error::WorkloadError,
};

/// The timeout for a call to root's user service manager.
const ROOT_USER_MANAGER_TIMEOUT: Duration = Duration::from_secs(10);

/// Predicts the effect of a reboot on all system and user workloads, without writing a record.
/// Problems that would prevent recording are included in the result.
pub(crate) async fn predict_all_workloads_after_reboot(
    context: &ExecutorContext,
) -> Result<RebootOutlook, WorkloadError> {
    let mut outlook = predict_own_workloads_after_reboot(context).await?;
    if outlook.workloads.iter().any(|row| row.name == SUPERVISOR_UNIT) {
        for program in supervisor::manually_started_supervisor_programs() {
            if !matches_any_glob(&context.ignore, &program) {
                outlook.add_manual_supervisor_program(&program);
            }
        }
    }
    users::predict_all_users_reboot_outlook(context, &mut outlook).await?;
    let lost = losses::load(context).names().into_iter();
    outlook.failing = lost.chain(outlook.failing).collect::<BTreeSet<_>>().into_iter().collect();
    outlook.checks.extend(checks::currently_failing_health_checks(context).await);
    if outlook.blocking.is_empty()
        && outlook.workloads.iter().any(|row| row.name.starts_with("container "))
    {
        outlook.images = rootless::describe_upkeep(context).await?;
        match describe_image_upkeep(context).await {
            Ok(images) => {
                outlook.images = images.into_iter().chain(outlook.images).collect();
                outlook.warn_of_unmatched_images(&context.current_settings().containers.update);
            }
            Err(error) => {
                outlook.warnings.push(format!("container images: {}", format_error_chain(&error)));
            }
        }
    }
    Ok(outlook)
}

/// Predicts the effect of a reboot on the system's workloads, or on one user's in a per-user
/// helper.
pub(crate) async fn predict_own_workloads_after_reboot(
    context: &ExecutorContext,
) -> Result<RebootOutlook, WorkloadError> {
    let mut boot = context.systemd.read_boot_graph().await?;
    if context.systemd.runtime_dir().is_some() {
        // A user's manager lists the system's mounts without their files. The system's outlook has them all.
        boot.units.retain(|_, unit| unit.kind() != "mount" || !unit.file.is_empty());
    }
    let (found, engine_error) = match containers::list_all_containers(&context.systemd).await {
        Ok(found) => (found, None),
        Err(error) => (ContainerInventory::default(), Some(format_error_chain(&error))),
    };
    let unknown = |container: &Container| {
        container.unit.as_ref().is_some_and(|unit| !boot.units.contains_key(unit))
    };
    if context.systemd.runtime_dir().is_none() && found.running.iter().any(unknown) {
        (boot.root_user_manager, boot.root_lingers) = query_root_user_boot_graph().await;
    }
    let mut record =
        WorkloadRecord::new(boot::boot_id()?, clock::wall_clock_now(), &boot.units, &found.running);
    add_processes(context, &mut record, &boot.units);
    let record = context
        .apply_restore_exemptions(
            record.without_workloads_matching(&context.ignore).with_starters(&boot),
        )
        .await;
    // The per-user helper shares the machine's network, and has no baseline of its own.
    let (record, silent) = if context.systemd.runtime_dir().is_none() {
        baseline::add_network_baseline_to_record(context, record, NetworkBaselinePurpose::Preview)
            .await
    } else {
        (record, Vec::new())
    };
    let mut outlook = RebootOutlook::predict(&record, &boot);
    outlook.add_baseline(&record.baseline);
    outlook.checks = silent;
    outlook.blocking.extend(engine_error);
    outlook.risks.extend(found.engine_warnings);
    let mut stopped = context.systemd.stopped_services().await?;
    stopped.retain(|name, _| !matches_any_glob(&context.ignore, name));
    outlook.risks.extend(risk::port_conflict_warnings(&boot, &stopped, &found.running));
    Ok(outlook)
}

/// Returns the units that root's user service manager would start, and whether root has lingering
/// enabled. Returns `(None, false)` if that manager is not running.
async fn query_root_user_boot_graph() -> (Option<Box<BootDependencyGraph>>, bool) {
    let runtime = Path::new("/run/user/0");
    let address = format!("unix:path={}", runtime.join("bus").display());
    let bus = async {
        let bus = zbus::connection::Builder::address(address.as_str())
            .method_timeout(ROOT_USER_MANAGER_TIMEOUT);
        bus.build().await.ok()
    };
    let Some(bus) = bus.await else { return (None, false) };
    let boot = Systemd::for_user(bus, runtime.to_owned()).read_boot_graph().await.ok();
    (boot.map(Box::new), Path::new("/var/lib/systemd/linger/root").exists())
}
