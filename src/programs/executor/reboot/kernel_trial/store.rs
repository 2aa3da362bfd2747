//! Stores a kernel trial, and reads the facts that its decisions need. Works inside the executor's
//! sandbox.

use std::{
    fs::{self, File},
    path::PathBuf,
};

use lockkeeper_apt::kernel::added_kernel_releases;
use lockkeeper_boot::{
    boot_loader::pin::{KernelMenu, read_kernel_menu},
    kexec::kexec_replaces_all_reboots,
    passphrase, trial_timer,
};
use lockkeeper_config::settings::Settings;
use lockkeeper_core::{
    packages::{kernel_name::release_of_kernel_file, plan::Plan},
    reboot::kernel_trial::{
        BootFacts, KERNEL_TRIAL_SCHEMA, KernelTrial, TrialObstacle, TrialStage,
    },
};
use lockkeeper_host::{
    boot::{self, BootIdError, running_kernel_release},
    layout::SystemPathLayout,
    state_file::{self, StateFileError},
};
use rustix::fs::{FlockOperation, flock};

use crate::error::KernelTrialError;

/// Returns the path of the stored trial. Shell scripts and units test whether it exists.
pub(super) fn trial_path(layout: &SystemPathLayout) -> PathBuf {
    layout.state_dir().join("kernel-trial.json")
}

pub(super) fn load_trial(layout: &SystemPathLayout) -> Result<Option<KernelTrial>, StateFileError> {
    state_file::read_state_file(&trial_path(layout), KERNEL_TRIAL_SCHEMA)
}

pub(super) fn store_trial(
    layout: &SystemPathLayout,
    trial: Option<&KernelTrial>,
) -> Result<(), StateFileError> {
    match trial {
        Some(trial) => state_file::write_state_file(&trial_path(layout), trial),
        None => state_file::remove_state_file(&trial_path(layout)),
    }
}

/// Returns whether the machine has booted since the trial was last advanced.
pub(super) fn has_unobserved_boot(layout: &SystemPathLayout) -> Result<bool, KernelTrialError> {
    let (boot, running) = (boot::boot_id()?, running_kernel_release());
    Ok(load_trial(layout)?.is_some_and(|trial| trial.has_unobserved_boot(&boot, &running)))
}

/// Stores that the kernel on trial has proved itself. The next step lifts the pin.
pub(super) fn mark_confirmed(layout: &SystemPathLayout) -> Result<(), KernelTrialError> {
    let _lock = lock_trial(layout)?;
    let trial = load_trial(layout)?.map(|trial| trial.confirmed(&running_kernel_release()));
    if let Some(trial @ KernelTrial { stage: TrialStage::Confirmed, .. }) = &trial {
        store_trial(layout, Some(trial))?;
    }
    Ok(())
}

/// Keeps other processes from changing the trial while the returned file is open.
pub(super) fn lock_trial(layout: &SystemPathLayout) -> Result<File, KernelTrialError> {
    let lock = || {
        let file = File::create(layout.state_dir().join("kernel-trial.lock"))?;
        flock(&file, FlockOperation::LockExclusive)?;
        Ok(file)
    };
    lock().map_err(KernelTrialError::io("lock the kernel trial"))
}

/// Returns whether the running kernel comes from this system's `/boot`. That of a container or an
/// image slot does not.
pub(super) fn has_own_kernel(layout: &SystemPathLayout) -> bool {
    layout.is_running_system()
        && !boot::is_running_in_container(layout)
        && !layout.is_in_image_slot()
}

/// Returns whether `plan` has installed the kernel that runs.
pub(super) fn has_installed_running_kernel(layout: &SystemPathLayout, plan: &Plan) -> bool {
    let running = running_kernel_release();
    has_own_kernel(layout) && added_kernel_releases(plan).any(|release| release == running)
}

/// Reads the settings. A trial must be able to finish, so an invalid configuration
/// yields the defaults.
pub(super) fn load_settings(layout: &SystemPathLayout) -> Settings {
    let loaded = lockkeeper_config::load_config(layout.root());
    loaded.map_or_default(|loaded| loaded.settings)
}

/// Reads the boot menu, and the facts apart from why a trial boot has failed.
pub(super) fn read_facts(
    layout: &SystemPathLayout,
) -> Result<(BootFacts, KernelMenu), BootIdError> {
    let running = running_kernel_release();
    let menu = read_kernel_menu(layout, &running);
    let obstacles = [
        (!load_settings(layout).reboot.kernel_trial).then_some(TrialObstacle::SwitchedOff),
        menu.obstacle.clone(),
        kexec_replaces_all_reboots(layout).then_some(TrialObstacle::KexecTools),
        passphrase::find_volume_with_passphrase(layout).map(TrialObstacle::Passphrase),
    ];
    let files = fs::read_dir(layout.path_under_root("boot")).into_iter().flatten().flatten();
    let unpacked = files
        .filter_map(|file| Some(release_of_kernel_file(file.file_name().to_str()?)?.to_owned()));
    let facts = BootFacts {
        boot: boot::boot_id()?,
        is_trial_boot: trial_timer::is_timer_running(layout),
        default: menu.default.clone(),
        pinned: menu.pinned.clone(),
        one_shot: menu.one_shot,
        unlisted: unpacked.filter(|release| menu.entry(release).is_none()).collect(),
        obstacle: obstacles.into_iter().flatten().min_by_key(TrialObstacle::allows_pin),
        boot_failure: String::new(),
        running,
    };
    Ok((facts, menu))
}
