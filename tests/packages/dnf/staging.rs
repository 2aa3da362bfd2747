//! Tests that staging with dnf yields exactly the planned files with valid signatures, or nothing.

use std::{fs, time::Duration};

use lockkeeper_api::executor::PackageRollbackMethod;
use lockkeeper_config::settings::NoRollbackPolicy;
use lockkeeper_executor::{
    cycle::confirm::confirm_plan_and_keep_rollback,
    packages::{
        describe::{describe_staged_plan, read_plan_changelogs},
        rollback,
        stage::stage_plan_packages,
    },
};
use lockkeeper_host::clock;
use lockkeeper_packages::{
    PackageError,
    plans::{self, TransactionOutcome},
};

use super::{
    apply, check, check_and_stage, name_set,
    repository::{Package, Repository},
    roll_back,
    server::Server,
    system::System,
};

#[tokio::test]
async fn a_staged_plan_can_be_described_and_its_files_are_deleted_on_confirmation() {
    let repository = Repository::with(&[Package::new("alpha", "1")]);
    let system = System::with(&repository, &["alpha"]);
    let entries = "* Thu Jan 01 2026 Lab <lab@example.com> - 2-1\n- fixed\n\n\
                   * Wed Dec 31 2025 Lab <lab@example.com> - 1-1\n- begun";
    repository.add(&[
        Package::new("alpha", "2").tag("Requires: engine").changelog(entries),
        Package::new("fresh", "1").tag("Provides: engine"),
    ]);
    let plan = check_and_stage(&system).await;
    let details = describe_staged_plan(&system.layout, &plan.id).await.unwrap();
    let rollback_methods: Vec<_> =
        details.packages.iter().map(|p| p.rollback.clone().unwrap()).collect();
    assert_eq!(rollback_methods, [PackageRollbackMethod::Archive, PackageRollbackMethod::Remove]);
    assert_eq!(details.packages[1].needed_by, ["alpha"]);
    assert!(details.without_rollback.is_empty());
    let logs = read_plan_changelogs(&system.layout, &plan.id, "alpha").await.unwrap();
    let text = logs[0].text.clone().unwrap();
    assert!(text.contains("- fixed") && !text.contains("- begun"), "{text}");

    assert_eq!(apply(&system, &plan.id).await, TransactionOutcome::Complete);
    let keep = Duration::from_secs(3600);
    confirm_plan_and_keep_rollback(&system.layout, &plan.id, keep).unwrap();
    let preview = rollback::preview_kept_rollback(&system.layout, keep, clock::wall_clock_now())
        .await
        .unwrap();
    assert!(
        preview.refused.unwrap().contains("only apt")
            && !system.layout.rollback_dir(&plan.id).exists()
    );
    assert!(!plans::is_staged(&system.layout, &plan.id));
    assert!(!system.layout.plan_dir(&plan.id).join("rpms").exists());
}

#[tokio::test]
async fn a_package_that_no_trusted_key_has_signed_is_not_staged() {
    let repository = Repository::with(&[Package::new("alpha", "1")]);
    let system = System::with(&repository, &["alpha"]);
    for other in [Package::new("alpha", "2").unsigned(), Package::new("alpha", "2")] {
        // The first package is unsigned, and the second is signed by a key that the system has not
        // imported.
        let stranger = Repository::with(&[other]);
        let address = format!("file://{}", stranger.path().display());
        let text = format!("[stranger]\nname=stranger\nbaseurl={address}\ngpgcheck=0\n");
        system.write("etc/yum.repos.d/stranger.repo", &text);
        let plan = check(&system.layout).await.unwrap().plan.unwrap();
        let staged = stage_plan_packages(&system.layout, &plan.id, NoRollbackPolicy::Allow).await;
        let error = staged.unwrap_err().to_string();
        assert!(error.contains("alpha.noarch.rpm has no valid signature"), "{error}");
        assert!(!plans::is_staged(&system.layout, &plan.id));
        assert!(!system.layout.plan_dir(&plan.id).join("rpms").exists());
    }
}

#[tokio::test]
async fn a_repository_that_swapped_a_file_fails_staging_and_leaves_nothing() {
    let repository = Repository::with(&[Package::new("alpha", "1")]);
    let system = System::with(&repository, &["alpha"]);
    repository.add(&[Package::new("alpha", "2")]);
    let plan = check(&system.layout).await.unwrap().plan.unwrap();
    let file = repository.path().join("alpha-2-1.noarch.rpm");
    let mut bytes = fs::read(&file).unwrap();
    let last = bytes.len() - 1;
    bytes[last] ^= 1;
    fs::write(&file, bytes).unwrap();
    let staged = stage_plan_packages(&system.layout, &plan.id, NoRollbackPolicy::Allow).await;
    assert!(
        matches!(staged, Err(PackageError::Failed { operation: "downloading", .. })),
        "{staged:?}"
    );
    assert!(!system.layout.plan_dir(&plan.id).join("rpms").exists());
}

#[tokio::test]
async fn rpms_that_a_server_lists_but_lacks_are_reported_and_the_rest_is_staged() {
    let first = ["alpha", "beta"].map(|name| Package::new(name, "1"));
    let repository = Repository::with(&first);
    let system = System::with(&repository, &["alpha", "beta"]);
    repository.add(&["alpha", "beta"].map(|name| Package::new(name, "2")));
    let server = Server::start(repository.path());
    system.set_repository_url("lab", &server.address());
    let file = |name: &str| repository.path().join(name);
    fs::rename(file("alpha-2-1.noarch.rpm"), file("elsewhere")).unwrap();
    fs::remove_file(file("beta-1-1.noarch.rpm")).unwrap();
    let plan = check(&system.layout).await.unwrap().plan.unwrap();
    let error =
        stage_plan_packages(&system.layout, &plan.id, NoRollbackPolicy::Allow).await.unwrap_err();
    assert!(error.to_string().contains("alpha-2-1.noarch"), "{error}");
    assert!(!system.layout.plan_dir(&plan.id).join("rpms").exists());

    fs::rename(file("elsewhere"), file("alpha-2-1.noarch.rpm")).unwrap();
    stage_plan_packages(&system.layout, &plan.id, NoRollbackPolicy::Allow).await.unwrap();
    let missing = describe_staged_plan(&system.layout, &plan.id).await.unwrap().without_rollback;
    assert_eq!(missing.len(), 1, "{missing:?}");
    assert!(missing[0].starts_with("beta 1-1: ") && missing[0].contains("404"), "{missing:?}");
    drop(server);
    assert_eq!(apply(&system, &plan.id).await, TransactionOutcome::Complete);
    let reason = match roll_back(&system, &plan.id).await {
        TransactionOutcome::Refused { reason } => reason,
        other => panic!("not refused: {other:?}"),
    };
    assert_eq!(reason, "cannot roll back beta-2-1.noarch");
    assert_eq!(system.packages(), name_set(["alpha-2-1", "beta-2-1"]));
}

#[tokio::test]
async fn the_rollback_policy_decides_if_no_repository_has_the_previous_version() {
    let repository = Repository::with(&[Package::new("alpha", "1")]);
    let system = System::with(&repository, &["alpha"]);
    repository.publish(&[Package::new("alpha", "2")]);
    let plan = check(&system.layout).await.unwrap().plan.unwrap();
    let refused =
        stage_plan_packages(&system.layout, &plan.id, NoRollbackPolicy::Refuse).await.unwrap_err();
    assert!(refused.to_string().contains("alpha 1-1: no repository has it"), "{refused}");
    assert!(!plans::is_staged(&system.layout, &plan.id));
    stage_plan_packages(&system.layout, &plan.id, NoRollbackPolicy::Allow).await.unwrap();
    let details = describe_staged_plan(&system.layout, &plan.id).await.unwrap();
    assert_eq!(details.without_rollback, ["alpha 1-1: no repository has it any more"]);
}

#[tokio::test]
async fn a_previous_version_is_taken_from_dnfs_cache_only_if_the_cached_rpm_matches() {
    let first = ["alpha", "beta"].map(|name| Package::new(name, "1"));
    let repository = Repository::with(&first);
    let system = System::with_config(&repository, &["alpha", "beta"], "keepcache=1\n");
    // Serve over HTTP, because dnf does not cache packages from a local repository.
    let server = Server::start(repository.path());
    system.set_repository_url("lab", &server.address());
    system.dnf(&["reinstall", "alpha", "beta"]);
    let before = system.packages();
    let cached = |name: &str| {
        let cache = fs::read_dir(system.root().join("var/cache/dnf")).unwrap().flatten();
        let mut files = cache.map(|entry| entry.path().join("packages").join(name));
        files.find(|file| file.exists()).unwrap()
    };
    let (alpha, beta) = (cached("alpha-1-1.noarch.rpm"), cached("beta-1-1.noarch.rpm"));
    repository.publish(&["alpha", "beta"].map(|name| Package::new(name, "2")));
    let good = fs::read(&beta).unwrap();
    // A cached file with the right name but another package inside must not be used for the
    // rollback.
    fs::copy(&alpha, &beta).unwrap();
    let plan = check_and_stage(&system).await;
    let missing = describe_staged_plan(&system.layout, &plan.id).await.unwrap().without_rollback;
    assert_eq!(missing, ["beta 1-1: no repository has it any more"]);

    fs::write(&beta, good).unwrap();
    plans::unmark_staged(&system.layout, &plan.id).unwrap();
    stage_plan_packages(&system.layout, &plan.id, NoRollbackPolicy::Refuse).await.unwrap();
    drop((server, repository));
    fs::remove_dir_all(system.root().join("var/cache/dnf")).unwrap();
    assert_eq!(apply(&system, &plan.id).await, TransactionOutcome::Complete);
    assert_eq!(roll_back(&system, &plan.id).await, TransactionOutcome::Complete);
    assert_eq!(system.packages(), before);
}
