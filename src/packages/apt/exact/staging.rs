//! Prepares a rollback during staging, while the machine is still in service: rebuilds the
//! installed packages, and lists the files of the new ones.

use std::path::{Path, PathBuf};

use lockkeeper_core::packages::plan::{PackageChange, Plan, PlanId};
use lockkeeper_host::{layout::Layout, mounts};

use super::{
    database::Database,
    manifest::{Files, Manifest, Moment, Owned, encode},
    rebuild::Source,
    root::Root,
};
use crate::{
    PackageError,
    apt::{program::program, repository},
};

/// Rebuilds the installed packages that one plan replaces or removes.
#[derive(Debug)]
pub(crate) struct Rebuilder {
    back: PathBuf,
    root: Root,
    database: Database,
    files: Files,
}

impl Rebuilder {
    pub fn new(layout: &Layout, id: &PlanId) -> Result<Self, PackageError> {
        let mut root = Root::new(layout.root());
        let database = Database::read(&mut root)?;
        Ok(Self { back: layout.back(id), root, database, files: Files::new() })
    }

    /// Rebuilds an installed package into a .deb. `stanza` is the package's entry in dpkg's status.
    pub(crate) fn rebuild(
        &mut self,
        package: &PackageChange,
        stanza: &str,
    ) -> Result<(), PackageError> {
        let file = repository::deb_path(Path::new(""), package);
        let mut source = Source { root: &mut self.root, database: &self.database, stanza };
        self.files.extend(source.rebuild(&self.back, &file.to_string_lossy())?);
        Ok(())
    }

    /// Stores the manifest of the rebuilt packages, which must already be on disk. `shipped` comes
    /// from [`list_shipped_paths`].
    pub fn finish(self, shipped: Owned) -> Result<(), PackageError> {
        let manifest = Manifest { shipped, files: self.files, ..Manifest::default() };
        manifest.store(&self.back, Moment::Staged)
    }
}

/// Returns whether a plan has a staging manifest, which older versions of lockkeeper did not write.
pub(crate) fn has_manifest(layout: &Layout, id: &PlanId) -> bool {
    Moment::Staged.path(&layout.back(id)).exists()
}

/// Returns the paths in each staged package. Packages that the plan removes get an empty set.
pub async fn shipped(layout: &Layout, plan: &Plan) -> Result<Owned, PackageError> {
    let mut shipped = Owned::new();
    for package in &plan.packages {
        let deb = repository::deb_path(&layout.plan(&plan.id), package);
        shipped.entry(package.name.clone()).or_default().extend(contents(layout, &deb).await?);
    }
    for removed in &plan.removes {
        shipped.entry(removed.name.clone()).or_default();
    }
    Ok(shipped)
}

/// Returns the paths in a .deb file.
pub async fn contents(layout: &Layout, deb: &Path) -> Result<Vec<String>, PackageError> {
    // Use one thread, because each further decompressor thread would take tens of megabytes.
    let list = program(layout, "dpkg-deb").env("DPKG_DEB_THREADS_MAX", "1").arg("--contents");
    Ok(list.arg(deb).output().await?.lines().filter_map(listed_path).collect())
}

/// Extracts the path from a line of tar's listing, such as `-rw-r--r-- root/root 4 2026-01-01 00:00
/// ./usr/share/x`.
fn listed_path(line: &str) -> Option<String> {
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
    let path = mounts::unescaped(&format!("/{}", name.replace(r"\\", r"\134")));
    (!name.is_empty()).then(|| encode(path.as_os_str().as_encoded_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_read_from_a_listing_whatever_they_contain() {
        let listing = r"drwxr-xr-x root/root         0 2026-01-01 00:00 ./
drwxr-xr-x root/root         0 2026-01-01 00:00 usr/
-rw-r--r-- root/root         4 2026-01-01 00:00 ./usr/a -> b
lrwxrwxrwx root/root         0 2026-01-01 00:00 ./usr/c -> ../x
hrw-r--r-- root/root         0 2026-01-01 00:00 ./usr/d link to ./usr/a -> b
-rw-r--r-- root/root         4 2026-01-01 00:00 ./usr/e\\x2d\377%
";
        let found: Vec<_> = listing.lines().filter_map(listed_path).collect();
        assert_eq!(found, ["/usr", "/usr/a -> b", "/usr/c", "/usr/d", r"/usr/e\x2d%FF%25"]);
    }
}
