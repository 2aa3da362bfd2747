//! Decides whether an rpm system needs a reboot. Like `dnf needs-restarting -r`, it checks whether
//! a core package such as the kernel or glibc was installed since this boot.

use lockkeeper_core::{error::format_error_chain, health::Evidence, packages::plan};
use lockkeeper_host::{boot::is_running_in_container, clock, layout::SystemPathLayout};

use super::installed::{self, InstalledRpm};

/// Reports the packages that were installed since this boot and take effect only after a reboot.
/// Kernels and microcode do not count in a container, which uses its host's.
pub async fn rpm_reboot_evidence(layout: &SystemPathLayout) -> Evidence {
    let uptime_secs = i64::try_from(clock::time_since_boot().as_secs()).unwrap_or(i64::MAX);
    let booted = clock::wall_clock_now().as_second().saturating_sub(uptime_secs);
    match installed::query_installed_rpms(layout).await {
        Ok(packages) => {
            reboot_evidence_from_rpms(&packages, booted, is_running_in_container(layout))
        }
        Err(error) => Evidence::Unknown {
            why: format!("cannot list the packages: {}", format_error_chain(&error)),
        },
    }
}

fn reboot_evidence_from_rpms(packages: &[InstalledRpm], booted: i64, container: bool) -> Evidence {
    let needs_reboot = |rpm: &&InstalledRpm| {
        let counts = plan::is_package_in_use_until_reboot(&rpm.name)
            && !(container && plan::is_kernel_or_microcode(&rpm.name));
        counts && rpm.installed_at >= booted
    };
    let reasons: Vec<String> = packages
        .iter()
        .filter(needs_reboot)
        .map(|rpm| format!("{} {} was installed since this boot", rpm.name, rpm.evr))
        .collect();
    if reasons.is_empty() { Evidence::No } else { Evidence::Yes { reasons } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_core_packages_installed_since_boot_need_a_reboot() {
        let text = "glibc\tx86_64\t2.39-1\t1\t100\nkernel-core\tx86_64\t6.9-1\t1\t200\n\
                    web\tnoarch\t1-1\t1\t200\nkernel-core\tx86_64\t6.8-1\t1\t50\n";
        let packages = installed::parse_installed_rpms(text).unwrap();
        let reasons =
            |booted, container| match reboot_evidence_from_rpms(&packages, booted, container) {
                Evidence::Yes { reasons } => reasons.join("; "),
                other => format!("{other:?}"),
            };
        assert_eq!(
            reasons(100, false),
            "glibc 2.39-1 was installed since this boot; \
             kernel-core 6.9-1 was installed since this boot"
        );
        assert_eq!(reasons(100, true), "glibc 2.39-1 was installed since this boot");
        assert_eq!(reasons(201, false), "No");
    }
}
