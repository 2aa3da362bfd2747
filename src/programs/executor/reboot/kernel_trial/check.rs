//! Checks before a reboot that the next kernel has a complete initrd and the modules that the
//! machine needs. The executor's sandbox hides the modules, so the check runs outside it and leaves
//! its result in a file.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use lockkeeper_boot::{
    boot_check::{InitrdContents, find_boot_refusal},
    boot_files::kernel_installed_at,
    boot_loader::{self, pin::KernelMenu},
    modules,
};
use lockkeeper_core::reboot::kernel_trial::{BootFacts, TrialStage};
use lockkeeper_host::{boot, layout::SystemPathLayout, state_file};
use serde::{Deserialize, Serialize};

use super::store;
use crate::{error::KernelTrialError, quarantine};

const KERNEL_CHECK_SCHEMA: u32 = 1;

#[derive(Serialize, Deserialize)]
struct KernelCheck {
    schema: u32,
    /// Identifies the initrd that was listed. Listing takes seconds, so it is not repeated.
    fingerprint: String,
    initrd: InitrdContents,
    refusal: Option<String>,
}

fn check_path(layout: &SystemPathLayout) -> PathBuf {
    layout.state_dir().join("kernel-check.json")
}

fn load_check(layout: &SystemPathLayout) -> Result<Option<KernelCheck>, KernelTrialError> {
    Ok(state_file::read_state_file(&check_path(layout), KERNEL_CHECK_SCHEMA)?)
}

/// Returns the last check's reason against a reboot.
pub(super) fn load_refusal(layout: &SystemPathLayout) -> Result<Option<String>, KernelTrialError> {
    Ok(load_check(layout)?.and_then(|check| check.refusal))
}

/// Returns the kernel that lockkeeper's next reboot starts, unless it has booted here already.
pub(super) fn find_unproven_kernel(
    layout: &SystemPathLayout,
) -> Result<Option<(String, BootFacts, KernelMenu)>, KernelTrialError> {
    if !store::has_own_kernel(layout) || !store::load_settings(layout).reboot.kernel_trial {
        return Ok(None);
    }
    let Some(next) = boot_loader::next_boot_kernel_release(layout) else { return Ok(None) };
    let (facts, menu) = store::read_facts(layout)?;
    let returns_to_kept = store::load_trial(layout)?.is_some_and(|trial| {
        trial.stage == TrialStage::Running
            || (matches!(trial.stage, TrialStage::Failed { .. }) && trial.new == next)
    });
    let image = kernel_installed_at(&layout.path_under_root("boot"), &next);
    let is_replaced =
        image.is_some_and(|written| boot::kernel_boot_time().is_ok_and(|at| written >= at));
    let is_unproven = !returns_to_kept && (next != facts.running || is_replaced);
    Ok(is_unproven.then_some((next, facts, menu)))
}

/// Checks the next kernel, and stores and returns the reason against a reboot, if there is one.
pub(super) async fn check_next_kernel(
    layout: &SystemPathLayout,
) -> Result<Option<String>, KernelTrialError> {
    let Some((next, facts, menu)) = find_unproven_kernel(layout)? else {
        state_file::remove_state_file(&check_path(layout))?;
        return Ok(None);
    };
    let initrd_of = |release: &str| menu.entry(release).and_then(|entry| entry.initrd.as_deref());
    let fingerprint = initrd_of(&next).and_then(fingerprint_of).unwrap_or_default();
    let known = load_check(layout).ok().flatten().filter(|check| check.fingerprint == fingerprint);
    let initrd = match (initrd_of(&next), known.map(|check| check.initrd)) {
        (Some(_), Some(listed @ InitrdContents::Modules(_))) => listed,
        (Some(path), _) => modules::inspect_initrd(path).await,
        (None, _) if menu.entry(&next).is_none() => InitrdContents::Unknown,
        (None, _) if initrd_of(&facts.running).is_some() => InitrdContents::Missing,
        (None, _) => InitrdContents::NotUsed,
    };
    let mut files = modules::read_kernel_files(layout, &facts.running, &next, initrd);
    if find_boot_refusal(&next, &files).is_some() {
        // Only now, because listing the working initrd takes seconds.
        if let Some(path) = initrd_of(&facts.running)
            && let InitrdContents::Modules(working) = modules::inspect_initrd(path).await
        {
            let built_in = modules::read_built_in_modules(layout, &facts.running);
            files.root_drivers = &files.root_drivers & &(&working | &built_in);
        }
        // A driver that the new kernel does not have at all may have been renamed. The trial tells.
        if facts.obstacle.is_none() && !files.installed.is_empty() {
            files.root_drivers = &files.root_drivers & &files.installed;
        }
    }
    let quarantined = quarantine::find_kernel_refusal(layout, &next).await?;
    let refusal = quarantined.or_else(|| find_boot_refusal(&next, &files));
    let check =
        KernelCheck { schema: KERNEL_CHECK_SCHEMA, fingerprint, initrd: files.initrd, refusal };
    state_file::write_state_file(&check_path(layout), &check)?;
    Ok(check.refusal)
}

fn fingerprint_of(path: &Path) -> Option<String> {
    let file = fs::metadata(path).ok()?;
    Some(format!("{} {} {}.{}", path.display(), file.len(), file.mtime(), file.mtime_nsec()))
}
