//! `Unfinished`: does somebody install packages, or was somebody cut off? Asked before the node is disturbed,
//! and again before logind is asked for a reboot.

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
/// Whoever has changed packages may go on: nothing that only a package asks for comes within so many seconds.
const QUIET: u64 = 300;

/// What was broken, boot by boot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Memory {
    schema: u32,
    /// The boot of the last look.
    boot: BootId,
    /// What was broken then.
    broken: BTreeSet<String>,
    /// What of it was so before that boot.
    outlived: BTreeSet<String>,
}

/// The last change of packages that was our own.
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

/// Looks, and remembers what is broken.
///
/// # Errors
/// When it cannot be determined.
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

/// Why no reboot may come now, whoever wants it.
///
/// # Errors
/// When it cannot be determined.
pub(crate) async fn against_reboot(
    context: &Context,
) -> Result<Option<RebootObstacle>, WorkloadError> {
    let condition = package_manager::condition(&context.layout).await?;
    Ok(begun(context, condition).await?.against_reboot())
}

/// Who is at work, and what was begun and not finished.
async fn begun(context: &Context, condition: Condition) -> Result<Unfinished, WorkloadError> {
    if condition.at_work.is_some() {
        return Ok(Unfinished { at_work: condition.at_work, ..Unfinished::default() });
    }
    // The next boot starts another system, with packages of its own.
    if evidence::leaves_packages(&context.layout).await {
        return Ok(Unfinished::default());
    }
    let (broken, outlived) = judge(context, condition).await?;
    Ok(Unfinished { broken, outlived, ..Unfinished::default() })
}

/// What is broken, and what of it the machine has started with.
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

/// How long ago somebody else changed packages, if it is not long ago. A clock that was set since tells
/// nothing: then it is taken for long.
fn by_others(layout: &Layout, changed: &Changed) -> Option<u64> {
    let ours: Option<Own> = state_file::read(&own(layout), SCHEMA).unwrap_or_default();
    let since = clock::wall().as_second().abs_diff(changed.at);
    (since < QUIET && ours.is_none_or(|ours| ours.mark != changed.mark)).then_some(since)
}

/// A transaction of ours has ended: what it has changed nobody has to wait for.
pub(crate) async fn note_own(layout: &Layout) {
    let noted = match package_manager::condition(layout).await {
        Ok(Condition { changed: Some(Changed { mark, .. }), .. }) => {
            state_file::write(&own(layout), &Own { schema: SCHEMA, mark })
        }
        Ok(_) => Ok(()),
        Err(error) => return tracing::warn!("packages cannot be looked at: {}", chain(&error)),
    };
    if let Err(error) = noted {
        tracing::warn!("the end of the transaction is not noted: {}", chain(&error));
    }
}

/// Stands for what is installed. `None` while a package is broken.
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
        // A soft-reboot starts no kernel.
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
