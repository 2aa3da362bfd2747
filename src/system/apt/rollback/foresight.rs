//! Simulates a plan's rollback while it is staged, on a copy of dpkg's status in which the plan is
//! installed.

use lockkeeper_core::packages::plan::Plan;
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{TransactionRefusal, plans};

use super::{checks, prepared::PreparedRollback};
use crate::{
    AptError, control,
    installed::DpkgPackage,
    repair,
    repository::{self, LocalRepository},
    status,
};

/// Returns why the rollback of a staged plan would be refused. A plan with unsaved packages has its
/// warning already, and apt cannot simulate anything while dpkg has unfinished work.
pub async fn foresee_rollback_refusal(
    layout: &SystemPathLayout,
    plan: &Plan,
) -> Result<Option<TransactionRefusal>, AptError> {
    let Some(rollback_plan) = plans::load_rollback_plan(layout, &plan.id)? else { return Ok(None) };
    if !rollback_plan.unsaved_packages().is_empty()
        || repair::has_unfinished_dpkg_work(layout).await?
    {
        return Ok(None);
    }
    let saved = LocalRepository::for_rollback(layout, &plan.id, rollback_plan.saved_packages());
    let ready = PreparedRollback::for_simulation(layout, plan, rollback_plan, saved).await?;
    let status = status::status_after_installation(
        &status::dpkg_status_without_holds(layout)?,
        &repository::read_staged_packages_index(layout, &plan.id)?,
        plan,
    );
    let installed: Vec<DpkgPackage> = control::stanzas(&status).filter_map(parse_stanza).collect();
    checks::simulate_rollback(layout, &ready, &installed, &status).await
}

fn parse_stanza(stanza: &str) -> Option<DpkgPackage> {
    let (name, arch, version) = control::stanza_name_arch_version(stanza)?;
    Some(DpkgPackage {
        name: name.to_owned(),
        arch: arch.to_owned(),
        version: version.to_owned(),
        status: control::stanza_field(stanza, "Status")?.rsplit(' ').next()?.to_owned(),
        needs_reinstall: false,
        bytes: 0,
    })
}
