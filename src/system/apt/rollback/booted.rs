//! Finds the packages that a rollback must leave because they [only go forward](forward_only), and the machine has
//! booted them.

use std::{collections::BTreeSet, path::PathBuf};

use lockkeeper_core::packages::{
    forward_only,
    plan::{Plan, PlanId},
};
use lockkeeper_host::{boot, layout::SystemPathLayout};
use lockkeeper_packages::plans::{self, TransactionDirection};
use serde::{Deserialize, Serialize};

use crate::{AptError, installed};

#[derive(Default, Serialize, Deserialize)]
struct BootLoaderRecord {
    /// The kernel's id of the boot in which the installation has begun. A soft-reboot does not change it.
    boot: Option<String>,
    /// The packages that the plan's rollback leaves.
    staying: BTreeSet<String>,
}

fn record_path(layout: &SystemPathLayout, id: &PlanId) -> PathBuf {
    plans::plan_file_path(layout, id, "boot-loader.json")
}

fn load(layout: &SystemPathLayout, id: &PlanId) -> BootLoaderRecord {
    plans::read_plan_file(&record_path(layout, id)).ok().flatten().unwrap_or_default()
}

/// Call it before each attempt to install `plan`.
pub(crate) fn note_installation(layout: &SystemPathLayout, plan: &Plan) -> Result<(), AptError> {
    let is_first =
        plans::load_transaction_attempts(layout, &plan.id, TransactionDirection::Apply)? <= 1;
    if !(is_first
        && plan.packages.iter().any(|package| forward_only::only_goes_forward(&package.name)))
    {
        return Ok(());
    }
    plans::write_plan_file(
        &record_path(layout, &plan.id),
        BootLoaderRecord { boot: boot::boot_id().ok(), staying: BTreeSet::new() },
    )
}

/// If the boot of the installation is unknown, the packages count as booted.
pub(super) async fn find_booted_packages(
    layout: &SystemPathLayout,
    plan: &Plan,
) -> Result<BTreeSet<String>, AptError> {
    let mut found: Vec<_> = plan
        .packages
        .iter()
        .filter(|package| forward_only::only_goes_forward(&package.name))
        .collect();
    if found.is_empty() {
        return Ok(BTreeSet::new());
    }
    let now = installed::query_dpkg_packages(layout).await?;
    found.retain(|package| {
        installed::find_dpkg_entry_for_change(&now, package)
            .is_some_and(|now| now.version == package.to)
    });
    let has_booted =
        load(layout, &plan.id).boot.is_none_or(|then| boot::boot_id().ok() != Some(then))
            || found.iter().any(|package| package.name == forward_only::REVOCATION_LIST);
    Ok(found.into_iter().filter(|_| has_booted).map(|package| package.name.clone()).collect())
}

pub(super) fn note_staying(
    layout: &SystemPathLayout,
    id: &PlanId,
    staying: &BTreeSet<String>,
) -> Result<(), AptError> {
    if staying.is_empty() {
        return Ok(());
    }
    plans::write_plan_file(
        &record_path(layout, id),
        BootLoaderRecord { staying: staying.clone(), ..load(layout, id) },
    )
}

/// Returns the packages that the rollback of a plan has left.
#[must_use]
pub fn staying_packages(layout: &SystemPathLayout, id: &PlanId) -> BTreeSet<String> {
    load(layout, id).staying
}

/// Returns `plan` without the packages that its rollback has left.
pub(crate) fn without_staying(layout: &SystemPathLayout, plan: &Plan) -> Plan {
    let (mut rest, staying) = (plan.clone(), staying_packages(layout, &plan.id));
    rest.packages.retain(|package| !staying.contains(&package.name));
    rest.removes.retain(|package| !staying.contains(&package.name));
    rest
}
