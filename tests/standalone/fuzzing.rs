//! Runs each fuzz target on its seeds and on deterministic mutations of them. This takes seconds,
//! whereas `make fuzz` runs the same targets for minutes.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::{fs, path::Path};

use support::rng::SeededRng;

/// Byte sequences that often trigger bugs in parsers.
const TRICKY_TOKENS: [&[u8]; 14] = [
    b"null",
    b"-1",
    b"1e999",
    b"18446744073709551616",
    b"{}",
    b"[]",
    b"\"\"",
    b"\"x-y\":1,",
    b"{{end}}",
    b"{{range}}",
    b"\n",
    b"\0",
    b"\xff",
    b"../",
];

/// Returns a random mutation of `seed`. It may splice in bytes from `others`, the seeds of the same
/// fuzz target.
fn mutate_seed(dice: &mut SeededRng, seed: &[u8], others: &[Vec<u8>]) -> Vec<u8> {
    let mut text = seed.to_vec();
    for _ in 0..dice.in_range(1..=4) {
        let at = dice.below(text.len() + 1);
        let end = (at + dice.below(24)).min(text.len());
        match dice.below(6) {
            0 if at < text.len() => text[at] ^= 1 << dice.below(8),
            1 => drop(text.drain(at..end)),
            2 => drop(text.splice(at..at, text[at..end].to_vec())),
            3 => drop(text.splice(at..end, dice.pick(&TRICKY_TOKENS).iter().copied())),
            4 => text.truncate(at),
            _ => {
                let other = dice.pick(others);
                let from = dice.below(other.len() + 1);
                let to = (from + dice.below(40)).min(other.len());
                drop(text.splice(at..end, other[from..to].iter().copied()));
            }
        }
    }
    text
}

fn load_seeds(name: &str) -> Vec<Vec<u8>> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz/seeds").join(name);
    let mut paths: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths.iter().map(|path| fs::read(path).unwrap()).collect()
}

fn run_fuzz_target(name: &str, mutations: u32) {
    let (_, body) = support::fuzz::ALL.iter().find(|(known, _)| *known == name).unwrap();
    let seeds = load_seeds(name);
    for seed in &seeds {
        body(seed);
    }
    let mut dice = SeededRng::new(7);
    for _ in 0..mutations {
        let seed = dice.pick(&seeds).clone();
        body(&mutate_seed(&mut dice, &seed, &seeds));
    }
}

#[test]
fn fuzz_channel_listings() {
    run_fuzz_target("listing", 20_000);
}

#[test]
fn fuzz_release_documents() {
    run_fuzz_target("release", 20_000);
}

#[test]
fn fuzz_package_indexes() {
    run_fuzz_target("packages", 5_000);
}

#[test]
fn fuzz_image_indexes() {
    run_fuzz_target("index", 20_000);
}

#[test]
fn fuzz_update_graphs() {
    run_fuzz_target("graph", 20_000);
}

#[test]
fn fuzz_omaha_responses() {
    run_fuzz_target("omaha", 20_000);
}

#[test]
fn fuzz_lock_semaphores() {
    run_fuzz_target("slots", 20_000);
}

#[test]
fn fuzz_fleetlock_requests_and_responses() {
    run_fuzz_target("fleetlock", 20_000);
}

#[test]
fn fuzz_join_strings() {
    run_fuzz_target("join", 20_000);
}

#[test]
fn fuzz_prometheus_responses() {
    run_fuzz_target("prometheus", 20_000);
}

#[test]
fn fuzz_keys_in_the_shipped_template() {
    run_fuzz_target("upstream", 5_000);
}

#[test]
fn fuzz_templates() {
    run_fuzz_target("template", 20_000);
}

#[test]
fn fuzz_signed_metadata() {
    run_fuzz_target("metadata", 300);
}

#[test]
fn container_parsers_survive_mutated_input() {
    run_fuzz_target("containers", 20_000);
}

#[test]
fn baseline_parsers_survive_mutated_input() {
    run_fuzz_target("baseline", 20_000);
}

#[test]
fn fuzz_write_journals() {
    run_fuzz_target("journal", 5_000);
}

#[test]
fn fuzz_fanotify_events() {
    run_fuzz_target("fanotify", 5_000);
}
