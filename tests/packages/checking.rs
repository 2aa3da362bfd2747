//! Runs the executor's update check with test settings, for the apt and dnf tests.

use lockkeeper_api::executor::UpdateCheckReport;
use lockkeeper_config::settings::{PackageSettings, Settings};
use lockkeeper_core::packages::origin::AllowedOrigins;
use lockkeeper_executor::{UpdateSettings, packages};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::PackageError;

/// Checks for updates with the default settings, but accepts packages from all origins.
pub async fn check(layout: &SystemPathLayout) -> Result<UpdateCheckReport, PackageError> {
    check_with(layout, |_| {}).await
}

/// Like [`check`], but lets `change` adjust the package settings first.
pub async fn check_with(
    layout: &SystemPathLayout,
    change: impl FnOnce(&mut PackageSettings),
) -> Result<UpdateCheckReport, PackageError> {
    check_with_reboots(layout, false, change).await
}

/// Like [`check_with`]. `defers_reboots`: as on a machine whose reboots have their own times.
pub async fn check_with_reboots(
    layout: &SystemPathLayout,
    defers_reboots: bool,
    change: impl FnOnce(&mut PackageSettings),
) -> Result<UpdateCheckReport, PackageError> {
    let mut packages =
        PackageSettings { origins: AllowedOrigins::All, ..Settings::default().packages };
    change(&mut packages);
    let rules = UpdateSettings {
        security_limit: std::time::Duration::ZERO,
        defers_reboots,
        packages,
        only: Vec::new(),
        canary_group: None,
        selection_fingerprint: "of the test".to_owned(),
        containers: Settings::default().containers,
        channel: None,
        download: Settings::default().download,
    };
    packages::check::check_for_package_updates(layout, &rules, None, None).await
}
