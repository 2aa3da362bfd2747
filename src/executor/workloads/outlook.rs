//! The `Workloads` method: predicts what would happen to each running workload if the node rebooted
//! now.

use std::{path::Path, time::Duration};

use lockkeeper_containers::{self as containers, ContainerInventory};
use lockkeeper_core::{
    baseline::ListedFact,
    error::chain,
    glob::any_matches,
    workloads::{
        boot::BootGraph,
        outlook::RebootOutlook,
        record::{Container, WorkloadRecord},
        risk,
        supervisor::UNIT as SUPERVISOR_UNIT,
    },
};
use lockkeeper_host::{boot, clock};
use lockkeeper_systemd::Systemd;

use super::{checks, supervisor, users};
use crate::{
    baseline::{self, BaselinePurpose},
    context::ExecutorContext,
    error::WorkloadError,
};

/// The timeout for a call to root's user service manager.
const DBUS_TIMEOUT: Duration = Duration::from_secs(10);

/// Predicts the effect of a reboot on all system and user workloads, without writing a record.
/// Problems that would prevent recording are included in the result.
pub(crate) async fn predict_all_workloads(
    context: &ExecutorContext,
) -> Result<RebootOutlook, WorkloadError> {
    let mut outlook = predict_own_workloads(context).await?;
    if outlook.workloads.iter().any(|row| row.name == SUPERVISOR_UNIT) {
        for program in supervisor::manually_started_programs() {
            if !any_matches(&context.ignore, &program) {
                outlook.add_manual_supervisor_program(&program);
            }
        }
    }
    users::predict_users(context, &mut outlook).await?;
    outlook.checks = checks::currently_failing_checks(context).await;
    Ok(outlook)
}

/// Predicts the effect of a reboot on the system's workloads, or on one user's in a per-user
/// helper.
pub(crate) async fn predict_own_workloads(
    context: &ExecutorContext,
) -> Result<RebootOutlook, WorkloadError> {
    let mut boot = context.systemd.read_boot_graph().await?;
    let (found, engine_error) = match containers::list_all_containers(&context.systemd).await {
        Ok(found) => (found, None),
        Err(error) => (ContainerInventory::default(), Some(chain(&error))),
    };
    let unknown = |container: &Container| {
        container.unit.as_ref().is_some_and(|unit| !boot.units.contains_key(unit))
    };
    if context.systemd.runtime_dir().is_none() && found.running.iter().any(unknown) {
        (boot.root_user_manager, boot.root_lingers) = query_root_user_manager().await;
    }
    let record = WorkloadRecord::new(boot::boot_id()?, clock::wall(), &boot.units, &found.running);
    let record = context
        .apply_restore_exemptions(record.without_matching(&context.ignore).with_starters(&boot))
        .await;
    // The per-user helper shares the machine's network, and has no baseline of its own.
    let record = if context.systemd.runtime_dir().is_none() {
        baseline::with_baseline(context, record, BaselinePurpose::Preview).await
    } else {
        record
    };
    let mut outlook = RebootOutlook::predict(&record, &boot);
    outlook.baseline = record.baseline.iter().map(ListedFact::from).collect();
    outlook.blocking.extend(engine_error);
    outlook.risks.extend(found.engine_warnings);
    let mut stopped = context.systemd.stopped_services().await?;
    stopped.retain(|name, _| !any_matches(&context.ignore, name));
    outlook.risks.extend(risk::port_conflict_warnings(&boot, &stopped, &found.running));
    Ok(outlook)
}

/// Returns the units that root's user service manager would start, and whether root has lingering
/// enabled. Returns `(None, false)` if that manager is not running.
async fn query_root_user_manager() -> (Option<Box<BootGraph>>, bool) {
    let runtime = Path::new("/run/user/0");
    let address = format!("unix:path={}", runtime.join("bus").display());
    let bus = async {
        let bus = zbus::connection::Builder::address(address.as_str()).method_timeout(DBUS_TIMEOUT);
        bus.build().await.ok()
    };
    let Some(bus) = bus.await else { return (None, false) };
    let boot = Systemd::for_user(bus, runtime.to_owned()).read_boot_graph().await.ok();
    (boot.map(Box::new), Path::new("/var/lib/systemd/linger/root").exists())
}
