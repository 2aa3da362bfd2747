//! Tests a system that is configured for the CPU variant `amd64v3`. apt before 3.1 ignores the
//! setting and installs the plain builds; `make test-next` runs these tests with an apt that
//! supports variants.

use std::{fs, process::Command};

use lockkeeper_api::executor::{InstallReport, RollbackReport};
use lockkeeper_config::settings::{PackageSettings, Settings};
use lockkeeper_core::packages::{deb_version, origin::AllowedOrigins};
use lockkeeper_executor::{UpdateSettings, package_manager, packages};
use lockkeeper_selection::canary::SoakedVersions;
use tempfile::TempDir;

use super::{
    apply,
    archive::{Archive, Package, readable_temp_dir, run},
    check, check_and_stage, roll_back,
    system::System,
    version_changes,
};

/// Returns the build that the host's apt installs once the variant is enabled.
pub fn preferred_build() -> &'static str {
    let version = run(Command::new("apt-get").arg("--version"));
    let version = version.split_whitespace().nth(1).unwrap();
    if deb_version::compare_deb_versions(version, "3.1").is_ge() { "amd64v3" } else { "amd64" }
}

pub fn enable_variant(system: &System) {
    system.write("varianttable", "amd64v3 amd64 avx,avx2\n");
    let config = format!(
        "APT::Architecture-Variants \"amd64v3\";\nDir::dpkg::varianttable \"{}\";\n",
        system.root().join("varianttable").display()
    );
    system.write("etc/apt/apt.conf.d/variants", &config);
}

/// A test system, and an archive that has an `amd64` and an `amd64v3` build of each package.
struct VariantFixture {
    system: System,
    archive: TempDir,
    /// The Release file's `Architectures`. If it names the variant, apt skips the plain builds.
    architectures: &'static str,
    _empty: Archive,
}

impl VariantFixture {
    /// Installs the package `plain` before enabling the CPU variant, and the package `fast`
    /// afterwards.
    fn new(architectures: &'static str) -> Self {
        let empty = Archive::with(&[]);
        let lab = Self {
            system: System::new(&empty),
            archive: readable_temp_dir(),
            architectures,
            _empty: empty,
        };
        let source =
            format!("deb [trusted=yes] file:{} stable main\n", lab.archive.path().display());
        lab.system.write("etc/apt/sources.list", &source);
        lab.publish(&["fast", "plain"], "1:1.0");
        lab.system.apt(&["update"]);
        lab.system.apt(&["install", "plain"]);
        enable_variant(&lab.system);
        lab.system.apt(&["update"]);
        lab.system.apt(&["install", "fast"]);
        lab
    }

    fn publish(&self, names: &[&str], version: &str) {
        let top = self.archive.path();
        let ftparchive =
            |args: &[&str]| run(Command::new("apt-ftparchive").args(args).current_dir(top));
        for build in ["amd64", "amd64v3"] {
            let directory = format!("dists/stable/main/binary-{build}");
            fs::create_dir_all(top.join(&directory)).unwrap();
            for name in names {
                let mut package = Package::new(name, version)
                    .arch("amd64")
                    .file(&format!("usr/share/{name}/build"), build.as_bytes());
                if build != "amd64" {
                    package = package.field("Architecture-Variant", build);
                }
                package.build(&top.join(&directory));
            }
            let index = ftparchive(&["packages", &directory]);
            fs::write(top.join(&directory).join("Packages"), index).unwrap();
        }
        let release = top.join("dists/stable/Release");
        let _ = fs::remove_file(&release);
        let fields = format!("Origin: Lab\nSuite: stable\nArchitectures: {}\n", self.architectures);
        fs::write(release, fields + &ftparchive(&["release", "dists/stable"])).unwrap();
    }

    /// Returns the installed version and build of `fast` and `plain`, read from their files.
    fn installed_builds(&self) -> [String; 2] {
        let read = |name: &str, file: &str| self.system.read(&format!("usr/share/{name}/{file}"));
        ["fast", "plain"].map(|name| format!("{} {}", read(name, "version"), read(name, "build")))
    }
}

#[tokio::test]
async fn an_update_installs_the_variant_and_a_rollback_restores_the_previous_builds() {
    let build = preferred_build();
    for architectures in ["amd64 amd64v3", "amd64"] {
        let lab = VariantFixture::new(architectures);
        let before = [format!("1:1.0 {build}"), "1:1.0 amd64".to_owned()];
        assert_eq!(lab.installed_builds(), before);
        lab.publish(&["fast", "plain"], "1:2.0");
        let plan = check_and_stage(&lab.system).await;
        assert_eq!(version_changes(&plan), ["fast 1:1.0 1:2.0", "plain 1:1.0 1:2.0"]);
        assert_eq!(apply(&lab.system, &plan.id).await, InstallReport::Applied);
        assert_eq!(lab.installed_builds(), [format!("1:2.0 {build}"), format!("1:2.0 {build}")]);
        assert_eq!(check(&lab.system.layout).await.unwrap().plan, None);
        assert_eq!(roll_back(&lab.system, &plan.id).await, RollbackReport::Undone);
        assert_eq!(lab.installed_builds(), before, "{architectures}");
    }
}

#[tokio::test]
async fn another_build_of_the_installed_version_is_neither_planned_nor_kept_back() {
    let lab = VariantFixture::new("amd64 amd64v3");
    for mark in ["hold", "unhold"] {
        lab.system.apt_mark(&[mark, "plain"]);
        let report = check(&lab.system.layout).await.unwrap();
        assert_eq!((report.plan, report.kept_back), (None, Vec::new()), "{mark}");
    }
    lab.publish(&["fast"], "1:2.0");
    let plan = check_and_stage(&lab.system).await;
    assert_eq!(version_changes(&plan), ["fast 1:1.0 1:2.0"]);
    assert_eq!(apply(&lab.system, &plan.id).await, InstallReport::Applied);
    assert_eq!(lab.installed_builds()[1], "1:1.0 amd64");
}

#[tokio::test]
async fn a_follower_plans_a_version_that_its_canary_installed_as_a_variant_build() {
    let (canary, follower) =
        (VariantFixture::new("amd64 amd64v3"), VariantFixture::new("amd64 amd64v3"));
    canary.publish(&["fast"], "1:2.0");
    let plan = check_and_stage(&canary.system).await;
    assert_eq!(apply(&canary.system, &plan.id).await, InstallReport::Applied);
    let verified = package_manager::detect_package_manager(&canary.system.layout)
        .unwrap()
        .installed_versions()
        .await
        .unwrap();
    let allowed = verified.into_iter().map(|(package, version)| (package, [version].into()));
    let soaked = SoakedVersions { allowed: allowed.collect(), ..SoakedVersions::default() };
    follower.publish(&["fast", "plain"], "1:2.0");
    let defaults = Settings::default();
    let rules = UpdateSettings {
        security_limit: std::time::Duration::ZERO,
        defers_reboots: false,
        packages: PackageSettings { origins: AllowedOrigins::All, ..defaults.packages },
        only: Vec::new(),
        canary_group: Some("canary".to_owned()),
        selection_fingerprint: "of the test".to_owned(),
        containers: defaults.containers,
        channel: None,
        download: defaults.download,
    };
    let report = packages::check::check_for_package_updates(
        &follower.system.layout,
        &rules,
        Some(soaked),
        None,
    )
    .await;
    assert_eq!(version_changes(&report.unwrap().plan.unwrap()), ["fast 1:1.0 1:2.0"]);
}
