//! Lists the installed packages with the size and digest of their .deb files, so that a channel's
//! release can reproduce the system exactly.

use std::{collections::BTreeSet, path::Path};

use lockkeeper_core::channel::release::Package;
use lockkeeper_host::{command::Command, layout::Layout};

use super::{AptError, control, installed, variants};

/// The number of packages per `apt-cache show` call, because the length of an argument list is
/// limited.
const AT_ONCE: usize = 500;

/// The installed packages, looked up in the system's own apt lists.
#[derive(Debug)]
pub struct InstalledSet {
    /// The installed packages that a repository offers.
    pub known: Vec<Package>,
    /// The installed packages that no repository offers, or whose version is ambiguous because
    /// repositories have different files for it. Other machines could not install them.
    pub unknown: Vec<String>,
    /// The CPU variant, such as `amd64v3`, that a machine must support to install the `known`
    /// packages.
    pub variant: Option<String>,
}

/// Lists the installed packages of the running system, with their digests.
pub async fn installed_set() -> Result<InstalledSet, AptError> {
    // These queries never use lockkeeper's state directory.
    let layout = Layout::system(Path::new("/nonexistent"));
    let installed: Vec<(String, String)> =
        installed::versions(&layout).await?.into_iter().collect();
    let (mut known, mut unknown) = (Vec::new(), Vec::new());
    let mut used = BTreeSet::new();
    for some in installed.chunks(AT_ONCE) {
        let exact = some.iter().map(|(package, version)| format!("{package}={version}"));
        let show = Command::new("apt-cache").args(["-q", "show"]).args(exact);
        let shown = show.finish().await?.stdout;
        used.extend(control::stanzas(&shown).map(|stanza| variants::of_stanza(stanza).to_owned()));
        for (package, version) in some {
            match found(package, version, &shown) {
                Some(package) => known.push(package),
                None => unknown.push(format!("{package} {version}")),
            }
        }
    }
    let variant = variants::enabled(&layout).await?.into_iter().find(|name| used.contains(name));
    Ok(InstalledSet { known, unknown, variant })
}

fn found(package: &str, version: &str, shown: &str) -> Option<Package> {
    let (name, arch) = package.split_once(':')?;
    let stanza = control::archived((name, arch, version), shown)?;
    Some(Package {
        name: name.to_owned(),
        arch: arch.to_owned(),
        version: version.to_owned(),
        sha256: control::field(stanza, "SHA256")?.to_ascii_lowercase(),
        size: control::field(stanza, "Size")?.parse().ok()?,
    })
}
