//! Decisions about container image updates: which containers are updated together, whether they can
//! be, and whether they have come back. The executor carries them out.

pub mod approval;
pub mod compose;
pub mod compose_model;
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

/// Stands for rules that let everything through.
#[cfg(test)]
pub(crate) fn admit_all(
    offer: lockkeeper_core::change::offer::Offer,
) -> lockkeeper_core::change::offer::Admission {
    use lockkeeper_core::change::{Change, offer::Admission};
    let converts = offer.items.iter().find_map(|offered| offered.converts.clone());
    let items: Vec<_> = offer.items.into_iter().map(|offered| offered.item).collect();
    let ready = (!items.is_empty()).then(|| Change::new(offer.kind, offer.name, items, converts));
    Admission { ready, ..Admission::default() }
}
