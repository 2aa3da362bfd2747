//! Decides whether to retry a failed rollback of a container image. Retries are limited, and stop
//! as soon as an administrator has intervened, because another attempt would revert the manual fix.

use super::recreate::{ContainerImageChange, ContainerRecreateMethod, ImageChangeStep};
use crate::record::WorkloadRecord;

pub const MAX_CONTAINER_ROLLBACK_ATTEMPTS: u32 = 5;

/// The state of an image change's reference, containers and units after a failed rollback attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerRollbackObservation {
    /// The id of the image that the reference currently points to.
    pub current_image_id: Option<String>,
    /// Whether the old image still exists locally.
    pub old_image_exists: bool,
    /// The name and image id of each affected container that still exists.
    pub containers: Vec<(String, String)>,
    /// The units that should recreate the containers but are not loaded in systemd.
    pub unloaded_units: Vec<String>,
}

/// How to proceed after a failed attempt to roll back a container image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ContainerRollbackAction {
    /// Attempt the rollback again now.
    Retry,
    /// Wait, because the container engine is not running and nothing can be inspected or changed.
    Wait,
    /// Give up on the rollback for the given reason, and leave everything as it is.
    Abandon(String),
}

/// Decides how to proceed with an unfinished rollback. `observed` is `None` if the container engine
/// is not running. `record` lists the workloads that ran before the update.
#[must_use]
pub fn next_container_rollback_action(
    change: &ContainerImageChange,
    record: &WorkloadRecord,
    observed: Option<&ContainerRollbackObservation>,
) -> ContainerRollbackAction {
    let Some(observed) = observed else { return rollback_action_if_engine_down(change, record) };
    let ContainerImageChange { old, new, step, .. } = change;
    let ours = |id: &String| id == old || id == new;
    let other = observed.containers.iter().find(|(_, id)| !ours(id)).map(|(name, _)| name);
    let why = match (&observed.current_image_id, other, observed.unloaded_units.first()) {
        _ if !observed.old_image_exists => "the old image is gone".to_owned(),
        (None, ..) => "the image name no longer refers to any image".to_owned(),
        (Some(id), ..) if !ours(id) => {
            "the image name now refers to neither the old nor the new image".to_owned()
        }
        (_, Some(container), _) => format!("{container} uses neither the old nor the new image"),
        (.., Some(unit)) => format!("{unit} is no longer loaded"),
        _ if matches!(step, ImageChangeStep::RollingBack { tries, .. } if *tries >= MAX_CONTAINER_ROLLBACK_ATTEMPTS) =>
        {
            format!("{MAX_CONTAINER_ROLLBACK_ATTEMPTS} attempts have failed")
        }
        _ => return ContainerRollbackAction::Retry,
    };
    ContainerRollbackAction::Abandon(why)
}

/// Waits for a stopped engine only if the workload record lists containers of that engine. An
/// engine that was removed for good has none in later records.
fn rollback_action_if_engine_down(
    change: &ContainerImageChange,
    record: &WorkloadRecord,
) -> ContainerRollbackAction {
    let engine = change.engine;
    if record.containers.iter().any(|container| container.engine == engine) {
        ContainerRollbackAction::Wait
    } else {
        ContainerRollbackAction::Abandon(format!(
            "{engine} is not running, and had no running containers before"
        ))
    }
}

impl ContainerImageChange {
    /// Returns the systemd units that recreate the containers of this change.
    #[must_use]
    pub fn recreating_units(&self) -> Vec<String> {
        let unit = |maker: &ContainerRecreateMethod| match maker {
            ContainerRecreateMethod::Unit(unit) => Some(unit.clone()),
            ContainerRecreateMethod::Compose(_) => None,
        };
        self.containers.iter().filter_map(|container| unit(&container.recreator)).collect()
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::{
        container::{ContainerEngine, testing::running_container},
        container_images::recreate::ContainerToRecreate,
        record::Units,
    };

    fn sample_container_image_change(tries: u32) -> ContainerImageChange {
        let maker = ContainerRecreateMethod::Unit("web.service".to_owned());
        ContainerImageChange {
            engine: ContainerEngine::Docker,
            reference: "x:1".to_owned(),
            old: "old".to_owned(),
            new: "new".to_owned(),
            containers: vec![ContainerToRecreate { name: "web".to_owned(), recreator: maker }],
            step: ImageChangeStep::RollingBack { why: Some("it is unhealthy".to_owned()), tries },
        }
    }

    fn sample_workload_record(names: &[&str]) -> WorkloadRecord {
        let containers: Vec<_> = names.iter().map(|name| running_container(name)).collect();
        WorkloadRecord::new("b".to_owned(), Timestamp::UNIX_EPOCH, &Units::new(), &containers)
    }

    fn sample_rollback_observation(
        edit: impl FnOnce(&mut ContainerRollbackObservation),
    ) -> ContainerRollbackObservation {
        let mut seen = ContainerRollbackObservation {
            current_image_id: Some("new".to_owned()),
            old_image_exists: true,
            containers: vec![("web".to_owned(), "new".to_owned())],
            unloaded_units: Vec::new(),
        };
        edit(&mut seen);
        seen
    }

    fn rollback_action_after_tries(
        tries: u32,
        edit: impl FnOnce(&mut ContainerRollbackObservation),
    ) -> ContainerRollbackAction {
        next_container_rollback_action(
            &sample_container_image_change(tries),
            &sample_workload_record(&["web"]),
            Some(&sample_rollback_observation(edit)),
        )
    }

    #[test]
    fn unfinished_rollback_is_retried_a_limited_number_of_times() {
        assert_eq!(rollback_action_after_tries(1, |_| ()), ContainerRollbackAction::Retry);
        assert_eq!(
            rollback_action_after_tries(1, |seen| seen.current_image_id = Some("old".to_owned())),
            ContainerRollbackAction::Retry
        );
        assert_eq!(
            rollback_action_after_tries(1, |seen| seen.containers[0].1 = "old".to_owned()),
            ContainerRollbackAction::Retry
        );
        assert_eq!(
            rollback_action_after_tries(MAX_CONTAINER_ROLLBACK_ATTEMPTS - 1, |seen| seen
                .containers
                .clear()),
            ContainerRollbackAction::Retry
        );
        assert_eq!(
            rollback_action_after_tries(MAX_CONTAINER_ROLLBACK_ATTEMPTS, |_| ()),
            ContainerRollbackAction::Abandon("5 attempts have failed".to_owned())
        );
    }

    #[test]
    fn rollback_is_abandoned_after_manual_changes() {
        let leave = |why: &str| ContainerRollbackAction::Abandon(why.to_owned());
        let gone = rollback_action_after_tries(1, |seen| seen.old_image_exists = false);
        assert_eq!(gone, leave("the old image is gone"));
        let unnamed = rollback_action_after_tries(1, |seen| seen.current_image_id = None);
        assert_eq!(unnamed, leave("the image name no longer refers to any image"));
        let moved =
            rollback_action_after_tries(1, |seen| seen.current_image_id = Some("third".to_owned()));
        assert_eq!(moved, leave("the image name now refers to neither the old nor the new image"));
        let fixed =
            rollback_action_after_tries(1, |seen| seen.containers[0].1 = "third".to_owned());
        assert_eq!(fixed, leave("web uses neither the old nor the new image"));
        let dropped = rollback_action_after_tries(1, |seen| {
            seen.unloaded_units = vec!["web.service".to_owned()];
        });
        assert_eq!(dropped, leave("web.service is no longer loaded"));
    }

    #[test]
    fn stopped_engine_is_waited_for_only_if_it_had_containers() {
        assert_eq!(
            next_container_rollback_action(
                &sample_container_image_change(MAX_CONTAINER_ROLLBACK_ATTEMPTS),
                &sample_workload_record(&["web"]),
                None
            ),
            ContainerRollbackAction::Wait
        );
        let gone = ContainerRollbackAction::Abandon(
            "docker is not running, and had no running containers before".to_owned(),
        );
        assert_eq!(
            next_container_rollback_action(
                &sample_container_image_change(1),
                &sample_workload_record(&[]),
                None
            ),
            gone
        );
    }
}
