//! Tests the outcomes of an administrator's requests, urgent fixes, and the fleet's orders for them.

use std::time::Duration;

use lockkeeper_core::{
    change::Change,
    cycle::{
        command::RunCommandEvent,
        event::{AdminRequest, EffectOutcome, Event},
        explain::explain_agent_state,
        gate::request_status,
        invariants::check_step_invariants,
        policy::{Mode, Policy},
        quarantine::QuarantineReceipt,
        request::{InstallRequest, RequestOutcome, RequestStatus},
        state::{Phase, PhaseEffectStatus, PreparationTask, State},
        step::step,
        verdict::VerdictCode,
    },
    health::{Evidence, HealthReport},
    lock::{
        order::{FleetOrder, MachineAction, MachineOrder},
        semaphore::LockGroupView,
    },
    packages::{
        kept_back::{KeepBackCode, KeepBackReason},
        named::NamedPackages,
    },
    window::MaintenanceFreeze,
};
use lockkeeper_fleet::{order_progress::OrderProgress, overview::Fleet};
use support::builders::{
    NOON, completes_running_effect, done, idle_state, now, plan, policy, rollback_request,
    staged_state, wall,
};

use super::{
    events::checked, fleet::builders::add_machine, late_failure::failure_of,
    manual::sample_command, rollback::probed,
};

/// An agent outside its maintenance window.
struct Agent {
    state: State,
    policy: Policy,
    time: i64,
}

pub fn order() -> FleetOrder {
    FleetOrder {
        id: wall(NOON),
        packages: vec!["openssl".into()],
        expires: wall(NOON + 60),
        machine: None,
    }
}

fn store_with(order: Option<FleetOrder>) -> Event {
    let mut view = LockGroupView::default();
    view.slots.order = order.map(Box::new);
    Event::Store(Ok([("default".to_owned(), view)].into()))
}

impl Agent {
    fn new(state: State) -> Self {
        let policy = Policy { verify_settle: Duration::ZERO, ..policy("web-1") };
        Self { state, policy, time: NOON }
    }

    fn handle(&mut self, event: Event) {
        let (at, answered) = (now(self.time, 1000), completes_running_effect(&self.state, &event));
        let result = step(&self.state, &self.policy, at, event);
        assert_eq!(check_step_invariants(&self.state, &result, &self.policy, at, answered), Ok(()));
        self.state = result.state;
    }

    fn prepare(&mut self, outcome: EffectOutcome) {
        let (PreparationTask::Checking { id } | PreparationTask::Staging { id, .. }) =
            self.state.preparation.task
        else {
            panic!("no check or staging is running")
        };
        self.handle(done(id, outcome));
    }

    /// Lets each phase succeed, but answers the one called `phase` with `outcome`.
    fn run_cycle(&mut self, phase: &str, outcome: &EffectOutcome) {
        while let PhaseEffectStatus::Running { id, .. } = self.state.task {
            let next = match self.state.phase.name() {
                name if name == phase => outcome.clone(),
                "probing" | "preflight" => EffectOutcome::Probed {
                    inhibitors: Evidence::No,
                    quorum: Evidence::No,
                    blockers: Vec::new(),
                },
                "queued" => EffectOutcome::SlotGranted,
                "leaving" => EffectOutcome::LeftQueue { held: false },
                "draining" => EffectOutcome::Drained,
                "recording" => EffectOutcome::Recorded,
                "applying" => EffectOutcome::Applied,
                "failed" if matches!(self.state.phase, Phase::Failed { halted: true, .. }) => {
                    return;
                }
                "failed" if self.state.quarantine.unwritten.is_some() => {
                    EffectOutcome::Quarantined(QuarantineReceipt::Unsupported)
                }
                "failed" => EffectOutcome::Halted,
                "undoing" => EffectOutcome::RolledBack { notes: None },
                "deciding" => EffectOutcome::RebootEvidenceRead(Evidence::No),
                "restoring" => EffectOutcome::Restored(Vec::new()),
                "verifying" => EffectOutcome::Verified(HealthReport::default()),
                "confirming" => EffectOutcome::Confirmed,
                "returning" => EffectOutcome::Undrained,
                _ => EffectOutcome::Released,
            };
            self.handle(done(id, next));
        }
    }

    fn stage(&mut self, number: u32) {
        self.prepare(checked(Some(plan(number)), Evidence::No));
        self.prepare(EffectOutcome::Staged);
    }

    fn outcome(&self) -> Option<RequestOutcome> {
        request_status(&self.state, &self.policy).unwrap().outcome
    }

    fn install(&mut self, packages: &[&str]) {
        let packages = packages.iter().map(|name| (*name).to_owned()).collect();
        self.handle(Event::Install(InstallRequest { packages, order: None }));
    }
}

#[test]
fn a_request_whose_stage_is_deleted_says_so() {
    let mut agent = Agent::new(staged_state(now(NOON, 0)));
    agent.handle(Event::Admin(AdminRequest::Apply));
    agent.handle(Event::StageDeleted);
    agent.run_cycle("", &EffectOutcome::Applied);
    assert_eq!(agent.outcome(), Some(RequestOutcome::Refused));
    assert!(agent.state.tracked_request.unwrap().reason.contains("the disk has filled up"));
}

#[test]
fn a_request_ends_with_the_outcome_of_its_cycle() {
    let why = || "because".to_owned();
    for (phase, answer, expected) in [
        ("", EffectOutcome::Applied, RequestOutcome::Done),
        ("applying", EffectOutcome::ApplyFailed(why().into()), RequestOutcome::RolledBack),
        ("applying", super::quarantine::script_failure("because"), RequestOutcome::RolledBack),
        ("applying", EffectOutcome::ApplyRefused(why()), RequestOutcome::Refused),
        ("draining", EffectOutcome::HookFailed(why().into()), RequestOutcome::Aborted),
    ] {
        let mut agent = Agent::new(staged_state(now(NOON, 1000)));
        agent.handle(Event::Admin(AdminRequest::Apply));
        assert_eq!(agent.outcome(), None);
        agent.run_cycle(phase, &answer);
        assert_eq!(agent.outcome(), Some(expected), "{answer:?}");
    }
}

#[test]
fn a_request_fails_if_its_cycle_has_lost_something() {
    let mut report = HealthReport::default();
    report.details.lost.insert("guest box (lxc)".to_owned());
    let rollback = Event::RollBack(rollback_request(plan(2).id, true));
    for (state, request) in [
        (staged_state(now(NOON, 1000)), Event::Admin(AdminRequest::Apply)),
        (idle_state(now(NOON, 1000)), rollback),
    ] {
        let mut agent = Agent::new(state);
        agent.handle(request);
        agent.run_cycle("verifying", &EffectOutcome::Verified(report.clone()));
        assert_eq!(agent.state.phase.name(), "steady");
        assert_eq!(agent.outcome(), Some(RequestOutcome::Failed));
    }
}

#[test]
fn a_later_cycle_does_not_hide_a_rollback_and_a_denied_update_is_not_nothing_to_do() {
    let mut agent = Agent::new(idle_state(now(NOON, 1000)));
    agent.install(&[]);
    agent.stage(1);
    agent.run_cycle("applying", &EffectOutcome::ApplyFailed("because".into()));
    let mut again = Agent::new(agent.state.clone());

    agent.policy.schedule.windows.clear();
    agent.handle(Event::Admin(AdminRequest::Check));
    agent.stage(2);
    agent.run_cycle("", &EffectOutcome::Applied);
    assert_eq!(agent.state.last.as_ref().unwrap().plan, Some(plan(2).id));
    assert_eq!(agent.outcome(), Some(RequestOutcome::RolledBack));

    again.install(&[]);
    again.prepare(checked(Some(plan(1)), Evidence::No));
    assert_eq!(again.outcome(), Some(RequestOutcome::Refused));
}

#[test]
fn named_packages_replace_the_staged_plan_until_their_request_ends() {
    let mut without_a_source = checked(None, Evidence::No);
    if let EffectOutcome::Checked { again, .. } = &mut without_a_source {
        again.source_broken = true;
    }
    let mut without_fixes = checked(None, Evidence::No);
    if let EffectOutcome::Checked { again, .. } = &mut without_fixes {
        again.lacks_security_source = true;
    }
    for (answer, expected) in [
        (checked(None, Evidence::No), RequestOutcome::NothingToDo),
        (checked(None, Evidence::Yes { reasons: vec!["kernel".into()] }), RequestOutcome::Refused),
        (without_a_source, RequestOutcome::Refused),
        (without_fixes, RequestOutcome::Refused),
        (EffectOutcome::NotInstalled, RequestOutcome::NotInstalled),
        (EffectOutcome::Failed("it is on hold".into()), RequestOutcome::Refused),
    ] {
        let mut agent = Agent::new(staged_state(now(NOON, 1000)));
        agent.install(&["openssl"]);
        assert_eq!((agent.state.staged.is_some(), agent.state.named_packages().len()), (false, 1));
        agent.prepare(answer);
        assert_eq!((agent.outcome(), agent.state.named_packages().len()), (Some(expected), 0));
        agent.stage(2);
        assert_eq!(agent.state.phase.name(), "steady", "the other updates wait for the window");
    }
}

#[test]
fn a_failed_fix_does_not_make_later_updates_urgent() {
    let mut agent = Agent::new(idle_state(now(NOON, 1000)));
    agent.policy.roll_back = false;
    agent.install(&["openssl"]);
    agent.install(&["curl"]);
    assert_eq!(agent.state.named_packages(), ["openssl"], "a second request is refused");
    agent.stage(1);
    agent.run_cycle("applying", &EffectOutcome::ApplyFailed("because".into()));
    assert_eq!(agent.outcome(), Some(RequestOutcome::Failed));
    agent.install(&[]);
    agent.handle(Event::Admin(AdminRequest::Check));
    agent.stage(2);
    agent.handle(store_with(None));
    assert_eq!(agent.state.phase.name(), "failed");
}

#[test]
fn a_request_for_a_cycle_is_refused_with_the_reason_why_none_may_start() {
    let at = now(NOON, 1000);
    let requests = [
        Event::Admin(AdminRequest::Reboot { now: true }),
        Event::Admin(AdminRequest::Rehearse { now: true }),
        Event::Admin(AdminRequest::Apply),
        Event::Install(InstallRequest { packages: vec!["openssl".into()], order: None }),
        Event::RollBack(rollback_request(plan(2).id, true)),
        Event::Command(RunCommandEvent::Requested(sample_command())),
    ];
    for (mode, reason) in
        [(Mode::Off, "strategy is \"off\""), (Mode::SwitchingLock, "another lock")]
    {
        for request in &requests {
            let policy = Policy { mode, ..policy("web-1") };
            let result = step(&staged_state(at), &policy, at, request.clone());
            let refusal = result.ignored.unwrap_or_default();
            assert!(refusal.starts_with(reason), "{mode:?}, {request:?}: {refusal:?}");
            assert_eq!(result.state.phase, Phase::Steady);
        }
    }
}

#[test]
fn an_order_is_carried_out_once_unless_it_ends_or_is_refused() {
    type Act = fn(&mut Agent);
    let (nothing, cancelled): (Act, _) = (|_| (), RequestOutcome::Cancelled);
    let rows: [(Act, Act, RequestOutcome); 5] = [
        (nothing, nothing, RequestOutcome::Done),
        (nothing, |agent| agent.handle(store_with(None)), cancelled),
        (nothing, |agent| agent.time += 60, cancelled),
        (|agent| agent.policy.accepts_orders = false, nothing, RequestOutcome::Refused),
        (|agent| agent.policy.mode = Mode::Off, nothing, RequestOutcome::Refused),
    ];
    for (before, when_staged, expected) in rows {
        let mut agent = Agent::new(idle_state(now(NOON, 1000)));
        before(&mut agent);
        agent.handle(store_with(Some(order())));
        if agent.outcome().is_none() {
            agent.stage(1);
            when_staged(&mut agent);
            agent.run_cycle("", &EffectOutcome::Applied);
        }
        agent.handle(store_with(Some(order())));
        assert_eq!(agent.outcome(), Some(expected));
        assert_eq!(agent.state.last.is_some(), expected == RequestOutcome::Done, "{expected:?}");
    }
}

#[test]
fn an_order_with_an_option_for_a_name_is_refused() {
    for packages in [vec!["-oDir=/".to_owned()], vec!["openssl=1".to_owned()], Vec::new()] {
        let mut agent = Agent::new(idle_state(now(NOON, 1000)));
        agent.handle(store_with(Some(FleetOrder { packages, ..order() })));
        assert_eq!(agent.outcome(), Some(RequestOutcome::Refused));
    }
}

#[test]
fn an_order_succeeds_only_if_every_machine_has_answered() {
    use RequestOutcome::{Done, NotInstalled, NothingToDo, Refused, RolledBack};
    for (answers, expected) in [
        ([Some(Done), None], None),
        ([Some(Done), Some(NotInstalled)], Some(Done)),
        ([Some(NothingToDo), Some(NotInstalled)], Some(NothingToDo)),
        ([Some(NotInstalled), Some(NotInstalled)], Some(NotInstalled)),
        ([Some(Done), Some(Refused)], Some(Refused)),
        ([None, Some(RolledBack)], Some(RolledBack)),
    ] {
        let (mut fleet, mut progress) = (Fleet::default(), OrderProgress::default());
        for (name, outcome) in ["a", "b"].into_iter().zip(answers) {
            let status =
                RequestStatus { outcome, order: Some(order().id), ..RequestStatus::default() };
            add_machine(&mut fleet, name, |report| report.order = Some(status));
        }
        add_machine(&mut fleet, "c", |report| report.groups = vec!["db".into()]);
        assert_eq!(progress.update(&fleet, Some("web"), &order()).len(), 2);
        assert_eq!(progress.outcome(), expected, "{answers:?}");
    }
}

/// Returns the status of a request for `openssl` and `more`, after which `old` still has old code.
fn status_after_fix(is_offered: bool, more: &[&str], old: Option<&str>) -> RequestStatus {
    let mut agent = Agent::new(idle_state(now(NOON, 0)));
    agent.install(&[&["openssl"], more].concat());
    let unmatched = more.iter().map(|name| (*name).to_owned()).collect();
    agent.handle(Event::NamesMatched(NamedPackages {
        unmatched,
        packages: ["libssl3".to_owned()].into(),
        ..NamedPackages::default()
    }));
    agent.handle(Event::OldCode(
        old.map(|name| [(name.to_owned(), "db.service uses it".to_owned())].into()),
    ));
    if is_offered {
        agent.stage(1);
        agent.run_cycle("", &EffectOutcome::Released);
    } else {
        agent.prepare(checked(None, Evidence::No));
    }
    request_status(&agent.state, &agent.policy).unwrap()
}

#[test]
fn a_named_fix_succeeds_only_if_every_name_matches_and_no_old_code_runs() {
    use RequestOutcome::{Done, NotInstalled, NothingToDo, Refused};
    for (is_offered, more, old, outcome, text) in [
        (true, &[][..], Some("zlib1g"), Done, "done, and healthy"),
        (false, &[], Some("zlib1g"), NothingToDo, "there was nothing to do"),
        (
            true,
            &[],
            Some("libssl3"),
            Refused,
            "not fixed: libssl3 is installed, but db.service uses it",
        ),
        (false, &[], Some("libssl3"), Refused, "not fixed: libssl3"),
        (true, &[], None, Refused, "installed, but not finished: it is unknown"),
        (true, &["shh"], Some("zlib1g"), Refused, "no such package is installed: shh"),
        (false, &["shh"], Some("zlib1g"), NotInstalled, "no such package is installed: shh"),
    ] {
        let status = status_after_fix(is_offered, more, old);
        assert_eq!((status.outcome, status.has_changed_machine()), (Some(outcome), is_offered));
        assert!(status.describe().unwrap().contains(text), "{status:?}");
    }
}

#[test]
fn a_request_for_all_updates_says_what_is_kept_back() {
    use KeepBackCode::{Denied, Space};
    use RequestOutcome::{Done, NothingToDo, Refused};
    for (installs_others, security, code, expected, is_named) in [
        (false, true, Denied, Refused, true),
        (false, false, Denied, NothingToDo, false),
        (false, false, Space, Refused, true),
        (true, true, Denied, Refused, true),
        (true, false, Denied, Done, false),
        (true, false, Space, Done, true),
    ] {
        let mut agent = Agent::new(idle_state(now(NOON, 0)));
        let mut found = checked(installs_others.then(|| plan(2)), Evidence::No);
        let EffectOutcome::Checked { kept_back, .. } = &mut found else { unreachable!() };
        let mut change = Change::from(&plan(1));
        change.items[0].security = security;
        *kept_back = change.kept_back(&KeepBackReason::new(code, "because"));
        agent.install(&[]);
        agent.prepare(found);
        if installs_others {
            agent.prepare(EffectOutcome::Staged);
            agent.run_cycle("", &EffectOutcome::Released);
        }
        let status = request_status(&agent.state, &agent.policy).unwrap();
        assert_eq!((status.outcome, status.changed), (Some(expected), installs_others));
        assert_eq!(status.reason.contains("is kept back: because"), is_named, "{status:?}");
    }
}

#[test]
fn an_order_fails_for_a_lagging_mirror_and_for_a_name_that_nobody_has() {
    let order =
        FleetOrder { packages: ["openssl", "nginx", "shh"].map(str::to_owned).into(), ..order() };
    let (mut fleet, mut progress) = (Fleet::default(), OrderProgress::default());
    for (name, system, version, unmatched) in [
        ("backport", "Ubuntu 24.04.3 LTS", "3.5.1-1~bpo24.04.1", &["shh"][..]),
        ("backport lags", "Ubuntu 24.04.3 LTS", "3.4.0-1~bpo24.04.1", &["shh"]),
        ("lags", "Ubuntu 24.04.1 LTS", "3.0.13-1", &["shh"]),
        ("old backport", "Ubuntu 22.04.5 LTS", "3.0.1-1~bpo22.04.1", &["shh"]),
        ("older release", "Ubuntu 22.04.5 LTS", "3.0.2-1", &["nginx", "shh"]),
        ("patched", "Ubuntu 24.04.3 LTS", "3.0.13-2", &["shh"]),
    ] {
        add_machine(&mut fleet, name, |report| {
            report.versions.system = system.to_owned();
            report.order = Some(RequestStatus {
                outcome: Some(RequestOutcome::NothingToDo),
                order: Some(order.id),
                unmatched: unmatched.iter().map(|name| (*name).to_owned()).collect(),
                versions: [("openssl".to_owned(), version.to_owned())].into(),
                ..RequestStatus::default()
            });
        });
    }
    assert_eq!([(); 2].map(|()| progress.update(&fleet, None, &order).len()), [6, 0]);
    let refused =
        progress.0.values().filter(|machine| machine.outcome == Some(RequestOutcome::Refused));
    assert_eq!(
        refused.map(|machine| &machine.name).collect::<Vec<_>>(),
        ["backport lags", "lags", "old backport"]
    );
    assert_eq!(
        (progress.outcome(), progress.unmatched_names(&order)),
        (Some(RequestOutcome::Refused), vec!["shh"])
    );
}

#[test]
fn a_check_that_began_before_the_request_does_not_answer_it() {
    let mut agent = Agent::new(idle_state(now(NOON, 0)));
    agent.handle(Event::Admin(AdminRequest::Check));
    agent.install(&[]);
    for expected in [None, Some(RequestOutcome::NothingToDo)] {
        agent.prepare(checked(None, Evidence::No));
        assert_eq!(agent.outcome(), expected);
    }
}

/// Returns a freeze of one day, so many `days` after that of [`NOON`].
fn freeze(days: i64) -> MaintenanceFreeze {
    let zone = jiff::tz::TimeZone::UTC;
    let from = zone.to_datetime(wall(NOON + days * 86_400)).date();
    MaintenanceFreeze { from, to: from, zone, reason: "a sale".to_owned(), set_at: None }
}

/// Returns the events of each request that ignores the schedule. Those of an order begin with a reading of the lock.
fn urgent_requests() -> Vec<Vec<Event>> {
    let install = || Event::Install(InstallRequest { packages: Vec::new(), order: None });
    let reboot = || Event::Admin(AdminRequest::Reboot { now: true });
    let rollback = || Event::RollBack(rollback_request(plan(2).id, true));
    let own_order = |action, request| {
        let only = MachineOrder { node: "web-1".to_owned(), action };
        let order = FleetOrder::for_machine(only, order().id, order().expires);
        let ordered =
            Event::Ordered { order: Box::new(order.clone()), request: Ok(Box::new(request)) };
        vec![store_with(Some(order)), ordered]
    };
    vec![
        vec![Event::Admin(AdminRequest::Apply)],
        vec![install()],
        vec![reboot()],
        vec![Event::Admin(AdminRequest::Rehearse { now: true })],
        vec![rollback()],
        vec![Event::Command(RunCommandEvent::Requested(sample_command()))],
        vec![store_with(Some(order()))],
        vec![store_with(Some(FleetOrder { packages: Vec::new(), ..order() }))],
        own_order(MachineAction::Apply, install()),
        own_order(MachineAction::Reboot, reboot()),
        own_order(MachineAction::Rollback(plan(2).id), rollback()),
    ]
}

impl Agent {
    fn with_pending_work() -> Self {
        let reboot_needed = Evidence::Yes { reasons: vec!["kernel".into()] };
        Self::new(State { reboot_needed, ..staged_state(now(NOON, 1000)) })
    }

    fn request(&mut self, events: &[Event]) {
        for event in events {
            self.handle(event.clone());
        }
        if !self.state.named_packages().is_empty() {
            self.stage(1);
        }
    }

    /// Goes on until the phase is `goal`, and returns whether it has been reached.
    fn reaches(&mut self, goal: &str) -> bool {
        while let (PhaseEffectStatus::Running { id, .. }, phase) =
            (self.state.task.clone(), self.state.phase.name())
            && phase != goal
        {
            let outcome = match phase {
                "probing" | "preflight" => probed(Vec::new()),
                "queued" => EffectOutcome::SlotGranted,
                "leaving" => EffectOutcome::LeftQueue { held: false },
                _ => EffectOutcome::Released,
            };
            self.handle(done(id, outcome));
        }
        self.state.phase.name() == goal
    }

    /// Returns what `rebootctl explain`, and for an order the page, say about a request that has ended before its cycle.
    fn lapse_reason(&self) -> String {
        let status = request_status(&self.state, &self.policy).unwrap_or_default();
        let explanation = explain_agent_state(&self.state, &self.policy, now(self.time, 1000));
        let why = explanation.find(VerdictCode::CalledOff).unwrap().text.to_string();
        if status.order.is_some() {
            assert_eq!(status.describe().unwrap().to_string(), format!("cancelled: {why}"));
        }
        why
    }
}

#[test]
fn a_waiting_request_ends_with_a_new_freeze_and_with_its_order() {
    type Act = fn(&mut Agent);
    let add_freeze: Act = |agent| agent.policy.schedule.freezes.push(freeze(0));
    // The days of the known freezes, what happens during the wait, and why that ends a request or only an order.
    let rows: [(&[i64], Act, Option<&str>, bool); 8] = [
        (&[], |_| (), None, false),
        (&[0, 1], |_| (), None, false),
        (&[], add_freeze, Some("a sale"), false),
        (&[0], add_freeze, Some("a sale"), false),
        (&[1], |agent| agent.time += 86_400, Some("a sale"), false),
        (&[0, 1], |agent| agent.time += 86_400, Some("a sale"), false),
        (&[], |agent| agent.time += 60, Some("the order has lapsed: "), true),
        (&[], |agent| agent.handle(store_with(None)), Some("withdrawn"), true),
    ];
    for request in urgent_requests() {
        for (row, (freezes, meanwhile, why, is_for_orders)) in rows.into_iter().enumerate() {
            for phase in ["probing", "queued", "preflight"] {
                let mut agent = Agent::with_pending_work();
                agent.policy.schedule.freezes = freezes.iter().copied().map(freeze).collect();
                agent.request(&request);
                assert!(agent.reaches(phase), "{request:?}");
                meanwhile(&mut agent);
                let why = why.filter(|_| !is_for_orders || matches!(request[0], Event::Store(_)));
                let case = format!("row {row} in {phase}: {request:?}");
                assert_eq!(agent.reaches("draining"), why.is_none(), "{case}");
                assert!(why.is_none_or(|why| agent.lapse_reason().contains(why)), "{case}");
            }
        }
    }
}

#[test]
fn an_order_that_is_taken_late_breaks_no_freeze_that_is_newer() {
    for request in urgent_requests().iter().filter(|events| matches!(events[0], Event::Store(_))) {
        for (at, is_own) in
            [(NOON - 1, false), (NOON - 1, true), (NOON + 1, false), (NOON + 1, true)]
        {
            let (mut agent, begins) = (Agent::with_pending_work(), at < NOON);
            let set_at = (!is_own).then(|| wall(at));
            agent.policy.schedule.freezes = vec![MaintenanceFreeze { set_at, ..freeze(0) }];
            agent.time = at;
            agent.handle(store_with(None));
            agent.time = NOON + 2;
            agent.request(request);
            assert_eq!(agent.reaches("draining"), begins, "{request:?}");
            assert!(begins || agent.lapse_reason().contains("a sale"));
        }
    }
}

#[test]
fn a_new_freeze_stops_neither_an_automatic_rollback_nor_a_cycle_that_has_begun() {
    let by_hand = Event::RollBack(rollback_request(plan(2).id, true));
    for events in [&[failure_of("web", true)][..], &[failure_of("web", true), by_hand]] {
        let mut agent = Agent::new(idle_state(now(NOON, 1000)));
        agent.request(events);
        agent.policy.schedule.freezes.push(freeze(0));
        assert!(agent.reaches("draining") && agent.state.rollback.unwrap().automatic);
    }
    let mut agent = Agent::new(staged_state(now(NOON, 1000)));
    agent.install(&[]);
    assert!(agent.reaches("draining"));
    agent.policy.schedule.freezes.push(freeze(0));
    agent.run_cycle("", &EffectOutcome::Applied);
    assert_eq!(agent.outcome(), Some(RequestOutcome::Done));
}
