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

#[path = "support/claims.rs"]
mod claims;
#[path = "support/dice.rs"]
mod dice;
#[path = "support/core.rs"]
mod support;

#[path = "core/by_hand.rs"]
mod by_hand;
#[path = "core/clones.rs"]
mod clones;
#[path = "core/complete.rs"]
mod complete;
#[path = "core/doctor.rs"]
mod doctor;
#[path = "core/events.rs"]
mod events;
#[path = "core/expected.rs"]
mod expected;
#[path = "core/failures.rs"]
mod failures;
#[path = "core/fleet/mod.rs"]
mod fleet;
#[path = "core/golden.rs"]
mod golden;
#[path = "core/patience.rs"]
mod patience;
#[path = "core/promises.rs"]
mod promises;
#[path = "core/reboots.rs"]
mod reboots;
#[path = "core/repeats.rs"]
mod repeats;
#[path = "core/rollback.rs"]
mod rollback;
#[path = "core/situations.rs"]
mod situations;
#[path = "core/verdicts.rs"]
mod verdicts;
