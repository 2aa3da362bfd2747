//! Fault-injection test of the reboot lock. Three real etcd members are killed, frozen, partitioned
//! and slowed down, while simulated agents are killed between any two calls. Each round is
//! generated from a seed and checked against etcd's own history.
//!
//! `LOCK_FAULTS_SEED` and `LOCK_FAULTS_ROUNDS` select the rounds, for example to repeat one that
//! failed.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test fails by panicking")]

mod accidents;
mod admin;
mod agent;
mod broken;
mod lane;
mod netns;
mod observer;
mod plan;
mod round;
mod scribe;
mod tally;

use std::hash::{BuildHasher as _, RandomState};
use std::str::FromStr;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::tally::Tally;

/// The number of test rounds, unless `LOCK_FAULTS_ROUNDS` is set.
const ROUNDS: u64 = 1000;
/// The number of etcd clusters that run rounds in parallel. Rounds spend most of their time
/// waiting.
const LANES: usize = 4;

fn setting<T: FromStr>(name: &str) -> Option<T> {
    let text = std::env::var_os(name)?.into_string().ok()?;
    Some(text.parse().ok().unwrap_or_else(|| panic!("{name}={text} is not a number")))
}

#[test]
fn the_lock_keeps_its_promises_whatever_fails() {
    let rounds: u64 = setting("LOCK_FAULTS_ROUNDS").unwrap_or(ROUNDS);
    let first: u64 =
        setting("LOCK_FAULTS_SEED").unwrap_or_else(|| RandomState::new().hash_one(0) >> 16);
    println!("rounds {first} to {}", first + rounds - 1);
    lane::sweep();
    let (next, tally) = (AtomicU64::new(0), Tally::default());
    let lanes = LANES.min(usize::try_from(rounds).unwrap());
    let run = |lane| {
        let take = || {
            let round = next.fetch_add(1, Ordering::SeqCst);
            (round < rounds && !tally.failed()).then_some(first + round)
        };
        lane::run(lane, take, &tally);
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
