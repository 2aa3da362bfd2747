//! Tests when a machine may go down while others of its group are out of service.

use std::sync::Arc;

use lockkeeper_core::{
    cycle::verdict::{Verdict, VerdictCode},
    lock::semaphore::GroupSemaphore,
};
use lockkeeper_fleet::{
    availability::{Applicant, Freshness, Wait, check_group, members_of},
    incidents::find_incidents,
    outage::{Availability, Outage, OutageKind},
    overview::Fleet,
};
use support::builders::{NOON, wall};

use super::builders::{add_machine, holder};

const DAY: u32 = 86_400;

/// Builds the other machines of a group, one for each letter: in service (`.`), holding a slot (`h`),
/// not answering (`?`), switched off (`o`), in a cycle whose slot was freed (`c`), failed (`f`), failed and queued (`q`), the same but
/// stalled (`s`) or, with version 0.4, halted (`t`), failed after its update
/// (`l`), the same with version 0.3 (`v`), or in another group (`x`). Capitals have been so for eight days.
fn group_of(others: &str) -> (Fleet, GroupSemaphore) {
    let (mut fleet, mut slots) = (Fleet::default(), GroupSemaphore::default());
    for (number, letter) in others.chars().enumerate() {
        let (name, age) =
            (format!("web-{number}"), if letter.is_uppercase() { 8 * DAY } else { DAY });
        let (letter, since) = (letter.to_ascii_lowercase(), wall(NOON - i64::from(age)));
        add_machine(&mut fleet, &name, |report| {
            let kind = match letter {
                'f' | 'q' | 's' | 't' | 'x' => Some(OutageKind::Failure),
                'l' => Some(OutageKind::LateFailure),
                _ => None,
            };
            report.availability = (letter != 'v').then(|| Availability {
                keeps_majority: true,
                outage: kind.map(|kind| Outage::new(kind, "nginx.service has failed", since)),
                answered: (letter != '?').then(|| "token".to_owned()).into_iter().collect(),
            });
            match letter {
                'v' => report
                    .other_verdicts
                    .push(Verdict::new(VerdictCode::FailedLater, "so").with_start_time(since)),
                's' => report.is_stalled = true,
                't' => report.other_verdicts.push(Verdict::new(VerdictCode::Halted, "so")),
                'x' => report.groups = vec!["db".to_owned()],
                _ => {}
            }
        });
        let machine = fleet.machines.get_mut(&name).unwrap();
        match letter {
            'h' => slots.holders.push(holder(&name, false)),
            'c' => "down".clone_into(&mut Arc::make_mut(&mut machine.record).service),
            'o' => machine.silent_secs = Some(age.into()),
            'q' | 's' | 't' => "queued".clone_into(&mut Arc::make_mut(&mut machine.record).phase),
            _ => {}
        }
    }
    (fleet, slots)
}

fn check(others: &str, keeps_majority: bool) -> Result<(), Wait> {
    let (fleet, slots) = group_of(others);
    let applicant = Applicant {
        id: "zed",
        keeps_majority,
        freshness: Freshness::RollCall("token"),
        is_known: true,
    };
    check_group(("web", &slots), &members_of(&fleet, wall(NOON)), applicant)
}

#[test]
fn more_than_half_of_a_group_stays_in_service() {
    let fifty = format!("o{}", ".".repeat(48));
    // The other machines, and whether this one may go down with `keep_majority`, and without.
    for (others, with, without) in [
        ("", true, true),
        (".", true, true),
        ("h", true, true),
        ("x", true, true),
        ("o", false, true),
        ("f", false, true),
        ("?", false, true),
        ("l", false, false),
        ("v", false, false),
        ("O", true, true),
        ("F", true, true),
        ("L", true, true),
        ("o.", false, true),
        ("o..", false, true),
        ("o...", true, true),
        ("?...", true, true),
        ("o?..", false, true),
        ("oh..", false, true),
        ("q...", false, true),
        ("Q...", true, true),
        ("s...", true, true),
        ("t...", true, true),
        ("s", false, true),
        (&fifty, true, true),
    ] {
        assert_eq!(
            (check(others, true).is_ok(), check(others, false).is_ok()),
            (with, without),
            "{others}"
        );
    }
}

#[test]
fn a_silent_machine_is_told_from_its_new_installation() {
    let (mut fleet, _) = group_of("o.");
    let why =
        |fleet: &Fleet| members_of(fleet, wall(NOON)).remove(0).availability.outage.unwrap().why;
    assert_eq!(why(&fleet), "it does not report");
    let new = fleet.machines.get_mut("web-1").unwrap();
    "web-0".clone_into(&mut Arc::make_mut(&mut new.record).name);
    assert!(why(&fleet).ends_with("it may have been reinstalled"));
}

#[test]
fn a_machine_shows_a_failure_at_once_and_a_start_only_if_it_lasts() {
    for (kind, age, is_shown) in [
        (OutageKind::Failure, 0, true),
        (OutageKind::Unsure, 5, false),
        (OutageKind::Unsure, 60, true),
    ] {
        assert_eq!(
            Outage::new(kind, "so", wall(NOON - age)).verdict(wall(NOON)).is_some(),
            is_shown,
            "{kind:?}"
        );
    }
}

#[test]
fn the_wait_is_a_problem_that_names_the_missing_machine_and_one_command() {
    assert!(check("c", true).unwrap_err().why.contains("rebootctl forget web-0"));
    for (others, command) in [("o", "rebootctl forget web-0"), ("f", "rebootctl accept")] {
        let wait = check(others, true).unwrap_err();
        assert!(
            !wait.is_brief
                && wait.why.starts_with("web-0 is out of service")
                && wait.why.contains(command),
            "{wait:?}"
        );

        let (mut fleet, _) = group_of(others);
        if others == "f" {
            let report = Arc::make_mut(&mut fleet.machines.get_mut("web-0").unwrap().record)
                .report
                .as_mut()
                .unwrap();
            report.other_verdicts.push(Verdict::new(VerdictCode::OutOfService, "nginx has failed"));
        }
        add_machine(&mut fleet, "zed", |report| {
            report.other_verdicts.push(Verdict::new(VerdictCode::GroupDegraded, &wait.why));
        });
        let commands = |fleet: &Fleet| -> Vec<String> {
            let mut incidents = find_incidents(fleet, wall(NOON), None);
            incidents.retain(|incident| incident.tells("group-degraded"));
            incidents.into_iter().map(|incident| incident.step.command).collect()
        };
        assert_eq!(commands(&fleet), [command]);
        add_machine(&mut fleet, "web-0", |_| {});
        assert!(commands(&fleet).is_empty(), "it is back");
    }
}
