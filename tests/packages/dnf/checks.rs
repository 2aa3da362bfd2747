//! Tests which updates a check with dnf selects, and the reasons it gives for keeping the others
//! back.

use lockkeeper_config::settings::{NewDependencyPolicy, RemovalPolicy};
use lockkeeper_core::packages::{kept_back::KeptBackPackage, origin::AllowedOrigins};
use lockkeeper_executor::{
    UpdateSettings, packages::check as verb, reboot::evidence::reboot_evidence,
};
use lockkeeper_packages::PackageError;
use lockkeeper_selection::canary::SoakedVersions;
use sha2::{Digest, Sha256};

use super::{
    check, check_with,
    repository::{Package, Repository},
    system::System,
    version_changes,
};

/// Formats each kept-back package as `name version: reason-code`.
fn kept_back_lines(kept_back: &[KeptBackPackage]) -> Vec<String> {
    kept_back
        .iter()
        .map(|kept| format!("{} {}: {}", kept.name, kept.version, kept.why.code))
        .collect()
}

fn initial_packages() -> Vec<Package> {
    ["alpha", "beta", "brk", "lock", "excl", "old"].map(|name| Package::new(name, "1")).into()
}

fn packages_with_updates() -> Vec<Package> {
    let mut packages = initial_packages();
    packages.extend([
        Package::new("alpha", "2").tag("Requires: fresh"),
        Package::new("fresh", "1"),
        Package::new("beta", "2").tag("Epoch: 1"),
        Package::new("brk", "2").tag("Requires: nothing-has-it"),
        Package::new("lock", "2"),
        Package::new("excl", "2"),
        Package::new("new", "2").tag("Obsoletes: old"),
    ]);
    packages
}

fn initial_system(repository: &Repository) -> System {
    System::with(repository, &["alpha", "beta", "brk", "lock", "excl", "old"])
}

#[tokio::test]
async fn a_check_proposes_exact_packages_and_says_why_the_rest_is_kept_back() {
    let repository = Repository::with(&initial_packages());
    let system = initial_system(&repository);
    let report = check(&system.layout).await.unwrap();
    assert_eq!((report.plan, report.kept_back), (None, Vec::new()));

    repository.publish(&packages_with_updates());
    system.dnf(&["versionlock", "add", "lock-0:1-1"]);
    let conf = std::fs::read_to_string(system.root().join("etc/dnf/dnf.conf")).unwrap();
    system.write("etc/dnf/dnf.conf", &format!("{conf}excludepkgs=excl\n"));
    let before = system.packages();
    let report = check(&system.layout).await.unwrap();
    let plan = report.plan.unwrap();
    assert_eq!(version_changes(&plan), ["alpha 1-1 > 2-1", "beta 1-1 > 1:2-1", "fresh - > 1-1"]);
    let file = std::fs::read(repository.path().join("beta-2-1.noarch.rpm")).unwrap();
    let digest = lockkeeper_core::digest::encode_hex(&Sha256::digest(&file));
    let beta = &plan.packages[1];
    assert_eq!((&beta.sha256, beta.size), (&digest, file.len() as u64));
    assert_eq!((beta.arch.as_str(), beta.origin.as_str()), ("noarch", "lab"));
    assert_eq!(
        kept_back_lines(&report.kept_back),
        ["brk 2-1: unmet", "excl 2-1: held", "lock 2-1: held", "new 2-1: removes"]
    );
    assert_eq!(system.packages(), before);
}

#[tokio::test]
async fn selection_rules_exclude_packages_and_keep_back_their_dependants() {
    let repository = Repository::with(&initial_packages());
    let system = initial_system(&repository);
    repository.publish(&packages_with_updates());
    let check_summary = |change: fn(&mut lockkeeper_config::settings::PackageSettings)| {
        let layout = &system.layout;
        async move {
            let report = check_with(layout, change).await.unwrap();
            let plan = report.plan.map_or_default(|plan| version_changes(&plan));
            (plan.join(", "), kept_back_lines(&report.kept_back).join(", "))
        }
    };
    let (plan, kept) =
        check_summary(|p| p.deny = vec!["fr*".into(), "lock".into(), "excl".into()]).await;
    assert_eq!(plan, "beta 1-1 > 1:2-1");
    let denied = "excl 2-1: denied, fresh 1-1: denied, lock 2-1: denied, new 2-1: removes";
    assert_eq!(kept, format!("alpha 2-1: needs, brk 2-1: unmet, {denied}"));
    let (plan, kept) = check_summary(|p| p.allow = vec!["beta".into()]).await;
    assert_eq!(plan, "beta 1-1 > 1:2-1");
    assert!(kept.starts_with("alpha 2-1: not-allowed, brk 2-1: unmet"), "{kept}");
    let (plan, kept) = check_summary(|p| p.new_dependencies = NewDependencyPolicy::Refuse).await;
    assert_eq!(plan, "beta 1-1 > 1:2-1, excl 1-1 > 2-1, lock 1-1 > 2-1");
    assert_eq!(kept, "alpha 2-1: needs, brk 2-1: unmet, fresh 1-1: new, new 2-1: new");
    let (plan, kept) =
        check_summary(|p| p.origins = AllowedOrigins::Patterns(vec!["o=other".into()])).await;
    assert_eq!(plan, "");
    assert!(kept.contains("alpha 2-1: origin") && kept.contains("beta 1:2-1: origin"), "{kept}");
    let (plan, _) =
        check_summary(|p| p.origins = AllowedOrigins::Patterns(vec!["o=la*".into()])).await;
    assert!(plan.contains("alpha 1-1 > 2-1"), "{plan}");

    let error =
        check_with(&system.layout, |p| p.origins = AllowedOrigins::Distribution).await.unwrap_err();
    assert!(error.to_string().contains("packages.origins"), "{error}");
    let error =
        check_with(&system.layout, |p| p.removals = RemovalPolicy::Allow).await.unwrap_err();
    assert!(error.to_string().contains("packages.removals"), "{error}");
}

#[tokio::test]
async fn security_origins_select_only_packages_named_in_an_advisory() {
    let repository = Repository::with(&initial_packages());
    let system = initial_system(&repository);
    repository.publish(&packages_with_updates());
    let security =
        |p: &mut lockkeeper_config::settings::PackageSettings| p.origins = AllowedOrigins::Security;
    let report = check_with(&system.layout, security).await.unwrap();
    assert_eq!(report.plan, None);
    assert!(kept_back_lines(&report.kept_back).contains(&"lock 2-1: origin".to_owned()));

    repository.add_security_advisory("alpha", "2");
    let report = check_with(&system.layout, security).await.unwrap();
    assert_eq!(version_changes(&report.plan.unwrap()), ["alpha 1-1 > 2-1", "fresh - > 1-1"]);
    assert!(kept_back_lines(&report.kept_back).contains(&"beta 1:2-1: origin".to_owned()));
}

#[tokio::test]
async fn a_follower_plans_only_versions_that_its_canary_has_verified() {
    let repository = Repository::with(&initial_packages());
    let system = initial_system(&repository);
    repository.publish(&packages_with_updates());
    let packages = lockkeeper_config::settings::PackageSettings {
        origins: AllowedOrigins::All,
        ..lockkeeper_config::settings::Settings::default().packages
    };
    let rules = UpdateSettings {
        security_limit: std::time::Duration::ZERO,
        defers_reboots: false,
        packages,
        only: Vec::new(),
        canary_group: Some("canary".to_owned()),
        selection_fingerprint: String::new(),
        containers: lockkeeper_config::settings::Settings::default().containers,
        channel: None,
        download: lockkeeper_config::settings::Settings::default().download,
    };
    let mut soaked = SoakedVersions::default();
    soaked.allowed.insert("lock:noarch".to_owned(), ["2-1".to_owned()].into());
    let report =
        verb::check_for_package_updates(&system.layout, &rules, Some(soaked), None).await.unwrap();
    assert_eq!(version_changes(&report.plan.unwrap()), ["lock 1-1 > 2-1"]);
    assert!(kept_back_lines(&report.kept_back).contains(&"beta 1:2-1: canary".to_owned()));
    assert!(verb::check_for_package_updates(&system.layout, &rules, None, None).await.is_err());
}

#[tokio::test]
async fn an_unreachable_repository_fails_the_check_despite_skip_if_unavailable() {
    let repository = Repository::with(&initial_packages());
    let system = initial_system(&repository);
    system.write(
        "etc/yum.repos.d/gone.repo",
        "[gone]\nname=gone\nbaseurl=file:///nonexistent\nskip_if_unavailable=True\n",
    );
    let error = check(&system.layout).await.unwrap_err();
    assert!(matches!(error, PackageError::Sources(_)), "{error:?}");
    assert!(error.to_string().contains("'gone'"), "{error}");
}

#[tokio::test]
async fn a_new_kernel_is_planned_without_removing_older_ones() {
    let kernels = ["1", "2", "3"].map(|version| Package::new("kernel", version));
    let repository = Repository::with(&kernels);
    let system = System::with(&repository, &["kernel-1", "kernel-2", "kernel-3"]);
    repository.add(&[Package::new("kernel", "4")]);
    let report = check(&system.layout).await.unwrap();
    assert_eq!(version_changes(&report.plan.unwrap()), ["kernel - > 4-1"]);
    let evidence = format!("{:?}", reboot_evidence(&system.layout).await);
    assert!(evidence.contains("kernel 3-1 was installed since this boot"), "{evidence}");
}
