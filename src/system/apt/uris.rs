//! Looks up the URL, size and digest of package files with `apt-get --print-uris download`.

use lockkeeper_core::digest::is_sha256;
use lockkeeper_host::{command::HostCommand, layout::SystemPathLayout};
use lockkeeper_packages::error::parse_each_line;

use super::{AptError, apt_get, cpu_variants, simulation::SimulatedInstall};

/// One .deb file that apt would download.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PackageDownload {
    pub uri: String,
    /// The package name, without architecture.
    pub name: String,
    pub version: String,
    /// The Debian architecture, or a [CPU variant](super::cpu_variants) of it.
    pub arch: String,
    /// The file size in bytes.
    pub size: u64,
    /// The file's SHA-256 in lower-case hex, if the repository provides one.
    pub sha256: Option<String>,
}

/// Returns the files that apt would download for each `name:arch=version` in `exact`, using the
/// private lists.
pub(crate) async fn query_downloads(
    layout: &SystemPathLayout,
    exact: impl Iterator<Item = String>,
) -> Result<Vec<PackageDownload>, AptError> {
    query_downloads_with(apt_get::apt_command_with_private_lists(layout, "apt-get"), exact).await
}

/// Like [`query_downloads`], but with the package lists that the `apt_get` command is configured
/// for.
pub(super) async fn query_downloads_with(
    apt_get: HostCommand,
    exact: impl Iterator<Item = String>,
) -> Result<Vec<PackageDownload>, AptError> {
    let print = apt_get
        .args(["-qq", "-o", "Acquire::ForceHash=SHA256", "--print-uris", "download"])
        .args(exact);
    parse_print_uris_output(&apt_get::run_apt(print, "looking up the digests").await?)
}

pub(super) fn find_download<'a>(
    install: &SimulatedInstall,
    files: &'a [PackageDownload],
) -> Option<&'a PackageDownload> {
    let same = files.iter().filter(|file| file.name == install.name && file.version == install.to);
    cpu_variants::select_package_file_for_arch(
        same.map(|file| (file.arch.as_str(), file)),
        &install.arch,
    )
}

/// Parses apt's lines of the form `'URI' NAME_VERSION_ARCH.deb SIZE HASH:…`.
pub fn parse_print_uris_output(text: &str) -> Result<Vec<PackageDownload>, AptError> {
    let lines = text.lines().filter(|line| line.starts_with('\''));
    parse_each_line("apt-get", lines, parse_print_uris_line)
}

fn parse_print_uris_line(line: &str) -> Option<PackageDownload> {
    let mut words = line.rsplit(' ');
    let (hash, size, file) = (words.next()?, words.next()?, words.next()?);
    let uri = words.next()?.strip_prefix('\'')?.strip_suffix('\'')?;
    let mut parts = file.strip_suffix(".deb")?.split('_');
    let (name, version, arch) = (parts.next()?, parts.next()?, parts.next()?);
    if parts.next().is_some() {
        return None;
    }
    let sha256 = hash.strip_prefix("SHA256:").filter(|hash| is_sha256(hash));
    Some(PackageDownload {
        uri: uri.to_owned(),
        name: name.to_owned(),
        version: percent_decode(version)?,
        arch: arch.to_owned(),
        size: size.parse().ok()?,
        sha256: sha256.map(str::to_owned),
    })
}

/// Decodes a version from a file name, in which apt writes `:` as `%3a` and `_` as `%5f`.
fn percent_decode(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut plain = parts.next()?.to_owned();
    for part in parts {
        let code = u8::from_str_radix(part.get(..2)?, 16).ok()?;
        plain.push(char::from(code));
        plain.push_str(part.get(2..)?);
    }
    Some(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE_SHA256: &str = "ea7dc84dd405278add0c54bca1fb6926a83fac5f9ac3e8ec1f08a75bc2908d64";

    #[test]
    fn an_epoch_is_read_back_from_the_file_name() {
        let line = format!(
            "'file:/r/./beta_1.1_amd64.deb' beta_1%3a1.1_amd64.deb 812 SHA256:{SAMPLE_SHA256}"
        );
        let found = parse_print_uris_output(&line).unwrap().remove(0);
        assert_eq!((found.name.as_str(), found.version.as_str()), ("beta", "1:1.1"));
        assert_eq!((found.arch.as_str(), found.size), ("amd64", 812));
        assert_eq!(found.uri, "file:/r/./beta_1.1_amd64.deb");
        assert_eq!(found.sha256.as_deref(), Some(SAMPLE_SHA256));
    }

    #[test]
    fn other_or_malformed_hashes_give_no_sha256() {
        for hash in ["MD5Sum:7631bcdcfce71246e2673ed3add16247", "SHA256:short", ""] {
            let found =
                parse_print_uris_output(&format!("'http://x/a.deb' a_1_all.deb 5 {hash}")).unwrap();
            assert_eq!(found[0].sha256, None, "{hash}");
        }
    }

    #[test]
    fn unrelated_lines_are_skipped_and_malformed_lines_are_errors() {
        assert_eq!(parse_print_uris_output("Reading package lists...\n").unwrap(), []);
        for line in ["'x' a_1.deb 5 h", "'x' a_1_all.deb five h", "'x' a_1%3_all.deb 5 h", "'x'"] {
            assert!(parse_print_uris_output(line).is_err(), "{line}");
        }
    }
}
