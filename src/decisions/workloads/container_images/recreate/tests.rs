//! Tests which containers are recreated from newer images, and in which order.

use super::*;
use crate::{
    container::{ComposeLabels, testing::running_container},
    record::Units,
    unit::testing::{running_service, to_strings},
};

fn sample_workload_record(containers: &[crate::record::Container]) -> WorkloadRecord {
    WorkloadRecord::new("b".to_owned(), Timestamp::UNIX_EPOCH, &Units::new(), containers)
}

fn workload_record_with_web_container(edit: impl FnOnce(&mut RecordedContainer)) -> WorkloadRecord {
    let mut record = sample_workload_record(&[running_container("web")]);
    edit(&mut record.containers[0]);
    record
}

fn recreate_obstacle_for_unit(
    command: &str,
    ends: &[&str],
    never: &[&str],
) -> Option<ContainerRecreateObstacle> {
    let record =
        workload_record_with_web_container(|web| web.unit = Some("web.service".to_owned()));
    let starts = vec![command.split(' ').map(str::to_owned).collect()];
    let ends = ends.iter().map(|end| end.split(' ').map(str::to_owned).collect()).collect();
    let unit = crate::record::SystemdUnit {
        exec_start: starts,
        exec_stop: ends,
        ..running_service("web.service")
    };
    find_recreate_obstacle(&record.containers[0], &record, Some(&unit), &to_strings(never))
}

#[test]
fn unit_that_pulls_before_each_start_is_an_obstacle() {
    let record =
        workload_record_with_web_container(|web| web.unit = Some("web.service".to_owned()));
    let unit = |before: &[&str]| crate::record::SystemdUnit {
        exec_start: vec![to_strings(&["docker", "run", "--rm", "--name", "web", "x"])],
        exec_start_pre: vec![to_strings(before)],
        ..running_service("web.service")
    };
    let obstacle_reason = |before: &[&str]| {
        find_recreate_obstacle(&record.containers[0], &record, Some(&unit(before)), &[])
            .map(|found| found.why)
    };
    let why =
        Some("web.service pulls the image at each start, so it cannot be rolled back".to_owned());
    assert_eq!(obstacle_reason(&["/usr/bin/docker", "pull", "x"]), why);
    assert_eq!(obstacle_reason(&["/bin/sh", "-c", "docker image pull x || true"]), why);
    assert_eq!(obstacle_reason(&["/usr/bin/docker", "rm", "-f", "web"]), None);
}

#[test]
fn unit_that_recreates_its_container_is_no_obstacle() {
    assert_eq!(
        recreate_obstacle_for_unit("docker run --rm --name web x", &[], &["db.service"]),
        None
    );
    assert_eq!(
        recreate_obstacle_for_unit("docker run --name web x", &["docker rm web"], &[]),
        None
    );
}

#[test]
fn unit_that_keeps_the_old_container_or_prevents_rollback_is_an_obstacle() {
    let cases = [
        ("docker start -a web", &[][..], "web.service only starts an existing container", false),
        ("docker run --name web x", &[], "web.service does not remove the old container", true),
        ("docker run --rm x", &[], "the command of web.service does not name the container", true),
        (
            "docker run --rm --pull=always --name web x",
            &[],
            "web.service pulls the image at each start, so it cannot be rolled back",
            true,
        ),
        (
            "docker run --rm --name web x",
            &["web*"],
            "web.service is listed in services.never",
            true,
        ),
    ];
    for (command, never, why, follows) in cases {
        let expected =
            ContainerRecreateObstacle { why: why.to_owned(), follows_reference: follows };
        assert_eq!(recreate_obstacle_for_unit(command, &[], never), Some(expected), "{command}");
    }
}

#[test]
fn unowned_unhealthy_or_shared_containers_are_not_recreated() {
    let compose = || Some(ComposeLabels::new("shop", "web", None));
    let why = |record: WorkloadRecord| {
        find_recreate_obstacle(&record.containers[0], &record, None, &[])
            .map(|obstacle| obstacle.why)
    };
    assert_eq!(why(workload_record_with_web_container(|web| web.compose = compose())), None);
    let nobody = why(workload_record_with_web_container(|_| ())).unwrap();
    assert_eq!(nobody, "it belongs to no unit or Compose project");
    let podman = why(workload_record_with_web_container(|web| {
        web.compose = compose();
        web.engine = ContainerEngine::Podman;
    }));
    assert_eq!(podman.unwrap(), "Compose projects can be recreated only with Docker");
    let unhealthy = why(workload_record_with_web_container(|web| {
        web.compose = compose();
        web.unhealthy = true;
    }));
    assert_eq!(unhealthy.unwrap(), "it is already unhealthy");
    let unchecked = why(workload_record_with_web_container(|web| {
        web.compose = compose();
        web.restore = RestoreMode::No;
    }));
    assert_eq!(unchecked.unwrap(), "its health is not checked (restore=no)");
    let mut joined =
        sample_workload_record(&[running_container("web"), running_container("sidecar")]);
    let at = |name: &str| joined.containers.iter().position(|c| c.name == name).unwrap();
    let (web_index, sidecar_index) = (at("web"), at("sidecar"));
    joined.containers[web_index].compose = compose();
    joined.containers[sidecar_index].shares_with = vec!["web".to_owned()];
    let found = find_recreate_obstacle(&joined.containers[web_index], &joined, None, &[]).unwrap();
    assert_eq!(found.why, "sidecar shares its namespaces or volumes");
}

fn sample_container_image_change(reference: &str, containers: &[&str]) -> ContainerImageChange {
    ContainerImageChange {
        engine: ContainerEngine::Docker,
        reference: reference.to_owned(),
        old: "0".repeat(64),
        new: "1".repeat(64),
        containers: containers
            .iter()
            .map(|name| ContainerToRecreate {
                name: (*name).to_owned(),
                recreator: ContainerRecreateMethod::Unit(String::new()),
            })
            .collect(),
        step: ImageChangeStep::Planned,
    }
}

#[test]
fn dependencies_are_recreated_first() {
    let needs = |service: &str, on: Option<&str>| crate::record::Container {
        compose: Some(ComposeLabels::new("shop", service, on)),
        ..running_container(service)
    };
    let all =
        [needs("a", Some("b:service_started:false")), needs("b", Some("")), needs("c", Some("a"))];
    let changes = vec![
        sample_container_image_change("x:1", &["c", "a"]),
        sample_container_image_change("y:1", &["b"]),
    ];
    let ordered = sort_image_changes_by_dependency(&sample_workload_record(&all), changes);
    let names: Vec<_> = ordered
        .iter()
        .map(|c| {
            c.containers
                .iter()
                .map(|container| container.name.as_str())
                .collect::<Vec<_>>()
                .join(" ")
        })
        .collect();
    assert_eq!(names, ["b", "a c"]);
}

#[test]
fn failed_image_is_denied_but_a_later_image_is_not() {
    let mut journal = ContainerUpdateJournal {
        changes: vec![sample_container_image_change("x:1", &["a"])],
        ..ContainerUpdateJournal::default()
    };
    journal.begin_rollback(0, None);
    assert_eq!(journal.pending_rollbacks(), journal.changes);
    let stuck = "x:1 (docker) cannot be rolled back from 111111111111 to 000000000000";
    assert!(
        journal.failure_messages(RecreateCycleStatus::Failed) == [stuck]
            && journal.denied.is_empty()
    );
    journal.changes[0].step = ImageChangeStep::RollbackEnded { why: None, abandon_reason: None };
    assert!(journal.failure_messages(RecreateCycleStatus::Running).is_empty());
    journal.begin_rollback(0, Some("it is gone".to_owned()));
    journal.begin_rollback(0, Some("again".to_owned()));
    let mut given_up = journal.clone();
    given_up.abandon_rollback(0, "the old image is gone".to_owned());
    let message = "x:1 (docker): the new image 111111111111 failed (again); not rolled back, because the old image is gone";
    assert_eq!(
        (given_up.failure_messages(RecreateCycleStatus::Running), given_up.pending_rollbacks()),
        (vec![message.to_owned()], vec![])
    );
    journal.changes[0].step =
        ImageChangeStep::RollbackEnded { why: Some("again".to_owned()), abandon_reason: None };
    let denied = |id: &str| {
        journal.image_denial_reason(
            ContainerEngine::Docker,
            "docker.io/library/x:1",
            &id.repeat(64),
        )
    };
    assert_eq!((denied("1"), denied("2")), (Some("it is gone"), None));
    let message =
        "x:1 (docker): the new image 111111111111 failed (again); rolled back to 000000000000";
    assert_eq!(journal.failure_messages(RecreateCycleStatus::Running), [message]);
    assert!(journal.failure_messages(RecreateCycleStatus::Failed).is_empty());
    assert!(
        journal.finish_cycle()
            && journal.failure_messages(RecreateCycleStatus::Running).is_empty()
            && journal.denied.len() == 1
    );
    assert!(!journal.finish_cycle());
}

#[test]
fn only_the_last_pull_of_each_reference_is_kept() {
    let pulled = |id: &str| PulledImage {
        engine: ContainerEngine::Docker,
        reference: "x:1".to_owned(),
        id: id.to_owned(),
        previous_id: "0".to_owned(),
        digest: None,
    };
    let mut journal = ContainerUpdateJournal::default();
    journal.record_pull(pulled("1"));
    journal.record_pull(pulled("2"));
    assert_eq!(journal.last_pull(ContainerEngine::Docker, "x:1").map(|p| p.id.as_str()), Some("2"));
    assert!(
        journal.last_pull(ContainerEngine::Podman, "x:1").is_none() && journal.pulled.len() == 1
    );
}
