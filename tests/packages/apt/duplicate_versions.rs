//! Tests a package version that exists in two archives, only one of which `packages.origins`
//! allows.

use std::fs;

use lockkeeper_api::executor::UpdateCheckReport;
use lockkeeper_config::settings::PackageSettings;
use lockkeeper_core::packages::origin::AllowedOrigins;

use super::{
    archive::{Archive, Package},
    check_with,
    system::System,
};

fn release_fields(origin: &str) -> [(&str, &str); 3] {
    [("Origin", origin), ("Label", origin), ("Suite", "stable")]
}

/// Runs a check that allows only Debian's archive, while a vendor's archive has `duplicate`, a
/// different file with the same version. `vendor_first` sets the order of the sources. Returns the
/// report and Debian's package index.
async fn check_with_duplicate(
    duplicate: &Package,
    vendor_first: bool,
) -> (UpdateCheckReport, String) {
    let debian =
        Archive::with_release_fields(&release_fields("Debian"), &[Package::new("own", "1.0")]);
    let system = System::with(&debian, &["own"]);
    debian.publish(&[Package::new("own", "1.1")]);
    let vendor =
        Archive::with_release_fields(&release_fields("Vendor"), std::slice::from_ref(duplicate));
    system.add_source("vendor", &vendor);
    if vendor_first {
        fs::remove_file(system.root().join("etc/apt/sources.list.d/vendor.list")).unwrap();
        system.write("etc/apt/sources.list", &(vendor.source_line() + &debian.source_line()));
    }
    let set_origins = |packages: &mut PackageSettings| {
        packages.origins = AllowedOrigins::Patterns(vec!["o=Debian".to_owned()]);
    };
    let report = check_with(&system.layout, set_origins).await.unwrap();
    (report, fs::read_to_string(debian.path().join("Packages")).unwrap())
}

#[tokio::test]
async fn a_package_comes_only_from_an_allowed_archive_if_another_has_the_same_version() {
    for duplicate in [
        // The dependencies differ, so apt treats this duplicate as a separate version.
        Package::new("own", "1.1").field("Conflicts", "x"),
        Package::new("own", "1.1").file("usr/share/more", b"more"),
        // This duplicate even has the same size as Debian's file.
        Package::new("own", "1.1").file("usr/share/own/version", b"bad"),
    ] {
        let (report, index) = check_with_duplicate(&duplicate, false).await;
        let plan = report.plan.expect("a plan with Debian's package");
        assert!(index.contains(&plan.packages[0].sha256), "{plan:?}");

        let (report, _) = check_with_duplicate(&duplicate, true).await;
        assert_eq!(report.plan, None, "apt would download the vendor's file");
        let [kept] = &report.kept_back[..] else { panic!("{report:?}") };
        assert_eq!((kept.name.as_str(), kept.why.code.as_str()), ("own", "origin"));
        assert!(kept.why.text.contains("list that archive's source before the others"), "{kept:?}");
    }
}
