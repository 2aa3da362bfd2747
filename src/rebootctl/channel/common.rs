//! Helpers that several `rebootctl channel` subcommands use.

use std::{
    io::{self, Write},
    path::Path,
};

use lockkeeper_core::channel::release::Set;
use lockkeeper_packages::{
    apt::set::{InstalledSet, installed_set},
    this_system,
};
use lockkeeper_publish::{Lifetimes, Publisher};

use crate::error::CliError;

/// Opens the channel directory `dir` for editing and signing.
pub(super) fn open(folder: &Path) -> Result<Publisher, CliError> {
    Ok(Publisher::open(folder, Lifetimes::default())?)
}

/// Returns this machine's installed packages as a release set. Packages that no archive offers are
/// skipped with a warning, because other machines could not install them.
pub(super) async fn this_machine() -> Result<Set, CliError> {
    let system = this_system().await.map_err(|error| CliError::failed(&error))?;
    let known = installed_set().await.map_err(|error| CliError::failed(&error))?;
    let InstalledSet { known: packages, unknown, variant } = known;
    for package in unknown {
        writeln!(io::stderr(), "skipped, because none of this machine's archives has it: {package}")?;
    }
    if packages.is_empty() {
        let said = "none of this machine's packages was found in its archives: run `apt-get update`";
        return Err(CliError::Failed(said.to_owned()));
    }
    let (distribution, arch) = (system.0, variant.unwrap_or(system.1));
    let (id, codename, archives) = (distribution.id, distribution.codename, Vec::new());
    Ok(Set { distribution: id, codename, arch, archives, packages, image: None })
}

pub(super) fn say(text: &str) -> Result<u8, CliError> {
    io::stdout().write_all(text.as_bytes())?;
    Ok(0)
}
