//! The columns of the transition table: every event and effect outcome, in each variant that
//! affects a decision.

use lockkeeper_core::{
    cycle::{
        command::News,
        effect::EffectId,
        event::{Again, Ask, Event, Outcome},
        state::Accepted,
    },
    lock::semaphore::{Slots, SlotsView},
    packages::{plan::Plan, unfinished::Unfinished},
    workloads::health::{Awaited, Evidence, HealthReport},
};
use support::builders::{CHOICE, NIGHT, done, plan, rollback_request, wall};

use super::by_hand;

/// The id of an effect that the state machine is not waiting for.
pub const STALE: EffectId = EffectId(3);

fn yes(reason: &str) -> Evidence {
    Evidence::Yes { reasons: vec![reason.to_owned()] }
}

fn unknown() -> Evidence {
    Evidence::Unknown { why: "the probe broke".to_owned() }
}

fn probed(inhibitors: Evidence, quorum: Evidence) -> Outcome {
    Outcome::Probed { inhibitors, quorum, blockers: Vec::new() }
}

fn broken() -> Unfinished {
    let broken = vec!["kernel 6.12 is half-configured".to_owned()];
    Unfinished { broken, installed: Some("other".to_owned()), ..Unfinished::default() }
}

/// Returns the events that do not complete the running effect, with their column names.
pub fn facts() -> Vec<(&'static str, Event)> {
    let view = SlotsView { slots: Slots::default(), queue: Vec::new(), settling: false };
    vec![
        ("tick", Event::Tick),
        ("policy changed", Event::PolicyChanged),
        ("store seen", Event::Store(Ok([("default".to_owned(), view)].into()))),
        ("store gone", Event::Store(Err("connection refused".to_owned()))),
        ("ask check", Event::Ask(Ask::Check)),
        ("ask reboot", Event::Ask(Ask::Reboot { now: false })),
        ("ask reboot now", Event::Ask(Ask::Reboot { now: true })),
        ("ask cancel", Event::Ask(Ask::Cancel)),
        ("ask apply", Event::Ask(Ask::Apply)),
        ("ask rehearsal", Event::Ask(Ask::Rehearse { now: true })),
        ("ask command", Event::Command(News::Asked(by_hand::command()))),
        ("ask rollback", Event::RollBack(rollback_request(plan(2).id, false))),
        ("allow", Event::Allow(plan(0).id)),
        ("accept", Event::Accept(accepted(false))),
        ("accept and allow", Event::Accept(accepted(true))),
        ("packages: broken", Event::Packages(broken())),
        ("stale drained", done(STALE, Outcome::Drained)),
    ]
}

fn accepted(allow: bool) -> Accepted {
    let what = vec!["web.service is failed".to_owned()];
    Accepted { by: "alice".to_owned(), why: String::new(), at: wall(NIGHT), what, allow }
}

pub fn checked(plan: Option<Plan>, reboot: Evidence) -> Outcome {
    Outcome::Checked {
        plan,
        kept_back: Vec::new(),
        reboot,
        choice: CHOICE.to_owned(),
        again: Again::default(),
    }
}

/// Returns every effect outcome, with its column name.
pub fn outcomes() -> Vec<(&'static str, Outcome)> {
    let text = |text: &str| text.to_owned();
    let sick = HealthReport {
        failing: vec![text("web.service is failed")],
        missing: vec![text("web.service")],
        ..HealthReport::default()
    };
    let awaited = || {
        vec![Awaited { text: text("db.service is activating (start)"), since: None, missed: true }]
    };
    let starting = HealthReport { awaited: awaited(), ..HealthReport::default() };
    let healthy = HealthReport::default();
    vec![
        ("checked: nothing", checked(None, Evidence::No)),
        ("checked: reboot", checked(None, yes("kernel"))),
        ("checked: plan 0", checked(Some(plan(0)), Evidence::No)),
        ("checked: plan 1", checked(Some(plan(1)), unknown())),
        ("staged", Outcome::Staged),
        ("metered", Outcome::Metered(text("the connection is metered"))),
        ("probed: clear", probed(Evidence::No, Evidence::No)),
        ("probed: inhibited", probed(yes("backup"), Evidence::No)),
        ("probed: quorum", probed(Evidence::No, yes("member etcd-2 is ill"))),
        ("probed: unknown", probed(unknown(), Evidence::No)),
        ("slot granted", Outcome::SlotGranted),
        ("left queue", Outcome::LeftQueue { held: false }),
        ("left queue: held", Outcome::LeftQueue { held: true }),
        ("drained", Outcome::Drained),
        ("recorded", Outcome::Recorded),
        ("applied", Outcome::Applied),
        ("apply refused", Outcome::ApplyRefused(text("the stage is damaged"))),
        ("apply failed", Outcome::ApplyFailed(text("dpkg failed"))),
        ("packages failed", Outcome::PackagesFailed(text("the script of web failed"))),
        ("undone", Outcome::Undone { notes: None }),
        ("undo impossible", Outcome::UndoImpossible(text("web 1 cannot be had"))),
        ("undo failed", Outcome::UndoFailed(text("dpkg failed again"))),
        ("evidence: reboot", Outcome::EvidenceRead(yes("kernel"))),
        ("evidence: none", Outcome::EvidenceRead(Evidence::No)),
        ("evidence: unknown", Outcome::EvidenceRead(unknown())),
        ("reboot accepted", Outcome::RebootAccepted),
        ("reboot refused", Outcome::RebootRefused(text("inhibited by backup"))),
        ("restored", Outcome::Restored(vec![text("web.service")])),
        ("verified: healthy", Outcome::Verified(healthy)),
        ("verified: failing", Outcome::Verified(sick)),
        ("verified: starting", Outcome::Verified(starting)),
        ("awaited", Outcome::Awaited(awaited())),
        ("confirmed", Outcome::Confirmed),
        ("undrained", Outcome::Undrained),
        ("released", Outcome::Released),
        ("halted", Outcome::Halted),
        ("hook failed", Outcome::HookFailed(text("hook 10-pool of pre-apply said no"))),
        ("failed", Outcome::Failed(text("timed out"))),
    ]
}

/// Returns all columns of the transition table. The outcomes complete the effect `id`.
pub fn all(id: EffectId) -> Vec<(&'static str, Event)> {
    let answers = outcomes().into_iter().map(|(name, outcome)| (name, done(id, outcome)));
    facts().into_iter().chain(answers).collect()
}
