//! Lists the installed packages with the size and digest of their .deb files, so that a channel's
//! release can reproduce the system exactly.

use std::{collections::BTreeSet, path::Path};

use lockkeeper_core::channel::release::ReleasePackage;
use lockkeeper_host::{command::HostCommand, layout::SystemPathLayout};

use super::{AptError, control, cpu_variants, installed};

/// The number of packages per `apt-cache show` call, because the length of an argument list is
/// limited.
const APT_CACHE_SHOW_BATCH_SIZE: usize = 500;

/// The installed packages, looked up in the system's own apt lists.
#[derive(Debug)]
pub struct InstalledSet {
    /// The installed packages that a repository offers.
    pub known: Vec<ReleasePackage>,
    /// The installed packages that no repository offers, or whose version is ambiguous because
    /// repositories have different files for it. Other machines could not install them.
    pub unknown: Vec<String>,
    /// The CPU variant, such as `amd64v3`, that a machine must support to install the `known`
    /// packages.
    pub variant: Option<String>,
}

/// Lists the installed packages of the running system, with their digests.
pub async fn query_installed_set() -> Result<InstalledSet, AptError> {
    // These queries never use lockkeeper's state directory.
    let layout = SystemPathLayout::for_running_system(Path::new("/nonexistent"));
    let installed: Vec<(String, String)> =
        installed::query_versions(&layout).await?.into_iter().collect();
    let (mut known, mut unknown) = (Vec::new(), Vec::new());
    let mut used = BTreeSet::new();
    for batch in installed.chunks(APT_CACHE_SHOW_BATCH_SIZE) {
        let exact = batch.iter().map(|(package, version)| format!("{package}={version}"));
        let show = HostCommand::new("apt-cache").args(["-q", "show"]).args(exact);
        let show_output = show.run_unchecked().await?.stdout;
        used.extend(
            control::stanzas(&show_output)
                .map(|stanza| cpu_variants::stanza_cpu_variant(stanza).to_owned()),
        );
        for (package, version) in batch {
            match find_in_repositories(package, version, &show_output) {
                Some(package) => known.push(package),
                None => unknown.push(format!("{package} {version}")),
            }
        }
    }
    let variant = cpu_variants::query_enabled_cpu_variants(&layout)
        .await?
        .into_iter()
        .find(|name| used.contains(name));
    Ok(InstalledSet { known, unknown, variant })
}

fn find_in_repositories(package: &str, version: &str, show_output: &str) -> Option<ReleasePackage> {
    let (name, arch) = package.split_once(':')?;
    let stanza = control::find_repository_stanza((name, arch, version), show_output)?;
    Some(ReleasePackage {
        name: name.to_owned(),
        arch: arch.to_owned(),
        version: version.to_owned(),
        sha256: control::stanza_field(stanza, "SHA256")?.to_ascii_lowercase(),
        size: control::stanza_field(stanza, "Size")?.parse().ok()?,
    })
}
