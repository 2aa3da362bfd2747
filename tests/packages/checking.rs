//! Runs the executor's update check with test settings, for the apt and dnf tests.

use lockkeeper_api::executor::CheckReport;
use lockkeeper_config::settings::{PackageSettings, Settings};
use lockkeeper_core::packages::choice::Origins;
use lockkeeper_executor::{UpdateSettings, packages};
use lockkeeper_host::layout::Layout;
use lockkeeper_packages::PackageError;

/// Checks for updates with the default settings, but accepts packages from all origins.
pub async fn check(layout: &Layout) -> Result<CheckReport, PackageError> {
    check_with(layout, |_| {}).await
}

/// Like [`check`], but lets `change` adjust the package settings first.
pub async fn check_with(
    layout: &Layout,
    change: impl FnOnce(&mut PackageSettings),
) -> Result<CheckReport, PackageError> {
    let mut packages = PackageSettings { origins: Origins::All, ..Settings::default().packages };
    change(&mut packages);
    let rules = UpdateSettings {
        packages,
        canary_group: None,
        selection_fingerprint: "of the test".to_owned(),
        containers: Settings::default().containers,
        channel: None,
        download: Settings::default().download,
    };
    packages::check::check(layout, &rules, None, None).await
}
