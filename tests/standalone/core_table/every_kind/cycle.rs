//! The rules of the cycle: the log, failures, rollbacks and the watch afterwards.

use std::{panic, time::Duration};

use lockkeeper_api::rollback::RollbackPreview;
use lockkeeper_core::{
    change::{Change, ChangeItem, ChangeKind},
    cycle::{
        effect::{Effect, EffectId},
        event::{AdminRequest, EffectOutcome, Event},
        explain::explain_agent_state,
        invariants::check_step_invariants,
        pending_changes::FoundChanges,
        policy::Policy,
        resume::resume_from_stored_state,
        rollback::{RollbackRequest, choose_change},
        service::LateFailure,
        state::{Phase, PhaseEffectStatus, State},
        step::{Step, step},
    },
    health::{Evidence, HealthReport},
    packages::plan::{DataStep, Plan},
    quarantine::{Lift, Quarantine},
    time::Now,
};
use lockkeeper_fleet::{
    cycle_recorder::CycleRecorder,
    pending::PendingUpdates,
    update_log::{LoggedOutcome, UpdateLogEntry},
};
use support::builders::{NIGHT, boot, idle_state, now, policy, rollback_request, wall};

use super::{change, entry_of, plan, quarantine_of};
use crate::core_table::{events::checked, quarantine::stored, rollback::probed};

/// An agent whose effects all succeed, apart from the health checks in `reports`.
struct Machine {
    state: State,
    policy: Policy,
    now: Now,
    quarantine: Quarantine,
    offered: Option<Plan>,
    reports: Vec<HealthReport>,
    /// The installations, rollbacks and halts so far.
    done: Vec<&'static str>,
    recorder: CycleRecorder,
    log: Vec<UpdateLogEntry>,
}

impl Machine {
    fn new() -> Self {
        let (now, policy) = (
            now(NIGHT, 0),
            Policy { images_start_cycle: true, verify_settle: Duration::ZERO, ..policy("web-1") },
        );
        let (quarantine, offered, reports, done, recorder, log) = Default::default();
        Self {
            state: idle_state(now),
            policy,
            now,
            quarantine,
            offered,
            reports,
            done,
            recorder,
            log,
        }
    }

    fn offer(&mut self, change: &Change, plan: Option<Plan>) -> Vec<&'static str> {
        let ready = plan.is_none().then(|| change.clone()).into_iter().collect();
        self.offered = plan;
        self.send(Event::ChangesFound(FoundChanges { ready, ..FoundChanges::default() }));
        self.send(Event::Admin(AdminRequest::Check));
        std::mem::take(&mut self.done)
    }

    fn offer_version(&mut self, kind: ChangeKind, version: u32) -> Vec<&'static str> {
        self.offer(&change(kind, version), plan(kind, version))
    }

    fn send(&mut self, event: Event) {
        let is_done = matches!(event, Event::Done { .. });
        self.take(step(&self.state, &self.policy, self.now, event), is_done);
    }

    fn take(&mut self, next: Step, is_done: bool) {
        assert_eq!(
            check_step_invariants(&self.state, &next, &self.policy, self.now, is_done),
            Ok(())
        );
        self.state = serde_json::from_str(&serde_json::to_string(&next.state).unwrap()).unwrap();
        let entries = self.recorder.observe(&self.state, &PendingUpdates::default(), self.now.wall);
        self.log.extend(entries.into_iter().filter(|entry| entry.ended.is_some()));
        for (id, effect) in next.effects {
            self.run(id, &effect);
        }
    }

    fn run(&mut self, id: EffectId, effect: &Effect) {
        let outcome = match effect {
            Effect::Check => checked(self.offered.clone(), Evidence::No),
            Effect::Stage(_) => EffectOutcome::Staged,
            Effect::Probe | Effect::Preflight => probed(Vec::new()),
            Effect::AcquireSlot { .. } => EffectOutcome::SlotGranted,
            Effect::Drain => EffectOutcome::Drained,
            Effect::Record => EffectOutcome::Recorded,
            Effect::ApplyAtBoot { .. } => {
                let next_boot = boot(u32::try_from(id.0).unwrap());
                return self.take(
                    resume_from_stored_state(
                        self.state.clone(),
                        &next_boot,
                        &self.policy,
                        self.now,
                    ),
                    true,
                );
            }
            Effect::Apply(_) | Effect::FinishApplyAtBoot(_) => {
                self.done.push("apply");
                EffectOutcome::Applied
            }
            Effect::RollBack(_) => {
                self.done.push("undo");
                EffectOutcome::RolledBack { notes: None }
            }
            Effect::Halt(_) => {
                self.done.push("halt");
                EffectOutcome::Halted
            }
            Effect::ReadRebootEvidence => EffectOutcome::RebootEvidenceRead(Evidence::No),
            Effect::Restore => EffectOutcome::Restored(Vec::new()),
            Effect::Verify(_) => EffectOutcome::Verified(if self.reports.is_empty() {
                HealthReport::default()
            } else {
                self.reports.remove(0)
            }),
            Effect::Confirm(plan) => {
                let is_undone = self.state.phase.job().unwrap().first_failure().is_some();
                self.offered.take_if(|offered| !is_undone && Some(&offered.id) == plan.as_ref());
                self.send(Event::LateFailure(None));
                EffectOutcome::Confirmed
            }
            Effect::Undrain => EffectOutcome::Undrained,
            Effect::Release => EffectOutcome::Released,
            Effect::Quarantine { change, .. } => {
                self.quarantine = self.quarantine.with_change(change).unwrap();
                stored(self.quarantine.clone(), true)
            }
            other => panic!("unexpected {other:?}"),
        };
        self.send(Event::Done { id, outcome });
    }

    fn outcomes(&self) -> Vec<LoggedOutcome> {
        self.log.iter().map(|entry| entry.outcome).collect()
    }

    fn verdict(&self) -> String {
        explain_agent_state(&self.state, &self.policy, self.now).verdict.code
    }
}

fn unhealthy() -> HealthReport {
    HealthReport {
        failing: vec!["redis has failed".into()],
        conclusive: true,
        ..HealthReport::default()
    }
}

fn late_failure(change: &Change, may_roll_back: bool) -> Box<LateFailure> {
    let own = change.kind.is_contained().then(|| Box::new(change.clone()));
    Box::new(LateFailure {
        entry: entry_of(change),
        since: wall(NIGHT),
        may_roll_back,
        is_edited: false,
        services: [].into(),
        change: own,
        converts: change.converts.clone(),
        disturbances: Vec::new(),
        others: Vec::new(),
    })
}

#[test]
fn every_kind_is_installed_and_logged_unless_it_is_quarantined() {
    for kind in ChangeKind::ALL {
        let mut machine = Machine::new();
        machine.send(Event::QuarantineRead(quarantine_of(&change(kind, 8))));
        assert_eq!(
            (machine.offer_version(kind, 8), machine.verdict()),
            (vec![], "quarantined".to_owned()),
            "{kind:?}"
        );
        assert_eq!(machine.offer_version(kind, 9), ["apply"], "{kind:?}");
        let (installed, [entry]) = (change(kind, 9), &machine.log[..]) else {
            panic!("{:?}", machine.log)
        };
        assert_eq!(
            (entry.outcome, &entry.plan),
            (LoggedOutcome::Done, &Some(installed.id.clone()))
        );
        // The log and the rollback's preview spell a version alike.
        assert_eq!(
            entry.packages[0].to.as_ref().unwrap(),
            RollbackPreview::of(&installed).packages[0].from.as_ref().unwrap()
        );
    }
}

#[test]
fn every_kind_that_fails_is_quarantined_rolled_back_and_denied_until_the_lift() {
    for kind in ChangeKind::ALL {
        let mut machine = Machine { reports: vec![unhealthy()], ..Machine::new() };
        assert_eq!(machine.offer_version(kind, 8), ["apply", "halt", "undo"], "{kind:?}");
        assert!(machine.quarantine.refusal(&change(kind, 8)).is_some());
        assert_eq!(
            (machine.offer_version(kind, 8), machine.verdict()),
            (vec![], "denied".to_owned()),
            "{kind:?}"
        );
        machine.send(Event::QuarantineLifted(Lift::new(
            &machine.quarantine.entries[0].id,
            ("alice", ""),
            wall(NIGHT),
        )));
        assert_eq!(machine.offer_version(kind, 8), ["apply"], "{kind:?}");
        assert_eq!(machine.outcomes(), [LoggedOutcome::RolledBack, LoggedOutcome::Done]);
    }
}

#[test]
fn every_kind_that_converts_data_goes_back_only_on_request() {
    for kind in ChangeKind::ALL {
        let [product, package, from, to, why] =
            ["redis", "redis", "7.0", "8.0", ""].map(str::to_owned);
        let step = DataStep { product, package, from, to, why, approval: None };
        let change = Change { converts: Some(step.to_string()), ..change(kind, 8) };
        let mut machine = Machine { reports: vec![unhealthy()], ..Machine::new() };
        assert_eq!(
            machine.offer(&change, plan(kind, 8).map(|plan| Plan { converts: vec![step], ..plan })),
            ["apply", "halt"],
            "{kind:?}"
        );
        assert!(matches!(
            (&machine.state.phase, &machine.state.task),
            (Phase::Failed { .. }, PhaseEffectStatus::Later { .. })
        ));
        machine.send(Event::RollBack(rollback_request(change.id, true)));
        assert_eq!(
            (&machine.done[..], &machine.state.phase),
            (&["undo"][..], &Phase::Steady),
            "{kind:?}"
        );
    }
}

#[test]
fn every_kind_is_rolled_back_on_request_without_a_halt() {
    for kind in ChangeKind::ALL {
        let (mut machine, preview) = (Machine::new(), RollbackPreview::of(&change(kind, 8)));
        machine.offer_version(kind, 8);
        machine.send(Event::RollBack(RollbackRequest {
            change: preview.change.map(Box::new),
            ..rollback_request(preview.plan.unwrap(), false)
        }));
        assert_eq!(
            (&machine.done[..], machine.outcomes()),
            (&["undo"][..], vec![LoggedOutcome::Done; 2]),
            "{kind:?}"
        );
    }
}

#[test]
fn an_image_or_snap_returns_if_its_requested_rollback_fails() {
    for kind in ChangeKind::ALL.into_iter().filter(|kind| kind.is_contained()) {
        let (mut machine, change) = (Machine::new(), change(kind, 8));
        machine.offer_version(kind, 8);
        machine.reports.push(unhealthy());
        machine.send(Event::RollBack(RollbackRequest {
            change: Some(Box::new(change.clone())),
            ..rollback_request(change.id, false)
        }));
        assert_eq!(machine.done, ["undo", "apply", "halt"], "{kind:?}");
    }
}

#[test]
fn every_kind_that_fails_soon_after_its_cycle_is_rolled_back() {
    for kind in ChangeKind::ALL {
        let mut machine = Machine::new();
        machine.offer_version(kind, 8);
        machine.send(Event::LateFailure(Some(late_failure(&change(kind, 8), true))));
        assert_eq!(machine.done, ["halt", "undo"], "{kind:?}");
        assert!(machine.quarantine.refusal(&change(kind, 8)).is_some());
    }
}

#[test]
fn every_kind_that_fails_later_takes_its_fix_and_keeps_its_rollback() {
    for (failed, other) in
        ChangeKind::ALL.into_iter().flat_map(|kind| ChangeKind::ALL.map(|other| (kind, other)))
    {
        let mut machine = Machine::new();
        machine.send(Event::LateFailure(Some(late_failure(&change(failed, 8), false))));
        assert_eq!(machine.verdict(), "failed-later");
        let would_discard_rollback =
            (failed, other) == (ChangeKind::SystemImage, ChangeKind::Packages);
        assert_eq!(
            machine.offer_version(other, 9).is_empty(),
            would_discard_rollback,
            "{failed:?}, {other:?}"
        );
    }
    let (mut machine, failed) = (Machine::new(), change(ChangeKind::ContainerImages, 8));
    machine.send(Event::LateFailure(Some(late_failure(&failed, false))));
    let unrelated =
        Change::new(failed.kind, failed.name, vec![ChangeItem::new("app:1", "1", "2")], None);
    assert_eq!(machine.offer(&unrelated, None), [""; 0]);
}

#[test]
fn a_failure_during_a_later_job_is_charged_to_its_owner_of_any_kind() {
    let later = Change::new(
        ChangeKind::ContainerImages,
        "Compose project blog".to_owned(),
        vec![ChangeItem::new("blog:1", "1", "2")],
        None,
    );
    for (kind, converts) in
        ChangeKind::ALL.into_iter().flat_map(|kind| [(kind, false), (kind, true)])
    {
        let (mut machine, owner) = (
            Machine::new(),
            Change { converts: converts.then(|| "it converts data".to_owned()), ..change(kind, 8) },
        );
        machine.offer_version(kind, 8);
        machine.reports.push(HealthReport {
            owner: Some(late_failure(&owner, !converts)),
            suspects: later.suspects(),
            ..unhealthy()
        });
        assert_eq!(
            machine.offer(&later, None),
            ["apply", "halt", "undo"][..if converts { 2 } else { 3 }],
            "{kind:?}"
        );
        assert!(
            machine.quarantine.refusal(&owner).is_some()
                && machine.quarantine.refusal(&later).is_none()
        );
        assert!(machine.state.denied.keys().eq([&owner.id]));
        assert_eq!(machine.outcomes()[..2], [LoggedOutcome::Done; 2]);
    }
}

#[test]
fn the_other_images_go_back_once_if_the_suspects_are_not_enough() {
    let partly_undone = || HealthReport { can_undo_more: true, ..unhealthy() };
    for (failures, phase) in [(1, "steady"), (5, "failed")] {
        let reports = [vec![unhealthy()], vec![partly_undone(); failures]].concat();
        let mut machine = Machine { reports, ..Machine::new() };
        assert_eq!(
            machine.offer_version(ChangeKind::ContainerImages, 8),
            ["apply", "halt", "undo", "undo"]
        );
        assert_eq!(machine.state.phase.name(), phase);
    }
}

#[test]
fn a_registry_or_store_is_unchecked_from_its_first_error_until_it_answers() {
    let mut machine = Machine::new();
    for (hour, is_down, since) in
        [(0, true, Some(wall(NIGHT))), (1, true, Some(wall(NIGHT))), (2, false, None)]
    {
        machine.now.wall = wall(NIGHT + hour * 3600);
        machine.send(Event::ChangesFound(FoundChanges {
            pull_error: is_down.then(|| "no route".to_owned()),
            ..FoundChanges::default()
        }));
        assert_eq!(machine.state.changes.unchecked_since, since);
    }
}

#[test]
fn a_rollback_never_guesses_between_several_changes() {
    let kept = [ChangeKind::ContainerImages, ChangeKind::Snap].map(|kind| change(kind, 8));
    let [project, snap] = kept.each_ref();
    let packages = change(ChangeKind::Packages, 8);
    for (name, last, expected) in [
        ("", None, Ok(None)),
        ("", Some(&packages), Ok(None)),
        ("", Some(snap), Ok(Some(snap))),
        ("", Some(project), Err(())),
        ("packages", Some(snap), Ok(None)),
        ("shop", Some(snap), Ok(Some(project))),
        ("redis:alpine", None, Ok(Some(project))),
        ("redis", None, Ok(Some(snap))),
        (snap.id.short(), None, Ok(Some(snap))),
        ("shop-redis-1", None, Ok(Some(project))),
        ("cache", None, Ok(Some(project))),
        ("cache.container", None, Ok(Some(project))),
        ("sho", None, Ok(None)),
    ] {
        assert_eq!(
            choose_change(&kept, name, last.map(|last| &last.id)).map_err(drop),
            expected,
            "{name:?}"
        );
    }
}

#[test]
fn a_change_that_an_earlier_version_has_stored_keeps_its_kind_and_can_be_undone() {
    for (name, kind) in
        [("snap lxd", ChangeKind::Snap), ("container snap", ChangeKind::ContainerImages)]
    {
        let update = serde_json::json!({"name": name, "images": [{"reference": "a", "old": "1", "new": "2"}], "converts": null});
        let job = serde_json::json!({"plan": null, "reason": "", "always_reboot": false, "now": false, "containers": {"update": update, "follows": null, "prefers_new_images": false}});
        let phase = serde_json::json!({"is": "undoing", "job": job, "cause": "health", "reason": "", "halted": true, "orders": 1});
        let mut machine = Machine::new();
        machine.state.phase = serde_json::from_value(phase).unwrap();
        assert_eq!(machine.state.phase.job().unwrap().kind, kind);
        machine.take(
            resume_from_stored_state(machine.state.clone(), &boot(1), &machine.policy, machine.now),
            false,
        );
        assert_eq!((&machine.done[..], &machine.state.phase), (&["undo"][..], &Phase::Steady));
    }
}

#[test]
fn a_workload_that_still_fails_after_a_later_rollback_is_charged_to_its_own_change() {
    let later = Change::new(
        ChangeKind::ContainerImages,
        "Compose project blog".to_owned(),
        vec![ChangeItem::new("blog:1", "1", "2")],
        None,
    );
    for kind in ChangeKind::ALL {
        let (mut machine, owner) = (Machine::new(), change(kind, 8));
        machine.offer_version(kind, 8);
        let both = HealthReport { suspects: later.suspects(), ..unhealthy() };
        let earlier = HealthReport { owner: Some(late_failure(&owner, true)), ..unhealthy() };
        machine.reports = vec![both, earlier];
        assert_eq!(
            machine.offer(&later, None),
            ["apply", "halt", "undo", "halt", "undo"],
            "{kind:?}"
        );
        assert_eq!(machine.state.phase, Phase::Steady);
        assert!([&owner, &later].iter().all(|own| machine.quarantine.refusal(own).is_some()));
        let (done, undone) = (LoggedOutcome::Done, LoggedOutcome::RolledBack);
        assert_eq!(machine.outcomes(), [done, undone, undone]);
    }
}
