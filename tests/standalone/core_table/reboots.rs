//! Tests that a reboot never interrupts another program's package installation, and that repeated
//! reboots are limited.

use lockkeeper_core::{
    cycle::{
        blocker::Blocker,
        effect::EffectId,
        event::{Again, Event, Outcome},
        explain::explain,
        gate,
        policy::Policy,
        resume::resume,
        state::{Cause, Job, Phase, State, SupplyTask, Task},
        step::step,
    },
    packages::unfinished::{BrokenPackages, Unfinished},
    workloads::health::Evidence,
};
use support::builders::{
    CHOICE, NIGHT, boot, done, job, now, plan, policy, quiet, running, staged, words,
};

fn probed(blockers: Vec<Blocker>) -> Outcome {
    Outcome::Probed { inhibitors: Evidence::No, quorum: Evidence::No, blockers }
}

/// Completes a probe that found the package state `packages`. Returns the resulting phase name and
/// verdict code.
fn looked(state: &State, job: Job, seen: &Unfinished) -> (String, String) {
    let probing = running(state.clone(), Phase::Probing { job });
    let outcome = probed(seen.blockers(BrokenPackages::Block).to_vec());
    let after = step(&probing, &policy("web-1"), now(NIGHT, 1000), done(EffectId(7), outcome));
    let verdict = explain(&after.state, &policy("web-1"), now(NIGHT, 1000)).verdict;
    (after.state.phase.word().to_owned(), verdict.code)
}

#[test]
fn nothing_disturbs_whoever_installs_packages_and_no_reboot_comes_before_they_are_whole() {
    let mut pending = staged(now(NIGHT, 0));
    pending.reboot_needed = Evidence::Yes { reasons: vec!["libc6".to_owned()] };
    let at_work = Unfinished { at_work: Some("dpkg (pid 8)".into()), ..Unfinished::default() };
    let broken = Unfinished { broken: vec!["kernel".into()], ..Unfinished::default() };
    let changed = Unfinished { changed: Some(7), ..Unfinished::default() };
    let plan = || job(Some(plan(0).id));
    let asked = || Job { always_reboot: true, now: true, ..job(None) };
    let waits = |code: &str| ("steady".to_owned(), code.to_owned());
    let goes = ("queued".to_owned(), "queued".to_owned());
    for (name, job, seen, expected) in [
        ("an update", plan(), &at_work, waits("packages-at-work")),
        ("a reboot", job(None), &at_work, waits("packages-at-work")),
        ("a reboot asked for", asked(), &at_work, waits("packages-at-work")),
        // An update finishes the half-installed packages before it installs its own.
        ("an update", plan(), &broken, goes.clone()),
        ("an update at boot", Job { at_boot: true, ..plan() }, &broken, waits("packages-broken")),
        ("a reboot", job(None), &broken, waits("packages-broken")),
        ("a reboot asked for", asked(), &broken, waits("packages-broken")),
        ("an update", plan(), &changed, goes.clone()),
        ("a reboot", job(None), &changed, waits("packages-changed")),
        ("a reboot asked for", asked(), &changed, goes),
    ] {
        assert_eq!(looked(&pending, job, seen), expected, "{name}: {seen:?}");
    }
}

/// Simulates a reboot without an update, from boot `n` to boot `n + 1`, and returns the steady
/// state afterwards.
fn reboots_for(mut state: State, n: u32, reasons: &[&str], mono: u64) -> State {
    let reasons = reasons.iter().map(ToString::to_string).collect();
    let (job, requests) = (job(None), 1);
    state = running(state, Phase::Rebooting { job, boot: boot(n), reasons, requests });
    state.boot_id = boot(n);
    let after = resume(state, &boot(n + 1), &policy("web-1"), now(NIGHT, mono)).state;
    State { phase: Phase::Steady, ..after }
}

/// Completes an update check that finds no updates but has `reasons` for a reboot. Returns whether
/// a reboot cycle starts.
fn another(state: &mut State, reasons: &[&str], mono: u64) -> bool {
    let reasons = reasons.iter().map(ToString::to_string).collect();
    state.supply.task = SupplyTask::Checking { id: EffectId(7) };
    let checked = Outcome::Checked {
        plan: None,
        kept_back: Vec::new(),
        reboot: Evidence::Yes { reasons },
        choice: CHOICE.to_owned(),
        again: Again::default(),
    };
    let after = step(state, &policy("web-1"), now(NIGHT, mono), done(EffectId(7), checked)).state;
    *state = State { phase: Phase::Steady, task: Task::Due, ..after.clone() };
    after.phase.word() == "probing"
}

#[test]
fn a_unit_that_finds_another_reason_at_each_boot_reboots_the_machine_three_times_at_most() {
    const HOUR: u64 = 3_600_000;
    let mut state = quiet(now(NIGHT, 0));
    assert!(another(&mut state, &["driver-0"], 1000));
    for n in 1..=3 {
        state = reboots_for(state, n, &["driver"], 1000);
        assert!(!another(&mut state, &[&format!("driver-{n}")], 2000), "{n}: must not reboot again immediately");
        assert_eq!(another(&mut state, &[&format!("driver-{n}")], 1000 + HOUR), n < 3, "{n}");
    }
    let why = explain(&state, &policy("web-1"), now(NIGHT, 2 * HOUR)).verdict;
    assert_eq!(why.code, "reboot-limit", "{}", why.text);
    // The reboot count survives serialization, and a state from the previous release, which lacks
    // these fields, still loads.
    let text = serde_json::to_string(&state).unwrap();
    assert_eq!(serde_json::from_str::<State>(&text).unwrap().reboots, state.reboots);
    let mut old: serde_json::Value = serde_json::from_str(&text).unwrap();
    old.as_object_mut().unwrap().remove("reboots").unwrap();
    old.as_object_mut().unwrap().remove("unfinished").unwrap();
    assert_eq!(serde_json::from_value::<State>(old).unwrap().reboots.count, 0);
}

#[test]
fn a_part_of_the_reasons_is_no_reason_for_another_reboot_until_it_comes_anew() {
    let day = 24 * 3_600_000;
    let mut state = reboots_for(quiet(now(NIGHT, 0)), 1, &["libc6", "driver"], 1000);
    assert!(!another(&mut state, &["driver"], day));
    state.supply.last_ok = Some(now(NIGHT, day).wall);
    assert_eq!(
        explain(&state, &policy("web-1"), now(NIGHT, day)).verdict.text,
        "nothing to install"
    );
    // The reboot cleared the libc6 reason, so its return counts as a new reason.
    assert!(another(&mut state, &["driver", "libc6"], 2 * day));
}

#[test]
fn an_update_in_between_may_have_its_reboot_at_once_and_so_may_its_undoing() {
    let rebooted = reboots_for(quiet(now(NIGHT, 0)), 1, &["libc6"], 1000);
    for (phase, outcome) in [
        (Phase::Applying { job: job(Some(plan(0).id)), orders: 1 }, Outcome::Applied),
        (
            Phase::Undoing {
                job: job(Some(plan(0).id)),
                cause: Cause::Health,
                reason: String::new(),
                halted: true,
                orders: 1,
            },
            Outcome::Undone { notes: None },
        ),
    ] {
        let changed = running(rebooted.clone(), phase);
        let event = done(EffectId(7), outcome);
        let deciding = step(&changed, &policy("web-1"), now(NIGHT, 2000), event).state;
        let id = EffectId(deciding.next_effect - 1);
        let needed = Evidence::Yes { reasons: vec!["kernel".to_owned()] };
        let event = done(id, Outcome::EvidenceRead(needed));
        let after = step(&deciding, &policy("web-1"), now(NIGHT, 3000), event).state;
        assert_eq!(after.phase.word(), "rebooting");
    }
}

#[test]
fn what_others_have_left_half_installed_is_finished_once_and_then_waits_for_them() {
    let broken = |names: &[&str]| {
        let broken = names.iter().map(ToString::to_string).collect();
        Event::Packages(Unfinished { broken, ..Unfinished::default() })
    };
    let at = now(NIGHT, 1000);
    let policy = policy("web-1");
    let seen = step(&quiet(at), &policy, at, broken(&["lab-a 2 is unpacked"])).state;
    assert_eq!(seen.phase.word(), "probing");
    let recording = running(seen.clone(), Phase::Recording { job: job(None) });
    let deciding = step(&recording, &policy, at, done(EffectId(7), Outcome::Recorded));
    assert_eq!(words(&deciding), ["repair"]);
    let id = EffectId(deciding.state.next_effect - 1);
    let event = done(id, Outcome::EvidenceRead(Evidence::No));
    let after = step(&deciding.state, &policy, at, event).state;
    assert_eq!(after.phase.word(), "restoring");
    let rests = State { phase: Phase::Steady, task: Task::Due, ..after };
    let again = step(&rests, &policy, at, broken(&["lab-a 2 is unpacked"])).state;
    assert_eq!(again.phase.word(), "steady");
    assert_eq!(explain(&again, &policy, at).verdict.code, "packages-broken");
    let other = step(&again, &policy, at, broken(&["lab-b 1 is half-configured"])).state;
    assert_eq!(other.phase.word(), "probing");
    // An installation at boot must wait for the repair. A normal update repairs the packages
    // itself.
    let mut staged = State { staged: staged(at).staged, ..seen };
    assert!(gate::wanted(&staged, &policy).unwrap().plan.is_some());
    assert_eq!(
        gate::wanted(&staged, &Policy { at_boot: true, ..policy.clone() }).unwrap().plan,
        None
    );
    staged.repairs.made();
    assert!(gate::wanted(&staged, &Policy { at_boot: true, ..policy }).unwrap().plan.is_some());
}
