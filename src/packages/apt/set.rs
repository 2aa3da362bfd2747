//! What a system has installed, to the byte, as its archives know it.

use std::{collections::BTreeSet, path::Path};

use lockkeeper_core::channel::release::Package;
use lockkeeper_host::{command::Command, layout::Layout};

use super::{AptError, control, installed, variants};

/// So many packages are asked for at once: an argument list has a limit.
const AT_ONCE: usize = 500;

/// The installed packages, looked up in the system's own lists.
#[derive(Debug)]
pub struct InstalledSet {
    /// The packages that the lists have.
    pub known: Vec<Package>,
    /// The others, and those that the lists have as different files of one version: no other
    /// machine could install them.
    pub unknown: Vec<String>,
    /// The CPU variant that a machine needs for the known files, if any.
    pub variant: Option<String>,
}

/// Lists the packages of the running system.
pub async fn installed_set() -> Result<InstalledSet, AptError> {
    // The state directory is not used.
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
