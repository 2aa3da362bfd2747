//! Detects that the machine is being upgraded to another release of its distribution. The result of
//! the previous detection is stored next to the plans.

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_core::packages::{
    choice::{
        Release,
        upgrade::{Ages, Look, Memory, SCHEMA, Upgrade},
    },
    deb_version,
};
use lockkeeper_host::{layout::Layout, os_release::distribution, state_file};

use super::{AptError, durable, installed, releases, repair};

/// Returns the release upgrade in progress, if any, judging by the sources in the private lists.
/// Stores the result for the next call.
pub async fn look(layout: &Layout) -> Result<Option<Upgrade>, AptError> {
    let before = recall(layout)?;
    let sources: Vec<_> = releases::sources(layout).await?.into_values().collect();
    let look = Look::new(before.clone(), &distribution(layout), &sources);
    let (ages, unfinished) = match look.in_question() {
        Some(to) => (ages(layout, to).await?, repair::is_needed(layout).await?),
        None => (Ages::default(), false),
    };
    let now = look.judge(ages, unfinished);
    if before.as_ref() != Some(&now) {
        remember(layout, &now)?;
    }
    Ok(now.upgrade().cloned())
}

/// Loads the stored result of the last release upgrade detection, or `None` if there has been none.
pub fn recall(layout: &Layout) -> Result<Option<Memory>, AptError> {
    Ok(state_file::read(&layout.release(), SCHEMA)?)
}

/// Stores the result of a release upgrade detection.
pub fn remember(layout: &Layout, memory: &Memory) -> Result<(), AptError> {
    durable::folder(&layout.plans())?;
    Ok(state_file::write(&layout.release(), memory)?)
}

/// Counts the installed packages that already come from the releases in `to`, and those for which
/// these releases have a newer version.
async fn ages(layout: &Layout, to: &BTreeSet<String>) -> Result<Ages, AptError> {
    let installed = installed::query(layout).await?;
    let there = installed.into_iter().filter(|package| !package.is_gone());
    let there: BTreeMap<(String, String), String> =
        there.map(|package| ((package.name, package.arch), package.version)).collect();
    let names = there.keys().map(|(name, arch)| format!("{name}:{arch}"));
    let known = releases::look_up(layout, names).await?;
    let upgrade = Upgrade { to: to.clone(), ..Upgrade::default() };
    let has = |found: &[Release]| found.iter().any(|release| upgrade.brings(release));
    let mut ages = Ages::default();
    for ((name, arch), version) in &there {
        let newest = known.candidate(name, arch).unwrap_or_default();
        if has(known.releases(name, arch, version)) {
            ages.current += 1;
        } else if has(known.releases(name, arch, newest))
            && deb_version::compare(newest, version).is_gt()
        {
            ages.add_older(version, newest);
        }
    }
    Ok(ages)
}
