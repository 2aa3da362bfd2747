//! Helpers that several `rebootctl channel` subcommands use.

use std::{
    io::{self, Write},
    path::Path,
};

use lockkeeper_core::channel::release::ReleaseSystemSet;
use lockkeeper_packages::{
    apt::installed_set::{InstalledSet, query_installed_set},
    distribution_and_arch,
};
use lockkeeper_publish::{ChannelPublisher, SignatureLifetimes};

use crate::error::CliError;

/// Opens the channel directory `dir` for editing and signing.
pub(super) fn open_channel_publisher(dir: &Path) -> Result<ChannelPublisher, CliError> {
    Ok(ChannelPublisher::open(dir, SignatureLifetimes::default())?)
}

/// Returns this machine's installed packages as a release set. Packages that no archive offers are
/// skipped with a warning, because other machines could not install them.
pub(super) async fn installed_packages_as_release_set() -> Result<ReleaseSystemSet, CliError> {
    let system = distribution_and_arch().await.map_err(|error| CliError::from_error(&error))?;
    let known = query_installed_set().await.map_err(|error| CliError::from_error(&error))?;
    let InstalledSet { known: packages, unknown, variant } = known;
    for package in unknown {
        writeln!(
            io::stderr(),
            "skipped, because none of this machine's archives has it: {package}"
        )?;
    }
    if packages.is_empty() {
        let message =
            "none of this machine's packages was found in its archives: run `apt-get update`";
        return Err(CliError::Failed(message.to_owned()));
    }
    let (distribution, arch) = (system.0, variant.unwrap_or(system.1));
    let (id, codename, archives) = (distribution.id, distribution.codename, Vec::new());
    Ok(ReleaseSystemSet { distribution: id, codename, arch, archives, packages, image: None })
}
