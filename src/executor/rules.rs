//! The part of the configuration that the executor uses to select and download packages and images.

use std::path::Path;

use lockkeeper_config::{
    self as config,
    rate::Rate,
    settings::{Channel, Containers, Download, Packages, Settings},
};
use lockkeeper_host::layout::Layout;

/// The settings that determine which packages and images are selected and how they are downloaded.
#[derive(Debug)]
pub struct Rules {
    pub packages: Packages,
    /// `canary.follow`: the canary group whose verified versions this node installs.
    pub follow: Option<String>,
    /// A fingerprint of all settings that affect package selection.
    pub choice: String,
    pub containers: Containers,
    pub channel: Option<Channel>,
    pub download: Download,
}

impl Rules {
    /// Returns a copy of `layout` with the configured download rate limit.
    #[must_use]
    pub fn limited(&self, layout: &Layout) -> Layout {
        layout.clone().limited(self.download.limit.map(Rate::bytes))
    }

    /// Returns the `[packages]` settings under `root`, or the defaults if the configuration is
    /// invalid. A configuration error must not stop an update in progress or lose its rollback.
    #[must_use]
    pub fn packages_or_default(root: &Path) -> Packages {
        Self::read(root).map_or_else(|| Settings::default().packages, |rules| rules.packages)
    }

    /// Reads the update settings under `root`. Returns `None` if the configuration cannot be read.
    #[must_use]
    pub fn read(root: &Path) -> Option<Self> {
        match config::load(root) {
            Ok(config::Loaded { settings, .. }) => Some(Self {
                choice: settings.choice(),
                follow: settings.canary.follow,
                packages: settings.packages,
                containers: settings.containers,
                channel: settings.channel,
                download: settings.download,
            }),
            Err(errors) => {
                tracing::warn!("the configuration cannot be read: {errors}");
                None
            }
        }
    }
}
