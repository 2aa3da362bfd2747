//! The kernel arguments and the timer that end a failed trial boot, of a new kernel or of an image slot. The
//! timer itself is `units/usr/lib/lockkeeper/boot/trial-timer`, which reads the files that are written here.

use std::{fs, io, time::Duration};

use lockkeeper_host::{
    clock,
    layout::{SLOT_RUNTIME_DIR, SystemPathLayout},
};

const DEADLINE_ARGUMENT: &str = "lockkeeper.deadline=";
const CONFIRMED_PATH: &str = "run/lockkeeper-kernel-trial/confirmed";
const PANIC_SYSCTL: &str = "proc/sys/kernel/panic";
/// How many seconds after a panic a kernel on trial reboots.
const TRIAL_PANIC_DELAY: i32 = 10;

/// Returns the kernel arguments with which a machine reboots if its kernel or initrd fails. `panic=` also makes the
/// initrd of initramfs-tools reboot instead of opening a shell, and the `rd.` arguments do that for dracut.
fn reboot_on_failure_arguments(root_timeout: Duration) -> String {
    let seconds = root_timeout.as_secs();
    format!("panic={TRIAL_PANIC_DELAY} rd.shell=0 rd.emergency=reboot rd.timeout={seconds}")
}

/// Returns the arguments of a new kernel's trial boot.
#[must_use]
pub fn kernel_trial_arguments(deadline: Duration) -> String {
    format!("{} {DEADLINE_ARGUMENT}{}", reboot_on_failure_arguments(deadline), deadline.as_secs())
}

/// Returns the kernel arguments of every boot of a slot. Its initrd finds the deadline in the slot.
#[must_use]
pub fn slot_arguments() -> String {
    reboot_on_failure_arguments(Duration::from_secs(180))
}

/// Returns a kernel's command line without the arguments that belong to its boot entry, or to a trial.
#[must_use]
pub fn inheritable_arguments(cmdline: &str) -> String {
    let own = reboot_on_failure_arguments(Duration::ZERO);
    let own = own.split(' ').filter_map(|word| word.split_inclusive('=').next());
    let dropped: Vec<&str> = own.chain(["initrd=", "BOOT_IMAGE=", "lockkeeper."]).collect();
    let is_kept = |word: &&str| !dropped.iter().any(|prefix| word.starts_with(prefix));
    cmdline.split_whitespace().filter(is_kept).collect::<Vec<_>>().join(" ")
}

/// Returns whether this boot has a timer that has not been stopped.
#[must_use]
pub fn is_timer_running(layout: &SystemPathLayout) -> bool {
    let cmdline = fs::read_to_string(layout.path_under_root("proc/cmdline")).unwrap_or_default();
    cmdline.split_whitespace().any(|word| word.starts_with(DEADLINE_ARGUMENT))
        && !layout.path_under_root(CONFIRMED_PATH).exists()
}

/// Returns whether a timer reads heartbeats: that of a new kernel, or of an unconfirmed image slot.
#[must_use]
pub fn are_heartbeats_needed(layout: &SystemPathLayout) -> bool {
    let slot_has = |name: &str| layout.path_under_root(SLOT_RUNTIME_DIR).join(name).exists();
    is_timer_running(layout) || (slot_has("timer") && !slot_has("confirmed"))
}

pub fn stop_timer(layout: &SystemPathLayout) -> io::Result<()> {
    if is_timer_running(layout) {
        fs::write(layout.path_under_root(CONFIRMED_PATH), "")?;
    }
    Ok(())
}

/// The state that a heartbeat reports to the timer.
#[derive(Clone, Copy, Debug)]
pub enum Heartbeat {
    /// lockkeeper will decide within its own time limits.
    Working,
    /// lockkeeper waits for something that may never happen, so only busy disks count as progress.
    Waiting,
}

pub fn send_heartbeat(layout: &SystemPathLayout, heartbeat: Heartbeat) -> io::Result<()> {
    let path = match heartbeat {
        Heartbeat::Working => "run/lockkeeper-kernel-trial/heartbeat",
        Heartbeat::Waiting => "run/lockkeeper-kernel-trial/waiting",
    };
    let uptime = clock::time_since_boot().as_millis();
    fs::write(layout.path_under_root(path), format!("{uptime}\n"))
}

/// Returns `kernel.panic`: the seconds until the reboot after a panic, or 0 for no reboot.
#[must_use]
pub fn read_panic_delay(layout: &SystemPathLayout) -> Option<i32> {
    fs::read_to_string(layout.path_under_root(PANIC_SYSCTL)).ok()?.trim().parse().ok()
}

/// Makes the kernel reboot after a panic, also where `sysctl.d` has overridden the kernel argument.
pub fn ensure_reboot_after_panic(layout: &SystemPathLayout) -> io::Result<()> {
    replace_panic_delay(layout, 0, TRIAL_PANIC_DELAY)
}

/// Sets `kernel.panic` to its value from `before` the trial, unless another program has changed it.
pub fn restore_panic_delay(layout: &SystemPathLayout, before: i32) -> io::Result<()> {
    replace_panic_delay(layout, TRIAL_PANIC_DELAY, before)
}

fn replace_panic_delay(layout: &SystemPathLayout, old: i32, new: i32) -> io::Result<()> {
    if read_panic_delay(layout) == Some(old) {
        fs::write(layout.path_under_root(PANIC_SYSCTL), new.to_string())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `adopt` copies that script to `/etc`, where it has to work without the package.
    #[test]
    fn the_grub_entries_of_slots_have_the_same_arguments() {
        let entries = include_str!("../../../units/usr/share/lockkeeper/slots/grub-entries");
        assert!(entries.contains(&format!(" {}\"", slot_arguments())));
    }

    #[test]
    fn the_arguments_of_a_trial_are_not_inherited() {
        let expected = "root=UUID=x ro quiet";
        let kernel = kernel_trial_arguments(Duration::from_secs(60));
        for own in [String::new(), kernel, format!("{} lockkeeper.slot=a", slot_arguments())] {
            let cmdline = format!("initrd=\\token\\6.1\\initrd.img {expected} {own}\n");
            assert_eq!(inheritable_arguments(&cmdline), expected);
        }
    }
}
