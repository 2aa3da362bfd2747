//! The `ApplyAtBoot` and `Finish` methods: install a plan in a dedicated boot, before any service
//! runs. See systemd.offline-updates(7).
//!
//! The link `/system-update` ([`update_link`]) triggers the offline update, and a state file names
//! the plan. The executor may not write to the root directory, so a transient unit creates and
//! removes the link. The update boot removes the link before installing anything, so that a failure
//! cannot cause a boot loop.

use std::{path::PathBuf, time::Duration};

use lockkeeper_api::executor::{ApplyReport, RebootReport};
use lockkeeper_core::{error::chain, packages::plan::PlanId};
use lockkeeper_host::{
    command::{Command, CommandError},
    layout::Layout,
    state_file::{self, StateFileError},
};
use lockkeeper_packages::{
    PackageError, package_manager,
    plans::{self, Outcome, Way},
};
use lockkeeper_systemd::{
    login::Rebooting,
    transient::{self, TransientError, UnitState},
    update_link::{self, Whose},
};
use serde::{Deserialize, Serialize};

use super::{
    apply,
    run::{self, Run, RunError},
};
use crate::{context::Context, error::WorkloadError, reboot::request};

const SCHEMA: u32 = 1;
/// The unit that creates or removes `/system-update`. Its fixed name prevents concurrent runs.
const LINK_UNIT: &str = "lockkeeper-update-link.service";
/// How often to poll for the change to `/system-update` before giving up (30 seconds in total).
const LOOKS: u32 = 300;
const PAUSE: Duration = Duration::from_millis(100);

/// A failure to schedule or run an offline update.
#[derive(Debug, thiserror::Error)]
pub enum AtBootError {
    #[error(transparent)]
    Packages(#[from] PackageError),
    /// The file that names the scheduled plan could not be read or written.
    #[error(transparent)]
    Order(#[from] StateFileError),
    /// The boot id could not be read, or the reboot request to logind failed.
    #[error(transparent)]
    Workload(#[from] WorkloadError),
    /// The unit that changes `/system-update` could not be started or queried.
    #[error(transparent)]
    Unit(#[from] TransientError),
    #[error("cannot {what} the link /system-update")]
    Link {
        /// The operation that failed: `read`, `create` or `remove`.
        what: &'static str,
        source: std::io::Error,
    },
    /// The transient unit did not create or remove `/system-update` in time.
    #[error("{LINK_UNIT} did not {what} the link /system-update: see its journal")]
    LinkUnit {
        /// The operation that failed: `create` or `remove`.
        what: &'static str,
    },
    #[error(transparent)]
    Run(#[from] RunError),
    /// The reboot at the end of the offline update could not be requested.
    #[error(transparent)]
    Reboot(#[from] CommandError),
    /// The machine booted for an offline update, but no plan was scheduled.
    #[error("booted for an offline update, but no plan is scheduled")]
    NoOrder,
}

/// The state file that names the plan for the next offline update to install.
#[derive(Serialize, Deserialize)]
struct Order {
    schema: u32,
    plan: PlanId,
}

fn order_file(layout: &Layout) -> PathBuf {
    layout.state().join("at-boot.json")
}

fn ordered(layout: &Layout) -> Result<Option<PlanId>, StateFileError> {
    let order: Option<Order> = state_file::read(&order_file(layout), SCHEMA)?;
    Ok(order.map(|order| order.plan))
}

fn link_error(what: &'static str) -> impl FnOnce(std::io::Error) -> AtBootError {
    move |source| AtBootError::Link { what, source }
}

fn whose(layout: &Layout) -> Result<Whose, AtBootError> {
    update_link::look(layout.root(), layout.state()).map_err(link_error("read"))
}

/// Schedules an offline update of the plan and requests a reboot from logind, if `boot_id` is still
/// the current boot. If the reboot is refused, the offline update is unscheduled again.
///
/// # Errors
/// After an error, the reboot may nevertheless be in progress.
pub async fn reboot(
    context: &Context,
    run: &Run<'_>,
    boot_id: &str,
) -> Result<RebootReport, AtBootError> {
    if context.systemd.this_boot().await.map_err(WorkloadError::from)?.0 != boot_id {
        return Ok(RebootReport::AlreadyHappened);
    }
    if let Some(reason) = unready(run.layout, run.id).await {
        return Ok(RebootReport::NotReady { reason });
    }
    if let Whose::Others { target } = whose(run.layout)? {
        let reason = format!("another program has scheduled an offline update for the next boot ({target})");
        return Ok(RebootReport::Refused { reason });
    }
    if let Some(refused) = request::packages_forbid(context).await? {
        return Ok(refused);
    }
    let order = Order { schema: SCHEMA, plan: run.id.clone() };
    state_file::write(&order_file(run.layout), &order)?;
    set_link(run, true).await?;
    match context.systemd.reboot().await.map_err(WorkloadError::from)? {
        Rebooting::Accepted => {
            tracing::info!(plan = run.id.short(), "logind accepted the reboot for the offline update");
            Ok(RebootReport::Accepted)
        }
        Rebooting::Refused(reason) => {
            tracing::warn!("the reboot for the offline update was refused: {reason}");
            set_link(run, false).await?;
            state_file::remove(&order_file(run.layout))?;
            Ok(RebootReport::Refused { reason })
        }
    }
}

/// Returns why the plan cannot be installed from its current stage, if there is a reason.
async fn unready(layout: &Layout, id: &PlanId) -> Option<String> {
    match readiness(layout, id).await {
        Ok(Ok(())) => None,
        Ok(Err(why)) => Some(why),
        Err(error) => Some(chain(&error)),
    }
}

async fn readiness(layout: &Layout, id: &PlanId) -> Result<Result<(), String>, PackageError> {
    let plan = plans::load(layout, id)?;
    let short = id.short();
    if has_ended(layout, id)? {
        return Ok(Err(format!(
            "plan {short} was installed already; to try again, stage it again"
        )));
    }
    if !plans::is_staged(layout, id) {
        return Ok(Err(format!("plan {short} is not staged")));
    }
    if !package_manager::of(layout)?.is_good(&plan).await {
        return Ok(Err(format!("the staged files of plan {short} are damaged or have changed")));
    }
    Ok(Ok(()))
}

/// Returns whether the plan's transaction has finished with any outcome, or has been rolled back.
fn has_ended(layout: &Layout, id: &PlanId) -> Result<bool, PackageError> {
    Ok(plans::result(layout, id, Way::There)?.is_some() || plans::is_gone_back_from(layout, id)?)
}

/// Creates or removes `/system-update` through a transient unit, and waits until the change is
/// visible.
async fn set_link(run: &Run<'_>, wanted: bool) -> Result<(), AtBootError> {
    let (what, verb) = if wanted { ("create", "link-update") } else { ("remove", "unlink-update") };
    let is_so = || Ok::<_, AtBootError>((whose(run.layout)? == Whose::Ours) == wanted);
    let description = format!("{what} the link of lockkeeper's offline update");
    for look in 0..LOOKS {
        if is_so()? {
            return Ok(());
        }
        let state = transient::state(run.bus, LINK_UNIT).await?;
        if look == 0 && state != UnitState::Running {
            transient::start(run.bus, LINK_UNIT, &description, run.program, &[verb]).await?;
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err(AtBootError::LinkUnit { what })
}

/// Creates `/system-update`. Runs as the main process of the transient link unit.
pub fn link(layout: &Layout) -> Result<(), AtBootError> {
    update_link::make(layout.root(), layout.state()).map_err(link_error("create"))
}

/// Removes `/system-update`. Runs as the main process of the transient link unit.
pub fn unlink(layout: &Layout) -> Result<(), AtBootError> {
    update_link::remove(layout.root(), layout.state()).map_err(link_error("remove"))
}

/// The entry point of the offline update boot: installs the scheduled plan and reboots. Does
/// nothing if another program scheduled the offline update.
///
/// # Errors
/// Fails if the plan's files cannot be read or written. systemd then reboots the machine.
pub async fn main(layout: &Layout, lock_limit: Duration) -> Result<(), AtBootError> {
    if whose(layout)? != Whose::Ours {
        tracing::info!("this offline update was not scheduled by lockkeeper");
        return Ok(());
    }
    install(&layout.clone().without_services(), lock_limit).await?;
    Command::new("systemctl").args(["--no-block", "reboot"]).output().await?;
    Ok(())
}

/// Installs the scheduled plan. The attempt is counted before `/system-update` is removed, so that
/// a boot interrupted between the two steps counts too.
async fn install(layout: &Layout, lock_limit: Duration) -> Result<(), AtBootError> {
    let begun = begin(layout);
    unlink(layout)?;
    let Some(id) = begun? else { return Ok(()) };
    run::transact(layout, &id, Way::There, lock_limit).await?;
    Ok(())
}

/// Counts an attempt and returns the scheduled plan, or `None` if its transaction has already
/// ended.
fn begin(layout: &Layout) -> Result<Option<PlanId>, AtBootError> {
    let id = ordered(layout)?.ok_or(AtBootError::NoOrder)?;
    if has_ended(layout, &id)? {
        return Ok(None);
    }
    let failed = run::begin(layout, &id, Way::There)?;
    Ok(failed.is_none().then_some(id))
}

/// Returns the result of an offline update. An interrupted transaction is finished now. One that
/// never started is not started now, because the plan was meant to be installed offline.
pub async fn finish(run: &Run<'_>) -> Result<ApplyReport, AtBootError> {
    let (layout, id) = (run.layout, run.id);
    if let Err(error) = plans::load(layout, id) {
        return Ok(apply::unreadable(layout, id, &error));
    }
    // A failure to read the schedule matters only if the transaction has no result of its own.
    let order = ordered(layout);
    if whose(layout)? == Whose::Ours {
        set_link(run, false).await?;
    }
    let result = plans::result(layout, id, Way::There)?;
    let begun = plans::attempts(layout, id, Way::There)? > 0;
    Ok(match result {
        None if begun => refused_has_failed(run.to_its_end().await?),
        None => unbegun(order?.as_ref() == Some(id)),
        Some(outcome) => refused_has_failed(outcome),
    })
}

/// Reports a refused offline update as failed, because each retry would cost another reboot.
fn refused_has_failed(outcome: Outcome) -> ApplyReport {
    match super::apply::apply_report(outcome) {
        ApplyReport::Refused { reason } => ApplyReport::Failed { reason, alone: false },
        other => other,
    }
}

fn unbegun(was_ordered: bool) -> ApplyReport {
    if was_ordered {
        let reason = "the machine was rebooted to install the update, and did not: is \
                      lockkeeper-system-update.service or system-update.target masked?";
        return ApplyReport::Failed { reason: reason.to_owned(), alone: false };
    }
    // The cycle was interrupted before the offline update was scheduled, so a retry is safe.
    let reason = "the machine was rebooted before the offline update was scheduled";
    ApplyReport::Refused { reason: reason.to_owned() }
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use lockkeeper_core::packages::plan::testing::plan;

    use super::*;

    /// Creates a system in a temporary directory, with a plan that is stored but not staged.
    fn system() -> (tempfile::TempDir, Layout, PlanId) {
        let dir = tempfile::tempdir().unwrap();
        let layout =
            Layout::rooted(&dir.path().join("state"), dir.path(), Path::new("/nowhere/apt.conf"));
        let plan = plan(&["web"]);
        fs::create_dir_all(layout.plans()).unwrap();
        fs::create_dir_all(layout.at("var/lib/dpkg")).unwrap();
        fs::write(layout.at("var/lib/dpkg/status"), "").unwrap();
        plans::remember(&layout, &plan, "", None).unwrap();
        (dir, layout, plan.id)
    }

    fn order(layout: &Layout, plan: &PlanId) {
        let order = Order { schema: SCHEMA, plan: plan.clone() };
        state_file::write(&order_file(layout), &order).unwrap();
        link(layout).unwrap();
    }

    fn attempts(layout: &Layout, id: &PlanId) -> u32 {
        plans::attempts(layout, id, Way::There).unwrap()
    }

    #[tokio::test]
    async fn a_boot_for_updates_counts_its_attempt_and_is_followed_by_an_ordinary_one() {
        let (_dir, layout, id) = system();
        order(&layout, &id);
        install(&layout, Duration::ZERO).await.unwrap();
        assert_eq!(whose(&layout).unwrap(), Whose::Nobodys);
        assert_eq!(attempts(&layout, &id), 1);
        // The transaction is refused because the plan was never staged.
        let result = plans::result(&layout, &id, Way::There).unwrap().unwrap();
        assert!(matches!(&result, Outcome::Refused { reason } if reason.contains("not staged")));
        // A second offline update of the same plan does nothing.
        order(&layout, &id);
        install(&layout, Duration::ZERO).await.unwrap();
        assert_eq!((whose(&layout).unwrap(), attempts(&layout, &id)), (Whose::Nobodys, 1));
    }

    #[tokio::test]
    async fn no_boot_for_updates_follows_another_whatever_goes_wrong() {
        let (_dir, layout, id) = system();
        link(&layout).unwrap();
        let error = install(&layout, Duration::ZERO).await.unwrap_err();
        assert!(matches!(error, AtBootError::NoOrder), "{error}");
        assert_eq!(whose(&layout).unwrap(), Whose::Nobodys);
        order(&layout, &id);
        fs::write(order_file(&layout), "{").unwrap();
        install(&layout, Duration::ZERO).await.unwrap_err();
        assert_eq!(whose(&layout).unwrap(), Whose::Nobodys);
        // Simulate two earlier attempts that were interrupted.
        order(&layout, &id);
        plans::count_attempts(&layout, &id, Way::There, 2).unwrap();
        install(&layout, Duration::ZERO).await.unwrap();
        assert_eq!(whose(&layout).unwrap(), Whose::Nobodys);
        let result = plans::result(&layout, &id, Way::There).unwrap();
        assert!(matches!(result, Some(Outcome::Failed { .. })), "{result:?}");
    }

    #[tokio::test]
    async fn a_boot_for_the_updates_of_others_is_left_alone() {
        let (dir, layout, _) = system();
        let link = dir.path().join("system-update");
        std::os::unix::fs::symlink("/var/lib/PackageKit", &link).unwrap();
        main(&layout, Duration::ZERO).await.unwrap();
        assert!(link.is_symlink());
    }

    #[tokio::test]
    async fn only_what_is_staged_and_was_not_installed_is_ready() {
        let (_dir, layout, id) = system();
        assert!(unready(&layout, &id).await.unwrap().contains("not staged"));
        let failed = Outcome::Failed { reason: "x".to_owned() };
        plans::set_result(&layout, &id, Way::There, &failed).unwrap();
        assert!(unready(&layout, &id).await.unwrap().contains("installed already"));
        let unknown = PlanId::parse(&"ab".repeat(32)).unwrap();
        assert!(unready(&layout, &unknown).await.is_some());
    }

    #[test]
    fn what_a_boot_refused_or_left_out_does_not_lead_to_another_boot() {
        let refused = Outcome::Refused { reason: "x".to_owned() };
        assert!(matches!(refused_has_failed(refused), ApplyReport::Failed { .. }));
        assert!(matches!(refused_has_failed(Outcome::Complete), ApplyReport::Applied));
        assert!(matches!(unbegun(true), ApplyReport::Failed { .. }));
        assert!(matches!(unbegun(false), ApplyReport::Refused { .. }));
    }
}
