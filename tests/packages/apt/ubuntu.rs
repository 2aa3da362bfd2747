//! Tests Ubuntu's archive layout: each file in the security archive is also in the updates archive,
//! byte for byte, and the updates source is listed first.

use std::fs;

use lockkeeper_api::executor::UpdateCheckReport;
use lockkeeper_config::settings::PackageSettings;
use lockkeeper_core::packages::origin::AllowedOrigins;

use super::{
    archive::{Archive, Package},
    check_with,
    system::System,
    version_changes,
};

const NOBLE: &str = "ID=ubuntu\nID_LIKE=debian\nVERSION_ID=\"24.04\"\nVERSION_CODENAME=noble\n";

fn ubuntu_archive(suite: &str, packages: &[Package]) -> Archive {
    let release_fields =
        [("Origin", "Ubuntu"), ("Label", "Ubuntu"), ("Suite", suite), ("Codename", "noble")];
    Archive::with_release_fields(&release_fields, packages)
}

struct UbuntuSystem {
    system: System,
    _release: Archive,
    updates: Archive,
    security: Archive,
}

impl UbuntuSystem {
    /// Installs `fixed` and `better`, with updates for both in the updates archive. The security
    /// archive starts empty.
    fn new() -> Self {
        let old = ["fixed", "better"].map(|name| Package::new(name, "1.0"));
        let release = ubuntu_archive("noble", &old);
        let system = System::new(&release);
        let config = system.read("etc/apt.conf").replace("APT::Default-Release \"stable\";", "");
        system.write("etc/apt.conf", &config);
        system.apt(&["update"]);
        system.apt(&["install", "fixed", "better"]);
        let updates = ubuntu_archive(
            "noble-updates",
            &["fixed", "better"].map(|name| Package::new(name, "1.1")),
        );
        let security = ubuntu_archive("noble-security", &[]);
        system.write("etc/apt/sources.list", &(release.source_line() + &updates.source_line()));
        fs::write(system.root().join("etc/apt/trusted.gpg.d/updates.gpg"), updates.public_key())
            .unwrap();
        system.add_source("security", &security);
        system.write("etc/os-release", NOBLE);
        Self { system, _release: release, updates, security }
    }

    async fn check_origins(&self, origins: AllowedOrigins) -> UpdateCheckReport {
        let set_origins = |packages: &mut PackageSettings| packages.origins = origins;
        check_with(&self.system.layout, set_origins).await.unwrap()
    }
}

#[tokio::test]
async fn a_security_update_is_planned_even_if_another_archive_has_the_same_file() {
    let ubuntu = UbuntuSystem::new();
    let file = "fixed_1.1_all.deb";
    fs::copy(ubuntu.updates.path().join(file), ubuntu.security.path().join(file)).unwrap();
    ubuntu.security.rebuild_index(&[]);
    // The patterns that `rebootctl migrate unattended-upgrades` writes for Ubuntu's default
    // settings.
    let migrated = ["o=${distro_id},a=${codename}", "o=${distro_id},a=${codename}-security"];
    let migrated = AllowedOrigins::Patterns(migrated.map(str::to_owned).into());
    for origins in [AllowedOrigins::Security, migrated.clone()] {
        let report = ubuntu.check_origins(origins.clone()).await;
        let plan = report.plan.unwrap_or_else(|| panic!("{origins:?}: {:?}", report.kept_back));
        assert_eq!(version_changes(&plan), ["fixed 1.0 1.1"], "{origins:?}");
        let kept: Vec<_> =
            report.kept_back.iter().map(|kept| (&*kept.name, kept.why.code.as_str())).collect();
        assert_eq!(kept, [("better", "origin")]);
    }
    // If the two archives have different files for the same version, the update is kept back.
    Package::new("fixed", "1.1")
        .file("usr/share/fixed/version", b"9.9")
        .build(ubuntu.security.path());
    ubuntu.security.rebuild_index(&[]);
    let report = ubuntu.check_origins(migrated).await;
    assert_eq!(report.plan, None);
    let fixed = report.kept_back.iter().find(|kept| kept.name == "fixed").unwrap();
    assert!(fixed.why.text.contains("as a different file"), "{fixed:?}");
}
