//! The `Workloads` method: predicts what would happen to each running workload if the node rebooted
//! now.

use std::{path::Path, time::Duration};

use lockkeeper_containers::{self as containers, Found};
use lockkeeper_core::{
    error::chain,
    glob::any_matches,
    workloads::{
        boot::Boot,
        outlook::Outlook,
        record::{Container, Record},
        risk,
    },
};
use lockkeeper_host::{boot, clock};
use lockkeeper_systemd::Systemd;

use super::{checks, users};
use crate::{context::Context, error::WorkloadError};

/// The timeout for a call to root's user service manager.
const ANSWER: Duration = Duration::from_secs(10);

/// Predicts the effect of a reboot on all system and user workloads, without writing a record.
/// Problems that would prevent recording are included in the result.
pub(crate) async fn outlook(context: &Context) -> Result<Outlook, WorkloadError> {
    let mut outlook = foresee(context).await?;
    users::foresee(context, &mut outlook).await?;
    outlook.checks = checks::failing_now(context).await;
    Ok(outlook)
}

/// Predicts the effect of a reboot on the system's workloads, or on one user's in a per-user
/// helper.
pub(crate) async fn foresee(context: &Context) -> Result<Outlook, WorkloadError> {
    let mut boot = context.systemd.boot().await?;
    let (found, silent) = match containers::all(&context.systemd).await {
        Ok(found) => (found, None),
        Err(error) => (Found::default(), Some(chain(&error))),
    };
    let unknown = |container: &Container| {
        container.unit.as_ref().is_some_and(|unit| !boot.units.contains_key(unit))
    };
    if context.systemd.runtime().is_none() && found.running.iter().any(unknown) {
        (boot.root, boot.root_lingers) = of_root().await;
    }
    let record = Record::of(boot::boot_id()?, clock::wall(), &boot.units, &found.running);
    let record = context.spared(record.without(&context.ignore).with_starters(&boot)).await;
    let mut outlook = Outlook::of(&record, &boot);
    outlook.blocking.extend(silent);
    outlook.risks.extend(found.without);
    let mut stopped = context.systemd.stopped_services().await?;
    stopped.retain(|name, _| !any_matches(&context.ignore, name));
    outlook.risks.extend(risk::ports(&boot, &stopped, &found.running));
    Ok(outlook)
}

/// Returns the units that root's user service manager would start, and whether root has lingering
/// enabled. Returns `(None, false)` if that manager is not running.
async fn of_root() -> (Option<Box<Boot>>, bool) {
    let runtime = Path::new("/run/user/0");
    let address = format!("unix:path={}", runtime.join("bus").display());
    let bus = async {
        let bus = zbus::connection::Builder::address(address.as_str()).method_timeout(ANSWER);
        bus.build().await.ok()
    };
    let Some(bus) = bus.await else { return (None, false) };
    let boot = Systemd::of_user(bus, runtime.to_owned()).boot().await.ok();
    (boot.map(Box::new), Path::new("/var/lib/systemd/linger/root").exists())
}
