//! Computes the dependencies between recorded containers, from Compose labels and shared
//! namespaces. They determine the order in which containers are started or recreated.

use std::collections::BTreeSet;

use super::{
    container::{ComposeDependency, ContainerStartCondition},
    record::RecordedContainer,
};

/// A dependency of one container on another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContainerDependency {
    /// The index of the required container in the workload record.
    pub index: usize,
    /// The state that the required container must reach first.
    pub condition: ContainerStartCondition,
}

/// The dependency graph of the recorded containers, with warnings about dependencies that cannot be
/// honoured.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerStartOrder {
    /// The dependencies of each container, indexed like the containers in the workload record.
    pub dependencies: Vec<Vec<ContainerDependency>>,
    pub warnings: Vec<String>,
}

impl ContainerStartOrder {
    /// Builds the dependency graph from the containers' labels and shared namespaces. Circular
    /// dependencies are dropped, so the affected containers start in their previous order.
    #[must_use]
    pub fn from_containers(containers: &[RecordedContainer]) -> Self {
        let mut order = Self { dependencies: Vec::new(), warnings: Vec::new() };
        for (at, container) in containers.iter().enumerate() {
            let mut needs = namespace_and_volume_dependencies(containers, container);
            needs.extend(implicit_project_dependency(containers, at));
            for dependency in container.compose.iter().flat_map(|compose| &compose.depends_on) {
                let found = compose_service_dependencies(containers, container, dependency);
                // A dependency that ran to completion was not running, so it is not in the record.
                if found.is_empty() && dependency.until != ContainerStartCondition::Completed {
                    order.warnings.push(format!(
                        "{container} depends on {}, which was not running before: ignoring this \
                         dependency",
                        dependency.service
                    ));
                }
                needs.extend(found);
            }
            order.dependencies.push(needs);
        }
        order.break_dependency_cycles(containers);
        order
    }

    /// Returns `indices` plus the indices of all their transitive dependencies, in the previous
    /// start order.
    #[must_use]
    pub fn with_dependencies(&self, indices: &[usize]) -> Vec<usize> {
        let (mut all, mut pending) = (BTreeSet::new(), indices.to_vec());
        while let Some(at) = pending.pop() {
            if all.insert(at) {
                pending.extend(self.dependencies[at].iter().map(|need| need.index));
            }
        }
        all.into_iter().collect()
    }

    fn break_dependency_cycles(&mut self, containers: &[RecordedContainer]) {
        let mut remaining: Vec<usize> = (0..containers.len()).collect();
        loop {
            let blocked = |index: &usize| {
                self.dependencies[*index].iter().any(|need| remaining.contains(&need.index))
            };
            let still: Vec<usize> = remaining.iter().copied().filter(blocked).collect();
            if still.len() == remaining.len() {
                break;
            }
            remaining = still;
        }
        if remaining.is_empty() {
            return;
        }
        let names: Vec<String> = remaining.iter().map(|at| containers[*at].to_string()).collect();
        self.warnings.push(format!(
            "{}: circular dependency, so these are started in their previous order",
            names.join(", ")
        ));
        for at in &remaining {
            self.dependencies[*at].retain(|need| !remaining.contains(&need.index));
        }
    }
}

/// Returns dependencies on the containers whose namespaces or volumes `container` uses.
fn namespace_and_volume_dependencies(
    containers: &[RecordedContainer],
    container: &RecordedContainer,
) -> Vec<ContainerDependency> {
    let found = |wanted: &String| {
        containers.iter().position(|other| {
            other.engine == container.engine
                && (other.name == *wanted || (!other.id.is_empty() && other.id == *wanted))
        })
    };
    container
        .shares_with
        .iter()
        .filter_map(found)
        .map(|on| ContainerDependency { index: on, condition: ContainerStartCondition::Started })
        .collect()
}

/// Returns a dependency on the previously started container of the same Compose project, if no
/// container of the project has a `depends_on` label. If any has one, containers without the label
/// have no dependencies.
fn implicit_project_dependency(
    containers: &[RecordedContainer],
    at: usize,
) -> Option<ContainerDependency> {
    let container = &containers[at];
    let labels = container.compose.as_ref()?;
    let is_in_project = |other: &&RecordedContainer| {
        let project = other.compose.as_ref().map(|compose| &compose.project);
        other.engine == container.engine && project == Some(&labels.project)
    };
    let has_depends_on_label =
        |other: &RecordedContainer| other.compose.as_ref().is_some_and(|c| !c.unlabelled);
    if containers.iter().filter(is_in_project).any(has_depends_on_label) {
        return None;
    }
    let on = containers[..at].iter().rposition(|other| is_in_project(&other))?;
    Some(ContainerDependency { index: on, condition: ContainerStartCondition::Started })
}

fn compose_service_dependencies(
    containers: &[RecordedContainer],
    container: &RecordedContainer,
    dependency: &ComposeDependency,
) -> Vec<ContainerDependency> {
    let same = |other: &RecordedContainer| {
        other.engine == container.engine
            && other.compose.as_ref().zip(container.compose.as_ref()).is_some_and(
                |(other, labels)| {
                    other.project == labels.project && other.service == dependency.service
                },
            )
    };
    let found = containers.iter().enumerate().filter(|(_, other)| same(other));
    found.map(|(on, _)| ContainerDependency { index: on, condition: dependency.until }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{container::ComposeLabels, record::ContainerEngine};

    fn sample_compose_container(service: &str, depends_on: &str) -> RecordedContainer {
        RecordedContainer {
            name: format!("shop-{service}-1"),
            id: format!("id-of-{service}"),
            image: "web".to_owned(),
            compose: Some(ComposeLabels::new("shop", service, Some(depends_on))),
            ..RecordedContainer::default()
        }
    }

    #[test]
    fn conditions_are_read_from_the_label() {
        let compose = ComposeLabels::new(
            "shop",
            "web",
            Some(
                "db:service_healthy:false,cache:service_started:true,migrate:service_completed_successfully:false,old",
            ),
        );
        let read: Vec<_> =
            compose.depends_on.iter().map(|d| (d.service.as_str(), d.until)).collect();
        let expected = [
            ("db", ContainerStartCondition::Healthy),
            ("cache", ContainerStartCondition::Started),
            ("migrate", ContainerStartCondition::Completed),
            ("old", ContainerStartCondition::Started),
        ];
        assert_eq!(read, expected);
        assert!(ComposeLabels::new("shop", "web", Some("")).depends_on.is_empty());
    }

    #[test]
    fn dependency_covers_all_containers_of_the_service_in_the_same_project() {
        let web = sample_compose_container(
            "web",
            "db:service_healthy:false,migrate:service_completed_successfully:false",
        );
        let second = RecordedContainer {
            name: "shop-db-2".to_owned(),
            ..sample_compose_container("db", "")
        };
        let other = RecordedContainer {
            compose: Some(ComposeLabels::new("blog", "db", Some(""))),
            ..sample_compose_container("db", "")
        };
        let podman = RecordedContainer {
            engine: ContainerEngine::Podman,
            ..sample_compose_container("db", "")
        };
        let order = ContainerStartOrder::from_containers(&[
            web,
            sample_compose_container("db", ""),
            second,
            other,
            podman,
        ]);
        let need =
            |on| ContainerDependency { index: on, condition: ContainerStartCondition::Healthy };
        assert_eq!(order.dependencies[0], [need(1), need(2)]);
        assert!(order.dependencies[1..].iter().all(Vec::is_empty) && order.warnings.is_empty());
        assert_eq!(
            (order.with_dependencies(&[0]), order.with_dependencies(&[4, 3])),
            (vec![0, 1, 2], vec![3, 4])
        );
    }

    #[test]
    fn project_without_dependency_labels_starts_sequentially_in_previous_order() {
        let in_project = |project: &str, service: &str| RecordedContainer {
            compose: Some(ComposeLabels::new(project, service, None)),
            ..sample_compose_container(service, "")
        };
        let alone = RecordedContainer { compose: None, ..sample_compose_container("alone", "") };
        let all = [
            in_project("shop", "db"),
            in_project("blog", "db"),
            alone,
            in_project("shop", "web"),
            in_project("shop", "proxy"),
        ];
        let need = |on| {
            vec![ContainerDependency { index: on, condition: ContainerStartCondition::Started }]
        };
        let order = ContainerStartOrder::from_containers(&all);
        assert_eq!(order.dependencies, [vec![], vec![], vec![], need(0), need(3)]);
        assert!(order.warnings.is_empty());
    }

    #[test]
    fn unlabelled_container_has_no_dependencies_if_its_project_uses_labels() {
        let unlabelled = |service: &str| RecordedContainer {
            compose: Some(ComposeLabels::new("shop", service, None)),
            ..sample_compose_container(service, "")
        };
        // The previous start order contradicts the label, and the label must win.
        let all = [
            sample_compose_container("web", "db:service_started:false"),
            unlabelled("db"),
            unlabelled("x"),
        ];
        let order = ContainerStartOrder::from_containers(&all);
        assert_eq!(
            order.dependencies,
            [
                vec![ContainerDependency { index: 1, condition: ContainerStartCondition::Started }],
                vec![],
                vec![]
            ]
        );
        assert!(order.warnings.is_empty());
    }

    #[test]
    fn shared_network_creates_a_dependency_by_name_or_id() {
        let joins = |name: &str| RecordedContainer {
            shares_with: vec![name.to_owned()],
            compose: None,
            ..sample_compose_container("web", "")
        };
        let db = sample_compose_container("db", "");
        let order = ContainerStartOrder::from_containers(&[
            db,
            joins("shop-db-1"),
            joins("id-of-db"),
            joins("gone"),
        ]);
        let need = ContainerDependency { index: 0, condition: ContainerStartCondition::Started };
        assert_eq!(order.dependencies, [vec![], vec![need], vec![need], vec![]]);
    }

    #[test]
    fn circular_and_missing_dependencies_are_dropped_with_a_warning() {
        let all = [
            sample_compose_container("a", "b"),
            sample_compose_container("b", "a"),
            sample_compose_container("c", "a"),
            sample_compose_container("d", "x"),
        ];
        let order = ContainerStartOrder::from_containers(&all);
        assert!(order.dependencies.iter().take(2).all(Vec::is_empty));
        assert_eq!(
            order.warnings,
            [
                "container shop-d-1 (docker) depends on x, which was not running before: ignoring this dependency",
                "container shop-a-1 (docker), container shop-b-1 (docker), container shop-c-1 (docker): \
                    circular dependency, so these are started in their previous order",
            ]
        );
    }
}
