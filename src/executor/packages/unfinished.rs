//! The `Unfinished` method: detects a running package manager or an interrupted installation.
//! Checked before the node is drained, and again before a reboot is requested.

use std::{collections::BTreeSet, path::PathBuf};

use lockkeeper_core::{
    digest::hex,
    error::chain,
    packages::unfinished::{RebootObstacle, Unfinished},
    time::BootId,
};
use lockkeeper_host::{clock, layout::Layout, state_file};
use lockkeeper_packages::{
    Condition,
    condition::{Broken, Changed},
    package_manager,
};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{context::Context, error::WorkloadError, reboot::evidence};

const SCHEMA: u32 = 1;
/// For this many seconds after another program has changed packages, more changes may follow, so a
/// reboot that only a package requests is postponed.
const QUIET: u64 = 300;

/// The stored list of broken packages, used to tell which were already broken in an earlier boot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Memory {
    schema: u32,
    /// The boot in which the packages were last inspected.
    boot: BootId,
    /// The packages that were broken at the last inspection.
    broken: BTreeSet<String>,
    /// The broken packages that were already broken before that boot, and so did not prevent it.
    outlived: BTreeSet<String>,
}

/// Identifies the last package change that lockkeeper itself made.
#[derive(Serialize, Deserialize)]
struct Own {
    schema: u32,
    mark: String,
}

fn memory(layout: &Layout) -> PathBuf {
    layout.state().join("broken.json")
}

fn own(layout: &Layout) -> PathBuf {
    layout.state().join("own-change.json")
}

/// Reports running package managers, broken packages and recent package changes, and stores the
/// list of broken packages.
pub async fn look(context: &Context) -> Result<Unfinished, WorkloadError> {
    let layout = &context.layout;
    let condition = package_manager::condition(layout).await?;
    if condition.at_work.is_some() {
        return begun(context, condition).await;
    }
    let changed = condition.changed.as_ref().and_then(|changed| by_others(layout, changed));
    let installed = installed(layout).await;
    Ok(Unfinished { changed, installed, ..begun(context, condition).await? })
}

/// Returns why the state of the packages forbids any reboot now, including a manual one.
pub(crate) async fn against_reboot(
    context: &Context,
) -> Result<Option<RebootObstacle>, WorkloadError> {
    let condition = package_manager::condition(&context.layout).await?;
    Ok(begun(context, condition).await?.against_reboot())
}

/// Reports a running package manager, or else the packages whose installation is incomplete.
async fn begun(context: &Context, condition: Condition) -> Result<Unfinished, WorkloadError> {
    if condition.at_work.is_some() {
        return Ok(Unfinished { at_work: condition.at_work, ..Unfinished::default() });
    }
    // Broken packages do not matter if the next boot starts another system, which has its own
    // packages.
    if evidence::leaves_packages(&context.layout).await {
        return Ok(Unfinished::default());
    }
    let (broken, outlived) = judge(context, condition).await?;
    Ok(Unfinished { broken, outlived, ..Unfinished::default() })
}

/// Splits the broken packages into those that block a reboot and those that the machine has already
/// booted with.
async fn judge(
    context: &Context,
    condition: Condition,
) -> Result<(Vec<String>, Vec<String>), WorkloadError> {
    let file = memory(&context.layout);
    let before: Option<Memory> = state_file::read(&file, SCHEMA)?;
    if condition.broken.is_empty() && !condition.interrupted && before.is_none() {
        return Ok((Vec::new(), Vec::new()));
    }
    let now = remember(before.as_ref(), context.systemd.this_boot().await?, &condition.broken);
    if before.as_ref() != Some(&now) {
        state_file::write(&file, &now)?;
    }
    let outlived = |broken: &Broken| !broken.starts && now.outlived.contains(&broken.text);
    let (outlived, broken): (Vec<_>, Vec<_>) = condition.broken.into_iter().partition(outlived);
    let texts = |broken: Vec<Broken>| broken.into_iter().map(|broken| broken.text);
    let interrupted = condition.interrupted.then(|| "dpkg was interrupted".to_owned());
    Ok((interrupted.into_iter().chain(texts(broken)).collect(), texts(outlived).collect()))
}

fn remember(before: Option<&Memory>, boot: BootId, broken: &[Broken]) -> Memory {
    let broken: BTreeSet<String> = broken.iter().map(|broken| broken.text.clone()).collect();
    let known =
        before.map(
            |before| {
                if before.boot.same_kernel(&boot) { &before.outlived } else { &before.broken }
            },
        );
    let outlived = known.map_or_else(BTreeSet::new, |known| known & &broken);
    Memory { schema: SCHEMA, boot, broken, outlived }
}

/// Returns the seconds since another program changed packages, if that was within the quiet period.
/// If the clock has been changed since, the change counts as old.
fn by_others(layout: &Layout, changed: &Changed) -> Option<u64> {
    let ours: Option<Own> = state_file::read(&own(layout), SCHEMA).unwrap_or_default();
    let since = clock::wall().as_second().abs_diff(changed.at);
    (since < QUIET && ours.is_none_or(|ours| ours.mark != changed.mark)).then_some(since)
}

/// Records the latest package change as lockkeeper's own, so that it does not start a quiet period.
pub(crate) async fn note_own(layout: &Layout) {
    let noted = match package_manager::condition(layout).await {
        Ok(Condition { changed: Some(Changed { mark, .. }), .. }) => {
            state_file::write(&own(layout), &Own { schema: SCHEMA, mark })
        }
        Ok(_) => Ok(()),
        Err(error) => return tracing::warn!("cannot inspect the state of the packages: {}", chain(&error)),
    };
    if let Err(error) = noted {
        tracing::warn!("cannot record the end of the transaction: {}", chain(&error));
    }
}

/// Returns a hash of all installed package versions, or `None` while a package is broken.
async fn installed(layout: &Layout) -> Option<String> {
    let versions = package_manager::of(layout).ok()?.installed().await.ok()?;
    let mut hash = Sha256::new();
    for (name, version) in versions {
        hash.update(format!("{name}={version}\n"));
    }
    Some(hex(&hash.finalize()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broken(texts: &[&str]) -> Vec<Broken> {
        texts.iter().map(|text| Broken { text: (*text).to_owned(), starts: false }).collect()
    }

    #[test]
    fn only_what_was_broken_in_an_earlier_boot_has_been_outlived() {
        let boot = |id: &str| BootId(id.to_owned());
        let outlived = |memory: &Memory| memory.outlived.iter().cloned().collect::<Vec<_>>();
        let first = remember(None, boot("a"), &broken(&["old", "kernel"]));
        assert!(first.outlived.is_empty());
        let again = remember(Some(&first), boot("a"), &broken(&["old", "kernel"]));
        assert!(again.outlived.is_empty());
        // A soft-reboot keeps the kernel, so it does not prove that the machine can boot.
        let softly = remember(Some(&again), boot("a+1"), &broken(&["old", "kernel"]));
        assert!(softly.outlived.is_empty());
        let next = remember(Some(&softly), boot("b"), &broken(&["old", "new"]));
        assert_eq!(outlived(&next), ["old"]);
        let later = remember(Some(&next), boot("b"), &broken(&["old", "new"]));
        assert_eq!(outlived(&later), ["old"]);
        let fixed = remember(Some(&later), boot("b"), &broken(&["new"]));
        assert!(fixed.outlived.is_empty());
    }
}
