//! The columns of the transition table: every event and effect outcome, in each variant that
//! affects a decision.

use lockkeeper_core::{
    change::{Change, ChangeItem, ChangeKind},
    cycle::{
        command::RunCommandEvent,
        effect::EffectId,
        event::{AdminRequest, EffectOutcome, Event, RecheckHint},
        pending_changes::FoundChanges,
        quarantine::QuarantineReceipt,
        request::InstallRequest,
        state::FailureAcceptance,
    },
    health::{Evidence, HealthReport, StartingWorkload},
    lock::semaphore::{GroupSemaphore, LockGroupView},
    packages::{named::NamedPackages, plan::Plan, unfinished::UnfinishedPackages},
    quarantine::Lift,
};
use support::builders::{NIGHT, SELECTION_RULES_ID, done, plan, rollback_request, wall};

use super::{manual, quarantine};

/// The id of an effect that the state machine is not waiting for.
pub const STALE_EFFECT_ID: EffectId = EffectId(3);

fn evidence_yes(reason: &str) -> Evidence {
    Evidence::Yes { reasons: vec![reason.to_owned()] }
}

fn evidence_unknown() -> Evidence {
    Evidence::Unknown { why: "the probe broke".to_owned() }
}

fn probed(inhibitors: Evidence, quorum: Evidence) -> EffectOutcome {
    EffectOutcome::Probed { inhibitors, quorum, blockers: Vec::new() }
}

fn broken_packages() -> UnfinishedPackages {
    let broken = vec!["kernel 6.12 is half-configured".to_owned()];
    UnfinishedPackages {
        broken,
        installed: Some("other".to_owned()),
        ..UnfinishedPackages::default()
    }
}

/// Returns the events that do not complete the running effect, with their column names.
pub fn external_events() -> Vec<(&'static str, Event)> {
    let view =
        LockGroupView { slots: GroupSemaphore::default(), queue: Vec::new(), settling: false };
    vec![
        ("tick", Event::Tick),
        ("policy changed", Event::PolicyChanged),
        ("store seen", Event::Store(Ok([("default".to_owned(), view)].into()))),
        ("store gone", Event::Store(Err("connection refused".to_owned()))),
        ("store full", Event::Queue(Err("database space exceeded".to_owned()))),
        ("ask check", Event::Admin(AdminRequest::Check)),
        ("ask reboot", Event::Admin(AdminRequest::Reboot { now: false })),
        ("ask reboot now", Event::Admin(AdminRequest::Reboot { now: true })),
        ("ask cancel", Event::Admin(AdminRequest::Cancel)),
        ("ask apply", Event::Admin(AdminRequest::Apply)),
        ("ask rehearsal", Event::Admin(AdminRequest::Rehearse { now: true })),
        ("ask command", Event::Command(RunCommandEvent::Requested(manual::sample_command()))),
        ("ask rollback", Event::RollBack(rollback_request(plan(2).id, false))),
        (
            "ask one package",
            Event::Install(InstallRequest { packages: vec!["openssl".into()], order: None }),
        ),
        ("allow", Event::Allow(plan(0).id)),
        ("accept", Event::Accept(acceptance(false))),
        ("accept and allow", Event::Accept(acceptance(true))),
        ("packages: broken", Event::Packages(broken_packages())),
        ("plan 0 quarantined", Event::QuarantineRead(quarantine::of_plan(0))),
        ("lifted", Event::QuarantineLifted(Lift::new("package-0", ("alice", ""), wall(NIGHT)))),
        ("superseded", quarantine::superseded(0)),
        ("facts for retries", Event::RetryFacts(Box::default())),
        (
            "refused order",
            Event::Ordered {
                order: Box::new(super::requests::order()),
                request: Err("it cannot".to_owned()),
            },
        ),
        ("losses accepted", Event::LossesAccepted(["web.service".to_owned()].into())),
        ("images pulled", pulled(&["shop"])),
        ("old code unknown", Event::OldCode(None)),
        ("stage deleted", Event::StageDeleted),
        ("names matched", Event::NamesMatched(NamedPackages::default())),
        ("no late failure", Event::LateFailure(None)),
        ("group recovered", Event::GroupReviewed(None)),
        ("stale drained", done(STALE_EFFECT_ID, EffectOutcome::Drained)),
    ]
}

pub(super) fn acceptance(allow: bool) -> FailureAcceptance {
    let what = vec!["web.service is failed".to_owned()];
    FailureAcceptance {
        by: "alice".to_owned(),
        why: String::new(),
        at: wall(NIGHT),
        failures: what,
        allow,
    }
}

pub fn checked(plan: Option<Plan>, reboot: Evidence) -> EffectOutcome {
    EffectOutcome::Checked {
        plan,
        kept_back: Vec::new(),
        reboot,
        choice: SELECTION_RULES_ID.to_owned(),
        again: RecheckHint::default(),
    }
}

/// Returns every effect outcome, with its column name.
pub fn outcomes() -> Vec<(&'static str, EffectOutcome)> {
    let text = |text: &str| text.to_owned();
    let mut unhealthy = HealthReport {
        failing: vec![text("web.service is failed").into()],
        missing: vec![text("web.service")],
        ..HealthReport::default()
    };
    unhealthy.details.workloads.insert(text("web.service"));
    let awaited = || {
        vec![StartingWorkload {
            text: text("db.service is activating (start)"),
            since: None,
            required: true,
        }]
    };
    let starting = HealthReport { awaited: awaited(), ..HealthReport::default() };
    let healthy = HealthReport::default();
    vec![
        ("checked: nothing", checked(None, Evidence::No)),
        ("checked: reboot", checked(None, evidence_yes("kernel"))),
        ("checked: plan 0", checked(Some(plan(0)), Evidence::No)),
        ("checked: plan 1", checked(Some(plan(1)), evidence_unknown())),
        ("not installed", EffectOutcome::NotInstalled),
        ("staged", EffectOutcome::Staged),
        ("metered", EffectOutcome::Metered(text("the connection is metered"))),
        ("probed: clear", probed(Evidence::No, Evidence::No)),
        ("probed: inhibited", probed(evidence_yes("backup"), Evidence::No)),
        ("probed: quorum", probed(Evidence::No, evidence_yes("member etcd-2 is ill"))),
        ("probed: unknown", probed(evidence_unknown(), Evidence::No)),
        ("slot granted", EffectOutcome::SlotGranted),
        ("left queue", EffectOutcome::LeftQueue { held: false }),
        ("left queue: held", EffectOutcome::LeftQueue { held: true }),
        ("drained", EffectOutcome::Drained),
        ("recorded", EffectOutcome::Recorded),
        ("applied", EffectOutcome::Applied),
        ("apply refused", EffectOutcome::ApplyRefused(text("the stage is damaged"))),
        ("apply failed", EffectOutcome::ApplyFailed(text("dpkg failed").into())),
        ("packages failed", quarantine::script_failure("the script of web failed")),
        ("undone", EffectOutcome::RolledBack { notes: None }),
        ("undo impossible", EffectOutcome::RollbackImpossible(text("web 1 cannot be had"))),
        ("undo failed", EffectOutcome::RollbackFailed(text("dpkg failed again").into())),
        ("evidence: reboot", EffectOutcome::RebootEvidenceRead(evidence_yes("kernel"))),
        ("evidence: none", EffectOutcome::RebootEvidenceRead(Evidence::No)),
        ("evidence: unknown", EffectOutcome::RebootEvidenceRead(evidence_unknown())),
        ("reboot accepted", EffectOutcome::RebootAccepted),
        ("reboot refused", EffectOutcome::RebootRefused(text("inhibited by backup").into(), None)),
        ("restored", EffectOutcome::Restored(vec![text("web.service")])),
        ("verified: healthy", EffectOutcome::Verified(healthy)),
        ("verified: failing", EffectOutcome::Verified(unhealthy)),
        ("verified: starting", EffectOutcome::Verified(starting)),
        ("awaited", EffectOutcome::StillStarting(awaited())),
        ("confirmed", EffectOutcome::Confirmed),
        ("undrained", EffectOutcome::Undrained),
        ("released", EffectOutcome::Released),
        ("halted", EffectOutcome::Halted),
        ("quarantine stored", quarantine::stored(quarantine::of_plan(0), true)),
        ("quarantine refused", EffectOutcome::Quarantined(QuarantineReceipt::Refused)),
        (
            "hook failed",
            EffectOutcome::HookFailed(text("hook 10-pool of pre-apply said no").into()),
        ),
        ("failed", EffectOutcome::Failed(text("timed out"))),
    ]
}

/// Returns all columns of the transition table. The outcomes complete the effect `id`.
pub fn all_events(id: EffectId) -> Vec<(&'static str, Event)> {
    let completions = outcomes().into_iter().map(|(name, outcome)| (name, done(id, outcome)));
    external_events().into_iter().chain(completions).collect()
}

pub fn container_update(name: &str) -> Change {
    let image =
        ChangeItem::new(&format!("{name}:1"), &format!("old-{name}"), &format!("new-{name}"));
    Change::new(ChangeKind::ContainerImages, name.to_owned(), vec![image], None)
}

pub fn pulled(names: &[&str]) -> Event {
    let ready = names.iter().map(|name| container_update(name)).collect();
    Event::ChangesFound(FoundChanges { ready, ..FoundChanges::default() })
}
