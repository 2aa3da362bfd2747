//! Runs the executor's update check with test settings, for the apt and dnf tests.

use lockkeeper_api::executor::CheckReport;
use lockkeeper_config::settings::{Packages, Settings};
use lockkeeper_core::packages::choice::Origins;
use lockkeeper_executor::{Rules, packages};
use lockkeeper_host::layout::Layout;
use lockkeeper_packages::PackageError;

/// Checks for updates with the default settings, but accepts packages from all origins.
pub async fn check(layout: &Layout) -> Result<CheckReport, PackageError> {
    check_by(layout, |_| {}).await
}

/// Like [`check`], but lets `change` adjust the package settings first.
pub async fn check_by(
    layout: &Layout,
    change: impl FnOnce(&mut Packages),
) -> Result<CheckReport, PackageError> {
    let mut packages = Packages { origins: Origins::All, ..Settings::default().packages };
    change(&mut packages);
    let rules = Rules {
        packages,
        follow: None,
        choice: "of the test".to_owned(),
        containers: Settings::default().containers,
        channel: None,
        download: Settings::default().download,
    };
    packages::check::check(layout, &rules, None, None).await
}
