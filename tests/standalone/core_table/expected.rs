//! The most important transitions, written out explicitly so that regenerating the golden file
//! cannot change them.

use lockkeeper_core::cycle::{resume::resume_from_stored_state, step::step};
use support::builders::{boot, effect_names};

use super::{
    events,
    situations::{self, Situation},
};

/// Each entry has a situation, an event, the expected phase, and the expected effects.
const EXPECTED_STEPS: &[(&str, &str, &str, &[&str])] = &[
    // A cycle starts only if there is pending work and the policy allows it.
    ("steady, nothing to do", "tick", "steady", &[]),
    ("steady, plan staged", "tick", "probing", &["probe"]),
    ("steady, plan staged, window closed", "tick", "steady", &[]),
    ("steady, plan staged, window closed", "ask reboot", "steady", &[]),
    ("steady, plan staged, window closed", "ask reboot now", "probing", &["probe"]),
    ("steady, plan staged, strategy off", "tick", "steady", &[]),
    ("steady, plan staged, strategy off", "ask reboot now", "steady", &[]),
    ("steady, plan staged, held off", "tick", "steady", &[]),
    ("steady, plan staged, held off until now", "tick", "probing", &["probe"]),
    ("steady, reboot pending for reasons that it did not help", "tick", "steady", &[]),
    (
        "steady, reboot pending for a part of the reasons that it did not help",
        "tick",
        "steady",
        &[],
    ),
    // A cycle starts in order to finish packages that another program left half-installed.
    ("steady, nothing to do", "packages: broken", "probing", &["probe"]),
    ("steady, plan staged, window closed", "packages: broken", "steady", &[]),
    // Reboots without an update in between are at least an hour apart, and limited to three.
    ("steady, reboot pending an hour after the last", "tick", "probing", &["probe"]),
    ("steady, reboot pending sooner after the last", "tick", "steady", &[]),
    ("steady, reboot pending after three", "tick", "steady", &[]),
    ("steady, reboot pending after three", "ask reboot", "probing", &["probe"]),
    ("steady, reboot pending after three, plan staged", "tick", "probing", &["probe"]),
    ("steady, reboot asked for after three", "tick", "probing", &["probe"]),
    ("deciding on a reboot a minute after the last", "evidence: reboot", "restoring", &["restore"]),
    (
        "recording before a boot that has installed nothing a minute ago",
        "recorded",
        "returning",
        &["undrain"],
    ),
    // A denied plan is not staged again.
    ("steady, checking with plan 1 denied", "checked: plan 1", "steady", &[]),
    ("steady, checking", "checked: plan 1", "steady", &["stage"]),
    // A probe with an unknown result blocks the cycle.
    ("probing", "probed: clear", "queued", &["acquire-slot"]),
    ("probing", "probed: inhibited", "steady", &[]),
    // The etcd quorum counts only once the slot is held. Until then, another node may be down for
    // its own update.
    ("probing", "probed: quorum", "queued", &["acquire-slot"]),
    ("probing", "probed: unknown", "steady", &[]),
    ("probing", "failed", "steady", &[]),
    ("preflight", "probed: unknown", "releasing", &["release"]),
    ("preflight", "failed", "releasing", &["release"]),
    ("preflight, window closed since", "probed: clear", "releasing", &["release"]),
    // A failed hook aborts the cycle before any change, and a drained node is undrained.
    ("probing", "hook failed", "steady", &[]),
    ("preflight", "hook failed", "releasing", &["release"]),
    ("draining", "hook failed", "returning", &["undrain"]),
    ("draining, failed four times", "failed", "returning", &["undrain"]),
    ("rebooting, first request", "hook failed", "restoring", &["restore"]),
    ("rebooting, second request", "hook failed", "rebooting", &[]),
    ("rebooting to install, first request", "hook failed", "returning", &["undrain"]),
    ("rebooting to install, second request", "hook failed", "rebooting", &[]),
    ("deciding", "evidence: unknown", "restoring", &["restore"]),
    ("deciding", "evidence: none", "restoring", &["restore"]),
    ("deciding", "evidence: reboot", "rebooting", &["reboot"]),
    ("deciding, reboot asked for", "evidence: none", "rebooting", &["reboot"]),
    ("deciding, window closed since", "evidence: reboot", "restoring", &["restore"]),
    // A reboot that did not clear its reasons is not repeated.
    (
        "deciding after a reboot for the kernel that did not help",
        "evidence: reboot",
        "restoring",
        &["restore"],
    ),
    // A slot that is granted while the node leaves the queue is released. Leaving is retried until
    // it succeeds.
    ("queued, window closed since", "tick", "leaving", &["leave-queue"]),
    ("queued, window closed since", "slot granted", "preflight", &["preflight"]),
    ("leaving", "left queue: held", "releasing", &["release"]),
    ("leaving", "left queue", "probing", &["probe"]),
    ("leaving", "failed", "leaving", &[]),
    // An admin may cancel the cycle as long as nothing has been changed.
    ("draining", "ask cancel", "returning", &["undrain"]),
    // The `applying` phase ends only with the outcome of the apply.
    ("applying, first order", "tick", "applying", &[]),
    ("applying, first order", "ask cancel", "applying", &[]),
    ("applying, window closed since", "tick", "applying", &[]),
    ("applying, first order", "applied", "deciding", &["read-evidence"]),
    ("applying, first order", "apply refused", "returning", &["undrain"]),
    ("applying, second order", "apply refused", "failed", &["quarantine"]),
    ("applying, first order", "apply failed", "failed", &["quarantine"]),
    // Packages that fail on their own are quarantined, and then do not halt the group.
    ("applying, first order", "packages failed", "failed", &["quarantine"]),
    ("script failed, not quarantined yet", "quarantine stored", "undoing", &["undo"]),
    ("script failed, not quarantined yet", "quarantine refused", "failed", &["halt"]),
    // No installation begins with a version that was quarantined in the meantime.
    ("preflight, plan quarantined since", "probed: clear", "releasing", &["release"]),
    ("recording, plan quarantined since", "recorded", "returning", &["undrain"]),
    ("queued", "plan 0 quarantined", "leaving", &["check", "leave-queue"]),
    ("applying, first order", "failed", "applying", &[]),
    ("applying, tenth order", "failed", "failed", &["quarantine"]),
    ("applying, to be ordered again now", "tick", "applying", &["apply"]),
    // An installation at boot follows the rules for any reboot. Its result is queried after the
    // boot.
    ("recording before a boot that installs", "recorded", "rebooting", &["apply-at-boot"]),
    (
        "recording before a boot that installs, window closed since",
        "recorded",
        "returning",
        &["undrain"],
    ),
    ("rebooting to install, first request", "reboot accepted", "rebooting", &[]),
    ("rebooting to install, first request", "reboot refused", "returning", &["undrain"]),
    ("rebooting to install, first request", "apply refused", "returning", &["undrain"]),
    ("rebooting to install, second request", "reboot refused", "rebooting", &[]),
    ("rebooting to install, second request", "apply refused", "rebooting", &[]),
    ("rebooting to install, overdue after five requests", "tick", "failed", &["halt"]),
    ("booted to install, first order", "applied", "deciding", &["read-evidence"]),
    // After the boot the workloads need restoring, even if no package was installed.
    ("booted to install, first order", "apply refused", "restoring", &["restore"]),
    ("booted to install, second order", "apply refused", "failed", &["quarantine"]),
    ("booted to install, first order", "apply failed", "failed", &["quarantine"]),
    // The node stops waiting for a reboot only if its sole request is known to have been refused.
    ("rebooting, first request", "reboot accepted", "rebooting", &[]),
    ("rebooting, first request", "reboot refused", "restoring", &["restore"]),
    ("rebooting, first request", "failed", "rebooting", &[]),
    ("rebooting, second request", "reboot refused", "rebooting", &[]),
    ("rebooting, accepted, awaited", "tick", "rebooting", &[]),
    ("rebooting, accepted, overdue", "tick", "rebooting", &["reboot"]),
    ("rebooting, overdue, window closed since", "tick", "rebooting", &[]),
    ("rebooting, overdue after five requests", "tick", "failed", &["halt"]),
    // The slot is released only after the node has been healthy for `verify.settle`.
    ("restoring", "failed", "restoring", &[]),
    ("restoring, failed four times", "failed", "verifying", &["verify"]),
    ("verifying", "verified: healthy", "verifying", &[]),
    ("verifying, healthy for 29 s", "verified: healthy", "verifying", &[]),
    ("verifying, healthy for 30 s", "verified: healthy", "confirming", &["confirm"]),
    ("verifying, healthy for 30 s", "verified: failing", "verifying", &[]),
    ("verifying, healthy for 30 s", "failed", "verifying", &[]),
    ("verifying for ten minutes", "verified: failing", "failed", &["quarantine"]),
    ("verifying for ten minutes", "failed", "failed", &["quarantine"]),
    ("confirming, failed four times", "failed", "returning", &["undrain"]),
    // Every drain is followed by an undrain. The slot is held until that succeeds, however long it
    // takes.
    ("returning, done", "undrained", "releasing", &["release"]),
    ("returning, gave back", "undrained", "releasing", &["release"]),
    ("returning, rolled back", "undrained", "releasing", &["release"]),
    ("returning, failed ten times", "failed", "returning", &[]),
    ("releasing, done", "failed", "releasing", &[]),
    ("releasing, done", "released", "steady", &[]),
    // A workload that is still missing after a rollback was not broken by the update.
    ("undone, the same missing for ten minutes", "verified: failing", "confirming", &["confirm"]),
    // An admin accepts the machine's current state despite its failures.
    ("failed, not healthy, group halted", "accept", "confirming", &["confirm"]),
    ("undone, not healthy for ten minutes", "accept", "confirming", &["confirm"]),
    ("failed to reboot to install", "accept", "failed", &[]),
    ("applying, first order", "accept", "applying", &[]),
    ("steady, nothing to do", "accept", "steady", &[]),
    // A failed node tries a newer plan as soon as its group is resumed. If that attempt is aborted,
    // the node keeps its slot.
    ("failed, the group goes on, another plan staged", "tick", "preflight", &["preflight"]),
    ("failed, not healthy, group halted", "tick", "failed", &[]),
    ("looking before a plan that may cure", "probed: clear", "draining", &["drain"]),
    ("looking before a plan that may cure", "probed: inhibited", "failed", &["verify"]),
    ("draining before a plan that may cure", "drained", "applying", &["apply"]),
    ("draining before a plan that may cure", "ask cancel", "failed", &["verify"]),
    // A rehearsal runs the cycle without installing an update.
    ("steady, plan staged", "ask rehearsal", "probing", &["probe"]),
    // A failed node keeps its slot until it is healthy, or indefinitely if a requested reboot may
    // still happen.
    ("failed, group not halted, to stay so", "failed", "failed", &[]),
    ("failed, group not halted, to stay so", "halted", "failed", &[]),
    // A failed update is rolled back once, even if the halt cannot be published. A failed reboot
    // cannot be rolled back.
    ("failed, group not halted yet", "halted", "undoing", &["undo"]),
    ("failed, group not halted yet", "failed", "undoing", &["undo"]),
    ("failed to reboot, group not halted yet", "halted", "failed", &[]),
    ("undone, group not halted yet", "halted", "failed", &[]),
    ("undoing, first order", "undone", "deciding", &["read-evidence"]),
    ("undoing, first order", "undo impossible", "failed", &["verify"]),
    ("undoing, first order", "undo failed", "failed", &["verify"]),
    ("undoing, first order", "failed", "undoing", &[]),
    ("undoing, tenth order", "failed", "failed", &["verify"]),
    ("undoing, group not halted yet", "undo failed", "failed", &["halt"]),
    ("undone, not healthy for ten minutes", "verified: failing", "failed", &["verify"]),
    // After a failure, the slot is not released until the group has been halted.
    ("undone, group not halted, confirming", "confirmed", "failed", &["halt"]),
    ("undone, confirming", "confirmed", "returning", &["undrain"]),
    ("releasing, rolled back", "released", "steady", &[]),
    ("failed, not healthy, group halted", "verified: failing", "failed", &[]),
    ("failed, not healthy, group halted", "ask cancel", "failed", &[]),
    ("failed, healthy for 30 s", "verified: healthy", "confirming", &["confirm"]),
    ("failed to reboot, healthy for 30 s", "verified: healthy", "failed", &[]),
];

/// Each entry has a situation, the boot in which the agent restarts (1 means no reboot), the
/// expected phase, and the expected effects.
const EXPECTED_RESTARTS: &[(&str, u32, &str, &[&str])] = &[
    ("steady, nothing to do", 1, "steady", &[]),
    ("probing", 1, "probing", &["probe"]),
    ("queued", 1, "queued", &["acquire-slot"]),
    ("queued", 2, "queued", &["acquire-slot"]),
    ("queued, window closed since", 1, "leaving", &["leave-queue"]),
    ("leaving", 2, "leaving", &["leave-queue"]),
    ("preflight", 1, "preflight", &["preflight"]),
    ("preflight", 2, "releasing", &["release"]),
    ("draining", 1, "draining", &["drain"]),
    ("draining", 2, "returning", &["undrain"]),
    ("recording before a plan", 1, "recording", &["record"]),
    ("recording before a plan", 2, "returning", &["undrain"]),
    ("applying, first order", 1, "applying", &["apply"]),
    ("applying, first order", 2, "applying", &["apply"]),
    ("applying, tenth order", 1, "applying", &["apply"]),
    ("applying, tenth order", 2, "failed", &["quarantine"]),
    ("deciding", 1, "deciding", &["read-evidence"]),
    ("deciding", 2, "restoring", &["restore"]),
    ("rebooting, first request", 1, "rebooting", &["reboot"]),
    ("rebooting, first request", 2, "restoring", &["restore"]),
    ("rebooting, overdue, window closed since", 1, "rebooting", &[]),
    ("rebooting, fifth request", 1, "failed", &["halt"]),
    ("rebooting, fifth request", 2, "restoring", &["restore"]),
    ("rebooting to install, first request", 1, "rebooting", &["apply-at-boot"]),
    ("rebooting to install, first request", 2, "applying", &["finish"]),
    ("rebooting to install, reboot asked for", 2, "applying", &["finish"]),
    ("booted to install, first order", 1, "applying", &["finish"]),
    ("failed to reboot to install", 1, "failed", &["verify"]),
    ("failed to reboot to install", 2, "applying", &["finish"]),
    ("restoring", 1, "restoring", &["restore"]),
    ("restoring", 2, "restoring", &["restore"]),
    ("verifying, healthy for 30 s", 1, "verifying", &["verify"]),
    ("verifying, healthy for 30 s", 2, "restoring", &["restore"]),
    ("confirming", 1, "confirming", &["confirm"]),
    ("confirming", 2, "restoring", &["restore"]),
    ("returning, done", 1, "returning", &["undrain"]),
    ("returning, done", 2, "restoring", &["restore"]),
    ("returning, gave back", 2, "returning", &["undrain"]),
    ("releasing, done", 1, "releasing", &["release"]),
    ("releasing, gave back", 2, "releasing", &["release"]),
    ("failed, group not halted yet", 1, "failed", &["halt"]),
    ("undoing, first order", 1, "undoing", &["undo"]),
    ("undoing, first order", 2, "undoing", &["undo"]),
    ("undoing, tenth order", 2, "failed", &["verify"]),
    ("failed, not healthy, group halted", 1, "failed", &["verify"]),
    ("failed to reboot, healthy for 30 s", 1, "failed", &["verify"]),
    ("failed to reboot, healthy for 30 s", 2, "restoring", &["restore"]),
];

fn find_situation(name: &str) -> Situation {
    situations::all_situations()
        .into_iter()
        .find(|row| row.name == name)
        .unwrap_or_else(|| panic!("unknown situation: {name}"))
}

#[test]
fn key_events_lead_to_the_expected_phase_and_effects() {
    for (name, event_name, phase, effects) in EXPECTED_STEPS {
        let row = find_situation(name);
        let (_, event) =
            events::all_events(row.id).into_iter().find(|(name, _)| name == event_name).unwrap();
        let result = step(&row.state, &row.policy, row.now, event);
        assert_eq!(
            (result.state.phase.name(), effect_names(&result).as_slice()),
            (*phase, *effects),
            "{name} × {event_name}"
        );
    }
}

#[test]
fn key_restarts_lead_to_the_expected_phase_and_effects() {
    for (name, n, phase, effects) in EXPECTED_RESTARTS {
        let row = find_situation(name);
        let result = resume_from_stored_state(row.state, &boot(*n), &row.policy, row.now);
        assert_eq!(
            (result.state.phase.name(), effect_names(&result).as_slice()),
            (*phase, *effects),
            "{name} × restart in boot {n}"
        );
    }
}
