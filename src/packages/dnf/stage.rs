//! Staging for dnf: downloads a plan's packages, verifies their digests and signatures, and tests
//! that they can be installed offline.

use std::collections::BTreeSet;

use lockkeeper_core::packages::plan::{PackageChange, Plan, PlanId};
use lockkeeper_host::{command::Finished, layout::Layout};

use super::{
    course::{self, Course},
    download::{blocking, check_signatures, digest_of, download, sync},
    installed, program,
    table::{self, Row, Table},
    way_back,
};
use crate::{
    PackageError, durable,
    file_system::{self, Need},
    plans,
};

/// Returns whether the plan's staged packages and its saved rollback are still intact.
pub async fn is_good(layout: &Layout, plan: &Plan) -> bool {
    let Ok(Some(back)) = plans::way_back(layout, &plan.id) else { return false };
    back.is_of(plan)
        && verify(layout, &plan.id, &Course::there(layout, plan)).await.is_ok()
        && verify(layout, &plan.id, &Course::back(layout, plan, &back, "")).await.is_ok()
}

/// Downloads, verifies and tests a plan's packages, and prepares its rollback.
pub async fn fill(layout: &Layout, plan: &Plan) -> Result<(), PackageError> {
    let earlier = way_back::survey(layout, plan).await?;
    let bytes = earlier.iter().map(|p| p.size).fold(plan.download_bytes(), u64::saturating_add);
    // Check only the space for downloads. rpm's transaction test checks the space for the
    // installation.
    if let Some(lack) = file_system::lack(vec![Need::new(layout.plans(), bytes)])? {
        return Err(PackageError::Space { lack, remedies: Vec::new() });
    }
    let course = Course::there(layout, plan);
    let missing = download(layout, &course).await?;
    if let Some((package, why)) = missing.first() {
        let said = format!("{}: {why}", course::name(package));
        return Err(PackageError::Said { doing: "downloading", said });
    }
    verify(layout, &plan.id, &course).await?;
    prove(layout, plan).await?;
    sync(&course)?;
    way_back::secure(layout, plan, earlier).await
}

/// Deletes a plan's staged packages and its rollback. The plan's state files are kept.
pub fn clear(layout: &Layout, id: &PlanId) -> Result<(), PackageError> {
    plans::withdraw(layout, id)?;
    let dir = layout.plan(id);
    ["rpms", "download"].iter().try_for_each(|part| durable::remove(&dir.join(part)))?;
    plans::discard_rollback(layout, id)
}

/// Verifies the size, digest and package name of every file of a changeset, and has rpm check its
/// signature against the system's trusted keys. An unsigned file is rejected.
pub async fn verify(layout: &Layout, id: &PlanId, course: &Course) -> Result<(), PackageError> {
    if course.comes.is_empty() {
        return Ok(());
    }
    let damaged = |why: String| PackageError::Damaged { id: id.clone(), why };
    let it = course.clone();
    let wrong = blocking(move || {
        let good = |p: &&PackageChange| {
            durable::digest(&it.file(p)).is_ok_and(|digest| digest == digest_of(p))
        };
        Ok(it.comes.iter().find(|package| !good(package)).map(course::name))
    });
    if let Some(name) = wrong.await? {
        return Err(damaged(format!("there is no file with the digest of {name}")));
    }
    check_signatures(layout, course).await?.map_or(Ok(()), |why| Err(damaged(why.to_string())))
}

/// Runs a test transaction. dnf must install exactly the rest of the plan from the staged files,
/// without network access, and rpm must find no problem with dependencies, file conflicts or disk
/// space.
pub async fn prove(layout: &Layout, plan: &Plan) -> Result<(), PackageError> {
    let rest = Course::there(layout, plan).rest(&installed::query(layout).await?);
    match test(layout, &rest).await? {
        Test::Exact => Ok(()),
        Test::Locked => Err(PackageError::Said {
            doing: "testing the stage",
            said: "another dnf is running".to_owned(),
        }),
        Test::Differs(why) => Err(PackageError::Differs { id: plan.id.clone(), why }),
    }
}

/// The result of a dnf test transaction for a changeset.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Test {
    /// dnf would carry out exactly the changeset.
    Exact,
    /// Another dnf holds the lock.
    Locked,
    /// dnf would do something other than the changeset, or would fail. The string explains which.
    Differs(String),
}

/// Runs a changeset as a dnf test transaction (`tsflags=test`), which changes no packages.
pub(super) async fn test(layout: &Layout, course: &Course) -> Result<Test, PackageError> {
    if course.is_empty() {
        return Ok(Test::Exact);
    }
    let test = course::command(layout, course)?.arg("--setopt=tsflags=test");
    let done = test.finish().await?;
    if done.status.code() == Some(program::LOCKED) {
        return Ok(Test::Locked);
    }
    let found = table::parse(&done.stdout)?;
    if let Some(why) = difference(course, &found) {
        let nothing = found == Table::default();
        return Ok(Test::Differs(if nothing {
            says(&done)
        } else {
            format!("dnf would proceed {why}")
        }));
    }
    let passed = done.status.success() && done.stdout.contains("Transaction test succeeded.");
    Ok(if passed { Test::Exact } else { Test::Differs(says(&done)) })
}

fn says(done: &Finished) -> String {
    format!("dnf says: {}", program::complaint(done))
}

/// Describes how dnf's proposed transaction differs from a changeset. Returns `None` if they match.
fn difference(course: &Course, found: &Table) -> Option<String> {
    let names = |rows: &mut dyn Iterator<Item = &Row>| -> BTreeSet<String> {
        rows.map(|row| format!("{}-{}.{}", row.name, row.evr, row.arch)).collect()
    };
    let replaced = |row: &Row| row.replaces.clone();
    let comes = names(&mut found.comes());
    let mut goes = names(&mut found.removes.iter());
    goes.extend(found.comes().flat_map(replaced));
    let wanted: BTreeSet<String> = course.comes.iter().map(course::name).collect();
    let leaving: BTreeSet<String> = course.goes.iter().map(course::name).collect();
    let list = |what: &str, a: &BTreeSet<String>, b: &BTreeSet<String>| {
        let names: Vec<&str> = a.difference(b).map(String::as_str).collect();
        (!names.is_empty()).then(|| format!("{what} {}", names.join(", ")))
    };
    let parts = [
        list("without", &wanted, &comes),
        list("with", &comes, &wanted),
        list("without removing", &leaving, &goes),
        list("removing", &goes, &leaving),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    (!parts.is_empty()).then(|| parts.join("; "))
}
