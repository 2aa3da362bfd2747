//! Tests that an update check with apt returns exact packages and rejects untrusted sources.

use std::{fs, process::Command};

use lockkeeper_api::executor::InstallReport;
use lockkeeper_apt::apt_get::apt_command_with_private_lists;
use lockkeeper_config::settings::NoRollbackPolicy;
use lockkeeper_executor::packages::stage::stage_plan_packages;
use lockkeeper_packages::plans;

use super::{
    apply,
    archive::{Archive, Package, run},
    check, check_and_stage, check_for_plan, file_names,
    system::System,
    system_with_updates, version_changes,
};

#[tokio::test]
async fn a_check_returns_exact_packages_with_digests_and_leaves_system_lists_alone() {
    let (archive, system) = system_with_updates();
    let before = file_names(&system.root().join("var/lib/apt/lists"));
    let plan = check_for_plan(&system).await;
    assert_eq!(
        version_changes(&plan),
        ["alpha 1.0 1.1", "beta 1:1.0 1:1.1", "delta  0.1", "gamma 1.0 1.1"]
    );
    let beta = &plan.packages[1];
    let deb = archive.path().join("beta_1-1.1_amd64.deb");
    let sum = run(Command::new("sha256sum").arg(&deb));
    assert_eq!(Some(beta.sha256.as_str()), sum.split(' ').next());
    assert_eq!((beta.size, beta.arch.as_str()), (fs::metadata(&deb).unwrap().len(), "amd64"));
    assert_eq!(beta.origin, "Lab:stable");
    assert_eq!(file_names(&system.root().join("var/lib/apt/lists")), before);
    assert_eq!(plans::load_stored_plan(&system.layout, &plan.id).unwrap(), plan);
    let layout = &system.layout;
    assert!(!layout.apt_cache_path().exists(), "the cache must be removed after a check");
    stage_plan_packages(layout, &plan.id, NoRollbackPolicy::Allow).await.unwrap();
    assert!(!layout.apt_cache_path().exists(), "the cache must be removed after staging");
}

#[tokio::test]
async fn a_system_that_is_up_to_date_has_no_plan() {
    let archive = Archive::with(&[Package::new("alpha", "1.0")]);
    let system = System::with(&archive, &["alpha"]);
    assert_eq!(check(&system.layout).await.unwrap().plan, None);
}

#[tokio::test]
async fn a_held_package_is_not_in_the_plan_and_stays_held() {
    let (_archive, system) = system_with_updates();
    system.apt_mark(&["hold", "gamma"]);
    let plan = check_and_stage(&system).await;
    assert_eq!(version_changes(&plan), ["alpha 1.0 1.1", "beta 1:1.0 1:1.1", "delta  0.1"]);
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    assert_eq!(system.version("gamma"), "hi 1.0");
    assert_eq!(system.apt_mark(&["showhold"]), ["gamma"]);
}

async fn expect_sources_error(system: &System) -> String {
    let error = check(&system.layout).await.unwrap_err();
    assert_eq!(error.kind(), "sources", "{error:?}");
    assert!(
        !system.layout.package_plans_dir().exists(),
        "a plan was made from untrusted package lists"
    );
    error.to_string()
}

#[tokio::test]
async fn a_bad_signature_is_an_error_that_names_the_source() {
    let (archive, system) = system_with_updates();
    archive.break_signature();
    let error = expect_sources_error(&system).await;
    assert!(error.contains(&archive.path().display().to_string()), "{error}");
    // apt 2 reports "BADSIG", and apt 3 reports "manipulated".
    assert!(error.contains("BADSIG") || error.contains("manipulated"), "{error}");
}

#[tokio::test]
async fn an_unknown_signing_key_is_an_error_that_names_the_source() {
    let (archive, system) = system_with_updates();
    let other = Archive::with(&[]);
    fs::write(system.root().join("etc/apt/trusted.gpg.d/lab.gpg"), other.public_key()).unwrap();
    let error = expect_sources_error(&system).await;
    assert!(error.contains(&archive.path().display().to_string()), "{error}");
    assert!(error.contains("NO_PUBKEY") || error.contains("Missing key"), "{error}");
}

#[tokio::test]
async fn expired_lists_are_an_error() {
    let (archive, system) = system_with_updates();
    archive.rebuild_index(&[("Valid-Until", "Wed, 01 Jan 2020 00:00:00 UTC")]);
    let error = expect_sources_error(&system).await;
    assert!(error.contains("is expired"), "{error}");
}

#[tokio::test]
async fn the_download_rate_limit_is_passed_to_apt_as_dl_limit() {
    let system = System::with(&Archive::with(&[Package::new("alpha", "1.0")]), &["alpha"]);
    for (limit, expected) in [(None, false), (Some(2 << 20), true)] {
        let layout = system.layout.clone().with_download_limit(limit);
        let config_dump = apt_command_with_private_lists(&layout, "apt-config")
            .arg("dump")
            .output()
            .await
            .unwrap();
        assert_eq!(
            config_dump.contains("Acquire::http::Dl-Limit \"2048\";"),
            expected,
            "{limit:?}"
        );
    }
}
