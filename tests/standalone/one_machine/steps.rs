//! Pairs each alarm about a wait with each cause that can raise it, and takes the steps that it advises. The alarms
//! about failures are paired with their causes by the model in `core_model::surfaces`.

use lockkeeper_core::{
    cycle::{
        blocker::{BlockerProbeResult, CycleBlockerKind},
        event::{AdminRequest, Event},
        policy::{Mode, RebootSchedule},
        request::InstallRequest,
    },
    health::Evidence,
    packages::{
        kept_back::{KeepBackCode, KeepBackReason},
        version::NamedVersion,
    },
    quarantine::{Lift, QuarantineChange, QuarantineEntry},
    reboot::stale::ProcessRole,
};
use lockkeeper_fleet::{
    incidents::find_incidents,
    problems::{DEFAULT_UNCHECKED_AFTER, NextStep, ProblemKind},
};

use super::{
    host::{MIRROR_IS_DOWN, Offer},
    server::{DAY, HOUR, Server},
};

type Edit = Box<dyn Fn(&mut Server)>;

struct Case {
    name: String,
    cause: Edit,
    /// The words of the advice that ask for more than its command, and what the administrator does then.
    by_hand: Option<(&'static str, Edit)>,
}

fn case(name: &str, cause: impl Fn(&mut Server) + 'static) -> Case {
    Case { name: name.to_owned(), cause: Box::new(cause), by_hand: None }
}

impl Case {
    fn and(self, words: &'static str, edit: impl Fn(&mut Server) + 'static) -> Self {
        Self { by_hand: Some((words, Box::new(edit))), ..self }
    }
}

fn kept_back(code: KeepBackCode) -> Case {
    case(&format!("kept back: {code:?}"), move |server| {
        // As in the product, the reasons that need an approval name its command.
        let is_approved = matches!(code, KeepBackCode::ConvertsData | KeepBackCode::Failed);
        let text = if is_approved { "approve it with `rebootctl allow sudo`" } else { "it is so" };
        server.host.archive[0].kept_back = Some(KeepBackReason::new(code.clone(), text));
    })
}

fn release(server: &mut Server) {
    server.host.archive[0].kept_back = None;
}

fn blocked(kind: CycleBlockerKind) -> Case {
    case(&format!("blocked: {kind:?}"), move |server| {
        let evidence = Evidence::Yes { reasons: vec!["it is so".to_owned()] };
        server.host.blockers.push(BlockerProbeResult { kind, evidence });
    })
}

fn restart_all(server: &mut Server) {
    server.host.stale.clear();
}

fn turn_on(server: &mut Server) {
    server.policy.mode = Mode::Active;
}

fn unblock(server: &mut Server) {
    server.host.blockers.clear();
}

fn used_by(unit: &'static str, role: ProcessRole) -> Case {
    case(&format!("old code: {unit}, {role:?}"), move |server| {
        server.policy.reboots = RebootSchedule::Manual;
        server.host.never = vec!["db.service".to_owned()];
        server.host.archive[0].users = vec![(unit, role.clone())];
    })
}

fn causes_of_waits() -> Vec<Case> {
    vec![
        case("no window", |server| server.policy.schedule.windows[0].months = vec![12]),
        case("strategy off", |server| server.policy.mode = Mode::Off)
            .and("Remove any strategy", turn_on),
        case("a slot taken by hand", |server| server.is_locked = true),
        case("an inhibitor", |server| server.host.inhibitor = Some("backup"))
            .and("End what inhibits", |server| server.host.inhibitor = None),
        blocked(CycleBlockerKind::Users),
        blocked(CycleBlockerKind::Work).and("End it", unblock),
        blocked(CycleBlockerKind::Units).and("Stop it", unblock),
        blocked(CycleBlockerKind::Alerts).and("silence", unblock),
        blocked(CycleBlockerKind::Power).and("Connect the power", unblock),
        blocked(CycleBlockerKind::PackagesAtWork).and("End it", unblock),
        blocked(CycleBlockerKind::Memory).and("Add swap", unblock),
    ]
}

fn causes_of_overdue_fixes() -> Vec<Case> {
    use KeepBackCode as Code;
    let of_bob = ProcessRole::UserService { user: "bob".into(), service: "web.service".into() };
    let own = [
        kept_back(Code::Age),
        kept_back(Code::Canary),
        case("too young, and strategy off", |server| {
            (kept_back(Code::Age).cause)(server);
            server.policy.mode = Mode::Off;
        })
        .and("Remove any strategy", turn_on),
        case("old code in several services", |server| {
            server.host.never = vec!["db*".to_owned()];
            let units = ["db.service", "db-2.service", "db-3.service"];
            server.host.archive[0].users = units.map(|unit| (unit, ProcessRole::Member)).into();
        })
        .and("Restart what", restart_all),
        kept_back(Code::ConvertsData),
        kept_back(Code::Failed),
        kept_back(Code::RolledBack),
        kept_back(Code::Held),
        kept_back(Code::Removes),
        kept_back(Code::Unmet),
        kept_back(Code::Pinned).and("Change the pin in /etc/apt/preferences", release),
        kept_back(Code::Downgrade).and("Change the pin in /etc/apt/preferences", release),
        kept_back(Code::Denied).and("packages.deny (`rebootctl config show --origin`", release),
        kept_back(Code::NotAllowed).and("packages.allow", release),
        kept_back(Code::Origin).and("packages.origins", release),
        kept_back(Code::New).and("packages.new_dependencies", release),
        kept_back(Code::Phased).and("packages.phased", release),
        kept_back(Code::Release).and("Publish a release", release),
        kept_back(Code::Space).and("there is room", release),
        case("quarantined", |server| {
            let (versions, now) = ([NamedVersion::new("sudo", "2")], server.now().wall);
            server.quarantine.entries.push(QuarantineEntry::new(
                versions,
                None,
                ("root", "doubts"),
                now,
            ));
        }),
        used_by("db.service", ProcessRole::Member),
        used_by("dbus.service", ProcessRole::Member),
        used_by("cron.service", ProcessRole::Program).and("Restart what", restart_all),
        used_by("user@1001.service", of_bob),
    ];
    causes_of_waits().into_iter().chain(own).collect()
}

/// Does what `command` would do. One that only shows something changes nothing.
fn run(server: &mut Server, command: &str) {
    let code = server.host.archive[0].kept_back.as_ref().map(|why| why.code.as_str().to_owned());
    let mut release_if = |codes: &[&str]| {
        if code.as_deref().is_some_and(|code| codes.contains(&code)) {
            release(server);
        }
    };
    match command {
        "rebootctl allow sudo" => release_if(&["converts-data", "failed", "rolled-back"]),
        "apt-mark unhold sudo" => release_if(&["held"]),
        "rebootctl run -- apt-get install sudo" => release_if(&["removes", "unmet"]),
        "rebootctl apply" => server.send(Event::Admin(AdminRequest::Apply)),
        "rebootctl apply sudo" => {
            server.send(Event::Install(InstallRequest {
                packages: vec!["sudo".into()],
                order: None,
            }));
        }
        "rebootctl check" => server.send(Event::Admin(AdminRequest::Check)),
        "rebootctl reboot --now" => server.send(Event::Admin(AdminRequest::Reboot { now: true })),

        "rebootctl unlock" => server.is_locked = false,
        "rebootctl quarantine lift sudo" => {
            let lift = QuarantineChange::Lift(Lift::new("sudo", ("root", ""), server.now().wall));
            server.quarantine = server.quarantine.with_change(&lift).unwrap();
        }
        "systemctl restart db.service" => server.host.restart("db.service"),
        "systemctl --user --machine=bob@ restart web.service" => {
            server.host.restart("bob/web.service");
        }
        _ => {}
    }
}

fn step_of(server: &mut Server, is_alarm: fn(&str) -> bool) -> Option<NextStep> {
    let (fleet, now) = (server.own_machine().as_fleet(), server.now().wall);
    let mut incidents = find_incidents(&fleet, now, Some(DEFAULT_UNCHECKED_AFTER));
    incidents.retain(|incident| incident.problems().any(|problem| is_alarm(&problem.id)));
    incidents.pop().map(|incident| incident.step)
}

/// The first step must remove the cause. One more may be needed, to install what has been let through.
fn take_steps(cases: Vec<Case>, (offer, days): (&Offer, i64), is_alarm: fn(&str) -> bool) {
    let mut failures = Vec::new();
    for Case { name, cause, by_hand } in cases {
        let mut server = Server::new();
        server.host.archive.push(offer.clone());
        cause(&mut server);
        server.pass(days * DAY);
        let mut steps = Vec::new();
        while let Some(step) = step_of(&mut server, is_alarm).filter(|_| steps.len() < 3) {
            assert!(server.login_line().trim_end().chars().count() <= 160, "{name}");
            if let Some((_, edit)) =
                by_hand.as_ref().filter(|(words, _)| step.advice.contains(words))
            {
                edit(&mut server);
            }
            step.command.split(" && ").for_each(|command| run(&mut server, command));
            server.pass(2 * HOUR);
            steps.push(step.to_string());
        }
        if !matches!(&steps[..], [_] | [_, _]) || steps.first() == steps.get(1) {
            failures.push(format!("{name}: {steps:?}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn sudo() -> Offer {
    Offer { name: "sudo", version: "2", ..Offer::default() }
}

#[test]
fn the_step_of_an_overdue_fix_removes_its_cause() {
    let fix = Offer { cves: &["CVE-2026-1"], ..sudo() };
    take_steps(causes_of_overdue_fixes(), (&fix, 8), |id| {
        id == ProblemKind::SecurityOverdue.code()
    });
}

#[test]
fn the_step_of_an_overdue_update_removes_its_cause() {
    let cases = causes_of_waits().into_iter().take(5).collect();
    take_steps(cases, (&sudo(), 37), |id| id == ProblemKind::UpdateOverdue.code());
}

#[test]
fn the_step_of_an_overdue_reboot_removes_its_cause() {
    // The causes begin after the update.
    let later = |Case { name, cause, by_hand }| Case {
        cause: Box::new(move |server| {
            server.policy.reboots = RebootSchedule::Manual;
            server.pass(DAY);
            server.policy.reboots = RebootSchedule::WithUpdates;
            cause(server);
        }),
        name,
        by_hand,
    };
    let mut cases = causes_of_waits();
    cases.pop();
    cases.push(case("manual reboots", |server| server.policy.reboots = RebootSchedule::Manual));
    let dbus = Offer { name: "dbus", ..sudo() };
    take_steps(cases.into_iter().map(later).collect(), (&dbus, 15), |id| {
        id == "blocked/reboot-overdue"
    });
}

#[test]
fn the_step_of_missed_checks_removes_their_cause() {
    let down = case("the mirror is down", |server| {
        server.host.mirror_error = Some(MIRROR_IS_DOWN.to_owned());
    })
    .and("repaired", |server| server.host.mirror_error = None);
    take_steps(vec![down], (&sudo(), 3), |id| id == ProblemKind::Unchecked.code());
}

#[test]
fn a_fault_that_keeps_nothing_back_does_not_hide_the_step_of_an_overdue_fix() {
    let mut server = Server::new();
    let users = vec![("db.service", ProcessRole::Member)];
    server.host.never = vec!["db.service".to_owned()];
    server.host.archive.push(Offer { cves: &["CVE-2026-1"], users, ..sudo() });
    server.pass(DAY);
    let kept_back = Some(KeepBackReason::new(KeepBackCode::Space, "it is large"));
    server.host.archive.push(Offer { name: "docs", kept_back, ..sudo() });
    server.pass(7 * DAY);
    let step = step_of(&mut server, |id| id == ProblemKind::SecurityOverdue.code()).unwrap();
    assert_eq!(step.command, "systemctl restart db.service && rebootctl check");
    // systemd refuses to restart some units.
    assert!(step.advice.contains("or end its processes"), "{step}");
}

#[test]
fn a_long_unit_name_does_not_change_the_step() {
    let unit = String::leak(format!("docker-{}.service", "x".repeat(200)));
    let mut server = Server::new();
    server.host.never = vec![unit.to_owned()];
    let users = vec![(&*unit, ProcessRole::Member)];
    server.host.archive.push(Offer { cves: &["CVE-2026-1"], users, ..sudo() });
    server.pass(8 * DAY);
    let step = step_of(&mut server, |id| id == ProblemKind::SecurityOverdue.code()).unwrap();
    assert_eq!(step.command, "rebootctl reboot --now");
}

#[test]
fn a_fix_that_a_running_check_will_find_needs_no_step() {
    let mut server = Server::new();
    server.host.archive.push(Offer { cves: &["CVE-2026-1"], is_bad: true, ..sudo() });
    server.pass(8 * DAY);
    run(&mut server, "rebootctl quarantine lift sudo");
    run(&mut server, "rebootctl check");
    server.pass(1);
    // It fails again, and is lifted before the check that follows its rollback has ended.
    server.host.is_mirror_slow = true;
    run(&mut server, "rebootctl apply");
    let is_checking = (0..100).any(|_| {
        server.pass(1);
        server.own_machine().status.verdict.code == "checking"
    });
    assert!(is_checking);
    run(&mut server, "rebootctl quarantine lift sudo");
    server.send(Event::QuarantineRead(server.quarantine.clone()));
    let step = step_of(&mut server, |_| true).unwrap();
    assert!(!step.needs_person(), "{}", server.show("status"));
}
