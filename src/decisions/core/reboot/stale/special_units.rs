//! Built-in lists of units that are never restarted for replaced files, whatever their systemd
//! properties are.

use super::action::StaleUnitAction;
use crate::glob::matches_glob;

/// Guest agents, which are safe to restart. They are listed because the patterns for virtualisation
/// hosts would match them too.
const GUEST_AGENT_UNITS: [&str; 4] = [
    "qemu-guest-agent.service",
    "qemu-ga.service",
    "virtualbox-guest-utils.service",
    "xen-guest-agent.service",
];

/// Units whose restart would take down or disconnect other things, so they need a reboot instead;
/// grouped by reason. Services that their own package restarts on every update (`ModemManager`,
/// multipathd) are not listed.
const UNITS_NEEDING_REBOOT: [(&str, &[&str]); 7] = [
    ("a restart would disconnect all D-Bus clients", &["dbus.service", "dbus-broker.service"]),
    ("a restart would end login sessions", &["systemd-logind.service", "elogind.service"]),
    (
        "it runs containers",
        &[
            "docker*.service",
            "docker*.scope",
            "containerd*.service",
            "podman*.service",
            "libpod-*.scope",
            "crio*",
            "cri-*",
            "kubelet.service",
            "k3s*.service",
            "lxc*",
            "incus.service",
            "incus-lxcfs.service",
            "incus-startup.service",
            "incus-user.service",
            "snap.docker.*",
            "snap.lxd.*",
            "systemd-nspawn@*.service",
            "machine-*.scope",
        ],
    ),
    ("it runs virtual machines", &["libvirt*", "virt*.service", "virt*.socket", "xen*", "qemu-*"]),
    (
        "a restart would end desktop sessions",
        &[
            "gdm*.service",
            "sddm*.service",
            "lightdm*.service",
            "display-manager.service",
            "greetd*.service",
            "xdm*.service",
            "wdm*.service",
            "lxdm*.service",
            "nodm*.service",
            "slim*.service",
        ],
    ),
    (
        "a restart would interrupt the network",
        &[
            "networking.service",
            "NetworkManager.service",
            "wpa_supplicant*.service",
            "ifup@*.service",
            "openvpn*.service",
            "bird*.service",
            "frr*.service",
            "quagga*.service",
            "tinc*.service",
            "*swan*.service",
            "bluetooth.service",
        ],
    ),
    (
        "a restart would disconnect storage",
        &["iscsid.service", "open-iscsi.service", "zfs-*", "drbd*", "dm-*", "*.mount"],
    ),
];

/// Units that are left alone because they belong to a user, exit by themselves or cannot be
/// restarted; grouped by reason.
const UNITS_NEVER_RESTARTED: [(&str, &[&str]); 5] = [
    ("a restart would run /etc/rc.local again", &["rc-local.service"]),
    (
        "it belongs to a login, and only its user can start it again",
        &["session-*.scope", "user@*", "user-*"],
    ),
    (
        "a user may be logged in through it",
        &["*getty@*", "*getty.service", "incus-agent.service", "lxd-agent.service"],
    ),
    (
        "it exits by itself",
        &[
            "apt-daily*.service",
            "cron-*.service",
            "cloud-init*.service",
            "cloud-config.service",
            "cloud-final.service",
            "rescue.service",
            "emergency.service",
            "lockkeeper-executor.service",
            "lockkeeper-apply-*.service",
            "lockkeeper-undo-*.service",
        ],
    ),
    ("systemd cannot restart it", &["*.scope", "*.slice", "*.swap", "*.socket"]),
];

/// Returns whether the unit runs containers, machines, sessions or links, whose processes come and go with them.
#[must_use]
pub fn hosts_other_workloads(name: &str) -> bool {
    matches!(find_builtin_restart_exception(name), Some((StaleUnitAction::Reboot, _)))
}

/// Returns whether the unit starts jobs that it neither stops nor starts again when it is restarted.
#[must_use]
pub fn starts_jobs(name: &str) -> bool {
    ["atd.service", "cron.service", "crond.service"].contains(&name)
}

/// Returns the action and its reason if the unit is on one of the built-in lists.
pub(super) fn find_builtin_restart_exception(
    name: &str,
) -> Option<(StaleUnitAction, &'static str)> {
    let find = |(_, globs): &&(&str, &[&str])| globs.iter().any(|glob| matches_glob(glob, name));
    if GUEST_AGENT_UNITS.contains(&name) {
        return None;
    }
    if let Some((why, _)) = UNITS_NEEDING_REBOOT.iter().find(find) {
        return Some((StaleUnitAction::Reboot, *why));
    }
    UNITS_NEVER_RESTARTED.iter().find(find).map(|(why, _)| (StaleUnitAction::Leave, *why))
}
