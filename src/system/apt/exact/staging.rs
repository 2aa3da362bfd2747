//! Prepares a rollback during staging, while the machine is still in service: lists the files of
//! the new packages. [`super::rebuild`] saves the installed ones.

use std::path::Path;

use lockkeeper_core::packages::plan::{Plan, PlanId};
use lockkeeper_host::{layout::SystemPathLayout, mounts};
use lockkeeper_packages::PackageError;

use super::manifest::{ManifestMoment, PathsByPackage};
use crate::{
    exact::paths::percent_encode_bytes, program::noninteractive_command, repository::deb_path,
};

/// Returns whether a plan has a staging manifest, which older versions of lockkeeper did not write.
pub(crate) fn has_staging_manifest(layout: &SystemPathLayout, id: &PlanId) -> bool {
    ManifestMoment::Staged.manifest_path(&layout.rollback_dir(id)).exists()
}

/// Returns the paths in each staged package. Packages that the plan removes get an empty set.
pub async fn list_paths_in_staged_debs(
    layout: &SystemPathLayout,
    plan: &Plan,
) -> Result<PathsByPackage, PackageError> {
    let (mut shipped, dir) = (PathsByPackage::new(), layout.plan_dir(&plan.id));
    for package in &plan.packages {
        let deb = deb_path(&dir, package);
        shipped
            .entry(package.name.clone())
            .or_default()
            .extend(list_deb_contents(layout, &deb).await?);
    }
    for removed in &plan.removes {
        shipped.entry(removed.name.clone()).or_default();
    }
    Ok(shipped)
}

/// Returns the paths in a .deb file.
pub async fn list_deb_contents(
    layout: &SystemPathLayout,
    deb: &Path,
) -> Result<Vec<String>, PackageError> {
    // Use one thread, because each further decompressor thread would take tens of megabytes.
    let list = noninteractive_command(layout, "dpkg-deb")
        .env("DPKG_DEB_THREADS_MAX", "1")
        .arg("--contents");
    Ok(list.arg(deb).output().await?.lines().filter_map(parse_listing_line).collect())
}

/// Extracts the path from a line of tar's listing, such as `-rw-r--r-- root/root 4 2026-01-01 00:00
/// ./usr/share/x`.
fn parse_listing_line(line: &str) -> Option<String> {
    let mut name = line;
    for _ in 0..5 {
        name = name.split_once(' ')?.1.trim_start_matches(' ');
    }
    let name = match line.as_bytes().first()? {
        b'l' => name.split_once(" -> ")?.0,
        b'h' => name.split_once(" link to ")?.0,
        _ => name,
    };
    let name = name.strip_prefix("./").unwrap_or(name).trim_matches('/');
    let path = mounts::unescape_mount_table_path(&format!("/{}", name.replace(r"\\", r"\134")));
    (!name.is_empty()).then(|| percent_encode_bytes(path.as_os_str().as_encoded_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_with_special_characters_are_parsed_from_a_tar_listing() {
        let listing = r"drwxr-xr-x root/root         0 2026-01-01 00:00 ./
drwxr-xr-x root/root         0 2026-01-01 00:00 usr/
-rw-r--r-- root/root         4 2026-01-01 00:00 ./usr/a -> b
lrwxrwxrwx root/root         0 2026-01-01 00:00 ./usr/c -> ../x
hrw-r--r-- root/root         0 2026-01-01 00:00 ./usr/d link to ./usr/a -> b
-rw-r--r-- root/root         4 2026-01-01 00:00 ./usr/e\\x2d\377%
";
        let found: Vec<_> = listing.lines().filter_map(parse_listing_line).collect();
        assert_eq!(found, ["/usr", "/usr/a -> b", "/usr/c", "/usr/d", r"/usr/e\x2d%FF%25"]);
    }
}
