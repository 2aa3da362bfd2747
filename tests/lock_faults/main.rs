//! Fault-injection test of the reboot lock. Three real etcd members are killed, frozen, partitioned
//! and slowed down, while simulated agents are killed between any two calls. Each round is
//! generated from a seed and checked against etcd's own history.
//!
//! `LOCK_FAULTS_SEED` and `LOCK_FAULTS_ROUNDS` select the rounds, for example to repeat one that
//! failed.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod admin;
mod agent;
mod cluster_faults;
mod intent_log;
mod invalid_traces;
mod lane;
mod netns;
mod observer;
mod plan;
mod round;
mod tally;

use std::hash::{BuildHasher as _, RandomState};
use std::str::FromStr;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::tally::RunStats;

/// The number of test rounds, unless `LOCK_FAULTS_ROUNDS` is set.
const DEFAULT_ROUNDS: u64 = 1000;
/// The number of etcd clusters that run rounds in parallel. Rounds spend most of their time
/// waiting.
const PARALLEL_LANES: usize = 4;

fn number_from_env<T: FromStr>(name: &str) -> Option<T> {
    let text = std::env::var_os(name)?.into_string().ok()?;
    Some(text.parse().ok().unwrap_or_else(|| panic!("{name}={text} is not a number")))
}

#[test]
fn lock_invariants_hold_under_random_faults() {
    let rounds: u64 = number_from_env("LOCK_FAULTS_ROUNDS").unwrap_or(DEFAULT_ROUNDS);
    let first: u64 =
        number_from_env("LOCK_FAULTS_SEED").unwrap_or_else(|| RandomState::new().hash_one(0) >> 16);
    println!("rounds {first} to {}", first + rounds - 1);
    lane::remove_leftovers();
    let (next, tally) = (AtomicU64::new(0), RunStats::default());
    let lanes = PARALLEL_LANES.min(usize::try_from(rounds).unwrap());
    let run = |lane| {
        let next_seed = || {
            let round = next.fetch_add(1, Ordering::SeqCst);
            (round < rounds && !tally.has_failures()).then_some(first + round)
        };
        lane::run(lane, next_seed, &tally);
    };
    std::thread::scope(|scope| {
        let named = |lane| std::thread::Builder::new().name(format!("lane {lane}"));
        let threads: Vec<_> = (0..lanes)
            .map(|lane| named(lane).spawn_scoped(scope, move || run(lane)).unwrap())
            .collect();
        // A panic in a lane has already been recorded as a failure, so ignore the result.
        for thread in threads {
            drop(thread.join());
        }
    });
    println!("{tally}");
    let failures = tally.failures();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    assert_eq!(tally.rounds(), rounds);
}
