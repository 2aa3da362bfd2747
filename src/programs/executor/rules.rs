//! The part of the configuration that the executor uses to select and download packages and images.

use std::{path::Path, time::Duration};

use lockkeeper_config::{
    self as config,
    rate::DownloadRate,
    settings::{ChannelSettings, ContainerSettings, DownloadSettings, PackageSettings, Settings},
};
use lockkeeper_host::layout::SystemPathLayout;

/// The settings that determine which packages and images are selected and how they are downloaded.
#[derive(Debug)]
pub struct UpdateSettings {
    pub packages: PackageSettings,
    /// `canary.follow`: the canary group whose verified versions this node installs.
    pub canary_group: Option<String>,
    /// The only packages that this check is for; empty for all.
    pub only: Vec<String>,
    /// A fingerprint of all settings that affect package selection.
    pub selection_fingerprint: String,
    pub containers: ContainerSettings,
    pub channel: Option<ChannelSettings>,
    pub download: DownloadSettings,
    /// Whether updates may be installed long before their reboot.
    pub defers_reboots: bool,
    /// The setting `fleet.security_limit`.
    pub security_limit: Duration,
}

impl UpdateSettings {
    /// Returns a copy of `layout` with the configured download rate limit.
    #[must_use]
    pub fn with_download_limit(&self, layout: &SystemPathLayout) -> SystemPathLayout {
        layout.clone().with_download_limit(self.download.limit.map(DownloadRate::bytes_per_second))
    }

    /// Returns the `[packages]` settings under `root`, or the defaults if the configuration is
    /// invalid. A configuration error must not stop an update in progress or lose its rollback.
    #[must_use]
    pub fn package_settings_or_default(root: &Path) -> PackageSettings {
        Self::read(root).map_or_else(|| Settings::default().packages, |rules| rules.packages)
    }

    /// Reads the update settings under `root`. Returns `None` if the configuration cannot be read.
    #[must_use]
    pub fn read(root: &Path) -> Option<Self> {
        match config::load_config(root) {
            Ok(loaded) => Some(loaded.settings.into()),
            Err(errors) => {
                tracing::warn!("the configuration cannot be read: {errors}");
                None
            }
        }
    }
}

impl From<Settings> for UpdateSettings {
    fn from(settings: Settings) -> Self {
        Self {
            selection_fingerprint: settings.package_selection_hash(),
            defers_reboots: settings.reboot.may_defer(),
            security_limit: settings.fleet.security_limit,
            canary_group: settings.canary.follow,
            only: Vec::new(),
            packages: settings.packages,
            containers: settings.containers,
            channel: settings.channel,
            download: settings.download,
        }
    }
}
