//! Tests that need root: they run apt and dnf, mount file systems and change the root directory.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod apt;
mod boot_menu;
mod dnf;
mod stale;

// Helpers shared by the apt and dnf tests.
mod checking;
