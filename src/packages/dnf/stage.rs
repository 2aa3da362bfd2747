//! Staging for dnf: downloads a plan's packages, verifies their digests and signatures, and tests
//! that they can be installed offline.

use std::collections::BTreeSet;

use lockkeeper_core::packages::plan::{PackageChange, Plan, PlanId};
use lockkeeper_host::{command::CommandOutput, layout::Layout};

use super::{
    changeset::{self, RpmChangeset},
    download::{check_signatures, download, expected_digest, run_blocking, sync_rpms},
    installed, program, rollback,
    table::{self, TransactionRow, TransactionTable},
};
use crate::{
    PackageError, durable,
    file_system::{self, SpaceRequirement},
    plans,
};

/// Returns whether the plan's staged packages and its saved rollback are still intact.
pub async fn is_stage_intact(layout: &Layout, plan: &Plan) -> bool {
    let Ok(Some(rollback)) = plans::load_rollback_plan(layout, &plan.id) else { return false };
    rollback.matches_plan(plan)
        && verify_rpms(layout, &plan.id, &RpmChangeset::for_apply(layout, plan)).await.is_ok()
        && verify_rpms(layout, &plan.id, &RpmChangeset::for_rollback(layout, plan, &rollback, ""))
            .await
            .is_ok()
}

/// Downloads, verifies and tests a plan's packages, and prepares its rollback.
pub async fn fill_stage(layout: &Layout, plan: &Plan) -> Result<(), PackageError> {
    let previous_versions = rollback::available_previous_versions(layout, plan).await?;
    let bytes =
        previous_versions.iter().map(|p| p.size).fold(plan.download_bytes(), u64::saturating_add);
    // Check only the space for downloads. rpm's transaction test checks the space for the
    // installation.
    if let Some(shortage) =
        file_system::find_shortage(vec![SpaceRequirement::new(layout.plans_dir(), bytes)])?
    {
        return Err(PackageError::Space { shortage, remedies: Vec::new() });
    }
    let changes = RpmChangeset::for_apply(layout, plan);
    let missing = download(layout, &changes).await?;
    if let Some((package, why)) = missing.first() {
        let message = format!("{}: {why}", changeset::nevra(package));
        return Err(PackageError::Failed { operation: "downloading", message });
    }
    verify_rpms(layout, &plan.id, &changes).await?;
    test_stage(layout, plan).await?;
    sync_rpms(&changes)?;
    rollback::prepare_rollback(layout, plan, previous_versions).await
}

/// Deletes a plan's staged packages and its rollback. The plan's state files are kept.
pub fn clear_stage_and_rollback(layout: &Layout, id: &PlanId) -> Result<(), PackageError> {
    plans::unmark_staged(layout, id)?;
    let dir = layout.plan_dir(id);
    ["rpms", "download"].iter().try_for_each(|part| durable::remove(&dir.join(part)))?;
    plans::discard_rollback(layout, id)
}

/// Verifies the size, digest and package name of every file of a changeset, and has rpm check its
/// signature against the system's trusted keys. An unsigned file is rejected.
pub async fn verify_rpms(
    layout: &Layout,
    id: &PlanId,
    changes: &RpmChangeset,
) -> Result<(), PackageError> {
    if changes.installs.is_empty() {
        return Ok(());
    }
    let damaged = |why: String| PackageError::Damaged { id: id.clone(), why };
    let owned_changes = changes.clone();
    let wrong = run_blocking(move || {
        let is_intact = |p: &&PackageChange| {
            durable::digest(&owned_changes.rpm_path(p))
                .is_ok_and(|digest| digest == expected_digest(p))
        };
        Ok(owned_changes.installs.iter().find(|package| !is_intact(package)).map(changeset::nevra))
    });
    if let Some(name) = wrong.await? {
        return Err(damaged(format!("there is no file with the digest of {name}")));
    }
    check_signatures(layout, changes).await?.map_or(Ok(()), |why| Err(damaged(why.to_string())))
}

/// Runs a test transaction. dnf must install exactly the rest of the plan from the staged files,
/// without network access, and rpm must find no problem with dependencies, file conflicts or disk
/// space.
pub async fn test_stage(layout: &Layout, plan: &Plan) -> Result<(), PackageError> {
    let rest = RpmChangeset::for_apply(layout, plan).remaining(&installed::query(layout).await?);
    match test_transaction(layout, &rest).await? {
        DnfTestResult::Exact => Ok(()),
        DnfTestResult::Locked => Err(PackageError::Failed {
            operation: "testing the stage",
            message: "another dnf is running".to_owned(),
        }),
        DnfTestResult::Differs(why) => Err(PackageError::Differs { id: plan.id.clone(), why }),
    }
}

/// The result of a dnf test transaction for a changeset.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DnfTestResult {
    /// dnf would carry out exactly the changeset.
    Exact,
    /// Another dnf holds the lock.
    Locked,
    /// dnf would do something other than the changeset, or would fail. The string explains which.
    Differs(String),
}

/// Runs a changeset as a dnf test transaction (`tsflags=test`), which changes no packages.
pub(super) async fn test_transaction(
    layout: &Layout,
    changes: &RpmChangeset,
) -> Result<DnfTestResult, PackageError> {
    if changes.is_empty() {
        return Ok(DnfTestResult::Exact);
    }
    let test = changeset::dnf_command(layout, changes)?.arg("--setopt=tsflags=test");
    let output = test.run_unchecked().await?;
    if output.status.code() == Some(program::EXIT_LOCKED) {
        return Ok(DnfTestResult::Locked);
    }
    let found = table::parse(&output.stdout)?;
    if let Some(why) = describe_difference(changes, &found) {
        let nothing = found == TransactionTable::default();
        return Ok(DnfTestResult::Differs(if nothing {
            quote_dnf_error(&output)
        } else {
            format!("dnf would proceed {why}")
        }));
    }
    let passed = output.status.success() && output.stdout.contains("Transaction test succeeded.");
    Ok(if passed { DnfTestResult::Exact } else { DnfTestResult::Differs(quote_dnf_error(&output)) })
}

fn quote_dnf_error(output: &CommandOutput) -> String {
    format!("dnf says: {}", program::error_message(output))
}

/// Describes how dnf's proposed transaction differs from a changeset. Returns `None` if they match.
fn describe_difference(changes: &RpmChangeset, found: &TransactionTable) -> Option<String> {
    let names = |rows: &mut dyn Iterator<Item = &TransactionRow>| -> BTreeSet<String> {
        rows.map(|row| format!("{}-{}.{}", row.name, row.evr, row.arch)).collect()
    };
    let replaced = |row: &TransactionRow| row.replaces.clone();
    let proposed_installs = names(&mut found.incoming());
    let mut proposed_removals = names(&mut found.removes.iter());
    proposed_removals.extend(found.incoming().flat_map(replaced));
    let wanted_installs: BTreeSet<String> = changes.installs.iter().map(changeset::nevra).collect();
    let wanted_removals: BTreeSet<String> = changes.removals.iter().map(changeset::nevra).collect();
    let list = |label: &str, a: &BTreeSet<String>, b: &BTreeSet<String>| {
        let names: Vec<&str> = a.difference(b).map(String::as_str).collect();
        (!names.is_empty()).then(|| format!("{label} {}", names.join(", ")))
    };
    let parts = [
        list("without", &wanted_installs, &proposed_installs),
        list("with", &proposed_installs, &wanted_installs),
        list("without removing", &wanted_removals, &proposed_removals),
        list("removing", &proposed_removals, &wanted_removals),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    (!parts.is_empty()).then(|| parts.join("; "))
}
