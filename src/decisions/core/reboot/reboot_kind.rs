//! Chooses the kind of reboot: a full reboot, kexec (a new kernel, skipping firmware and boot
//! loader), or a soft-reboot (userspace only).

use serde::{Deserialize, Serialize};

use super::reason::RebootReason;
use crate::{
    cycle::verdict::{Verdict, VerdictCode},
    health::Evidence,
    time::BootId,
};

/// Packages that require a reboot only to restart userspace programs, so a soft-reboot is enough.
/// Any package not listed here might be a kernel, microcode, firmware, a boot loader, or part of
/// the initramfs.
const SOFT_REBOOT_PACKAGES: [&str; 18] = [
    "dbus",
    "dbus-broker",
    "dbus-daemon",
    "libc6",
    "libdbus-1-3",
    "libgnutls30",
    "libgnutls30t64",
    "libpam-systemd",
    "libpam0g",
    "libssl1.1",
    "libssl3",
    "libssl3t64",
    "libsystemd0",
    "network-manager",
    "openssl",
    "polkitd",
    "systemd",
    "systemd-sysv",
];

/// The faster alternatives to a full reboot that the administrator allows (`reboot.fast`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FastRebootMode {
    /// Always do a full reboot. This is the default.
    Never,
    /// Use a soft-reboot when restarting userspace is enough.
    SoftReboot,
    /// Use a soft-reboot when that is enough, and otherwise kexec when a new kernel is enough.
    Kexec,
}

impl FastRebootMode {
    pub const ALL: [Self; 3] = [Self::Never, Self::SoftReboot, Self::Kexec];

    /// Returns the value as it is written in configuration files.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Never => "never",
            Self::SoftReboot => "soft-reboot",
            Self::Kexec => "kexec",
        }
    }
}

/// The kind of reboot that was chosen: full, kexec or soft.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RebootKind {
    /// A normal reboot through the firmware and the boot loader.
    Full {
        /// Why a faster kind of reboot cannot be used.
        why: String,
    },
    /// The running kernel starts the new kernel directly, skipping the firmware and the boot
    /// loader.
    Kexec {
        /// The path of the kernel to boot.
        kernel: String,
    },
    /// A systemd soft-reboot, which restarts only userspace.
    Soft,
}

impl RebootKind {
    /// Returns the verdict that tells administrators which kind of reboot is planned, and why.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        match self {
            Self::Full { why } => {
                Verdict::new(VerdictCode::RebootFull, format!("a full reboot will be used: {why}"))
            }
            Self::Kexec { kernel } => Verdict::new(
                VerdictCode::RebootKexec,
                format!(
                    "the reboot will use kexec to start {kernel}: no change requires going through the firmware"
                ),
            ),
            Self::Soft => Verdict::new(
                VerdictCode::RebootSoft,
                "a soft-reboot will be used: only userspace needs to restart",
            ),
        }
    }
}

/// The facts about a pending reboot from which its kind is chosen.
#[derive(Clone, Debug)]
pub struct RebootKindInputs<'a> {
    /// The reboot reasons that come from packages and from the root file system.
    pub packages: &'a Evidence,
    /// The reboot reasons that come from services that still use replaced files.
    pub services: &'a Evidence,
    /// The reasons for the last soft-reboot under this kernel, if that soft-reboot did not happen
    /// or did not help.
    pub failed_soft_reboot_reasons: &'a [String],
    /// Whether an administrator requested the reboot.
    pub requested_by_admin: bool,
}

/// Chooses between a soft-reboot and a full reboot. `obstacle` is the reason why this machine
/// cannot soft-reboot, if there is one.
#[must_use]
pub fn choose_soft_or_full_reboot(
    facts: &RebootKindInputs<'_>,
    obstacle: Option<String>,
) -> RebootKind {
    match soft_reboot_rejection(facts).or(obstacle) {
        Some(why) => RebootKind::Full { why },
        None => RebootKind::Soft,
    }
}

/// Replaces a full reboot with kexec if all reboot reasons concern the kernel or userspace. `next`
/// is the path of the kernel to boot, or the reason why kexec cannot be used.
#[must_use]
pub fn prefer_kexec_over_full_reboot(
    kind: RebootKind,
    facts: &RebootKindInputs<'_>,
    next: Result<String, String>,
) -> RebootKind {
    if kind == RebootKind::Soft {
        return kind;
    }
    let needs_firmware = |reason: RebootReason<'_>| {
        !is_userspace_reboot_reason(reason) && !is_kernel_reboot_reason(reason)
    };
    match unconditional_full_reboot_reason(facts)
        .or_else(|| {
            describe_first_matching_reason(facts, needs_firmware, "the firmware may be involved")
        })
        .map_or(next, Err)
    {
        Ok(kernel) => RebootKind::Kexec { kernel },
        Err(why) => RebootKind::Full { why },
    }
}

/// Returns why a soft-reboot is not enough, or `None` if it is.
fn soft_reboot_rejection(facts: &RebootKindInputs<'_>) -> Option<String> {
    let needs_more_than_userspace = |reason: RebootReason<'_>| !is_userspace_reboot_reason(reason);
    let why = unconditional_full_reboot_reason(facts).or_else(|| {
        describe_first_matching_reason(
            facts,
            needs_more_than_userspace,
            "restarting userspace may not be enough",
        )
    });
    why.or_else(|| {
        (facts.failed_soft_reboot_reasons == all_reboot_reasons(facts)).then(|| {
            "a soft-reboot was already requested for the same reasons, and did not help".to_owned()
        })
    })
}

/// Returns why the kind of reboot cannot be derived from the reboot reasons: an administrator
/// requested it, or the reasons are unknown or empty.
fn unconditional_full_reboot_reason(facts: &RebootKindInputs<'_>) -> Option<String> {
    if facts.requested_by_admin {
        return Some("an administrator requested the reboot".to_owned());
    }
    if let Evidence::Unknown { why } = facts.packages {
        return Some(format!("cannot determine why the reboot is needed: {why}"));
    }
    all_reboot_reasons(facts)
        .is_empty()
        .then(|| "nothing is known to require the reboot".to_owned())
}

/// Finds the first reboot reason that matches `needs_more`, and returns it prefixed with `why`.
fn describe_first_matching_reason(
    facts: &RebootKindInputs<'_>,
    needs_more: impl Fn(RebootReason<'_>) -> bool,
    why: &str,
) -> Option<String> {
    let reasons = all_reboot_reasons(facts);
    let reason = reasons.iter().find(|reason| needs_more(RebootReason::parse(reason)))?;
    Some(format!("{why}: {reason}"))
}

/// Returns all reboot reasons, from both packages and services.
#[must_use]
pub fn all_reboot_reasons(facts: &RebootKindInputs<'_>) -> Vec<String> {
    let reasons_in = |evidence: &Evidence| match evidence {
        Evidence::Yes { reasons } => reasons.clone(),
        Evidence::No | Evidence::Unknown { .. } => Vec::new(),
    };
    [reasons_in(facts.packages), reasons_in(facts.services)].concat()
}

fn is_kernel_reboot_reason(reason: RebootReason<'_>) -> bool {
    reason.is_about_kernel()
        || matches!(reason, RebootReason::Package(name) if name.starts_with("linux-modules-"))
}

fn is_userspace_reboot_reason(reason: RebootReason<'_>) -> bool {
    match reason {
        RebootReason::Package(name) => SOFT_REBOOT_PACKAGES.contains(&name),
        RebootReason::Service(_) => true,
        RebootReason::Kernel { .. } | RebootReason::Livepatched | RebootReason::Other(_) => false,
    }
}

/// Builds a [`BootId`] from the kernel's boot id and the number of soft-reboots since the kernel
/// started.
#[must_use]
pub fn compose_boot_id(kernel: &str, soft_reboots: u64) -> BootId {
    BootId(if soft_reboots == 0 { kernel.to_owned() } else { format!("{kernel}+{soft_reboots}") })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn yes_evidence(reasons: &[&str]) -> Evidence {
        Evidence::Yes { reasons: reasons.iter().map(|r| (*r).to_owned()).collect() }
    }

    fn choose_reboot_kind(
        packages: &Evidence,
        services: &Evidence,
        tried: &[&str],
        by_hand: bool,
    ) -> RebootKind {
        let tried: Vec<String> = tried.iter().map(|r| (*r).to_owned()).collect();
        choose_soft_or_full_reboot(
            &RebootKindInputs {
                packages,
                services,
                failed_soft_reboot_reasons: &tried,
                requested_by_admin: by_hand,
            },
            None,
        )
    }

    fn full_reboot_reason(kind: RebootKind) -> String {
        match kind {
            RebootKind::Full { why } => why,
            fast => panic!("{fast:?}"),
        }
    }

    const STALE_SERVICE_REASON: &str = "dbus.service still uses files that were replaced";
    const DBUS_PACKAGE_REBOOT_REASON: &str = "dbus asks for a reboot";

    #[test]
    fn soft_reboot_is_chosen_only_if_all_reasons_are_in_userspace() {
        let no = Evidence::No;
        assert_eq!(
            choose_reboot_kind(
                &yes_evidence(&[DBUS_PACKAGE_REBOOT_REASON, "libc6 asks for a reboot"]),
                &no,
                &[],
                false
            ),
            RebootKind::Soft
        );
        assert_eq!(
            choose_reboot_kind(&no, &yes_evidence(&[STALE_SERVICE_REASON]), &[], false),
            RebootKind::Soft
        );
        assert_eq!(
            choose_reboot_kind(
                &yes_evidence(&[DBUS_PACKAGE_REBOOT_REASON]),
                &yes_evidence(&[STALE_SERVICE_REASON]),
                &[],
                false
            ),
            RebootKind::Soft
        );
        for other in [
            "linux-image-6.1.0-56-amd64 asks for a reboot",
            "linux-base asks for a reboot",
            "intel-microcode asks for a reboot",
            "amd64-microcode asks for a reboot",
            "initramfs-tools asks for a reboot",
            "grub-efi-amd64-signed asks for a reboot",
            "libc6-unheard-of asks for a reboot",
            "/run/reboot-required is there",
            "glibc 2.39-1 was installed since this boot",
            "the root from before plan 0123456789ab waits for the next boot",
            "x still uses files that were replaced asks for a reboot",
        ] {
            let message = full_reboot_reason(choose_reboot_kind(
                &yes_evidence(&[DBUS_PACKAGE_REBOOT_REASON, other]),
                &yes_evidence(&[STALE_SERVICE_REASON]),
                &[],
                false,
            ));
            assert!(message.ends_with(other), "{message}");
        }
    }

    #[test]
    fn unknown_reasons_admin_requests_and_failed_soft_reboots_get_a_full_reboot() {
        let no = Evidence::No;
        let unknown = Evidence::Unknown { why: "x".into() };
        assert!(
            full_reboot_reason(choose_reboot_kind(
                &unknown,
                &yes_evidence(&[STALE_SERVICE_REASON]),
                &[],
                false
            ))
            .ends_with(": x")
        );
        assert!(
            full_reboot_reason(choose_reboot_kind(&no, &no, &[], false)).starts_with("nothing")
        );
        assert!(
            full_reboot_reason(choose_reboot_kind(&no, &unknown, &[], false))
                .starts_with("nothing")
        );
        assert!(
            full_reboot_reason(choose_reboot_kind(
                &no,
                &yes_evidence(&[STALE_SERVICE_REASON]),
                &[],
                true
            ))
            .starts_with("an admin")
        );
        assert!(
            full_reboot_reason(choose_reboot_kind(
                &no,
                &yes_evidence(&[STALE_SERVICE_REASON]),
                &[STALE_SERVICE_REASON],
                false
            ))
            .ends_with("did not help")
        );
        assert_eq!(
            choose_reboot_kind(
                &no,
                &yes_evidence(&[STALE_SERVICE_REASON]),
                &[DBUS_PACKAGE_REBOOT_REASON],
                false
            ),
            RebootKind::Soft
        );
        let facts = RebootKindInputs {
            packages: &no,
            services: &yes_evidence(&[STALE_SERVICE_REASON]),
            failed_soft_reboot_reasons: &[],
            requested_by_admin: false,
        };
        assert_eq!(
            full_reboot_reason(choose_soft_or_full_reboot(&facts, Some("too old".into()))),
            "too old"
        );
    }

    const NEXT_KERNEL: Result<&str, &str> = Ok("/boot/vmlinuz-6.1.0-56-amd64");

    #[test]
    fn kexec_is_chosen_only_if_all_reasons_are_in_kernel_or_userspace() {
        let choose = |reasons: &[&str], by_hand, next: Result<&str, &str>| {
            let (packages, services) = (yes_evidence(reasons), Evidence::No);
            let facts = RebootKindInputs {
                packages: &packages,
                services: &services,
                failed_soft_reboot_reasons: &[],
                requested_by_admin: by_hand,
            };
            let next = next.map(str::to_owned).map_err(str::to_owned);
            prefer_kexec_over_full_reboot(choose_soft_or_full_reboot(&facts, None), &facts, next)
        };
        let (kernel, build) = (
            RebootReason::Kernel {
                next: "6.1.0-56-amd64",
                version: None,
                running: "6.1.0-54-amd64",
            }
            .to_string(),
            RebootReason::Kernel {
                next: "6.1.0-56-amd64",
                version: Some("6.1.2-1"),
                running: "6.1.1-1",
            }
            .to_string(),
        );
        for reasons in [
            vec!["linux-image-6.1.0-56-amd64 asks for a reboot", DBUS_PACKAGE_REBOOT_REASON],
            vec!["linux-base asks for a reboot"],
            vec![&*kernel, "linux-modules-6.8.0-51-generic asks for a reboot"],
            vec!["linux-binary-6.19.6+deb14-amd64 asks for a reboot"],
            vec!["linux-modules-extra-6.8.0-51-generic asks for a reboot"],
            vec![&*build],
        ] {
            let kind = choose(&reasons, false, NEXT_KERNEL);
            assert!(
                matches!(&kind, RebootKind::Kexec { kernel } if kernel == NEXT_KERNEL.unwrap()),
                "{kind:?}"
            );
            assert_eq!(kind.verdict().code, "reboot-kexec");
            assert_eq!(full_reboot_reason(choose(&reasons, false, Err("no initrd"))), "no initrd");
            assert!(
                full_reboot_reason(choose(&reasons, true, NEXT_KERNEL)).starts_with("an admin")
            );
        }
        for reason in [
            "intel-microcode asks for a reboot",
            "microcode 0x2c is installed, 0x2a runs",
            "grub-efi-amd64-signed asks for a reboot",
            "linux-firmware asks for a reboot",
            "/run/reboot-required is there",
            "kernel-core 6.9-1 was installed since this boot",
        ] {
            let message = full_reboot_reason(choose(&[&kernel, reason], false, NEXT_KERNEL));
            assert_eq!(message, format!("the firmware may be involved: {reason}"));
        }
        // A soft-reboot stays preferred over kexec, unless an earlier soft-reboot did not help.
        assert_eq!(choose(&[DBUS_PACKAGE_REBOOT_REASON], false, NEXT_KERNEL), RebootKind::Soft);
        let (packages, no, tried) = (
            yes_evidence(&[DBUS_PACKAGE_REBOOT_REASON]),
            Evidence::No,
            [DBUS_PACKAGE_REBOOT_REASON.to_owned()],
        );
        let facts = RebootKindInputs {
            packages: &packages,
            services: &no,
            failed_soft_reboot_reasons: &tried,
            requested_by_admin: false,
        };
        let kind = prefer_kexec_over_full_reboot(
            choose_soft_or_full_reboot(&facts, None),
            &facts,
            Ok("k".to_owned()),
        );
        assert_eq!(kind, RebootKind::Kexec { kernel: "k".to_owned() });
    }

    #[test]
    fn soft_reboot_changes_the_boot_id_but_not_the_kernel() {
        assert_eq!(compose_boot_id("a", 0), BootId("a".to_owned()));
        assert_eq!(compose_boot_id("a", 2), BootId("a+2".to_owned()));
        assert!(compose_boot_id("a", 2).is_same_kernel_boot(&compose_boot_id("a", 0)));
        assert!(!compose_boot_id("a", 2).is_same_kernel_boot(&compose_boot_id("b", 2)));
        assert!(!compose_boot_id("a", 0).is_same_kernel_boot(&compose_boot_id("ab", 0)));
    }
}
