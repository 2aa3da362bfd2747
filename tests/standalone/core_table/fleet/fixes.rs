//! Tests which machines count as fixed, not fixed and unknown, by what the whole fleet has seen.

use lockkeeper_fleet::{
    documents::{DocumentId, Documents, split_inventory},
    esm::EsmFixes,
    fixes::FixDocuments,
    overview::Fleet,
    pending::AvailableUpdate,
    record::NodeUpdateStatus,
    search::{FleetSearch, SearchResult},
    select::MachineSelection,
};
use support::builders::{NOON, wall};

use super::builders::add_machine;

const CVE: &str = "CVE-2026-1234";

#[derive(Default)]
struct Store {
    fleet: Fleet,
    documents: Documents,
}

fn fix(name: &str, from: Option<&str>, to: &str) -> AvailableUpdate {
    AvailableUpdate {
        name: name.to_owned(),
        from: from.map(str::to_owned),
        to: to.to_owned(),
        security: true,
        cves: [CVE.to_owned()].into(),
        changelog_read: true,
        installed_on: Some(wall(NOON)),
        ..AvailableUpdate::default()
    }
}

impl Store {
    /// Adds a machine that has `libpq5` in `version`, the `pending` updates and the installed `fixes`.
    fn add(
        &mut self,
        name: &str,
        version: &str,
        [pending, fixes]: [&[AvailableUpdate]; 2],
        edit: impl FnOnce(&mut NodeUpdateStatus),
    ) {
        let mut store = |text: String| {
            let id = DocumentId::of(&text);
            self.documents.insert(id, text);
            id
        };
        let installed = [("libpq5:amd64", version), ("libpq5-dev:amd64", "1")]
            .map(|(name, version)| (name.to_owned(), version.to_owned()));
        add_machine(&mut self.fleet, name, |report| {
            report.documents.inventory =
                split_inventory(&installed.into()).into_iter().map(&mut store).collect();
            [report.documents.pending, report.documents.fixes] =
                [pending, fixes].map(|list| Some(store(serde_json::to_string(list).unwrap())));
            report.old_code = Some([].into());
            edit(report);
        });
    }

    fn run(&self, search: &FleetSearch) -> SearchResult<'_> {
        let (mut machines, mut running) =
            (MachineSelection::default().select_machines(&self.fleet), search.start());
        for _ in 0..FixDocuments::ROUNDS {
            for id in running.missing(&self.fleet, &machines) {
                running.add(id, &self.documents[&id]);
            }
        }
        running.retain_matches(&self.fleet, &mut machines)
    }

    /// Returns the names of the machines that were found, and of the unknown ones.
    fn search(&self, search: &FleetSearch) -> [String; 2] {
        let result = self.run(search);
        [
            result.found.into_keys().collect::<Vec<_>>().join(" "),
            result.unknown.into_keys().collect::<Vec<_>>().join(" "),
        ]
    }
}

fn fleet_with_one_fix() -> Store {
    let (mut store, fixed) = (Store::default(), [fix("libpq5", Some("15.8-1"), "15.10-1")]);
    let unread =
        [AvailableUpdate { name: "sudo".to_owned(), security: true, ..AvailableUpdate::default() }];
    store.add("patched", "15.10-1", [&[], &fixed], |_| ());
    store.add("rebuilt", "15.10-1+b1", [&[], &[]], |_| ());
    store.add("lags", "15.8-1", [&[], &[]], |_| ());
    store.add("unrestarted", "15.10-1", [&[], &[]], |report| {
        report.old_code = Some(["libpq5".to_owned()].into());
    });
    store.add("unread", "15.10-1", [&unread, &[]], |_| ());
    store.add("unscanned", "15.10-1", [&[], &[]], |report| report.old_code = None);
    store.add("other-release", "13.1-1", [&[], &[]], |report| {
        report.versions.system = "Debian 11".into();
    });
    add_machine(&mut store.fleet, "old-agent", |_| ());
    store
}

#[test]
fn a_machine_is_judged_by_what_others_of_its_release_have_seen() {
    let mut store = fleet_with_one_fix();
    let (search, unknown) = (
        FleetSearch::for_cve("cve-2026-1234").unwrap(),
        "old-agent other-release unread unscanned",
    );
    assert_eq!(store.search(&search), ["lags unrestarted", unknown]);

    store.add("newer-series", "17.2-1", [&[], &[fix("libpq5", Some("17.1-1"), "17.2-1")]], |_| ());
    store.add("newer-series-lags", "17.1-1", [&[], &[]], |_| ());
    assert_eq!(store.search(&search), ["lags newer-series-lags unrestarted", unknown]);
}

#[test]
fn what_nobody_has_seen_is_unknown() {
    let store = fleet_with_one_fix();
    let [found, unknown] = store.search(&FleetSearch::for_cve("CVE-2026-9999").unwrap());
    assert_eq!((found.len(), unknown.split(' ').count()), (0, store.fleet.machines.len()));
    assert_eq!(store.search(&FleetSearch::Package("libpq".into())), ["", "old-agent"]);
    assert!(
        store.search(&FleetSearch::Package("libpq5".into()))[0]
            .starts_with("lags other-release patched")
    );
    assert!(FleetSearch::for_cve("CVE-2026-12").is_err());
}

#[test]
fn a_kernel_is_fixed_when_it_or_a_later_one_of_its_series_runs() {
    let (mut store, fixed) =
        (Store::default(), [fix("linux-modules-6.8.0-52-generic", None, "6.8.0-52.53")]);
    for (name, kernel) in [
        ("awaits-reboot", "6.8.0-51-generic"),
        ("rebooted", "6.8.0-52-generic"),
        ("skipped", "6.8.0-100-generic"),
        ("hwe", "6.14.0-9-generic"),
        ("aws", "6.8.0-1020-aws"),
    ] {
        store.add(name, "1", [&[], &fixed], |report| report.versions.kernel = kernel.to_owned());
    }
    assert_eq!(store.search(&FleetSearch::for_cve(CVE).unwrap()), ["awaits-reboot", "aws hwe"]);
}

#[test]
fn a_lagging_machine_has_a_pending_security_update_unless_it_follows_another_series() {
    let (mut store, mut read) = (fleet_with_one_fix(), FixDocuments::default());
    store.add("newer-series", "17.2-1", [&[], &[fix("libpq5", Some("17.1-1"), "17.2-1")]], |_| ());
    for _ in 0..FixDocuments::ROUNDS {
        for id in read.missing(&store.fleet) {
            read.add(id, &store.documents[&id]);
        }
    }
    read.mark_lagging_machines(&mut store.fleet);
    let waiting =
        store.fleet.machines.iter().filter_map(|(id, machine)| {
            Some((id.as_str(), machine.report()?.security_wait()?.since))
        });
    assert_eq!(waiting.collect::<Vec<_>>(), [("lags", wall(NOON))]);
}

#[test]
fn a_hub_that_keeps_its_documents_learns_of_a_fix_for_another_package() {
    // Both packages are in one part of the inventory, which has been read before the second fix is known.
    let parts_with = |name: &str| {
        let parts = split_inventory(&[(name.to_owned(), "1".to_owned())].into());
        parts.iter().position(|part| !part.is_empty())
    };
    let mut names = (0..).map(|number| format!("lib{number}"));
    let neighbour = names.find(|name| parts_with(name) == parts_with("libpq5")).unwrap();
    let (mut store, mut read) = (Store::default(), FixDocuments::default());
    store.add("lags", "15.8-1", [&[], &[]], |_| ());
    let mut lagging = Vec::new();
    for fixed in [fix(&neighbour, Some("1.0-1"), "1.0-2"), fix("libpq5", Some("15.8-1"), "15.10-1")]
    {
        store.add(&fixed.name.clone(), "15.10-1", [&[], &[fixed]], |_| ());
        for _ in 0..FixDocuments::ROUNDS {
            for id in read.missing(&store.fleet) {
                read.add(id, &store.documents[&id]);
            }
        }
        read.mark_lagging_machines(&mut store.fleet);
        lagging.push(store.fleet.machines["lags"].report().unwrap().security_wait().is_some());
    }
    assert_eq!(lagging, [false, true]);
}

#[test]
fn the_pro_clients_output_names_the_fixes_that_are_out_of_reach() {
    let parse = |name: &str| {
        let file = format!("{}/tests/fixtures/pro/{name}.json", env!("CARGO_MANIFEST_DIR"));
        EsmFixes::from_client_output(&std::fs::read_to_string(file).unwrap())
    };
    for name in ["unattached", "not-enabled", "not-entitled"] {
        let fixes = parse(name).unwrap();
        assert_eq!(
            fixes.to_string(),
            "fixes for htop, libmagick and 1 more need Ubuntu Pro",
            "{name}"
        );
    }
    assert!(parse("enabled").unwrap().is_empty());
    assert!(parse("failure").is_err(), "an error must not pass for an empty list");
}

#[test]
fn a_fix_that_needs_ubuntu_pro_is_found_but_does_not_wait() {
    let (mut store, mut read) = (Store::default(), FixDocuments::default());
    store.add("pro", "15.8-1+esm1", [&[], &[fix("libpq5", Some("15.8-1"), "15.8-1+esm1")]], |_| ());
    store.add("free", "15.8-1", [&[], &[]], |report| {
        report.esm_fixes = EsmFixes { count: 1, packages: ["libpq5".to_owned()].into() };
    });
    assert_eq!(
        store.run(&FleetSearch::for_cve(CVE).unwrap()).found["free"],
        "needs Ubuntu Pro for libpq5 15.8-1+esm1"
    );
    let unseen = FleetSearch::for_cve("CVE-2026-9999").unwrap();
    let note = unseen.describe_unknown(&store.run(&unseen)).unwrap();
    assert!(note.contains("that free cannot get: run `pro fix --dry-run CVE-2026-9999`"), "{note}");

    for _ in 0..FixDocuments::ROUNDS {
        for id in read.missing(&store.fleet) {
            read.add(id, &store.documents[&id]);
        }
    }
    read.mark_lagging_machines(&mut store.fleet);
    assert_eq!(store.fleet.machines["free"].security_updates(), 0);
}
