//! Compares the running kernel with the installed ones, to decide whether a reboot would start a
//! newer kernel.

use std::{cmp::Ordering, fs};

use lockkeeper_boot::{boot_files::kernel_installed_at, boot_loader};
pub use lockkeeper_core::packages::kernel_name::kernel_release_from_package_name;
use lockkeeper_core::{
    health::Evidence,
    packages::{deb_version, kernel_name::kernel_flavour, plan::Plan},
    reboot::reason::RebootReason,
};
use lockkeeper_host::{boot::is_running_in_container, clock, layout::SystemPathLayout};

use crate::installed::{self, DpkgPackage};

/// The release, package version and boot time of the running kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunningKernel {
    /// The kernel release, as `uname -r` prints it.
    pub release: String,
    /// Version of the package that the kernel came from, if the kernel reports it.
    pub package_version: Option<String>,
    /// When this boot began, in seconds since the Unix epoch.
    pub booted_at: i64,
}

/// An installed kernel package that has its image in /boot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootableKernel {
    /// The release that `uname -r` will print when this kernel runs.
    pub release: String,
    /// Version of the kernel's package.
    pub package_version: String,
    /// When the kernel's image was written to /boot, in seconds since the Unix epoch.
    pub installed_at: i64,
}

/// Decides whether an installed kernel needs a reboot. `next` is the release that the boot loader
/// will start, if known. If that kernel is in `installed`, no other kernel is considered.
///
/// Only kernels installed *since this boot* count. An earlier one was passed over by the boot
/// loader, or by a person at its menu, so rebooting for it could loop forever.
#[must_use]
pub fn kernel_reboot_evidence(
    running: &RunningKernel,
    installed: &[BootableKernel],
    next: Option<&str>,
) -> Evidence {
    if let Some(next) = installed.iter().find(|kernel| Some(kernel.release.as_str()) == next) {
        return if next.installed_at < running.booted_at {
            Evidence::No
        } else {
            compare_with_running(running, next)
        };
    }
    if installed.iter().all(|kernel| kernel.installed_at < running.booted_at) {
        return Evidence::No;
    }
    let running_flavour = kernel_flavour(&running.release);
    let same_flavour = installed.iter().filter(|kernel| {
        running_flavour.is_some() && kernel_flavour(&kernel.release) == running_flavour
    });
    let Some(newest) =
        same_flavour.max_by(|a, b| deb_version::compare_deb_versions(&a.release, &b.release))
    else {
        let why = format!(
            "new kernels were installed, but none has the flavour of the running kernel ({})",
            running.release
        );
        return Evidence::Unknown { why };
    };
    if newest.installed_at < running.booted_at {
        return Evidence::No;
    }
    compare_with_running(running, newest)
}

/// Compares a kernel that was installed since this boot with the running kernel.
fn compare_with_running(running: &RunningKernel, next: &BootableKernel) -> Evidence {
    match deb_version::compare_deb_versions(&next.release, &running.release) {
        Ordering::Greater => reboot_needed_evidence(
            RebootReason::Kernel { next: &next.release, version: None, running: &running.release }
                .to_string(),
        ),
        Ordering::Equal => compare_kernel_builds(running, next),
        Ordering::Less => Evidence::No,
    }
}

/// Decides whether a reinstalled kernel of the running release is a different build, which needs a
/// reboot.
fn compare_kernel_builds(running: &RunningKernel, newest: &BootableKernel) -> Evidence {
    match &running.package_version {
        Some(version) if *version == newest.package_version => Evidence::No,
        Some(version) => reboot_needed_evidence(
            RebootReason::Kernel {
                next: &newest.release,
                version: Some(&newest.package_version),
                running: version,
            }
            .to_string(),
        ),
        None => Evidence::Unknown {
            why: format!(
                "kernel {} was reinstalled, and the build of the running kernel is unknown",
                newest.release
            ),
        },
    }
}

fn reboot_needed_evidence(reason: String) -> Evidence {
    Evidence::Yes { reasons: vec![reason] }
}

/// Returns the releases of the kernels that `plan` installs for the first time.
pub fn added_kernel_releases(plan: &Plan) -> impl Iterator<Item = &str> {
    let added = plan.packages.iter().filter(|package| package.from.is_none());
    added.filter_map(|package| kernel_release_from_package_name(&package.name))
}

/// Extracts the kernel's package version from `uname -v` (Debian: `… Debian 6.1.192-2
/// (2026-11-16)`) or from `/proc/version_signature` (Ubuntu: `Ubuntu 6.8.0-51.52-generic 6.8.12`).
fn parse_kernel_package_version(
    uname_version: &str,
    signature: &str,
    release: &str,
) -> Option<String> {
    if let Some(rest) = signature.strip_prefix("Ubuntu ") {
        let word = rest.split(' ').next()?;
        let flavour = kernel_flavour(release)?;
        return word.strip_suffix(flavour)?.strip_suffix('-').map(str::to_owned);
    }
    let (_, rest) = uname_version.split_once(" Debian ")?;
    rest.split(' ').next().map(str::to_owned)
}

pub(super) fn running_kernel() -> RunningKernel {
    let uname = rustix::system::uname();
    let text = |word: &std::ffi::CStr| word.to_string_lossy().into_owned();
    let release = text(uname.release());
    let signature = fs::read_to_string("/proc/version_signature").unwrap_or_default();
    let package_version =
        parse_kernel_package_version(&text(uname.version()), &signature, &release);
    let uptime_secs = i64::try_from(clock::time_since_boot().as_secs()).unwrap_or(0);
    RunningKernel {
        release,
        package_version,
        booted_at: clock::wall_clock_now().as_second() - uptime_secs,
    }
}

/// Returns whether an installed kernel is newer than the running one. Always `No` in a container,
/// which runs its host's kernel.
pub async fn newer_kernel_reboot_evidence(layout: &SystemPathLayout) -> Evidence {
    if is_running_in_container(layout) {
        return Evidence::No;
    }
    match installed::query_dpkg_packages(layout).await {
        Ok(packages) => {
            let next = boot_loader::next_boot_kernel_release(layout);
            kernel_reboot_evidence(
                &running_kernel(),
                &bootable_kernels(layout, &packages),
                next.as_deref(),
            )
        }
        Err(error) => Evidence::Unknown { why: format!("cannot list the kernels: {error}") },
    }
}

/// Returns the completely installed kernels that have their image in /boot.
pub(super) fn bootable_kernels(
    layout: &SystemPathLayout,
    packages: &[DpkgPackage],
) -> Vec<BootableKernel> {
    let kernel = |package: &DpkgPackage| {
        let release =
            kernel_release_from_package_name(&package.name).filter(|_| package.is_complete())?;

        Some(BootableKernel {
            release: release.to_owned(),
            package_version: package.version.clone(),
            installed_at: kernel_installed_at(&layout.path_under_root("boot"), release)?,
        })
    };
    packages.iter().filter_map(kernel).collect()
}

/// Returns whether `package` holds the image or modules of the kernel `release`. Distributions name
/// module packages freely (`linux-main-modules-zfs-RELEASE`), so every package for the release
/// counts, except those that a kernel can run without, such as headers.
#[must_use]
pub fn is_needed_by_kernel(package: &str, release: &str) -> bool {
    let optional_parts = ["headers", "tools", "cloud-tools", "buildinfo", "perf", "doc"];
    let part = package.strip_prefix("linux-").and_then(|rest| rest.strip_suffix(release));
    part.and_then(|part| part.strip_suffix('-')).is_some_and(|part| !optional_parts.contains(&part))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The running kernel and installed packages, as captured on a real system.
    struct CapturedKernelFixture {
        running: RunningKernel,
        packages: Vec<DpkgPackage>,
    }

    const SAMPLE_BOOT_TIME: i64 = 1000;

    /// Parses a captured system. `uname` has three lines: `uname -r`, `uname -v` and
    /// `/proc/version_signature`.
    fn parse_captured_system(uname: &str, packages: &str) -> CapturedKernelFixture {
        let mut lines = uname.lines();
        let mut next = || lines.next().unwrap_or_default().to_owned();
        let (release, version, signature) = (next(), next(), next());
        let package_version = parse_kernel_package_version(&version, &signature, &release);
        CapturedKernelFixture {
            running: RunningKernel { release, package_version, booted_at: SAMPLE_BOOT_TIME },
            packages: installed::parse_dpkg_query_output(packages).unwrap(),
        }
    }

    macro_rules! release {
        ($name:literal) => {
            parse_captured_system(
                include_str!(concat!("../../../tests/fixtures/kernel/", $name, "/uname.txt")),
                include_str!(concat!("../../../tests/fixtures/kernel/", $name, "/packages.txt")),
            )
        };
    }

    /// Returns the evidence as if all kernels were written to /boot `secs` after this boot began.
    fn evidence(captured: &CapturedKernelFixture, secs: i64, next: Option<&str>) -> Evidence {
        let kernel = |p: &DpkgPackage| {
            let release = kernel_release_from_package_name(&p.name)
                .filter(|r| p.is_complete() && !r.ends_with("-dbg"))?;
            Some(BootableKernel {
                release: release.to_owned(),
                package_version: p.version.clone(),
                installed_at: SAMPLE_BOOT_TIME + secs,
            })
        };
        let installed: Vec<_> = captured.packages.iter().filter_map(kernel).collect();
        kernel_reboot_evidence(&captured.running, &installed, next)
    }

    fn reboot_reasons_of(evidence: Evidence) -> Vec<String> {
        match evidence {
            Evidence::Yes { reasons } => reasons,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_running_package_version_is_found_on_each_distribution() {
        for (captured, expected) in [
            (release!("debian-12"), "6.1.187-1"),
            (release!("debian-13"), "6.12.117-1"),
            (release!("ubuntu-24.04"), "6.8.0-49.49"),
        ] {
            assert_eq!(captured.running.package_version.as_deref(), Some(expected));
        }
    }

    #[test]
    fn a_newer_kernel_of_the_running_flavour_needs_a_reboot() {
        for (captured, expected) in [
            (release!("debian-12"), "6.1.0-56-cloud-amd64"),
            (release!("ubuntu-24.04"), "6.8.0-51-generic"),
        ] {
            let found = evidence(&captured, 1, None);
            let running = &captured.running.release;
            let expected = format!("kernel {expected} is installed, {running} runs");
            assert_eq!(reboot_reasons_of(found), [expected]);
        }
    }

    #[test]
    fn running_the_newest_kernel_needs_no_reboot() {
        let captured = release!("debian-13");
        assert_eq!(evidence(&captured, 1, None), Evidence::No);
    }

    #[test]
    fn another_build_of_the_running_release_needs_a_reboot() {
        let mut captured = release!("debian-13");
        captured.running.package_version = Some("6.12.116-1".into());
        let found = evidence(&captured, 1, None);
        let expected = "kernel 6.12.117+deb13-amd64 is installed as 6.12.117-1, 6.12.116-1 runs";
        assert_eq!(reboot_reasons_of(found), [expected]);
        captured.running.package_version = None;
        let found = evidence(&captured, 1, None);
        assert!(matches!(found, Evidence::Unknown { .. }), "{found:?}");
    }

    #[test]
    fn a_kernel_installed_before_this_boot_needs_no_reboot() {
        let captured = release!("debian-12");
        assert_eq!(evidence(&captured, -1, None), Evidence::No);
    }

    #[test]
    fn only_the_boot_loaders_next_kernel_counts_if_it_is_known() {
        let captured = release!("debian-12");
        let at = |secs, next| evidence(&captured, secs, Some(next));
        let (running, newer, other) =
            (captured.running.release.as_str(), "6.1.0-56-cloud-amd64", "6.1.0-58-amd64");
        for next in [newer, other] {
            let expected = format!("kernel {next} is installed, {running} runs");
            assert_eq!(reboot_reasons_of(at(1, next)), [expected]);
            assert_eq!(at(-1, next), Evidence::No);
        }
        assert_eq!(
            at(1, running),
            Evidence::No,
            "the boot loader would not start the newer kernel"
        );
        // If the boot loader's next kernel belongs to no package, the installed kernels are
        // compared as usual.
        let expected = format!("kernel {newer} is installed, {running} runs");
        assert_eq!(reboot_reasons_of(at(1, "6.1.0-custom")), [expected]);
    }

    #[test]
    fn evidence_is_unknown_if_only_other_flavours_were_installed() {
        let mut captured = release!("debian-12");
        captured.running.release = "6.18.44-custom".into();
        let found = evidence(&captured, 1, None);
        assert!(matches!(found, Evidence::Unknown { .. }), "{found:?}");
        assert_eq!(kernel_reboot_evidence(&captured.running, &[], None), Evidence::No);
    }

    #[test]
    fn a_kernel_needs_its_image_and_modules_but_not_headers_or_tools() {
        let release = "7.0.0-30-generic";
        for (package, expected) in [
            ("linux-image-7.0.0-30-generic", true),
            ("linux-image-unsigned-7.0.0-30-generic", true),
            ("linux-modules-7.0.0-30-generic", true),
            ("linux-modules-extra-7.0.0-30-generic", true),
            ("linux-main-modules-zfs-7.0.0-30-generic", true),
            ("linux-modules-nvidia-580-7.0.0-30-generic", true),
            ("linux-headers-7.0.0-30-generic", false),
            ("linux-tools-7.0.0-30-generic", false),
            ("linux-image-7.0.0-31-generic", false),
            ("linux-image-17.0.0-30-generic", false),
            ("linux-image-generic", false),
            ("zfs-7.0.0-30-generic", false),
        ] {
            assert_eq!(is_needed_by_kernel(package, release), expected, "{package}");
        }
    }

    #[test]
    fn the_flavour_follows_the_version_and_abi_number() {
        for (release, expected) in [
            ("6.1.0-56-cloud-amd64", Some("cloud-amd64")),
            ("6.1.0-18-rt-amd64", Some("rt-amd64")),
            ("6.12.117+deb13-amd64", Some("amd64")),
            ("6.12.9+bpo-amd64", Some("amd64")),
            ("6.10-rc3-amd64", Some("amd64")),
            ("5.15.0-1050-aws", Some("aws")),
            ("6.12.25+rpt-rpi-v8", Some("rpi-v8")),
            ("6.1.0-56", None),
            ("6.18.44", None),
            ("generic", None),
        ] {
            assert_eq!(kernel_flavour(release), expected, "{release}");
        }
    }

    #[test]
    fn only_packages_that_carry_a_kernel_have_a_release() {
        for (package, expected) in [
            ("linux-image-6.1.0-56-amd64", Some("6.1.0-56-amd64")),
            ("linux-image-6.1.0-56-amd64-unsigned", Some("6.1.0-56-amd64")),
            ("linux-image-unsigned-6.8.0-51-generic", Some("6.8.0-51-generic")),
            ("linux-image-amd64", None),
            ("linux-image-generic", None),
            ("linux-base", None),
            ("linux-image-generic-hwe-24.04", None),
            ("linux-headers-6.1.0-56-amd64", None),
        ] {
            assert_eq!(kernel_release_from_package_name(package), expected, "{package}");
        }
    }
}
