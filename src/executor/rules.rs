//! The part of the configuration that packages and images are chosen by.

use std::path::Path;

use lockkeeper_config::{
    self as config,
    rate::Rate,
    settings::{Channel, Containers, Download, Packages, Settings},
};
use lockkeeper_host::layout::Layout;

/// What is configured about packages.
#[derive(Debug)]
pub struct Rules {
    /// `[packages]`
    pub packages: Packages,
    /// `canary.follow`
    pub follow: Option<String>,
    /// Identity of all that packages are chosen by.
    pub choice: String,
    /// `[containers]`
    pub containers: Containers,
    /// `[channel]`
    pub channel: Option<Channel>,
    /// `[download]`
    pub download: Download,
}

impl Rules {
    /// `layout`, with the limit of these rules to what is fetched.
    #[must_use]
    pub fn limited(&self, layout: &Layout) -> Layout {
        layout.clone().limited(self.download.limit.map(Rate::bytes))
    }

    /// `[packages]` under `root`, or the defaults: a mistake in the configuration must not stop an update that has
    /// begun, or cost its rollback.
    #[must_use]
    pub fn packages_or_default(root: &Path) -> Packages {
        Self::read(root).map_or_else(|| Settings::default().packages, |rules| rules.packages)
    }

    /// The rules of the configuration under `root`. `None` when it cannot be read.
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
