//! Tests how recorded workloads are classified after an update.

use super::*;
use crate::workloads::container::testing::running_container;

fn unit(name: &str, active: &str, sub: &str) -> SystemdUnit {
    SystemdUnit {
        name: name.to_owned(),
        load: "loaded".to_owned(),
        active: active.to_owned(),
        sub: sub.to_owned(),
        result: "success".to_owned(),
        ..SystemdUnit::default()
    }
}

fn recorded(name: &str) -> RecordedUnit {
    RecordedUnit {
        name: name.to_owned(),
        file: format!("/etc/containers/systemd/{name}"),
        restore: RestoreMode::Required,
        starter: None,
        started: None,
        in_restart_loop: false,
        mounts: None,
        program: None,
        skip_reason: None,
    }
}

fn observed(units: &[SystemdUnit]) -> ObservedWorkloads {
    let units = units.iter().map(|u| (u.name.clone(), u.clone())).collect();
    ObservedWorkloads { units, ..ObservedWorkloads::default() }
}

fn in_transition(text: &str) -> WorkloadState {
    WorkloadState::InTransition(text.to_owned())
}

fn down(text: &str) -> WorkloadState {
    WorkloadState::Down(text.to_owned())
}

fn broken(text: &str) -> WorkloadState {
    WorkloadState::Broken(text.to_owned())
}

fn gone(text: &str) -> WorkloadState {
    WorkloadState::Gone(text.to_owned())
}

#[test]
fn every_systemd_state_maps_to_a_workload_state() {
    let base = |active, sub| unit("w.service", active, sub);
    let failed = SystemdUnit { result: "exit-code".to_owned(), ..base("failed", "failed") };
    let cases = [
        (base("active", "running"), WorkloadState::Healthy),
        (base("reloading", "reload"), WorkloadState::Healthy),
        (
            SystemdUnit { load: "not-found".to_owned(), ..base("active", "running") },
            WorkloadState::Healthy,
        ),
        (
            base("activating", "start-pre"),
            WorkloadState::Starting("w.service is activating (start-pre)".to_owned()),
        ),
        (base("deactivating", "stop"), in_transition("w.service is deactivating (stop)")),
        (
            SystemdUnit { has_job: true, ..base("inactive", "dead") },
            in_transition("w.service is inactive (dead)"),
        ),
        (
            SystemdUnit {
                restarts: 3,
                result: "exit-code".to_owned(),
                ..base("activating", "auto-restart")
            },
            in_transition("w.service waits to be restarted (exit-code, restarted 3 times so far)"),
        ),
        (failed.clone(), down("w.service is failed (exit-code)")),
        (base("inactive", "dead"), down("w.service is not running")),
        (
            SystemdUnit { load: "bad-setting".to_owned(), ..failed },
            broken("w.service cannot be loaded (bad-setting)"),
        ),
        (
            SystemdUnit { load: "masked".to_owned(), ..base("inactive", "dead") },
            gone("w.service is masked"),
        ),
        (
            SystemdUnit { load: "not-found".to_owned(), ..base("inactive", "dead") },
            gone("w.service no longer exists"),
        ),
    ];
    for (now, expected) in cases {
        assert_eq!(
            observed(std::slice::from_ref(&now)).unit_state(&recorded("w.service")),
            expected,
            "{now:?}"
        );
    }
    assert_eq!(
        observed(&[]).unit_state(&recorded("w.service")),
        broken("w.service cannot be read")
    );
}

#[test]
fn unit_that_is_not_found_although_its_file_exists_is_broken() {
    let mut now = observed(&[SystemdUnit {
        load: "not-found".to_owned(),
        ..unit("w.service", "inactive", "dead")
    }]);
    now.existing_unit_files = vec!["/etc/containers/systemd/w.service".to_owned()];
    let text = "w.service no longer exists, although /etc/containers/systemd/w.service does";
    assert_eq!(now.unit_state(&recorded("w.service")), broken(text));
}

#[test]
fn idle_socket_activated_service_is_healthy_unless_it_failed() {
    let idle = SystemdUnit {
        triggered_by: vec!["w.socket".to_owned()],
        ..unit("w.service", "inactive", "dead")
    };
    let listening = unit("w.socket", "active", "listening");
    assert_eq!(
        observed(&[idle.clone(), listening.clone()]).unit_state(&recorded("w.service")),
        WorkloadState::Healthy
    );
    let closed = unit("w.socket", "inactive", "dead");
    assert_eq!(
        observed(&[idle.clone(), closed]).unit_state(&recorded("w.service")),
        down("w.service is not running")
    );
    let failed = SystemdUnit { active: "failed".to_owned(), result: "signal".to_owned(), ..idle };
    assert_eq!(
        observed(&[failed, listening]).unit_state(&recorded("w.service")),
        down("w.service is failed (signal)")
    );
}

fn container(status: &str) -> Container {
    Container {
        status: status.to_owned(),
        running: status == "running",
        restarting: status == "restarting",
        ..running_container("db")
    }
}

fn empty_record() -> WorkloadRecord {
    WorkloadRecord::new(String::new(), Timestamp::UNIX_EPOCH, &Units::new(), &[])
}

fn recorded_container() -> RecordedContainer {
    let all = [container("running")];
    let record = WorkloadRecord::new(String::new(), Timestamp::UNIX_EPOCH, &Units::new(), &all);
    record.containers[0].clone()
}

fn observed_container(container: &Container) -> ObservedWorkloads {
    let key = (container.engine, container.name.clone());
    ObservedWorkloads {
        containers: ContainerMap::from([(key, container.clone())]),
        ..ObservedWorkloads::default()
    }
}

#[test]
fn every_container_status_maps_to_a_workload_state() {
    let cases = [
        (container("running"), WorkloadState::Healthy),
        (
            Container { health: ContainerHealth::Healthy, ..container("running") },
            WorkloadState::Healthy,
        ),
        (
            Container { health: ContainerHealth::Starting, ..container("running") },
            broken("container db (docker) is not yet known to be healthy"),
        ),
        (
            Container { health: ContainerHealth::Unhealthy, ..container("running") },
            broken("container db (docker) is unhealthy"),
        ),
        (
            Container { exit_code: 137, ..container("exited") },
            down("container db (docker) is exited (exit status 137)"),
        ),
        (container("created"), down("container db (docker) is created (exit status 0)")),
        (container("paused"), broken("container db (docker) is paused")),
        (
            Container { restarts: 4, exit_code: 1, ..container("restarting") },
            in_transition(
                "container db (docker) waits to be restarted (exit status 1, restarted 4 times so far)",
            ),
        ),
        (
            Container { unit: Some("db.service".to_owned()), ..container("exited") },
            broken("container db (docker) is exited (exit status 0); db.service runs it"),
        ),
    ];
    for (now, expected) in cases {
        assert_eq!(
            observed_container(&now).container_state(&recorded_container()),
            expected,
            "{now:?}"
        );
    }
}

#[test]
fn a_container_that_was_unhealthy_before_is_not_held_against_the_node() {
    let unhealthy = Container { health: ContainerHealth::Unhealthy, ..container("running") };
    let already_unhealthy = RecordedContainer { unhealthy: true, ..recorded_container() };
    assert_eq!(
        observed_container(&unhealthy).container_state(&already_unhealthy),
        WorkloadState::Healthy
    );
    assert_ne!(
        observed_container(&container("exited")).container_state(&already_unhealthy),
        WorkloadState::Healthy
    );
}

#[test]
fn removed_container_is_a_failure_unless_auto_removed_or_run_by_a_unit() {
    let nothing = ObservedWorkloads::default();
    assert_eq!(
        nothing.container_state(&recorded_container()),
        broken("container db (docker) no longer exists")
    );
    let removed = RecordedContainer { removes_itself: true, ..recorded_container() };
    assert_eq!(nothing.container_state(&removed), gone("container db (docker) no longer exists"));
    let owned = RecordedContainer { unit: Some("db.service".to_owned()), ..recorded_container() };
    assert_eq!(nothing.container_state(&owned), gone("container db (docker) no longer exists"));
}

#[test]
fn only_required_workloads_count_as_failures() {
    let names = ["web.service", "extra.service", "scratch.service"];
    let now = observed(&names.map(|name| unit(name, "inactive", "dead")));
    let all = [RestoreMode::Required, RestoreMode::BestEffort, RestoreMode::No];
    let record = WorkloadRecord {
        units: names
            .iter()
            .zip(all)
            .map(|(name, restore)| RecordedUnit { restore, ..recorded(name) })
            .collect(),
        containers: all
            .map(|restore| RecordedContainer { restore, ..recorded_container() })
            .to_vec(),
        ..empty_record()
    };
    let gone = "container db (docker) no longer exists";
    assert_eq!(now.failure_messages(&record), ["web.service is not running", gone]);
    assert_eq!(
        now.problems_for_mode(&record, RestoreMode::BestEffort),
        ["extra.service is not running", gone]
    );
}

#[test]
fn container_may_become_healthy_until_its_health_timeout_expires() {
    let at = |second| Timestamp::from_second(second).unwrap();
    let slow = Container {
        health: ContainerHealth::Starting,
        started: Some(at(1000)),
        ..container("running")
    };
    let seen =
        |second| ObservedWorkloads { observed_at: Some(at(second)), ..observed_container(&slow) };
    let with_timeout = RecordedContainer { health_timeout_secs: Some(120), ..recorded_container() };
    assert!(seen(1119).may_become_healthy(&with_timeout));
    assert!(
        !seen(1120).may_become_healthy(&with_timeout)
            && !seen(1001).may_become_healthy(&recorded_container())
    );
    assert!(!observed_container(&slow).may_become_healthy(&with_timeout), "the uptime is unknown");
    let text = "container db (docker) is not yet known to be healthy";
    assert_eq!(seen(1119).container_state(&with_timeout), broken(text));
    let late = format!("{text} 130 s after its start (120 s at most)");
    assert_eq!(seen(1130).container_state(&with_timeout), broken(&late));
    let healthy = Container { health: ContainerHealth::Healthy, ..slow.clone() };
    let now = ObservedWorkloads { observed_at: Some(at(1001)), ..observed_container(&healthy) };
    assert!(!now.may_become_healthy(&with_timeout));
}

#[test]
fn containers_of_an_unreachable_engine_are_neither_healthy_nor_gone() {
    let unreachable_engines =
        BTreeMap::from([(Engine::Docker, "docker does not answer".to_owned())]);
    let now = ObservedWorkloads { unreachable_engines, ..ObservedWorkloads::default() };
    let text = "container db (docker) cannot be inspected: docker does not answer";
    assert_eq!(now.container_state(&recorded_container()), in_transition(text));
    let record = WorkloadRecord {
        containers: vec![recorded_container(), recorded_container()],
        ..empty_record()
    };
    assert_eq!(
        now.failure_messages(&record),
        ["2 docker container(s) cannot be inspected: docker does not answer"]
    );
}
