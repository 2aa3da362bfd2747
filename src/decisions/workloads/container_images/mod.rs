//! Decisions about container image updates: which containers are updated together, whether they can
//! be, and whether they have come back. The executor carries them out.

pub mod compose;
pub mod groups;
pub mod journal;
pub mod judge;
pub mod newer_tags;
pub mod plan;
pub mod pull;
mod related_services;
pub mod standalone;

/// Makes property tests repeatable.
#[cfg(test)]
fn seeded() -> proptest::test_runner::Config {
    use proptest::test_runner::{Config, RngSeed};
    Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() }
}
