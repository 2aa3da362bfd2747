//! Chooses the kind of reboot: a full reboot, kexec (a new kernel, skipping firmware and boot
//! loader), or a soft-reboot (userspace only).

use serde::{Deserialize, Serialize};

use super::reason::Reason;
use crate::{
    cycle::verdict::{Verdict, Word},
    time::BootId,
    workloads::health::Evidence,
};

/// Packages that require a reboot only to restart userspace programs, so a soft-reboot is enough.
/// Any package not listed here might be a kernel, microcode, firmware, a boot loader, or part of
/// the initramfs.
const USERSPACE: [&str; 18] = [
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

/// Packages that require a reboot only to load a new kernel, so kexec is enough.
const KERNEL: [&str; 1] = ["linux-base"];
const KERNELS: [&str; 2] = ["linux-image-", "linux-modules-"];

/// The faster alternatives to a full reboot that the administrator allows (`reboot.fast`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fast {
    /// Always do a full reboot. This is the default.
    Never,
    /// Use a soft-reboot when restarting userspace is enough.
    SoftReboot,
    /// Use a soft-reboot when that is enough, and otherwise kexec when a new kernel is enough.
    Kexec,
}

impl Fast {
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
pub enum Way {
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

impl Way {
    /// Returns the verdict that tells administrators which kind of reboot is planned, and why.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        match self {
            Self::Full { why } => {
                Verdict::new(Word::RebootFull, format!("a full reboot will be used: {why}"))
            }
            Self::Kexec { kernel } => Verdict::new(
                Word::RebootKexec,
                format!(
                    "the reboot will use kexec to start {kernel}: no change requires going through the firmware"
                ),
            ),
            Self::Soft => Verdict::new(
                Word::RebootSoft,
                "a soft-reboot will be used: only userspace needs to restart",
            ),
        }
    }
}

/// The facts about a pending reboot from which its kind is chosen.
#[derive(Clone, Debug)]
pub struct Known<'a> {
    /// The reboot reasons that come from packages and from the root file system.
    pub packages: &'a Evidence,
    /// The reboot reasons that come from services that still use replaced files.
    pub services: &'a Evidence,
    /// The reasons for the last soft-reboot under this kernel, if that soft-reboot did not happen
    /// or did not help.
    pub tried: &'a [String],
    /// Whether an administrator requested the reboot.
    pub by_hand: bool,
}

/// Chooses between a soft-reboot and a full reboot. `obstacle` is the reason why this machine
/// cannot soft-reboot, if there is one.
#[must_use]
pub fn way(known: &Known<'_>, obstacle: Option<String>) -> Way {
    match full(known).or(obstacle) {
        Some(why) => Way::Full { why },
        None => Way::Soft,
    }
}

/// Replaces a full reboot with kexec if all reboot reasons concern the kernel or userspace. `next`
/// is the path of the kernel to boot, or the reason why kexec cannot be used.
#[must_use]
pub fn by_kexec(way: Way, known: &Known<'_>, next: Result<String, String>) -> Way {
    if way == Way::Soft {
        return way;
    }
    let beyond = |reason: Reason<'_>| !of_userspace(reason) && !of_kernel(reason);
    match unclear(known)
        .or_else(|| other(known, beyond, "the firmware may be involved"))
        .map_or(next, Err)
    {
        Ok(kernel) => Way::Kexec { kernel },
        Err(why) => Way::Full { why },
    }
}

/// Returns why a soft-reboot is not enough, or `None` if it is.
fn full(known: &Known<'_>) -> Option<String> {
    let beyond = |reason: Reason<'_>| !of_userspace(reason);
    let why = unclear(known).or_else(|| other(known, beyond, "restarting userspace may not be enough"));
    why.or_else(|| {
        (known.tried == reasons(known))
            .then(|| "a soft-reboot was already requested for the same reasons, and did not help".to_owned())
    })
}

/// Returns why the kind of reboot cannot be derived from the reboot reasons: an administrator
/// requested it, or the reasons are unknown or empty.
fn unclear(known: &Known<'_>) -> Option<String> {
    if known.by_hand {
        return Some("an administrator requested the reboot".to_owned());
    }
    if let Evidence::Unknown { why } = known.packages {
        return Some(format!("cannot determine why the reboot is needed: {why}"));
    }
    reasons(known).is_empty().then(|| "nothing is known to require the reboot".to_owned())
}

/// Finds the first reboot reason that matches `needs_more`, and returns it prefixed with `why`.
fn other(known: &Known<'_>, beyond: impl Fn(Reason<'_>) -> bool, why: &str) -> Option<String> {
    let reasons = reasons(known);
    let reason = reasons.iter().find(|reason| beyond(Reason::read(reason)))?;
    Some(format!("{why}: {reason}"))
}

/// Returns all reboot reasons, from both packages and services.
#[must_use]
pub fn reasons(known: &Known<'_>) -> Vec<String> {
    let of = |evidence: &Evidence| match evidence {
        Evidence::Yes { reasons } => reasons.clone(),
        Evidence::No | Evidence::Unknown { .. } => Vec::new(),
    };
    [of(known.packages), of(known.services)].concat()
}

fn of_kernel(reason: Reason<'_>) -> bool {
    match reason {
        Reason::Package(name) => {
            KERNEL.contains(&name) || KERNELS.iter().any(|start| name.starts_with(start))
        }
        Reason::Kernel { .. } => true,
        Reason::Service(_) | Reason::Other(_) => false,
    }
}

fn of_userspace(reason: Reason<'_>) -> bool {
    match reason {
        Reason::Package(name) => USERSPACE.contains(&name),
        Reason::Service(_) => true,
        Reason::Kernel { .. } | Reason::Other(_) => false,
    }
}

/// Builds a [`BootId`] from the kernel's boot id and the number of soft-reboots since the kernel
/// started.
#[must_use]
pub fn boot(kernel: &str, soft_reboots: u64) -> BootId {
    BootId(if soft_reboots == 0 { kernel.to_owned() } else { format!("{kernel}+{soft_reboots}") })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn yes(reasons: &[&str]) -> Evidence {
        Evidence::Yes { reasons: reasons.iter().map(|r| (*r).to_owned()).collect() }
    }

    fn decided(packages: &Evidence, services: &Evidence, tried: &[&str], by_hand: bool) -> Way {
        let tried: Vec<String> = tried.iter().map(|r| (*r).to_owned()).collect();
        way(&Known { packages, services, tried: &tried, by_hand }, None)
    }

    fn why(way: Way) -> String {
        match way {
            Way::Full { why } => why,
            short => panic!("{short:?}"),
        }
    }

    const STALE: &str = "dbus.service still uses files that were replaced";
    const DBUS: &str = "dbus asks for a reboot";

    #[test]
    fn a_soft_reboot_is_enough_only_where_every_reason_is_userspaces() {
        let no = Evidence::No;
        assert_eq!(decided(&yes(&[DBUS, "libc6 asks for a reboot"]), &no, &[], false), Way::Soft);
        assert_eq!(decided(&no, &yes(&[STALE]), &[], false), Way::Soft);
        assert_eq!(decided(&yes(&[DBUS]), &yes(&[STALE]), &[], false), Way::Soft);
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
            let said = why(decided(&yes(&[DBUS, other]), &yes(&[STALE]), &[], false));
            assert!(said.ends_with(other), "{said}");
        }
    }

    #[test]
    fn what_is_not_known_or_asked_by_hand_or_was_in_vain_gets_a_full_reboot() {
        let no = Evidence::No;
        let unknown = Evidence::Unknown { why: "x".into() };
        assert!(why(decided(&unknown, &yes(&[STALE]), &[], false)).ends_with(": x"));
        assert!(why(decided(&no, &no, &[], false)).starts_with("nothing"));
        assert!(why(decided(&no, &unknown, &[], false)).starts_with("nothing"));
        assert!(why(decided(&no, &yes(&[STALE]), &[], true)).starts_with("an admin"));
        assert!(why(decided(&no, &yes(&[STALE]), &[STALE], false)).ends_with("did not help"));
        assert_eq!(decided(&no, &yes(&[STALE]), &[DBUS], false), Way::Soft);
        let known = Known { packages: &no, services: &yes(&[STALE]), tried: &[], by_hand: false };
        assert_eq!(why(way(&known, Some("too old".into()))), "too old");
    }

    const NEXT: Result<&str, &str> = Ok("/boot/vmlinuz-6.1.0-56-amd64");

    #[test]
    fn kexec_is_enough_where_every_reason_is_the_kernels_or_userspaces() {
        let decided = |reasons: &[&str], by_hand, next: Result<&str, &str>| {
            let (packages, services) = (yes(reasons), Evidence::No);
            let known = Known { packages: &packages, services: &services, tried: &[], by_hand };
            let next = next.map(str::to_owned).map_err(str::to_owned);
            by_kexec(way(&known, None), &known, next)
        };
        let (kernel, build) = (
            Reason::Kernel { next: "6.1.0-56-amd64", version: None, running: "6.1.0-54-amd64" }
                .to_string(),
            Reason::Kernel { next: "6.1.0-56-amd64", version: Some("6.1.2-1"), running: "6.1.1-1" }
                .to_string(),
        );
        for reasons in [
            vec!["linux-image-6.1.0-56-amd64 asks for a reboot", DBUS],
            vec!["linux-base asks for a reboot"],
            vec![&*kernel, "linux-modules-6.8.0-51-generic asks for a reboot"],
            vec![&*build],
        ] {
            let way = decided(&reasons, false, NEXT);
            assert!(matches!(&way, Way::Kexec { kernel } if kernel == NEXT.unwrap()), "{way:?}");
            assert_eq!(way.verdict().code, "reboot-kexec");
            assert_eq!(why(decided(&reasons, false, Err("no initrd"))), "no initrd");
            assert!(why(decided(&reasons, true, NEXT)).starts_with("an admin"));
        }
        for reason in [
            "intel-microcode asks for a reboot",
            "microcode 0x2c is installed, 0x2a runs",
            "grub-efi-amd64-signed asks for a reboot",
            "linux-firmware asks for a reboot",
            "/run/reboot-required is there",
            "kernel-core 6.9-1 was installed since this boot",
        ] {
            let said = why(decided(&[&kernel, reason], false, NEXT));
            assert_eq!(said, format!("the firmware may be involved: {reason}"));
        }
        // A soft-reboot stays preferred over kexec, unless an earlier soft-reboot did not help.
        assert_eq!(decided(&[DBUS], false, NEXT), Way::Soft);
        let (packages, no, tried) = (yes(&[DBUS]), Evidence::No, [DBUS.to_owned()]);
        let known = Known { packages: &packages, services: &no, tried: &tried, by_hand: false };
        let way = by_kexec(way(&known, None), &known, Ok("k".to_owned()));
        assert_eq!(way, Way::Kexec { kernel: "k".to_owned() });
    }

    #[test]
    fn a_soft_reboot_is_another_boot_of_the_same_kernel() {
        assert_eq!(boot("a", 0), BootId("a".to_owned()));
        assert_eq!(boot("a", 2), BootId("a+2".to_owned()));
        assert!(boot("a", 2).same_kernel(&boot("a", 0)));
        assert!(!boot("a", 2).same_kernel(&boot("b", 2)));
        assert!(!boot("a", 0).same_kernel(&boot("ab", 0)));
    }
}
