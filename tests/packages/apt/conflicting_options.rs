//! Tests that options in the administrator's apt configuration cannot weaken lockkeeper's
//! guarantees.

use lockkeeper_api::executor::{InstallReport, RollbackReport};

use super::{
    apply, check, check_and_stage, roll_back, system::System, system_with_updates, version_changes,
};

fn write_apt_config(system: &System, text: &str) {
    system.write("etc/apt/apt.conf.d/own", text);
}

#[tokio::test]
async fn an_unsigned_archive_is_an_error_even_if_apt_allows_insecure_repositories() {
    let (archive, system) = system_with_updates();
    write_apt_config(
        &system,
        "Acquire::AllowInsecureRepositories \"true\";\n\
         Acquire::AllowDowngradeToInsecureRepositories \"true\";\n\
         APT::Get::AllowUnauthenticated \"true\";\n",
    );
    check(&system.layout).await.unwrap();
    archive.break_signature();
    let forged = check(&system.layout).await.unwrap_err().to_string();
    assert!(forged.contains(archive.path().to_str().unwrap()), "{forged}");
    std::fs::remove_file(archive.path().join("InRelease")).unwrap();
    let missing = check(&system.layout).await.unwrap_err().to_string();
    assert!(missing.contains("signed"), "{missing}");
}

#[tokio::test]
async fn a_hold_is_respected_and_reported_despite_ignore_hold_and_quiet() {
    let (_archive, system) = system_with_updates();
    system.apt_mark(&["hold", "gamma"]);
    write_apt_config(
        &system,
        "APT::Ignore-Hold \"true\";\nAPT::Get::allow-change-held-packages \"true\";\nquiet \"2\";\n",
    );
    let report = check(&system.layout).await.unwrap();
    let [kept] = &report.kept_back[..] else { panic!("{report:?}") };
    assert_eq!((kept.name.as_str(), kept.why.code.as_str()), ("gamma", "held"));
    let plan = check_and_stage(&system).await;
    assert_eq!(version_changes(&plan), ["alpha 1.0 1.1", "beta 1:1.0 1:1.1", "delta  0.1"]);
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    assert_eq!(system.version("gamma"), "hi 1.0");
}

#[tokio::test]
async fn a_rollback_removes_new_packages_even_if_apt_config_forbids_removals() {
    let (_archive, system) = system_with_updates();
    write_apt_config(&system, "APT::Get::Remove \"false\";\n");
    let before = system.versions();
    let plan = check_and_stage(&system).await;
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
    assert_eq!(system.versions(), before);
}

#[tokio::test]
async fn an_update_is_installed_despite_download_only_simulate_and_configure_pending() {
    for option in ["APT::Get::Download-Only \"true\";", "APT::Get::Simulate \"true\";"] {
        let (_archive, system) = system_with_updates();
        write_apt_config(&system, &format!("{option}\nDPkg::ConfigurePending \"false\";\n"));
        let plan = check_and_stage(&system).await;
        assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied, "{option}");
    }
}
