//! The core as a table: what each event leads to in each phase, and what each restart does.
//!
//! `core/table.txt` is the golden record; `BLESS=1` writes it again. Whatever it says, the promises
//! below hold for every row, so that blessing cannot hide a broken one.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::print_stdout,
    clippy::unnecessary_wraps,
    clippy::struct_excessive_bools,
    reason = "builders, reports and switches of the tests"
)]

mod by_hand;
mod clones;
mod complete;
mod doctor;
mod events;
mod expected;
mod failures;
mod fleet;
mod golden;
mod patience;
mod promises;
mod reboots;
mod repeats;
mod rollback;
mod situations;
mod verdicts;
