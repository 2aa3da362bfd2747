//! Reads Debian's flag file `/run/reboot-required`, with which packages request a reboot.

use std::{collections::BTreeSet, fs, io, os::unix::fs::MetadataExt, path::Path, time::Duration};

use lockkeeper_boot::boot_files::kernel_installed_at;
use lockkeeper_core::{health::Evidence, reboot::reason::RebootReason};
use lockkeeper_host::{boot::running_kernel_release, layout::SystemPathLayout};

use crate::{installed, kernel::kernel_release_from_package_name};

const NAMELESS_REQUEST: &str = "/run/reboot-required is there";
/// The name that Ubuntu's hook adds for each new kernel.
const UBUNTU_KERNEL_ALIAS: &str = "linux-base";
/// The longest time that the hooks of one kernel take to write both files.
const HOOK_DURATION: Duration = Duration::from_secs(5);

/// Returns whether `/run/reboot-required` exists, and which packages have requested the reboot.
///
/// The request of a kernel that was removed again does not count. That of any other removed package does, because
/// its code may still run.
pub async fn reboot_flag_evidence(layout: &SystemPathLayout) -> Evidence {
    let run = layout.path_under_root("run");
    let mut reasons = match read_reboot_required_flag(&run) {
        Evidence::Yes { reasons } => reasons,
        other => return other,
    };
    let removed = find_requests_of_removed_kernels(layout, &reasons).await;
    if removed.is_empty() {
        return Evidence::Yes { reasons };
    }
    reasons.retain(|reason| !removed.contains(reason));
    if reasons.iter().all(|reason| requesting_kernel(reason).is_none()) {
        reasons.retain(|reason| {
            RebootReason::parse(reason) != RebootReason::Package(UBUNTU_KERNEL_ALIAS)
        });
    }
    if reasons.is_empty() && !was_flag_written_with_its_list(&run).unwrap_or(false) {
        reasons.push(NAMELESS_REQUEST.to_owned());
    }
    if reasons.is_empty() { Evidence::No } else { Evidence::Yes { reasons } }
}

/// Returns the release of the kernel whose package has given `reason`.
fn requesting_kernel(reason: &str) -> Option<&str> {
    let RebootReason::Package(name) = RebootReason::parse(reason) else { return None };
    kernel_release_from_package_name(name)
}

/// Returns the `reasons` whose kernel does not run, and is neither in /boot nor in dpkg's database. A kernel that
/// was built on the machine has no package, and /boot may be unmounted.
async fn find_requests_of_removed_kernels(
    layout: &SystemPathLayout,
    reasons: &[String],
) -> Vec<String> {
    let (boot, running) = (layout.path_under_root("boot"), running_kernel_release());
    let is_gone =
        |release: &str| release != running && kernel_installed_at(&boot, release).is_none();
    let mut removed = reasons.to_vec();
    removed.retain(|reason| requesting_kernel(reason).is_some_and(is_gone));
    if removed.is_empty() {
        return removed;
    }
    let Ok(packages) = installed::query_dpkg_packages(layout).await else { return Vec::new() };
    let present = packages.iter().filter(|package| !package.is_absent());
    for release in present.filter_map(|package| kernel_release_from_package_name(&package.name)) {
        removed.retain(|reason| requesting_kernel(reason) != Some(release));
    }
    removed
}

/// Returns whether the flag was only written when its list of packages began. Only these times show a request
/// without a name, such as `touch /run/reboot-required`.
fn was_flag_written_with_its_list(run: &Path) -> io::Result<bool> {
    let flag = fs::metadata(run.join("reboot-required"))?;
    let list = fs::metadata(run.join("reboot-required.pkgs"))?;
    let created = |file: &fs::Metadata| file.created().or_else(|_| file.modified());
    let begun = created(&list)?;
    let is_near = |time| (begun - HOOK_DURATION..=begun + HOOK_DURATION).contains(&time);
    Ok(is_near(created(&flag)?) && is_near(flag.modified()?))
}

/// Reads `reboot-required` and `reboot-required.pkgs` in the directory `run`. A package may be
/// listed several times.
fn read_reboot_required_flag(run: &Path) -> Evidence {
    match run.join("reboot-required").try_exists() {
        Ok(false) => return Evidence::No,
        Ok(true) => {}
        Err(error) => {
            return unknown_evidence_from_read_error(&run.join("reboot-required"), &error);
        }
    }
    let packages = match fs::read_to_string(run.join("reboot-required.pkgs")) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        Err(error) => {
            return unknown_evidence_from_read_error(&run.join("reboot-required.pkgs"), &error);
        }
    };
    Evidence::Yes { reasons: reboot_reasons(&packages) }
}

/// Returns a fingerprint of the reboot flag files, which changes whenever they are rewritten, even
/// with the same content. Returns `None` if they are missing or unreadable.
#[must_use]
pub fn reboot_flag_fingerprint(layout: &SystemPathLayout) -> Option<String> {
    reboot_flag_fingerprint_in(&layout.path_under_root("run"))
}

fn reboot_flag_fingerprint_in(run: &Path) -> Option<String> {
    let (flag, packages) = (run.join("reboot-required"), run.join("reboot-required.pkgs"));
    let (flag_metadata, packages_metadata) =
        (fs::metadata(flag).ok()?, fs::metadata(&packages).ok()?);
    let changed = |m: &fs::Metadata| format!("{}.{:09}", m.ctime(), m.ctime_nsec());
    let text = fs::read_to_string(packages).ok()?;
    Some(format!("{} {}\n{text}", changed(&flag_metadata), changed(&packages_metadata)))
}

fn unknown_evidence_from_read_error(path: &Path, error: &io::Error) -> Evidence {
    Evidence::Unknown { why: format!("cannot read {}: {error}", path.display()) }
}

fn reboot_reasons(packages: &str) -> Vec<String> {
    let names: BTreeSet<&str> =
        packages.lines().map(str::trim).filter(|name| !name.is_empty()).collect();
    if names.is_empty() {
        return vec![NAMELESS_REQUEST.to_owned()];
    }
    names.into_iter().map(|name| RebootReason::Package(name).to_string()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reboot_needed_evidence(reasons: &[&str]) -> Evidence {
        Evidence::Yes { reasons: reasons.iter().map(|r| (*r).to_owned()).collect() }
    }

    #[test]
    fn packages_requesting_a_reboot_are_deduplicated_and_sorted() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(read_reboot_required_flag(dir.path()), Evidence::No);
        fs::write(dir.path().join("reboot-required"), "*** System restart required ***\n").unwrap();
        assert_eq!(
            read_reboot_required_flag(dir.path()),
            reboot_needed_evidence(&["/run/reboot-required is there"])
        );
        let packages = "linux-image-6.1.0-56-amd64\ndbus\n\nlinux-image-6.1.0-56-amd64\n";
        fs::write(dir.path().join("reboot-required.pkgs"), packages).unwrap();
        let expected = ["dbus asks for a reboot", "linux-image-6.1.0-56-amd64 asks for a reboot"];
        assert_eq!(read_reboot_required_flag(dir.path()), reboot_needed_evidence(&expected));
    }

    #[test]
    fn rewriting_the_flag_changes_its_fingerprint() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
        assert_eq!(reboot_flag_fingerprint_in(dir.path()), None);
        write("reboot-required", "");
        assert_eq!(reboot_flag_fingerprint_in(dir.path()), None);
        write("reboot-required.pkgs", "dbus\n");
        let first = reboot_flag_fingerprint_in(dir.path());
        assert!(first.is_some() && first == reboot_flag_fingerprint_in(dir.path()));
        write("reboot-required.pkgs", "dbus\ndbus\n");
        assert_ne!(reboot_flag_fingerprint_in(dir.path()), first);
    }

    #[test]
    fn unreadable_flag_gives_unknown_evidence() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("reboot-required"), "").unwrap();
        fs::create_dir(dir.path().join("reboot-required.pkgs")).unwrap();
        assert!(matches!(read_reboot_required_flag(dir.path()), Evidence::Unknown { .. }));
    }
}
