//! Lists the installed packages with the size and digest of their .deb files, so that a channel's
//! release can reproduce the system exactly.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use lockkeeper_host::{command::HostCommand, layout::SystemPathLayout};
use lockkeeper_releases::release::ReleasePackage;

use super::{AptError, control, cpu_variants, index_targets, installed, uris};

/// The number of packages per `apt-cache show` call, because the length of an argument list is
/// limited.
const APT_CACHE_SHOW_BATCH_SIZE: usize = 500;

/// The installed packages, looked up in the system's own apt lists.
#[derive(Debug)]
pub struct InstalledSet {
    /// The installed packages that a repository offers.
    pub known: Vec<ReleasePackage>,
    /// The addresses of the `known` packages' files by SHA-256, without credentials.
    pub urls: BTreeMap<String, String>,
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
    let urls = query_package_urls(&known).await?;
    Ok(InstalledSet { known, urls, unknown, variant })
}

async fn query_package_urls(
    packages: &[ReleasePackage],
) -> Result<BTreeMap<String, String>, AptError> {
    let mut urls = BTreeMap::new();
    for batch in packages.chunks(APT_CACHE_SHOW_BATCH_SIZE) {
        let exact =
            batch.iter().map(|package| format!("{}={}", package.name_arch_key(), package.version));
        // apt leaves out the files that are in the working directory.
        let apt_get = HostCommand::new("apt-get").current_dir(Path::new("/proc"));
        for file in uris::query_downloads_with(apt_get, exact).await? {
            let url = on_first_mirror(&file.uri).unwrap_or(file.uri);
            urls.extend(
                file.sha256.map(|sha256| (sha256, index_targets::without_url_credentials(&url))),
            );
        }
    }
    Ok(urls)
}

/// Resolves an address below a local list of mirrors (apt-transport-mirror(1)), which means nothing on
/// another machine.
fn on_first_mirror(uri: &str) -> Option<String> {
    let path = Path::new(uri.strip_prefix("mirror+file:")?);
    let list = path.ancestors().find(|list| list.is_file())?;
    let mirrors = fs::read_to_string(list).ok()?;
    let mut mirrors = mirrors.lines().filter_map(|line| line.split_whitespace().next());
    let first = mirrors.find(|word| !word.starts_with('#'))?;
    Some(format!("{}/{}", first.trim_end_matches('/'), path.strip_prefix(list).ok()?.display()))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_below_a_list_of_mirrors_is_resolved() {
        let list = tempfile::NamedTempFile::new().unwrap();
        fs::write(&list, "# nearest first\n\nhttps://deb.example.com/debian/\tpriority:1\n")
            .unwrap();
        let uri = format!("mirror+file:{}/pool/a_1_all.deb", list.path().display());
        assert_eq!(
            on_first_mirror(&uri).unwrap(),
            "https://deb.example.com/debian/pool/a_1_all.deb"
        );
        assert_eq!(on_first_mirror("https://deb.example.com/debian/pool/a_1_all.deb"), None);
    }
}
