use super::*;
use crate::{
    container::{ComposeLabels, ContainerEngine, ContainerHealth, testing::running_container},
    container_images::{
        compose::tests::{exited, service},
        groups::group_containers,
    },
    record::{SystemdUnit, Units, WorkloadRecord},
    unit::testing::running_service,
};

const HOUR: i64 = 3600;

/// A machine on which every reference has the new image `new-REFERENCE`, found at hour 0.
#[derive(Default)]
struct Machine {
    containers: Vec<Container>,
    services: Units,
    ignore: Vec<String>,
    /// The reference that the rules keep back, while the others go on.
    waiting: &'static str,
    references: BTreeMap<String, ReferenceFacts>,
    journal: ContainerUpdateJournal,
}

fn at(hour: i64) -> Timestamp {
    Timestamp::from_second(hour * HOUR).unwrap()
}

impl Machine {
    fn new(containers: &[Container]) -> Self {
        let facts = |Container { image, .. }: &Container| {
            let pulled = PulledImage {
                engine: ContainerEngine::Docker,
                reference: image.clone(),
                id: format!("new-{image}"),
                previous_id: "old".to_owned(),
                digest: None,
                seen: Some((at(0), at(0))),
                is_rolled_back: false,
                failure: None,
            };
            let tagged = Some("old".to_owned());
            (image.clone(), ReferenceFacts { tagged, excluded: None, pulled: Some(pulled) })
        };
        let references = containers.iter().map(facts).collect();
        Self { containers: containers.to_vec(), references, ..Self::default() }
    }

    fn with_unit(mut self, name: &str, active: &str, command: &str) -> Self {
        let exec_start = vec![command.split(' ').map(str::to_owned).collect()];
        let unit = SystemdUnit { exec_start, active: active.to_owned(), ..running_service(name) };
        self.services.insert(name.to_owned(), unit);
        self
    }

    fn reference(&mut self, name: &str) -> &mut ReferenceFacts {
        self.references.get_mut(name).unwrap()
    }

    fn plans(&self) -> Vec<GroupPlan> {
        let record = WorkloadRecord::new(String::new(), at(10), &self.services, &self.containers);
        let machine = MachineFacts {
            record: &record,
            services: &self.services,
            ignore: &self.ignore,
            never_restart: &[],
            mending: &[],
        };
        let admit = |mut offer: Offer| {
            let why = KeepBackReason::new(KeepBackCode::ConvertsData, "it converts data");
            let waiting = offer.items.extract_if(.., |offered| offered.item.name == self.waiting);
            let kept_back = waiting.map(|offered| (offered.item, why.clone())).collect();
            Admission { kept_back, ..crate::container_images::admit_all(offer) }
        };
        let facts = PlanFacts {
            machine,
            references: &self.references,
            journal: &self.journal,
            variables: &BTreeMap::new(),
            admit: &admit,
        };
        plan_updates(group_containers(&self.containers, &machine), &facts)
    }

    /// Checks each group's new images, or the beginning of its refusal.
    #[track_caller]
    fn expect(&self, expected: &[&str]) {
        let describe = |plan: &GroupPlan| {
            let Some(Change { name, items, .. }) = plan.ready() else {
                return plan.refusal().unwrap().to_owned();
            };
            format!(
                "{name}: {}",
                items.iter().map(|item| &*item.name).collect::<Vec<_>>().join(", ")
            )
        };
        let found: Vec<String> = self.plans().iter().map(describe).collect();
        let matches = found.iter().zip(expected).all(|(found, start)| found.starts_with(start));
        assert!(matches && found.len() == expected.len(), "{found:#?}");
    }
}

fn plain(name: &str, image: &str) -> Container {
    Container { image: image.to_owned(), ..running_container(name) }
}

fn shop() -> Vec<Container> {
    vec![
        service("shop", "app", "app:1"),
        service("shop", "db", "db:1"),
        exited(service("shop", "migrate", "migrate:1"), 0),
    ]
}

#[test]
fn a_project_is_one_update_with_the_images_of_its_one_shot_services() {
    let stopped = exited(service("old", "app", "app:1"), 0);
    Machine::new(&[shop(), vec![stopped, service("blog", "db", "db:1")]].concat())
        .expect(&["Compose project blog: db:1", "Compose project shop: app:1, db:1, migrate:1"]);
}

#[test]
fn an_image_that_waits_is_left_out_only_while_its_tag_stays() {
    let mut machine = Machine { waiting: "db:1", ..Machine::new(&shop()) };
    machine.expect(&["Compose project shop: app:1, migrate:1"]);
    machine.reference("db:1").tagged = Some("new-db:1".to_owned());
    machine.expect(&["it converts data"]);
}

#[test]
fn a_project_waits_for_an_image_that_could_not_be_pulled() {
    let mut machine = Machine::new(&shop());
    machine.reference("app:1").pulled.as_mut().unwrap().seen = Some((at(9), at(9)));
    machine.expect(&["db:1 of the same project has to be pulled first"]);
    for reference in ["db:1", "migrate:1"] {
        machine.reference(reference).pulled.as_mut().unwrap().seen = Some((at(0), at(9)));
    }

    machine.expect(&["Compose project shop: app:1"]);
}

#[test]
fn an_image_is_not_kept_up_to_date_while_its_pulls_fail() {
    let mut machine = Machine::new(&shop()[..1]);
    let (plans, mut facts) = (machine.plans(), machine.reference("app:1").clone());
    let pulled = facts.pulled.clone().unwrap();
    for fails in [true, false] {
        machine.journal.record_pull(pulled.clone(), at(1));
        if fails {
            machine.journal.record_failed_pull(pulled.engine, "app:1", "unauthorized");
        }
        facts.pulled = machine.journal.last_pull(pulled.engine, "app:1").cloned();
        let (updated, text) = plans[0].describe_upkeep(&machine.containers[0], &facts);
        assert_eq!((updated, text.ends_with("failed: unauthorized")), (!fails, fails), "{text}");
    }
}

#[test]
fn images_that_somebody_else_has_changed_are_not_installed_along() {
    let mut machine = Machine::new(&shop());
    machine.reference("db:1").excluded = Some("it is built here");
    machine.expect(&["Compose project shop: app:1, migrate:1"]);
    machine.reference("db:1").tagged = Some("rebuilt".to_owned());
    machine.expect(&["db:1 is no longer the image of shop-db-1"]);

    let cron = Container { image_id: "other".to_owned(), ..service("shop", "cron", "app:1") };
    Machine::new(&[shop(), vec![cron]].concat())
        .expect(&["shop-app-1 and shop-cron-1 have different versions of app:1"]);
}

#[test]
fn a_label_of_watchtowers_keeps_only_its_own_image() {
    let mut machine = Machine::new(&shop());
    machine.containers[1].restore_policy.keeps_image = true;
    machine.reference("db:1").pulled.as_mut().unwrap().seen = None;
    machine.expect(&["Compose project shop: app:1, migrate:1"]);
    assert_eq!(machine.plans()[0].admission.kept_back, []);

    machine.reference("db:1").tagged = Some("new-db:1".to_owned());
    machine.expect(&["db:1 is no longer the image of shop-db-1: give it a tag"]);
    machine.reference("db:1").tagged = Some("old".to_owned());

    machine.containers.push(service("shop", "backup", "db:1"));
    machine.expect(&["Compose project shop: app:1, migrate:1"]);
    assert!(
        machine.plans()[0].admission.kept_back[0].1.text.contains("shop-backup-1 has the same one")
    );
}

#[test]
fn only_a_new_image_of_the_labelled_service_converts_data() {
    let mut machine = Machine::new(&shop());
    machine.containers[1].restore_policy.converts_data = true;
    assert_eq!(
        machine.plans()[0].ready().unwrap().converts.as_deref(),
        Some("shop-db-1 converts its data")
    );
    machine.reference("db:1").pulled.as_mut().unwrap().id = "old".to_owned();
    assert_eq!(machine.plans()[0].ready().unwrap().converts, None);
}

#[test]
fn namespaces_may_be_shared_only_with_services_that_compose_recreates_too() {
    let joined = |container| Container { shares_with: vec!["vpn-vpn-1".to_owned()], ..container };
    let (vpn, mut client) =
        (service("vpn", "vpn", "vpn:1"), joined(service("vpn", "client", "c:1")));
    Machine::new(&[vpn.clone(), client.clone()]).expect(&["vpn-client-1 shares the namespaces"]);
    client.compose = Some(ComposeLabels::new("vpn", "client", Some("vpn:service_started:true")));
    Machine::new(&[vpn.clone(), client]).expect(&["Compose project vpn"]);
    Machine::new(&[vpn, joined(service("z", "other", "o:1"))])
        .expect(&["z-other-1 shares the namespaces", "Compose project z"]);
}

#[test]
fn only_obstacles_that_nobody_has_asked_for_are_kept_back() {
    let kept_back = |machine: &Machine| {
        let found = machine.plans().remove(0).into_admission().unwrap_or_default();
        (usize::from(found.ready.is_some()), found.kept_back.len())
    };
    let mut machine = Machine::new(&[plain("web", "web:1")]);
    machine.expect(&["it belongs to no unit or Compose project: run it with the label"]);
    assert_eq!(kept_back(&machine), (0, 1));
    machine.containers[0].restore_policy.update = Some(false);
    assert_eq!(kept_back(&machine), (0, 0));
    machine.containers[0].restore_policy.update = Some(true);
    assert_eq!(kept_back(&machine), (1, 0));
    machine.containers[0].detached_source = Some("/mnt/usb/photos".into());
    machine.expect(&["container web (docker) needs a restart with /mnt/usb/photos mounted"]);
    machine.containers[0].health = ContainerHealth::Unhealthy;
    assert_eq!(kept_back(&machine), (0, 1));
    machine.ignore = vec!["w*".to_owned()];
    assert_eq!(kept_back(&machine), (0, 0));
}

#[test]
fn a_tag_moves_only_with_every_unit_that_would_follow_it() {
    let containers = [service("shop", "app", "app:1"), plain("a", "app:1"), plain("b", "app:1")];
    let with = |command: &str| {
        Machine::new(&containers)
            .with_unit("a.service", "active", "/usr/bin/docker run --rm --name a app:1")
            .with_unit("b.service", "active", command)
    };
    let machine = with("/usr/bin/docker run --rm --name b app:1");
    machine.expect(&["a.service, b.service (docker): app:1", "Compose project shop: app:1"]);
    let plans = machine.plans();
    assert_eq!(plans[1].find_prerequisite(&plans), Some(&plans[0]));
    assert_eq!(plans[0].find_prerequisite(&plans), None);

    let follows = "a.service, b.service (docker) uses the same image";
    with("/usr/bin/docker run --name b app:1").expect(&["b.service does not remove", follows]);
    with("/usr/bin/docker run --rm --pull=always --name b app:1")
        .expect(&["b.service pulls", follows]);
    with("/usr/bin/docker run --rm --name b app:1")
        .with_unit("app-image.service", "active", "/usr/bin/podman image pull app:1")
        .expect(&["app-image.service pulls app:1", "app-image.service uses the same image"]);
    machine
        .with_unit("nightly.service", "inactive", "/usr/bin/docker run --rm app:1 tidy")
        .expect(&["nightly.service uses the same image"; 2]);
}

#[test]
fn an_image_is_known_by_the_manifest_of_its_platform() {
    let mut machine = Machine::new(&shop()[..2]);
    for (id, digest) in [("old", "a"), ("new-app:1", "b"), ("new-db:1", "a")] {
        let found = crate::container_images::newer_tags::TagLookup {
            at: at(0),
            newer: Ok(vec![digest.to_owned()]),
        };
        machine.journal.manifests.insert(id.to_owned(), found);
    }
    assert_eq!(machine.plans()[0].ready().unwrap().suspects(), [NamedVersion::new("app:1", "b")]);
}
