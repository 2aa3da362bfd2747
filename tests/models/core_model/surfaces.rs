//! Checks in every state what people are told. The page, each machine's status, its login message, `doctor`, the
//! metrics and the messages agree on the worst incident, and "nothing to do" is true.

use std::{
    cell::RefCell,
    collections::HashMap,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
};

use lockkeeper_api::agent::{LockGroupDoc, QuarantineDoc};
use lockkeeper_core::{
    lock::semaphore::{GroupHalt, LockGroupView},
    quarantine::Quarantine,
};
use lockkeeper_doctor::problems::add_incident_findings;
use lockkeeper_fleet::{
    incidents::{Incident, find_incidents},
    messages::outbox::{Destination, NotificationOutbox, NotifyTransport},
    metrics::render_fleet_metrics,
    overview::{Fleet, FleetMachine},
    problems::{AFTER_REPAIR, Severity},
    record::HolderActivity,
};
use lockkeeper_rebootctl::{brief::login_message, own_machine::OwnMachine};
use support::records::own_machine;

use super::{
    liveness::judge_at_rest,
    scopes::{
        SearchScope, assert_no_violation, faults_without_admins, state_with_first_release_staged,
    },
};
use crate::{
    kernels::KernelQuality,
    machine::{container_release, kernel_release, package_release},
    world::{ModelResult, Violation, World, WorldConfig, node_name},
};

/// What the administrator is told to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Advice {
    None,
    NothingToDo,
    Wait,
    Act,
}

thread_local! {
    /// Many worlds of a scope look the same to a person.
    static ADVICE: RefCell<HashMap<u64, Advice>> = RefCell::default();
    /// By a world's fingerprint: the advice once it has come to rest, and whether all is well then.
    static ENDS: RefCell<HashMap<u64, (Advice, bool)>> = RefCell::default();
}

/// Returns the fleet as the hub reads it, and each machine as its `rebootctl` does.
fn observe(world: &World, setup: &WorldConfig) -> (Fleet, Vec<OwnMachine>) {
    let nodes = 0..world.nodes.len();
    let read =
        |n: usize| own_machine(&world.nodes[n].agent.state, world.policy(setup, n), world.now(n));
    let mut machines: Vec<_> = nodes.clone().map(read).collect();
    // The model has forgotten who has set its one halt.
    let has_halted = |n: &usize| {
        world.nodes[*n]
            .agent
            .state
            .phase
            .job()
            .is_some_and(lockkeeper_core::cycle::state::Job::has_sent_halt)
    };
    let by = nodes.into_iter().find(has_halted).map_or("another".to_owned(), node_name);
    let mut view = LockGroupView { slots: world.slots.clone(), ..LockGroupView::default() };
    view.slots.halt = view.slots.halt.map(|halt| GroupHalt { by: by.as_str().into(), ..halt });
    let record = |own: &OwnMachine| {
        (own.status.node.clone(), FleetMachine::new_reporting(own.record.clone()))
    };
    let fleet = Fleet {
        machines: machines.iter().map(record).collect(),
        groups: [("default".to_owned(), view.clone())].into(),
        quarantine: Quarantine::clone(&world.quarantine),
        ..Fleet::default()
    };
    let activity = |id: &str| {
        fleet.machines.get(id).map_or_default(|machine| HolderActivity::from(&*machine.record))
    };
    for own in &mut machines {
        own.status.locks = vec![LockGroupDoc::from_group_view("default", &view, None, activity)];
        own.quarantine = QuarantineDoc::from(fleet.quarantine.clone());
    }
    (fleet, machines)
}

fn require(holds: bool, what: &str, seen: impl std::fmt::Debug) -> ModelResult<()> {
    if holds { Ok(()) } else { Err(Violation(format!("{what}: {seen:#?}"))) }
}

fn check_machine(
    own: &OwnMachine,
    on_page: &[Incident<'_>],
    now: jiff::Timestamp,
) -> ModelResult<()> {
    let (fleet, id) = (own.as_fleet(), own.status.node.as_str());
    let incidents = find_incidents(&fleet, now, None);
    let worst = on_page.iter().find(|incident| incident.concerns(id, &own.status.groups));
    let needs_person =
        |incident: Option<&Incident<'_>>| incident.is_some_and(|one| one.step.needs_person());
    let (first, both) = (incidents.first(), (incidents.first(), worst));
    // A neighbour knows of a failed machine only that it has failed, and points to it. Nor does it know that a
    // machine which has released its slot is about to end its halt.
    let has_slot = |id: &&str| own.status.locks[0].holders.iter().any(|holder| holder.node == *id);
    let is_ending = on_page.iter().any(|one| {
        one.is_pending
            && !one.halted_groups.is_empty()
            && !one.culprits.contains(&id)
            && !one.culprits.iter().any(has_slot)
    });
    if !is_ending
        && first.is_none_or(|first| first.step.command != "rebootctl status")
        && worst.is_none_or(|worst| worst.culprits.contains(&id) || needs_person(first))
    {
        let command = |incident: Option<&Incident<'_>>| {
            incident.map_or_default(|one| one.step.command.clone())
        };
        require(command(first) == command(worst), "status and the page disagree", both)?;
    }
    require(
        !needs_person(worst)
            || worst.is_none_or(|one| one.halted_groups.is_empty())
            || needs_person(first),
        "status hides a halt",
        both,
    )?;
    let Some(first) = first else { return Ok(()) };
    let login = login_message(&incidents, Some(own), now, &jiff::tz::TimeZone::UTC);
    let step = first.step.to_string();
    // A long step leaves no room for what is wrong, and a shortened reason does not say what to repair.
    let is_elsewhere = step.len() > 118
        || (step.contains(AFTER_REPAIR) && login.contains("`rebootctl status` has"));
    let is_told = login.starts_with(&format!("lockkeeper: {:.15}", first.headline))
        && login.contains(if is_elsewhere { "`rebootctl status`" } else { &step });
    require(is_told || first.is_dormant(), "the login message disagrees", (&login, first))?;
    let mut findings = Vec::new();
    add_incident_findings(&mut findings, &incidents, Some(id));
    require(
        findings[0].commands.concat().starts_with(&first.step.command)
            && findings[0].commands.is_empty() != needs_person(Some(first)),
        "doctor disagrees",
        (&findings, first),
    )
}

fn compare_surfaces(world: &World, setup: &WorldConfig) -> ModelResult<Advice> {
    let ((fleet, machines), now) = (observe(world, setup), world.now(0).wall);
    let incidents = find_incidents(&fleet, now, None);
    machines.iter().try_for_each(|own| check_machine(own, &incidents, now))?;
    let Some(worst) = incidents.first() else {
        require(world.slots.halt.is_none(), "a halt is no incident", &fleet)?;
        return Ok(Advice::None);
    };
    let lead = worst.lead().unwrap();
    let series = format!(
        "id=\"{}\",kind=\"{}\",severity=\"{}\"",
        lead.id,
        lead.kind.code(),
        lead.severity.name()
    );
    require(
        render_fleet_metrics(Some(&fleet), &[], now, None).contains(&series),
        "the metrics disagree",
        worst,
    )?;
    let (mut outbox, mail) =
        (NotificationOutbox::default(), [Destination::only(NotifyTransport::Mail)]);
    outbox.queue_incidents(&fleet, &incidents, &mail, now);
    let sent: Vec<_> = outbox.queued(&mail[0]).collect();
    let is_sent = sent.first().is_some_and(|first| {
        first.subject.starts_with(&worst.headline)
            && first.lines.last() == Some(&worst.step.to_string())
    });
    require(
        is_sent || worst.is_pending || worst.severity() == Severity::Info,
        "the messages disagree",
        (&sent, worst),
    )?;
    Ok(if worst.step.needs_person() {
        Advice::Act
    } else if incidents.iter().any(|incident| incident.is_pending) {
        Advice::Wait
    } else {
        Advice::NothingToDo
    })
}

fn advice_in(world: &World, setup: &WorldConfig) -> ModelResult<Advice> {
    let states: Vec<_> = world.nodes.iter().map(|node| &node.agent.state).collect();
    let shared = format!("{:?}", (&world.slots, &world.quarantine, world.policy, world.wall));
    let key = BuildHasherDefault::<DefaultHasher>::default().hash_one((states, shared));
    if let Some(known) = ADVICE.with_borrow(|known| known.get(&key).copied()) {
        return Ok(known);
    }
    let advice = compare_surfaces(world, setup)?;
    ADVICE.with_borrow_mut(|known| known.insert(key, advice));
    Ok(advice)
}

fn check_surfaces(world: &World, setup: &WorldConfig) -> ModelResult<()> {
    let advice = advice_in(world, setup)?;
    if matches!(advice, Advice::None | Advice::Act) {
        return Ok(());
    }
    let judge = |rest: &World| Ok((advice_in(rest, setup)?, rest.check_converged(setup).is_ok()));
    let (last, is_well) =
        ENDS.with_borrow_mut(|known| judge_at_rest(world.clone(), setup, known, judge))?;
    require(last != Advice::Wait, "the result never comes", advice)?;
    require(
        is_well || (advice, last) == (Advice::Wait, Advice::Act),
        "there was something to do",
        (advice, last),
    )
}

#[test]
fn all_surfaces_agree_and_nothing_to_do_is_true() {
    for (label, release, roll_back, continues_after_rollback) in [
        ("good", package_release(1, false, false), true, true),
        ("goes on", package_release(1, false, true), true, true),
        ("halts", package_release(1, false, true), true, false),
        ("stays", package_release(1, false, true), false, true),
        ("container", container_release(1, true), true, true),
        ("kernel", kernel_release(1, KernelQuality::DoesNotBoot), true, true),
    ] {
        ADVICE.take();
        ENDS.take();
        let releases = vec![release];
        let scope = SearchScope {
            initial_state: state_with_first_release_staged(&releases),
            releases,
            nodes: 2,
            roll_back,
            continues_after_rollback,
            faults: faults_without_admins(),
            fault_budget: 1,
            liveness_interval: u64::MAX,
            check_world: check_surfaces,
            ..SearchScope::default()
        };
        assert_no_violation(&format!("surfaces, {label}"), scope);
    }
}
