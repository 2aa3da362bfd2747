//! Tests which action each stale unit gets.

use super::*;

fn sample_restart_rules() -> StaleRestartRules {
    let patterns = |list: &[&str]| list.iter().map(|w| (*w).to_owned()).collect();
    StaleRestartRules {
        mode: StaleRestartMode::Auto,
        never: patterns(&["sql*", "alice/own.service"]),
        by_reboot: patterns(&["mail.service"]),
        ignore: patterns(&["scratch.service"]),
        users: patterns(&["alice"]),
    }
}

#[test]
fn misconfigured_service_is_neither_restarted_nor_a_reason_to_reboot() {
    let names = ["mail.service", "other.service", "web.service"];
    let stale = names.map(|name| sample_stale_process(7, Some(name), "/lib/a")).to_vec();
    let facts = names.map(|name| (name.to_owned(), loaded_service_facts())).into();
    let scan = StaleProcessScan { stale, ..StaleProcessScan::default() };
    let mut report = classify_stale_units(&scan, &facts, &sample_restart_rules(), &[]);
    let failures = [names[0], names[2]].map(|name| (name.to_owned(), "no key".to_owned()));
    report.skip_restart_of_misconfigured(&failures.into());
    assert!(report.reboot_reasons().is_empty());
    assert_eq!(report.units_with_action(StaleUnitAction::Restart).collect::<Vec<_>>(), [names[1]]);
    assert_eq!(report.units[2].why, "its configuration test fails: no key");
}

fn loaded_service_facts() -> ServiceRestartFacts {
    ServiceRestartFacts {
        load_state: "loaded".into(),
        service_type: "simple".into(),
        ..ServiceRestartFacts::default()
    }
}

fn service_facts_with_obstacle(obstacle: ServiceRestartObstacle) -> ServiceRestartFacts {
    ServiceRestartFacts { obstacle: Some(obstacle), ..loaded_service_facts() }
}

fn sample_stale_process(pid: u32, unit: Option<&str>, file: &str) -> StaleProcess {
    StaleProcess {
        pid,
        name: "proc".into(),
        unit: unit.map(str::to_owned),
        role: ProcessRole::Member,
        files: vec![file.into()],
    }
}

fn classify_one_stale_unit(
    name: &str,
    facts: Option<ServiceRestartFacts>,
    rules: &StaleRestartRules,
    restarted: &[String],
) -> StaleUnit {
    let scan = StaleProcessScan {
        stale: vec![sample_stale_process(7, Some(name), "/lib/a")],
        ..StaleProcessScan::default()
    };
    let facts = facts.map(|facts| (name.to_owned(), facts)).into_iter().collect();
    classify_stale_units(&scan, &facts, rules, restarted).units.remove(0)
}

#[test]
fn action_is_chosen_by_unit_name() {
    use StaleUnitAction::{Leave, Reboot, Reexecute, Restart};
    for (name, expected) in [
        ("web.service", Restart),
        ("ssh.service", Restart),
        ("etcd.service", Restart),
        ("systemd-journald.service", Restart),
        ("systemd-networkd.service", Restart),
        ("lockkeeperd.service", Restart),
        ("lockkeeper-hub.service", Restart),
        ("init.scope", Reexecute),
        ("dbus.service", Reboot),
        ("dbus-broker.service", Reboot),
        ("systemd-logind.service", Reboot),
        ("docker.service", Reboot),
        ("snap.docker.dockerd.service", Reboot),
        ("containerd.service", Reboot),
        ("podman.service", Reboot),
        ("libpod-conmon-0123.scope", Reboot),
        ("systemd-nspawn@db.service", Reboot),
        ("gdm.service", Reboot),
        ("NetworkManager.service", Reboot),
        ("libvirtd.service", Reboot),
        ("virtqemud.service", Reboot),
        ("incus.service", Reboot),
        ("qemu-guest-agent.service", Restart),
        ("virtualbox-guest-utils.service", Restart),
        ("open-vm-tools.service", Restart),
        ("ModemManager.service", Restart),
        ("multipathd.service", Restart),
        ("iscsid.service", Reboot),
        ("mnt-pool.mount", Reboot),
        ("incus-agent.service", Leave),
        ("lxd-agent.service", Leave),
        ("mail.service", Reboot),
        ("sql-1.service", Leave),
        ("scratch.service", Leave),
        ("session-3.scope", Leave),
        ("user@1000.service", Leave),
        ("run-u7.scope", Leave),
        ("getty@tty1.service", Leave),
        ("apt-daily-upgrade.service", Leave),
        ("unattended-upgrades.service", Restart),
        ("packagekit.service", Restart),
        ("rc-local.service", Leave),
        ("lockkeeper-executor.service", Leave),
        ("lockkeeper-apply-0123456789ab.service", Leave),
    ] {
        let unit = classify_one_stale_unit(
            name,
            Some(loaded_service_facts()),
            &sample_restart_rules(),
            &[],
        );
        assert_eq!(unit.action, expected, "{unit:?}");
        assert_eq!(unit.why.is_empty(), matches!(expected, Restart | Reexecute), "{unit:?}");
    }
}

#[test]
fn systemd_properties_determine_which_units_cannot_be_restarted() {
    for (facts, expected, why) in [
        (None, StaleUnitAction::Leave, "does not know"),
        (
            Some(service_facts_with_obstacle(ServiceRestartObstacle::TimerJob)),
            StaleUnitAction::Leave,
            "timer",
        ),
        (
            Some(ServiceRestartFacts { load_state: "not-found".into(), ..loaded_service_facts() }),
            StaleUnitAction::Leave,
            "gone",
        ),
        (
            Some(ServiceRestartFacts { load_state: "masked".into(), ..loaded_service_facts() }),
            StaleUnitAction::Leave,
            "masked",
        ),
        (
            Some(ServiceRestartFacts {
                load_state: "bad-setting".into(),
                ..loaded_service_facts()
            }),
            StaleUnitAction::Leave,
            "cannot be loaded",
        ),
        (
            Some(service_facts_with_obstacle(ServiceRestartObstacle::Transient)),
            StaleUnitAction::Leave,
            "transient",
        ),
        (
            Some(ServiceRestartFacts { service_type: "oneshot".into(), ..loaded_service_facts() }),
            StaleUnitAction::Leave,
            "exits",
        ),
        (
            Some(service_facts_with_obstacle(ServiceRestartObstacle::PerConnection)),
            StaleUnitAction::Leave,
            "connection",
        ),
        (
            Some(service_facts_with_obstacle(ServiceRestartObstacle::RefusesManualRestart)),
            StaleUnitAction::Reboot,
            "refuses",
        ),
    ] {
        let unit = classify_one_stale_unit("web.service", facts, &sample_restart_rules(), &[]);
        assert_eq!(unit.action, expected, "{unit:?}");
        assert!(unit.why.contains(why), "{unit:?}");
    }
}

#[test]
fn nothing_is_restarted_twice_for_one_update() {
    let restarted = ["web.service".to_owned(), SYSTEMD_MANAGER_UNIT.to_owned()];
    let web = classify_one_stale_unit(
        "web.service",
        Some(loaded_service_facts()),
        &sample_restart_rules(),
        &restarted,
    );
    assert_eq!(web.action, StaleUnitAction::Leave);
    let manager =
        classify_one_stale_unit(SYSTEMD_MANAGER_UNIT, None, &sample_restart_rules(), &restarted);
    assert_eq!(manager.action, StaleUnitAction::Reboot);
}

#[test]
fn list_mode_causes_no_restart_and_no_reboot() {
    let rules = StaleRestartRules { mode: StaleRestartMode::List, ..sample_restart_rules() };
    for name in ["web.service", "dbus.service", SYSTEMD_MANAGER_UNIT, "mail.service"] {
        let unit = classify_one_stale_unit(name, Some(loaded_service_facts()), &rules, &[]);
        assert_eq!(unit.action, StaleUnitAction::Leave, "{unit:?}");
        assert!(unit.why.contains("services.restart"), "{unit:?}");
    }
}

#[test]
fn processes_are_grouped_by_unit_and_those_without_a_unit_are_listed_separately() {
    let stale = vec![
        sample_stale_process(7, Some("web.service"), "/lib/a"),
        sample_stale_process(9, None, "/lib/a"),
        sample_stale_process(8, Some("web.service"), "/lib/a"),
        sample_stale_process(10, Some("web.service"), "/lib/b"),
        sample_stale_process(11, Some("dbus.service"), "/lib/b"),
    ];
    let scan = StaleProcessScan { stale, inspected: 40, in_other_root: 3, inaccessible: 1 };
    let facts = [("web.service".to_owned(), loaded_service_facts())].into();
    let report = classify_stale_units(&scan, &facts, &sample_restart_rules(), &[]);
    let names: Vec<&str> = report.units.iter().map(|unit| unit.name.as_str()).collect();
    assert_eq!(names, ["dbus.service", "proc", "web.service"]);
    assert_eq!(report.units[2].processes, [7, 8, 10]);
    assert_eq!(report.units[2].files, ["/lib/a", "/lib/b"]);
    assert_eq!(report.units[1].action, StaleUnitAction::Leave);
    assert_eq!((report.elsewhere, report.hidden), (3, 1));
    assert_eq!(report.reboot_reasons(), ["dbus.service still uses files that were replaced"]);
    assert_eq!(
        report.units_with_action(StaleUnitAction::Restart).collect::<Vec<_>>(),
        ["web.service"]
    );
    let texts: Vec<String> =
        report.verdicts().into_iter().map(|verdict| verdict.text.into()).collect();
    assert_eq!(
        texts,
        [
            "these services still use replaced files, and will be restarted with the next update: web.service",
            "these services still use replaced files, and need a reboot: dbus.service (a restart would \
                    disconnect all D-Bus clients)",
            "left running with replaced files: proc (it belongs to no unit)",
        ]
    );
    let done = classify_stale_units(
        &StaleProcessScan::default(),
        &facts,
        &sample_restart_rules(),
        &["web.service".to_owned(), "web.service".to_owned()],
    );
    assert_eq!(done.verdicts()[0].text, "restarted for the last update: web.service");
}

#[test]
fn a_listed_users_service_is_restarted_and_never_reboots_the_machine() {
    use StaleUnitAction::{Leave, Restart};
    let of_user = |(user, service): (&str, &str)| StaleProcess {
        role: ProcessRole::UserService { user: user.to_owned(), service: service.to_owned() },
        ..sample_stale_process(7, Some("user@1000.service"), "/lib/a")
    };
    let cases = [
        (("alice", "dbus.service"), Leave),
        (("alice", "done.service"), Leave),
        (("alice", "mail.service"), Leave),
        (("alice", "own.service"), Leave),
        (("alice", "sql.service"), Leave),
        (("alice", "web.service"), Restart),
        (("bob", "web.service"), Leave),
    ];
    let stale = cases.iter().map(|(service, _)| of_user(*service)).collect();
    let scan = StaleProcessScan { stale, ..StaleProcessScan::default() };
    let restarted = ["alice/done.service".to_owned(), "web.service".to_owned()];
    let report = classify_stale_units(&scan, &[].into(), &sample_restart_rules(), &restarted);
    assert!(report.units.iter().map(|unit| unit.action).eq(cases.map(|case| case.1)), "{report:?}");
    assert_eq!(report.user_services_to_restart()["alice"], ["web.service"]);
    assert_eq!(report.units_with_action(Restart).count(), 0);
}

#[test]
fn a_service_is_not_restarted_for_a_program_that_would_outlive_that() {
    let job = sample_stale_process(7, Some("cron.service"), "/lib/a");
    let stale = vec![StaleProcess { role: ProcessRole::Program, ..job }];
    let scan = StaleProcessScan { stale, ..StaleProcessScan::default() };
    let facts = [("cron.service".to_owned(), loaded_service_facts())].into();
    let [unit] = &classify_stale_units(&scan, &facts, &sample_restart_rules(), &[]).units[..]
    else {
        panic!("one entry is expected");
    };
    assert_eq!((&*unit.name, unit.action), ("proc", StaleUnitAction::Leave));
}
