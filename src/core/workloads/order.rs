//! Computes the dependencies between recorded containers, from Compose labels and shared
//! namespaces. They determine the order in which containers are started or recreated.

use std::collections::BTreeSet;

use super::{
    container::{Dependency, Until},
    record::RecordedContainer,
};

/// A dependency of one container on another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Need {
    /// The index of the required container in the workload record.
    pub on: usize,
    /// The state that the required container must reach first.
    pub until: Until,
}

/// The dependency graph of the recorded containers, with warnings about dependencies that cannot be
/// honoured.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Order {
    /// The dependencies of each container, indexed like the containers in the workload record.
    pub needs: Vec<Vec<Need>>,
    pub doubts: Vec<String>,
}

impl Order {
    /// Builds the dependency graph from the containers' labels and shared namespaces. Circular
    /// dependencies are dropped, so the affected containers start in their previous order.
    #[must_use]
    pub fn of(containers: &[RecordedContainer]) -> Self {
        let mut order = Self { needs: Vec::new(), doubts: Vec::new() };
        for (at, container) in containers.iter().enumerate() {
            let mut needs = joined(containers, container);
            needs.extend(before(containers, at));
            for dependency in container.compose.iter().flat_map(|compose| &compose.depends_on) {
                let found = of_service(containers, container, dependency);
                // A dependency that ran to completion was not running, so it is not in the record.
                if found.is_empty() && dependency.until != Until::Completed {
                    order.doubts.push(format!(
                        "{container} depends on {}, which was not running before: ignoring this dependency",
                        dependency.service
                    ));
                }
                needs.extend(found);
            }
            order.needs.push(needs);
        }
        order.open_circles(containers);
        order
    }

    /// Returns `indices` plus the indices of all their transitive dependencies, in the previous
    /// start order.
    #[must_use]
    pub fn with_needs(&self, places: &[usize]) -> Vec<usize> {
        let (mut all, mut due) = (BTreeSet::new(), places.to_vec());
        while let Some(at) = due.pop() {
            if all.insert(at) {
                due.extend(self.needs[at].iter().map(|need| need.on));
            }
        }
        all.into_iter().collect()
    }

    fn open_circles(&mut self, containers: &[RecordedContainer]) {
        let mut left: Vec<usize> = (0..containers.len()).collect();
        loop {
            let blocked = |of: &usize| self.needs[*of].iter().any(|need| left.contains(&need.on));
            let still: Vec<usize> = left.iter().copied().filter(blocked).collect();
            if still.len() == left.len() {
                break;
            }
            left = still;
        }
        if left.is_empty() {
            return;
        }
        let names: Vec<String> = left.iter().map(|at| containers[*at].to_string()).collect();
        self.doubts.push(format!(
            "{}: circular dependency, so these are started in their previous order",
            names.join(", ")
        ));
        for at in &left {
            self.needs[*at].retain(|need| !left.contains(&need.on));
        }
    }
}

/// Returns dependencies on the containers whose namespaces or volumes `container` uses.
fn joined(containers: &[RecordedContainer], of: &RecordedContainer) -> Vec<Need> {
    let found = |wanted: &String| {
        containers.iter().position(|other| {
            other.engine == of.engine
                && (other.name == *wanted || (!other.id.is_empty() && other.id == *wanted))
        })
    };
    of.joins.iter().filter_map(found).map(|on| Need { on, until: Until::Started }).collect()
}

/// Returns a dependency on the previously started container of the same Compose project, if no
/// container of the project has a `depends_on` label. If any has one, containers without the label
/// have no dependencies.
fn before(containers: &[RecordedContainer], at: usize) -> Option<Need> {
    let of = &containers[at];
    let own = of.compose.as_ref()?;
    let of_project = |other: &&RecordedContainer| {
        let project = other.compose.as_ref().map(|compose| &compose.project);
        other.engine == of.engine && project == Some(&own.project)
    };
    let says = |other: &RecordedContainer| other.compose.as_ref().is_some_and(|c| !c.unlabelled);
    if containers.iter().filter(of_project).any(says) {
        return None;
    }
    let on = containers[..at].iter().rposition(|other| of_project(&other))?;
    Some(Need { on, until: Until::Started })
}

fn of_service(
    containers: &[RecordedContainer],
    of: &RecordedContainer,
    dependency: &Dependency,
) -> Vec<Need> {
    let same = |other: &RecordedContainer| {
        other.engine == of.engine
            && other.compose.as_ref().zip(of.compose.as_ref()).is_some_and(|(other, own)| {
                other.project == own.project && other.service == dependency.service
            })
    };
    let found = containers.iter().enumerate().filter(|(_, other)| same(other));
    found.map(|(on, _)| Need { on, until: dependency.until }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workloads::{
        container::Compose,
        record::{Engine, Policy},
    };

    fn container(service: &str, depends_on: &str) -> RecordedContainer {
        RecordedContainer {
            starter: None,
            left: None,
            lacks: None,
            anew: false,
            command: Vec::new(),
            engine: Engine::Docker,
            name: format!("shop-{service}-1"),
            id: format!("id-of-{service}"),
            image: "web".to_owned(),
            policy: Policy::No,
            unit: None,
            removes_itself: false,
            unhealthy: false,
            started: None,
            restless: false,
            restore: crate::workloads::restore_policy::Restore::Required,
            health_timeout_secs: None,
            compose: Some(Compose::new("shop", service, Some(depends_on))),
            joins: Vec::new(),
        }
    }

    #[test]
    fn conditions_are_read_from_the_label() {
        let compose = Compose::new(
            "shop",
            "web",
            Some(
                "db:service_healthy:false,cache:service_started:true,migrate:service_completed_successfully:false,old",
            ),
        );
        let read: Vec<_> =
            compose.depends_on.iter().map(|d| (d.service.as_str(), d.until)).collect();
        let expected = [
            ("db", Until::Healthy),
            ("cache", Until::Started),
            ("migrate", Until::Completed),
            ("old", Until::Started),
        ];
        assert_eq!(read, expected);
        assert!(Compose::new("shop", "web", Some("")).depends_on.is_empty());
    }

    #[test]
    fn a_service_needs_all_containers_of_what_it_depends_on_in_its_own_project() {
        let web = container(
            "web",
            "db:service_healthy:false,migrate:service_completed_successfully:false",
        );
        let second = RecordedContainer { name: "shop-db-2".to_owned(), ..container("db", "") };
        let other = RecordedContainer {
            compose: Some(Compose::new("blog", "db", Some(""))),
            ..container("db", "")
        };
        let podman = RecordedContainer { engine: Engine::Podman, ..container("db", "") };
        let order = Order::of(&[web, container("db", ""), second, other, podman]);
        let need = |on| Need { on, until: Until::Healthy };
        assert_eq!(order.needs[0], [need(1), need(2)]);
        assert!(order.needs[1..].iter().all(Vec::is_empty) && order.doubts.is_empty());
        assert_eq!(
            (order.with_needs(&[0]), order.with_needs(&[4, 3])),
            (vec![0, 1, 2], vec![3, 4])
        );
    }

    #[test]
    fn a_project_whose_labels_say_nothing_is_started_one_after_the_other_as_before() {
        let of = |project: &str, service: &str| RecordedContainer {
            compose: Some(Compose::new(project, service, None)),
            ..container(service, "")
        };
        let alone = RecordedContainer { compose: None, ..container("alone", "") };
        let all =
            [of("shop", "db"), of("blog", "db"), alone, of("shop", "web"), of("shop", "proxy")];
        let need = |on| vec![Need { on, until: Until::Started }];
        let order = Order::of(&all);
        assert_eq!(order.needs, [vec![], vec![], vec![], need(0), need(3)]);
        assert!(order.doubts.is_empty());
    }

    #[test]
    fn one_label_says_that_who_has_none_needs_nothing() {
        let unlabelled = |service: &str| RecordedContainer {
            compose: Some(Compose::new("shop", service, None)),
            ..container(service, "")
        };
        // The previous start order contradicts the label, and the label must win.
        let all = [container("web", "db:service_started:false"), unlabelled("db"), unlabelled("x")];
        let order = Order::of(&all);
        assert_eq!(order.needs, [vec![Need { on: 1, until: Until::Started }], vec![], vec![]]);
        assert!(order.doubts.is_empty());
    }

    #[test]
    fn a_container_in_anothers_network_needs_it_by_name_or_id() {
        let joins = |name: &str| RecordedContainer {
            joins: vec![name.to_owned()],
            compose: None,
            ..container("web", "")
        };
        let db = container("db", "");
        let order = Order::of(&[db, joins("shop-db-1"), joins("id-of-db"), joins("gone")]);
        let need = Need { on: 0, until: Until::Started };
        assert_eq!(order.needs, [vec![], vec![need], vec![need], vec![]]);
    }

    #[test]
    fn circles_are_opened_and_named_and_the_rest_keeps_its_order() {
        let all =
            [container("a", "b"), container("b", "a"), container("c", "a"), container("d", "x")];
        let order = Order::of(&all);
        assert!(order.needs.iter().take(2).all(Vec::is_empty));
        assert_eq!(
            order.doubts,
            [
                "container shop-d-1 (docker) depends on x, which was not running before: ignoring this dependency",
                "container shop-a-1 (docker), container shop-b-1 (docker), container shop-c-1 (docker): \
                    circular dependency, so these are started in their previous order",
            ]
        );
    }
}
