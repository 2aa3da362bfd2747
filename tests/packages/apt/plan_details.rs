//! Tests the package details and changelogs that the executor reports for a staged plan.

use std::{fs, process::Command};

use lockkeeper_api::executor::{PackageDetails, PackageRollbackMethod, StagedPlanDetails};
use lockkeeper_apt::AptError;
use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_executor::packages::describe::{describe_staged_plan, read_plan_changelogs};

use super::{
    archive::{Archive, Package, run},
    check_and_stage,
    rollback::system_with_unsavable_package,
    system::System,
    system_with_updates,
};

fn find_package<'a>(details: &'a StagedPlanDetails, name: &str) -> &'a PackageDetails {
    details.packages.iter().find(|package| package.name == name).unwrap()
}

#[tokio::test]
async fn plan_details_give_each_packages_reason_and_rollback_method() {
    let (archive, system) = system_with_updates();
    archive.publish(&[Package::new("libc6", "1")]);
    system.apt(&["update"]);
    system.apt(&["install", "libc6"]);
    archive.publish(&[
        Package::new("libc6", "2").field("Depends", "linux-image-6.1.0-9-lab"),
        Package::new("linux-image-6.1.0-9-lab", "1"),
        Package::new("gamma", "1.2").field("Recommends", "delta"),
    ]);
    let plan = check_and_stage(&system).await;
    let details = describe_staged_plan(&system.layout, &plan.id).await.unwrap();
    assert_eq!(details.id, plan.id);
    let names = |found: Vec<&String>| found.into_iter().cloned().collect::<Vec<_>>();
    assert_eq!(
        names(details.packages.iter().map(|p| &p.name).collect()),
        names(plan.packages.iter().map(|p| &p.name).collect())
    );
    let delta = find_package(&details, "delta");
    assert_eq!(
        (delta.why.as_str(), &delta.rollback),
        ("needed", &Some(PackageRollbackMethod::Remove))
    );
    assert_eq!(delta.needed_by, ["beta", "gamma"]);
    let alpha = find_package(&details, "alpha");
    assert_eq!(
        (alpha.why.as_str(), &alpha.rollback),
        ("update", &Some(PackageRollbackMethod::Repacked))
    );
    assert!(alpha.needed_by.is_empty() && !alpha.asks_for_reboot);
    assert!(find_package(&details, "libc6").asks_for_reboot);
    let kernel = find_package(&details, "linux-image-6.1.0-9-lab");
    assert!(kernel.asks_for_reboot && kernel.needed_by == ["libc6"], "{kernel:?}");
    assert!(details.without_rollback.is_empty());
}

#[tokio::test]
async fn a_package_that_cannot_be_rolled_back_is_listed_with_the_reason() {
    let (_archive, system) = system_with_unsavable_package();
    let details =
        describe_staged_plan(&system.layout, &check_and_stage(&system).await.id).await.unwrap();
    let Some(PackageRollbackMethod::Missing { why }) = &find_package(&details, "alpha").rollback
    else {
        panic!("{details:?}")
    };
    assert_eq!(details.without_rollback, [format!("alpha 1.0: {why}")]);
    assert_eq!(find_package(&details, "beta").rollback, Some(PackageRollbackMethod::Repacked));
}

#[tokio::test]
async fn describing_an_unknown_plan_is_an_error() {
    let (_archive, system) = system_with_updates();
    let unknown = PlanId::parse(&"0".repeat(64)).unwrap();
    assert!(matches!(
        describe_staged_plan(&system.layout, &unknown).await,
        Err(AptError::NoPlan(_))
    ));
    let found = read_plan_changelogs(&system.layout, &unknown, "").await;
    assert!(matches!(found, Err(AptError::NoPlan(_))));
}

/// Builds a gzipped Debian changelog from `(version, urgency, summary)` entries.
fn gzipped_changelog(entries: &[(&str, &str, &str)]) -> Vec<u8> {
    let entry = |(version, urgency, summary): &(&str, &str, &str)| {
        format!(
            "alpha ({version}) stable; urgency={urgency}\n\n  * {summary}\n\n \
             -- Lab <lab@example.com>  Mon, 23 Nov 2026 12:00:00 +0000\n"
        )
    };
    let text = entries.iter().map(entry).collect::<Vec<_>>().join("\n");
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("c"), text).unwrap();
    run(Command::new("gzip").arg("-n").arg(dir.path().join("c")));
    fs::read(dir.path().join("c.gz")).unwrap()
}

#[tokio::test]
async fn a_changelog_is_read_from_the_staged_deb_and_stops_at_the_installed_version() {
    let archive = Archive::with(&[Package::new("alpha", "1.0"), Package::new("beta", "1.0")]);
    let system = System::with(&archive, &["alpha", "beta"]);
    let entries = [
        ("1.2", "medium", "Newest."),
        ("1.1", "high", "Closes a hole."),
        ("1.0", "critical", "First."),
    ];
    let changelog_gz = gzipped_changelog(&entries);
    archive.publish(&[
        Package::new("alpha", "1.2").file("usr/share/doc/alpha/changelog.gz", &changelog_gz),
        Package::new("beta", "1.1"),
    ]);
    let staged = check_and_stage(&system).await;
    // Remove the source: reading changelogs must not need the archive.
    system.write("etc/apt/sources.list", "");
    let all = read_plan_changelogs(&system.layout, &staged.id, "").await.unwrap();
    assert_eq!(all.iter().map(|entry| entry.name.as_str()).collect::<Vec<_>>(), ["alpha", "beta"]);
    let text = all[0].text.as_deref().unwrap();
    assert!(text.contains("Newest") && text.contains("a hole"), "{text}");
    assert!(!text.contains("First"), "the installed version's entry must be omitted: {text}");
    assert_eq!(all[0].urgency.as_deref(), Some("high"));
    assert_eq!(
        (&all[1].text, &all[1].urgency),
        (&None, &None),
        "a missing changelog is not an error"
    );
    assert_eq!(read_plan_changelogs(&system.layout, &staged.id, "beta").await.unwrap().len(), 1);
    assert!(read_plan_changelogs(&system.layout, &staged.id, "gamma").await.unwrap().is_empty());
}
