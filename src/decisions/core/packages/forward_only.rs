//! The packages that only go forward. docs/rollback.md has the same list.
//!
//! At its first boot, a new shim writes into the firmware which older versions of itself and of GRUB may no longer
//! start (SBAT). Nothing takes that back, so the previous packages could leave the machine unbootable.

use std::collections::BTreeSet;

use crate::glob::matches_glob;

const SHIM: [&str; 4] = ["shim", "shim-helpers-*", "shim-signed*", "shim-unsigned"];
const GRUB: [&str; 6] =
    ["grub-common", "grub-efi*", "grub-pc", "grub-pc-bin", "grub2", "grub2-common"];
/// Its installation writes revocations into the firmware at once, without a boot.
pub const REVOCATION_LIST: &str = "secureboot-db";
const FIRMWARE: [&str; 2] = ["rpi-eeprom", REVOCATION_LIST];

#[must_use]
pub fn is_shim(package: &str) -> bool {
    SHIM.iter().any(|glob| matches_glob(glob, package))
}

#[must_use]
pub fn is_grub(package: &str) -> bool {
    GRUB.iter().any(|glob| matches_glob(glob, package))
}

#[must_use]
pub fn only_goes_forward(package: &str) -> bool {
    is_shim(package) || is_grub(package) || FIRMWARE.contains(&package)
}

#[must_use]
pub fn describe_staying(packages: &BTreeSet<String>) -> String {
    let names = packages.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
    format!("these stay, because the machine may no longer boot with their old versions: {names}")
}
