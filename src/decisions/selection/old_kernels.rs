//! Selects old kernel packages for removal. Of the packages that the package manager reports as
//! unneeded, only kernel packages are selected, and never those of a kernel that this machine may
//! have to boot.

use lockkeeper_core::packages::kernel_name::KernelPart;

/// Returns the packages in `unneeded` that belong to a kernel that is not in `kept`. `kept` holds
/// kernel releases as `uname -r` prints them.
#[must_use]
pub fn removable_kernel_packages(unneeded: &[String], kept: &[String]) -> Vec<String> {
    let is_removable = |name: &&String| {
        KernelPart::parse(name)
            .is_some_and(|kernel| !kept.iter().any(|kept| is_same_kernel(kernel.release, kept)))
    };
    unneeded.iter().filter(is_removable).cloned().collect()
}

/// Returns whether two kernel releases are equal, or one extends the other with a `-` suffix.
fn is_same_kernel(release: &str, kernel: &str) -> bool {
    let begins = |long: &str, short: &str| {
        long.strip_prefix(short).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
    };
    begins(release, kernel) || begins(kernel, release)
}

/// Returns the updated list of known good kernels: `running` first, then the most recent other
/// entry of `before`.
#[must_use]
pub fn updated_known_good_kernels(before: &[String], running: &str) -> Vec<String> {
    let others = before.iter().filter(|release| *release != running).take(1);
    std::iter::once(running.to_owned()).chain(others.cloned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owned_strings(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn only_packages_of_kernels_that_are_not_kept_are_removable() {
        let unneeded = owned_strings(&[
            "linux-image-6.8.0-51-generic",
            "linux-image-unsigned-6.8.0-51-generic:amd64",
            "linux-main-modules-zfs-6.8.0-51-generic",
            "linux-headers-6.8.0-51",
            "linux-tools-6.8.0-51-generic",
            "linux-image-6.8.0-5-generic",
            "linux-image-6.1.0-56-amd64",
            "linux-image-6.12.48+deb13-amd64",
            // Packages of kernels that are kept.
            "linux-image-6.8.0-52-generic",
            "linux-image-6.8.0-52-generic-dbg",
            "linux-headers-6.8.0-52",
            "linux-modules-6.8.0-53-generic",
            // Packages that belong to no kernel release.
            "linux-libc-dev",
            "linux-base",
            "linux-image-generic",
            "linux-image-generic-hwe-24.04",
            "linux-kbuild-6.1",
            "linux-compiler-gcc-12-x86",
            "libssl3",
            "zfs-6.8.0-51-generic",
        ]);
        let kept = owned_strings(&["6.8.0-52-generic", "6.8.0-53-generic"]);
        assert_eq!(removable_kernel_packages(&unneeded, &kept), unneeded[..8]);
    }

    #[test]
    fn the_kernel_that_worked_before_the_running_one_is_remembered() {
        let after =
            |before: &[&str], running| updated_known_good_kernels(&owned_strings(before), running);
        assert_eq!(after(&[], "1"), ["1"]);
        assert_eq!(after(&["1"], "2"), ["2", "1"]);
        assert_eq!(after(&["2", "1"], "2"), ["2", "1"]);
        assert_eq!(after(&["2", "1"], "3"), ["3", "2"]);
        // The machine has booted the previous kernel again.
        assert_eq!(after(&["3", "2"], "2"), ["2", "3"]);
    }
}
