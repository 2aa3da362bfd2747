//! Table-driven tests of the core's state machine: the result of every event and of a restart, in
//! every phase.
//!
//! `table.txt` is the golden file, and `BLESS=1` regenerates it. The `invariants` module checks
//! every row independently of that file, so regenerating it cannot hide a violation.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::print_stdout,
    clippy::unnecessary_wraps,
    clippy::struct_excessive_bools,
    reason = "test helpers may panic, print, always return a value and have many flags"
)]

mod catch_up;
mod clones;
mod containers;
mod coverage;
mod deferral;
mod doctor;
mod events;
mod every_kind;
mod expected;
mod failures;
mod fleet;
mod golden;
mod halted_queues;
mod invariants;
mod late_failure;
mod login;
mod manual;
mod quarantine;
mod reboots;
mod requests;
mod retries;
mod rollback;
mod situations;
mod startup_wait;
mod suggestions;
mod unreadable_settings;
mod verdicts;
