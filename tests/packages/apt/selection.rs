//! Tests which updates a check selects, and the reasons it gives for keeping the others back.

use lockkeeper_api::executor::UpdateCheckReport;
use lockkeeper_config::settings::{NewDependencyPolicy, PackageSettings, PhasedUpdatePolicy};
use lockkeeper_core::packages::{kept_back::KeptBackPackage, origin::AllowedOrigins};
use lockkeeper_executor::{UpdateSettings, packages::check};
use lockkeeper_selection::canary::{CanarySoakTracker, CanaryVerifiedVersions, SoakedVersions};

use super::{
    apply,
    archive::{Archive, Package, run},
    check_and_stage, check_with,
    system::System,
    version_changes,
};

/// Formats each kept-back package as `name installed-version available-version reason-code`.
fn kept_back_lines(report: &UpdateCheckReport) -> Vec<String> {
    let line = |kept: &KeptBackPackage| {
        let installed = kept.installed.as_deref().unwrap_or_default();
        format!("{} {installed} {} {}", kept.name, kept.version, kept.why.code)
    };
    report.kept_back.iter().map(line).collect()
}

fn planned_changes(report: &UpdateCheckReport) -> Vec<String> {
    report.plan.as_ref().map_or_default(version_changes)
}

/// Returns the updates that plain `apt-get upgrade` would install, as `name old new`. Tests compare
/// against this because apt's solvers give different results.
fn simulate_apt_upgrade(system: &System) -> Vec<String> {
    system.apt(&["update"]);
    let text = run(system.command("apt-get").args(["-s", "upgrade", "--with-new-pkgs"]));
    let line = |line: &str| {
        let line = line.strip_prefix("Inst ")?.replace(['[', '(', ']'], "");
        let words: Vec<&str> = line.split(' ').take(3).collect();
        Some(words.join(" "))
    };
    text.lines().filter_map(line).collect()
}

async fn check_report(
    system: &System,
    change: impl FnOnce(&mut PackageSettings),
) -> UpdateCheckReport {
    check_with(&system.layout, change).await.unwrap()
}

/// A Debian system with a release archive, a security archive and a third-party archive, each of
/// which offers updates.
struct DebianSystem {
    system: System,
    archives: [Archive; 3],
}

impl DebianSystem {
    fn new() -> Self {
        let release_fields = |origin, label, codename| {
            [("Origin", origin), ("Label", label), ("Suite", "stable"), ("Codename", codename)]
        };
        let packages_at =
            |version: &str| ["base", "lib", "own"].map(|name| Package::new(name, version));
        let release = Archive::with_release_fields(
            &release_fields("Debian", "Debian", "bookworm"),
            &packages_at("1.0"),
        );
        let system = System::with(&release, &["base", "lib", "own"]);
        release.publish(&[Package::new("base", "1.1"), Package::new("lib", "1.2")]);
        let security = Archive::with_release_fields(
            &release_fields("Debian", "Debian-Security", "bookworm-security"),
            &[Package::new("lib", "1.1")],
        );
        let foreign = Archive::with_release_fields(
            &release_fields("Vendor", "Vendor", "bookworm"),
            &[Package::new("own", "2.0"), Package::new("lib", "9.0")],
        );
        system.add_source("security", &security);
        system.add_source("foreign", &foreign);
        system.write("etc/os-release", "ID=debian\nVERSION_CODENAME=bookworm\n");
        Self { system, archives: [release, security, foreign] }
    }

    async fn check_origins(&self, origins: AllowedOrigins) -> UpdateCheckReport {
        check_report(&self.system, |packages| packages.origins = origins).await
    }
}

#[tokio::test]
async fn packages_come_only_from_allowed_origins() {
    let debian = DebianSystem::new();
    let report = debian.check_origins(AllowedOrigins::Distribution).await;
    assert_eq!(planned_changes(&report), ["base 1.0 1.1", "lib 1.0 1.2"]);
    assert_eq!(kept_back_lines(&report), ["own 1.0 2.0 origin"]);
    let text = &report.kept_back[0].why.text;
    assert_eq!(
        text,
        "it comes from o=Vendor,n=bookworm,l=Vendor, which packages.origins leaves out"
    );

    let report = debian.check_origins(AllowedOrigins::Security).await;
    assert_eq!(
        planned_changes(&report),
        ["lib 1.0 1.1"],
        "the security version wins over the release archive's newer one"
    );
    assert_eq!(kept_back_lines(&report), ["base 1.0 1.1 origin", "own 1.0 2.0 origin"]);

    let report = debian.check_origins(AllowedOrigins::All).await;
    assert_eq!(planned_changes(&report), ["base 1.0 1.1", "lib 1.0 9.0", "own 1.0 2.0"]);
    assert_eq!(kept_back_lines(&report), Vec::<String>::new());

    let vendor = AllowedOrigins::Patterns(vec!["o=Vendor,n=${codename}".to_owned()]);
    let report = debian.check_origins(vendor).await;
    assert_eq!(planned_changes(&report), ["lib 1.0 9.0", "own 1.0 2.0"]);
    assert_eq!(kept_back_lines(&report), ["base 1.0 1.1 origin"]);
}

#[tokio::test]
async fn an_unknown_distribution_is_an_error_instead_of_a_guess() {
    let debian = DebianSystem::new();
    debian.system.write("etc/os-release", "ID=other\nVERSION_CODENAME=one\n");
    let set_origins =
        |packages: &mut PackageSettings| packages.origins = AllowedOrigins::Distribution;
    let error = check_with(&debian.system.layout, set_origins).await.unwrap_err().to_string();
    assert!(error.contains("\"other\"") && error.contains("packages.origins"), "{error}");
}

#[tokio::test]
async fn a_pin_chooses_among_allowed_origins_but_cannot_allow_others() {
    let debian = DebianSystem::new();
    let pin = "Package: own lib\nPin: release o=Vendor\nPin-Priority: 990\n\n\
               Package: base\nPin: version 1.0\nPin-Priority: 1001\n";
    for file in ["etc/apt/preferences", "etc/apt/preferences.d/own"] {
        debian.system.write(file, pin);
        let report = debian.check_origins(AllowedOrigins::Distribution).await;
        assert_eq!(planned_changes(&report), ["lib 1.0 1.2"], "{file}");
        assert_eq!(
            kept_back_lines(&report),
            ["base 1.0 1.1 pinned", "own 1.0 2.0 origin"],
            "{file}"
        );
        debian.system.write(file, "");
    }
}

#[tokio::test]
async fn a_package_is_never_downgraded_even_if_a_pin_demands_it() {
    let debian = DebianSystem::new();
    debian.system.apt(&["update"]);
    debian.system.apt(&["install", "lib=9.0"]);
    let pin = "Package: lib\nPin: version 1.1\nPin-Priority: 1001\n";
    debian.system.write("etc/apt/preferences", pin);
    let report = debian.check_origins(AllowedOrigins::All).await;
    assert_eq!(planned_changes(&report), ["base 1.0 1.1", "own 1.0 2.0"]);
    assert_eq!(kept_back_lines(&report), ["lib 9.0 1.1 downgrade"]);
    // A newer version is not installed either, because the pin is meant to keep it out.
    debian.archives[2].publish(&[Package::new("lib", "10.0")]);
    let report = debian.check_origins(AllowedOrigins::All).await;
    assert_eq!(planned_changes(&report), ["base 1.0 1.1", "own 1.0 2.0"]);
    assert_eq!(kept_back_lines(&report), ["lib 9.0 10.0 downgrade"]);
}

#[tokio::test]
async fn a_pin_against_the_newest_version_still_allows_an_older_update() {
    let archive = Archive::with(&[Package::new("alpha", "1"), Package::new("beta", "1")]);
    let system = System::with(&archive, &["alpha", "beta"]);
    archive.publish(&["2", "3"].map(|version| Package::new("alpha", version)));
    archive.publish(&[Package::new("beta", "2")]);
    let pin = "Package: alpha\nPin: version 3\nPin-Priority: -1\n";
    system.write("etc/apt/preferences.d/alpha.pref", pin);
    let report = check_report(&system, |packages| packages.deny = vec!["beta".to_owned()]).await;
    assert_eq!(
        planned_changes(&report),
        ["alpha 1 2"],
        "the admin's pin applies alongside lockkeeper's own pins"
    );
    assert_eq!(kept_back_lines(&report), ["beta 1 2 denied"]);
    system.write("etc/apt/preferences.d/alpha.pref", &pin.replace("version 3", "release o=Lab"));
    let report = check_report(&system, |_| {}).await;
    assert_eq!(planned_changes(&report), ["beta 1 2"]);
    assert_eq!(kept_back_lines(&report), ["alpha 1 3 pinned"]);
    // If a pin excludes a whole archive, its versions are not updates, so they are not listed as
    // kept back.
    let config = system.read("etc/apt.conf").replace("APT::Default-Release \"stable\";", "");
    system.write("etc/apt.conf", &config);
    let pin = "Package: *\nPin: release o=Lab\nPin-Priority: -1\n";
    system.write("etc/apt/preferences.d/alpha.pref", pin);
    let report = check_report(&system, |_| {}).await;
    assert_eq!((planned_changes(&report), kept_back_lines(&report)), (Vec::new(), Vec::new()));
}

/// Returns a system with interdependent updates: `app` 2 needs `new` and `lib` 2, `tool` 2
/// conflicts with `old`, and `solo` 2 needs a package that does not exist.
fn system_with_conflicts() -> (Archive, System) {
    let first = ["app", "lib", "old", "tool", "solo"].map(|name| Package::new(name, "1"));
    let archive = Archive::with(&first);
    let system = System::with(&archive, &["app", "lib", "old", "tool", "solo"]);
    archive.publish(&[
        Package::new("app", "2").field("Depends", "new, lib (>= 2)"),
        Package::new("new", "1"),
        Package::new("lib", "2"),
        Package::new("tool", "2").field("Conflicts", "old"),
        Package::new("solo", "2").field("Depends", "nowhere"),
    ]);
    (archive, system)
}

#[tokio::test]
async fn updates_that_apt_cannot_install_are_kept_back_with_a_reason() {
    let (_archive, system) = system_with_conflicts();
    system.apt_mark(&["hold", "lib"]);
    let report = check_report(&system, |_| {}).await;
    assert_eq!(planned_changes(&report), Vec::<String>::new());
    let expected = ["app 1 2 unmet", "lib 1 2 held", "solo 1 2 unmet", "tool 1 2 removes"];
    assert_eq!(kept_back_lines(&report), expected);
    let tool = &report.kept_back[3].why.text;
    assert_eq!(tool, "it would remove old");
    let text = |index: usize| &*report.kept_back[index].why.text;
    // apt reports only the first unmet dependency.
    assert!(text(0).starts_with("Depends: lib (>= 2) but 1 "), "{}", text(0));
    assert!(
        text(0).ends_with("; lib is kept back: it is on hold (`apt-mark unhold` releases it)"),
        "{}",
        text(0)
    );
    assert_eq!(text(2), "Depends: nowhere but it is not installable");
}

#[tokio::test]
async fn at_most_one_of_two_conflicting_updates_is_planned() {
    let names = ["one", "two"];
    let archive = Archive::with(&names.map(|name| Package::new(name, "1")));
    let system = System::with(&archive, &names);
    archive
        .publish(&[Package::new("one", "2"), Package::new("two", "2").field("Conflicts", "one")]);
    let report = check_report(&system, |_| {}).await;
    let taken = simulate_apt_upgrade(&system);
    assert_eq!(planned_changes(&report), taken);
    if taken.is_empty() {
        assert_eq!(kept_back_lines(&report), ["one 1 2 removes", "two 1 2 removes"]);
        assert_eq!(report.kept_back[0].why.text, "another update would remove it");
    } else {
        assert_eq!(
            (taken, kept_back_lines(&report)),
            (vec!["one 1 2".into()], vec!["two 1 2 removes".into()])
        );
        assert_eq!(report.kept_back[0].why.text, "it would remove one");
    }
}

#[tokio::test]
async fn deny_and_allow_lists_keep_back_packages_and_their_dependants() {
    let (_archive, system) = system_with_conflicts();
    let report = check_report(&system, |packages| packages.deny = vec!["li*".to_owned()]).await;
    assert_eq!(planned_changes(&report), Vec::<String>::new());
    let line_for = |report: &UpdateCheckReport, name: &str| {
        let kept = kept_back_lines(report).into_iter().find(|line| line.starts_with(name));
        kept.unwrap_or_default()
    };
    assert_eq!(line_for(&report, "lib"), "lib 1 2 denied");
    assert_eq!(line_for(&report, "app"), "app 1 2 needs");
    let app = &report.kept_back[0].why.text;
    assert_eq!(
        app,
        "Depends: lib (>= 2) but 1 is to be installed; lib is kept back: packages.deny names it"
    );

    let report = check_report(&system, |packages| packages.allow = vec!["lib".to_owned()]).await;
    assert_eq!(planned_changes(&report), ["lib 1 2"]);
    assert_eq!(line_for(&report, "app"), "app 1 2 not-allowed");
}

#[tokio::test]
async fn new_dependencies_can_be_refused() {
    let (_archive, system) = system_with_conflicts();
    let report = check_report(&system, |_| {}).await;
    assert_eq!(planned_changes(&report), ["app 1 2", "lib 1 2", "new  1"]);
    let refuse =
        |packages: &mut PackageSettings| packages.new_dependencies = NewDependencyPolicy::Refuse;
    let report = check_report(&system, refuse).await;
    assert_eq!(planned_changes(&report), ["lib 1 2"]);
    let lines = kept_back_lines(&report);
    assert!(lines.contains(&"new  1 new".to_owned()), "{lines:?}");
    assert!(lines.contains(&"app 1 2 needs".to_owned()), "{lines:?}");
}

#[tokio::test]
async fn a_phased_update_waits_for_this_machines_turn_unless_phases_are_ignored() {
    let archive = Archive::with(&[Package::new("alpha", "1")]);
    let system = System::with(&archive, &["alpha"]);
    // Make apt detect a chroot, as it does in any mount namespace. In a chroot, apt would install
    // all phased updates.
    let chroot = "Dir::Bin::ischroot \"/bin/true\";\n";
    system.write("etc/apt.conf", &(system.read("etc/apt.conf") + chroot));
    system.write("etc/machine-id", "0123456789abcdef0123456789abcdef\n");
    archive.publish(&[Package::new("alpha", "2").field("Phased-Update-Percentage", "0")]);
    let report = check_report(&system, |_| {}).await;
    assert_eq!(planned_changes(&report), Vec::<String>::new());
    assert_eq!(kept_back_lines(&report), ["alpha 1 2 phased"]);
    let report =
        check_report(&system, |packages| packages.phased = PhasedUpdatePolicy::Ignore).await;
    assert_eq!(planned_changes(&report), ["alpha 1 2"]);
}

#[tokio::test]
async fn an_update_with_unavailable_recommends_is_kept_back_as_unmet_not_as_phased() {
    let system = |updates: &[Package]| {
        let archive = Archive::with(&[Package::new("alpha", "1"), Package::new("beta", "1")]);
        let system = System::with(&archive, &["alpha", "beta"]);
        archive.publish(updates);
        (archive, system)
    };
    let direct = [Package::new("alpha", "2").field("Recommends", "nowhere")];
    let indirect = [
        Package::new("alpha", "2").field("Depends", "fresh"),
        Package::new("fresh", "2").field("Recommends", "nowhere"),
    ];
    for updates in [&direct[..], &indirect[..]] {
        let (_archive, system) = system(updates);
        if !simulate_apt_upgrade(&system).is_empty() {
            let report = check_report(&system, |_| {}).await;
            assert_eq!(
                (planned_changes(&report).len(), kept_back_lines(&report).len()),
                (updates.len(), 0)
            );
            continue;
        }
        for phased in [PhasedUpdatePolicy::Respect, PhasedUpdatePolicy::Ignore] {
            let report = check_report(&system, |packages| packages.phased = phased).await;
            assert_eq!(kept_back_lines(&report), ["alpha 1 2 unmet"]);
            let text = &report.kept_back[0].why.text;
            assert!(text.contains("recommends"), "{text}");
            assert!(text.contains("apt-get install alpha"), "{text}");
        }
        system.apt(&["update"]);
        system.apt(&["install", "alpha"]);
        assert_eq!(system.version("alpha"), "ii 2");
    }
}

#[tokio::test]
async fn an_update_is_not_blamed_for_a_removal_that_another_update_needs() {
    let names = ["alpha", "beta", "victim"];
    let archive = Archive::with(&names.map(|name| Package::new(name, "1")));
    let system = System::with(&archive, &names);
    archive.publish(&[
        Package::new("alpha", "2").field("Recommends", "nowhere"),
        Package::new("beta", "2").field("Conflicts", "victim"),
    ]);
    let report = check_report(&system, |_| {}).await;
    assert_eq!(kept_back_lines(&report), ["alpha 1 2 unmet", "beta 1 2 removes"]);
    assert!(report.kept_back[0].why.text.contains("recommends"), "{report:?}");
    assert_eq!(report.kept_back[1].why.text, "it would remove victim");
}

#[tokio::test]
async fn exactly_the_versions_selected_by_the_rules_are_installed() {
    let debian = DebianSystem::new();
    let report = debian.check_origins(AllowedOrigins::Security).await;
    let id = report.plan.unwrap().id;
    let rollback_policy = lockkeeper_config::settings::NoRollbackPolicy::Allow;
    lockkeeper_executor::packages::stage::stage_plan_packages(
        &debian.system.layout,
        &id,
        rollback_policy,
    )
    .await
    .unwrap();
    apply(&debian.system, &id).await;
    let version = |name: &str| debian.system.version(name);
    assert_eq!([version("base"), version("lib"), version("own")], ["ii 1.0", "ii 1.1", "ii 1.0"]);
    // The selection rules leave nothing behind that affects the next check.
    let plan = check_and_stage(&debian.system).await;
    assert_eq!(version_changes(&plan), ["base 1.0 1.1", "lib 1.1 9.0", "own 1.0 2.0"]);
}

#[tokio::test]
async fn a_follower_plans_only_versions_that_the_canary_has_verified() {
    let debian = DebianSystem::new();
    let packages = PackageSettings {
        origins: AllowedOrigins::All,
        ..lockkeeper_config::settings::Settings::default().packages
    };
    let follow = Some("canary".to_owned());
    let rules = UpdateSettings {
        security_limit: std::time::Duration::ZERO,
        defers_reboots: false,
        packages,
        only: Vec::new(),
        canary_group: follow,
        selection_fingerprint: "of the test".to_owned(),
        containers: lockkeeper_config::settings::Settings::default().containers,
        channel: None,
        download: lockkeeper_config::settings::Settings::default().download,
    };
    let layout = &debian.system.layout;
    let error =
        check::check_for_package_updates(layout, &rules, None, None).await.unwrap_err().to_string();
    assert!(error.contains("the versions verified by group canary are not known"), "{error}");

    let report =
        check::check_for_package_updates(layout, &rules, Some(SoakedVersions::default()), None)
            .await
            .unwrap();
    assert_eq!(planned_changes(&report), Vec::<String>::new());
    assert_eq!(
        kept_back_lines(&report),
        ["base 1.0 1.1 canary", "lib 1.0 9.0 canary", "own 1.0 2.0 canary"]
    );

    let packages = [("lib:all", "1.2"), ("own:all", "1.5")];
    let packages = packages.map(|(package, version)| (package.to_owned(), version.to_owned()));
    let verified =
        CanaryVerifiedVersions { packages: packages.into(), ..CanaryVerifiedVersions::new("c") };
    let mut soaking = CanarySoakTracker::new("canary");
    soaking.observe_canary_versions([&verified], jiff::Timestamp::UNIX_EPOCH);
    let soaked = soaking.soaked_versions(std::time::Duration::ZERO, jiff::Timestamp::UNIX_EPOCH);
    let report =
        check::check_for_package_updates(layout, &rules, Some(soaked), None).await.unwrap();
    assert_eq!(
        planned_changes(&report),
        ["lib 1.0 1.2"],
        "the verified version is planned, not the newest"
    );
    assert_eq!(kept_back_lines(&report), ["base 1.0 1.1 canary", "own 1.0 2.0 canary"]);
}

#[tokio::test]
async fn a_multiarch_package_is_reported_per_architecture() {
    let both = |version: &str| {
        ["amd64", "i386"]
            .map(|arch| Package::new("libfoo", version).arch(arch).field("Multi-Arch", "same"))
    };
    let archive = Archive::with(&both("1"));
    let system = System::new(&archive);
    run(system.dpkg().args(["--add-architecture", "i386"]));
    system.apt(&["update"]);
    system.apt(&["install", "libfoo:amd64", "libfoo:i386"]);
    archive.publish(&both("2"));
    let report = check_report(&system, |_| {}).await;
    assert_eq!(planned_changes(&report), ["libfoo 1 2", "libfoo 1 2"]);
    let kept = |report: &UpdateCheckReport| -> Vec<String> {
        let line =
            |kept: &KeptBackPackage| format!("{}:{} {}", kept.name, kept.arch, kept.why.code);
        report.kept_back.iter().map(line).collect()
    };
    let report = check_report(&system, |packages| packages.deny = vec!["libfoo".to_owned()]).await;
    assert_eq!(planned_changes(&report), Vec::<String>::new());
    assert_eq!(kept(&report), ["libfoo:amd64 denied", "libfoo:i386 denied"]);
    // Both architectures must have the same version, so pinning one keeps both back.
    let pin = "Package: libfoo:i386\nPin: version 2\nPin-Priority: -1\n";
    system.write("etc/apt/preferences", pin);
    let report = check_report(&system, |_| {}).await;
    assert_eq!(planned_changes(&report), Vec::<String>::new());
    assert_eq!(kept(&report), ["libfoo:amd64 removes", "libfoo:i386 pinned"]);
}
