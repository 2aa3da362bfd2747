//! Keeps a kernel together with its optional module packages, such as Ubuntu's `linux-modules-extra`,
//! NVIDIA and ZFS modules. Nothing makes apt install them for the next kernel.

use lockkeeper_core::packages::{
    deb_version::compare_deb_versions,
    kernel_name::{KernelPart, kernel_flavour, kernel_release_from_package_name},
};

/// Returns the newest kernel among `installed` and `planned` packages, and the module packages that it
/// lacks although the `running` kernel has them.
#[must_use]
pub fn find_missing_modules<'a>(
    running: &str,
    installed: &[&'a str],
    planned: &[&'a str],
) -> Option<(&'a str, Vec<String>)> {
    let all = || installed.iter().chain(planned).copied();
    let kernels = all()
        .filter_map(kernel_release_from_package_name)
        .filter(|release| kernel_flavour(release) == kernel_flavour(running));
    let newest = kernels
        .max_by(|a, b| compare_deb_versions(a, b))
        .filter(|newest| compare_deb_versions(newest, running).is_gt())?;
    let is_missing = |part: &KernelPart<'_>| {
        !all()
            .filter_map(KernelPart::parse)
            .any(|new| new.release == newest && new.is_same_family(*part))
    };
    let own = installed
        .iter()
        .filter_map(|name| KernelPart::parse(name))
        .filter(|part| part.release == running && part.has_optional_modules());
    Some((
        newest,
        own.filter(is_missing).map(|part| format!("linux-{}-{newest}", part.part)).collect(),
    ))
}

/// Returns whether the package `name` is a kernel's driver, and the `planned` packages have its successor.
#[must_use]
pub fn is_replaced_driver(name: &str, planned: &[&str]) -> bool {
    let successors = || planned.iter().filter_map(|name| KernelPart::parse(name));
    KernelPart::parse(name)
        .is_some_and(|old| old.is_driver() && successors().any(|new| new.is_same_family(old)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: [&str; 5] = [
        "linux-image-6.8.0-9-generic",
        "linux-modules-6.8.0-9-generic",
        "linux-modules-extra-6.8.0-9-generic",
        "linux-modules-nvidia-550-server-6.8.0-9-generic",
        "linux-main-modules-zfs-6.8.0-9-generic",
    ];

    #[test]
    fn newer_kernel_of_the_same_flavour_needs_the_same_modules() {
        let missing = |planned: &[&str]| {
            find_missing_modules("6.8.0-9-generic", &OLD, planned).map(|(_, names)| names)
        };
        let kernel = "linux-image-6.8.0-51-generic";
        assert_eq!(missing(&[]), None);
        assert_eq!(missing(&["linux-image-6.8.0-1051-aws"]), None);
        assert_eq!(
            missing(&[kernel, "linux-modules-nvidia-570-server-6.8.0-51-generic"]).unwrap(),
            ["linux-modules-extra-6.8.0-51-generic", "linux-main-modules-zfs-6.8.0-51-generic"]
        );
    }

    #[test]
    fn only_a_driver_with_a_successor_is_replaced() {
        let planned =
            ["linux-modules-nvidia-570-6.8.0-51-generic", "linux-modules-extra-6.8.0-51-generic"];
        assert_eq!(
            OLD.map(|name| is_replaced_driver(name, &planned)),
            [false, false, false, true, false]
        );
    }
}
