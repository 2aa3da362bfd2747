//! Defines which paths a rollback restores, and scans them on the machine.

use std::{collections::BTreeSet, fs, os::unix::ffi::OsStrExt as _};

use lockkeeper_host::mounts;
use lockkeeper_packages::PackageError;

use super::{
    database::{self, DPKG_INFO_DIR, DpkgDatabase},
    limits::{self, LeftAlone, MAX_USER_ENTRIES, Quota},
    manifest::{FileEntries, FileKind, FileManifest, PathsByPackage},
    records::{
        APT_EXTENDED_STATES_PATH, DPKG_DIVERSIONS_PATH, DPKG_STATOVERRIDE_PATH, DPKG_STATUS_PATH,
        SharedFileRecordFormat, SharedFileRecords,
    },
    root::SystemRoot,
};
use crate::exact::paths::{is_path_within_dir, parent_dirs, percent_encode_bytes};

/// `/etc`, and the directories in which maintainer scripts track their changes to it. If only one
/// side were restored, the next update would mistake the difference for a change by the
/// administrator.
pub(super) const RESTORED_CONFIG_PATHS: [&str; 12] = [
    "/etc",
    "/var/lib/apache2",
    "/var/lib/pam",
    "/var/lib/php/modules",
    "/var/lib/sgml-base",
    "/var/lib/shells.state",
    "/var/lib/systemd/deb-systemd-helper-enabled",
    "/var/lib/systemd/deb-systemd-helper-masked",
    "/var/lib/systemd/deb-systemd-user-helper-enabled",
    "/var/lib/systemd/deb-systemd-user-helper-masked",
    "/var/lib/ucf",
    "/var/lib/xml-core",
];

const ALTERNATIVES_DIR: &str = "/var/lib/dpkg/alternatives";

/// The databases of dpkg, apt and debconf, apart from the files in [`DPKG_INFO_DIR`].
const PACKAGE_DATABASE_PATHS: [&str; 9] = [
    DPKG_STATUS_PATH,
    DPKG_DIVERSIONS_PATH,
    DPKG_STATOVERRIDE_PATH,
    ALTERNATIVES_DIR,
    "/var/lib/dpkg/triggers",
    APT_EXTENDED_STATES_PATH,
    "/var/cache/debconf/config.dat",
    "/var/cache/debconf/passwords.dat",
    "/var/cache/debconf/templates.dat",
];

/// Paths that are never restored: etckeeper's history, lock files, caches that their programs
/// rebuild, and directories that do not survive a reboot.
const NEVER_RESTORED_PATHS: [&str; 15] = [
    "/etc/.bzr",
    "/etc/.etckeeper",
    "/etc/.git",
    "/etc/.hg",
    "/etc/_darcs",
    "/etc/.pwd.lock",
    "/etc/ld.so.cache",
    "/var/lib/apache2/fastcgi",
    "/var/lib/dpkg/triggers/Lock",
    "/var/lib/dpkg/triggers/Unincorp",
    "/dev",
    "/proc",
    "/run",
    "/sys",
    "/tmp",
];

/// snapd writes these at each refresh, and has to find them as it left them.
fn is_file_of_snap(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default();
    let is_unit =
        ["snap.", "snap-", "var-lib-snapd-snap-"].iter().any(|start| name.starts_with(start));
    (path.starts_with("/etc/systemd/") && is_unit) || path.starts_with("/etc/udev/rules.d/70-snap.")
}

fn is_within_any(path: &str, directories: &[&str]) -> bool {
    directories.iter().any(|directory| is_path_within_dir(path, directory))
}

pub(crate) fn is_config_path(path: &str) -> bool {
    is_within_any(path, &RESTORED_CONFIG_PATHS)
}

/// Returns whether a configuration path is below `directory`.
pub(super) fn leads_to_config_path(directory: &str) -> bool {
    RESTORED_CONFIG_PATHS.iter().any(|path| is_path_within_dir(path, directory))
}

/// Returns the paths that are left alone by today's configuration, or by one of the `manifests`.
pub(super) fn left_alone(root: &SystemRoot, manifests: &[&FileManifest]) -> LeftAlone {
    let configured = LeftAlone::configured(root.path());
    manifests.iter().fold(configured, |all, manifest| all.and(&manifest.left_alone))
}

/// Returns whether a path is configuration or part of a package database, as opposed to a file that
/// only a package provides.
pub(crate) fn is_config_or_package_db_path(path: &str) -> bool {
    is_config_path(path)
        || is_within_any(path, &PACKAGE_DATABASE_PATHS)
        || is_path_within_dir(path, DPKG_INFO_DIR)
}

/// Returns whether a path is in a drop-in directory such as `conf.d`, from which another package
/// reads all files.
pub(crate) fn is_drop_in(path: &str) -> bool {
    path.contains(".d/") && !is_path_within_dir(path, "/etc/init.d")
}

/// Returns whether a file is generated from the contributions of several packages. If such a file
/// was changed after the update, it is left to the maintainer scripts, because it may name a PAM
/// module that they have removed.
pub(crate) fn is_generated_from_many_packages(path: &str) -> bool {
    const GENERATED_CONFIG_PATHS: [&str; 4] =
        ["/etc/alternatives", "/etc/mailcap", "/etc/shells", "/etc/ssl/certs"];
    is_within_any(path, &GENERATED_CONFIG_PATHS)
        || path.starts_with("/etc/pam.d/common-")
        || (is_config_or_package_db_path(path) && !is_path_within_dir(path, "/etc"))
}

/// Returns the directories among `files` that contain paths missing from `files`, at any depth.
pub(crate) fn find_dirs_with_unlisted_paths(
    root: &mut SystemRoot,
    files: &FileEntries,
) -> Result<BTreeSet<String>, PackageError> {
    let mut incomplete = BTreeSet::new();
    for (path, _) in files.iter().rev().filter(|(_, entry)| entry.is_directory()) {
        let is_unknown = |child: &str| !files.contains_key(child);
        if !incomplete.contains(path)
            && root.has_child(path, is_unknown).map_err(PackageError::io("read", path))?
        {
            incomplete.extend(parent_dirs(path).chain([path.as_str()]).map(str::to_owned));
        }
    }
    Ok(incomplete)
}

/// Returns the locations of the files of each package in `shipped`, for both the installed and the
/// new version. `shipped` holds the new versions' paths. If a new version takes over a file of
/// another package, that package is added with that file.
pub fn find_paths_owned_by_packages(
    root: &mut SystemRoot,
    shipped: &PathsByPackage,
) -> Result<PathsByPackage, PackageError> {
    let database = DpkgDatabase::read(root)?;
    let mut owned: PathsByPackage =
        shipped.keys().map(|name| (name.clone(), BTreeSet::new())).collect();
    for (name, list) in database.list_file_paths() {
        if let Some(locations) = owned.get_mut(name) {
            let paths = database::read_dpkg_file_list(root, list)?;
            locations
                .extend(paths.iter().map(|path| database.real_file_location(root, name, path)));
        }
    }
    // If a conffile was replaced with a symbolic link, dpkg writes to the link's target.
    let status = root
        .read_file_or_empty(DPKG_STATUS_PATH)
        .map_err(PackageError::io("read", DPKG_STATUS_PATH))?;
    for ((package, _), stanza) in
        SharedFileRecords::parse(SharedFileRecordFormat::Packages, &status).iter()
    {
        let name = database::without_architecture(package);
        if let Some(locations) = owned.get_mut(name) {
            for path in database::parse_conffiles(&String::from_utf8_lossy(stanza)).keys() {
                let location = database.real_file_location(root, name, path);
                locations.insert(root.resolve_all_symlinks(&location));
            }
        }
    }
    let installed: BTreeSet<String> = owned.values().flatten().cloned().collect();
    let mut overwritten = BTreeSet::new();
    for (name, paths) in shipped {
        for location in paths
            .iter()
            .map(|path| database.real_file_location(root, name, path))
            .collect::<Vec<_>>()
        {
            let is_file = |root: &mut SystemRoot| {
                root.read_file_state(&location)
                    .ok()
                    .flatten()
                    .is_some_and(|entry| !entry.is_directory())
            };
            if !installed.contains(&location) && is_file(root) {
                overwritten.insert(location.clone());
            }
            owned.entry(name.clone()).or_default().insert(location);
        }
    }
    // dpkg does not overwrite a symbolic link to a directory, such as /lib, although nearly every
    // package lists it.
    overwritten.retain(|location| {
        let target = root.resolve_all_symlinks(location);
        !root.read_file_state(&target).ok().flatten().is_some_and(|entry| entry.is_directory())
    });
    if !overwritten.is_empty() {
        for (name, list) in
            database.list_file_paths().filter(|(name, _)| !shipped.contains_key(*name))
        {
            for path in database::read_dpkg_file_list(root, list)? {
                let location = database.real_file_location(root, name, &path);
                if overwritten.contains(&location) {
                    owned.entry(name.to_owned()).or_default().insert(location);
                }
            }
        }
    }
    Ok(owned)
}

/// Collects the current state of paths on the machine for a manifest.
pub(crate) struct FileScanner<'a> {
    root: &'a mut SystemRoot,
    mount_points: BTreeSet<String>,
    files: FileEntries,
    left_alone: LeftAlone,
    quota: Quota,
}

impl<'a> FileScanner<'a> {
    pub fn new(root: &'a mut SystemRoot, left_alone: LeftAlone) -> Result<Self, PackageError> {
        const MOUNTINFO_PATH: &str = "/proc/self/mountinfo";
        let table = fs::read(MOUNTINFO_PATH).map_err(PackageError::io("read", MOUNTINFO_PATH))?;
        let mount_points = mounts::parse_mount_table(&String::from_utf8_lossy(&table))
            .filter_map(|mount| {
                let place = mount.mount_point.strip_prefix(root.path()).ok()?;
                Some(format!("/{}", percent_encode_bytes(place.as_os_str().as_bytes())))
            })
            .collect();
        Ok(Self {
            root,
            mount_points,
            files: FileEntries::new(),
            left_alone,
            quota: Quota::default(),
        })
    }

    /// Returns whether a path is never restored. That includes file systems mounted below `/etc`,
    /// which may be shared with other machines, as Proxmox's `/etc/pve` is.
    pub(crate) fn is_never_restored(&self, path: &str) -> bool {
        let mut in_etc = self.mount_points.range("/etc/".to_owned().."/etc0".to_owned());
        is_within_any(path, &NEVER_RESTORED_PATHS)
            || is_file_of_snap(path)
            || self.left_alone.contains(path)
            || in_etc.any(|mount_point| is_path_within_dir(path, mount_point))
    }

    /// Scans `/etc` and the directories in which maintainer scripts track their changes to it.
    pub fn scan_configuration(self) -> Result<Self, PackageError> {
        self.scan_configuration_below("")
    }

    /// Scans the part of the configuration that is `top` or below it.
    pub fn scan_configuration_below(mut self, top: &str) -> Result<Self, PackageError> {
        let below = RESTORED_CONFIG_PATHS.into_iter().filter(|path| is_path_within_dir(path, top));
        let tops = if is_config_path(top) { vec![top] } else { below.collect() };
        tops.into_iter().try_for_each(|path| self.add_tree(path))?;
        Ok(self)
    }

    /// Scans the package databases, and the files of the packages in `owned`.
    pub fn scan_packages(mut self, owned: &PathsByPackage) -> Result<Self, PackageError> {
        PACKAGE_DATABASE_PATHS.iter().try_for_each(|path| self.add_tree(path))?;
        for path in
            self.root.child_paths(DPKG_INFO_DIR).map_err(PackageError::io("read", DPKG_INFO_DIR))?
        {
            let package = database::parse_info_path(&path).map(|(package, _)| package);
            if package.is_some_and(|name| owned.contains_key(database::without_architecture(name)))
            {
                self.add_path(&path)?;
            }
        }
        self.add_alternatives()?;
        self.scan_paths(owned.values().flatten())
    }

    pub fn scan_paths<'p>(
        mut self,
        paths: impl Iterator<Item = &'p String>,
    ) -> Result<Self, PackageError> {
        for path in paths {
            self.add_path(path)?;
        }
        Ok(self)
    }

    /// Returns the entries scanned so far, and clears them from the scanner.
    pub fn take_entries(&mut self) -> FileEntries {
        self.files.retain(|path, _| !self.left_alone.contains(path));
        std::mem::take(&mut self.files)
    }

    pub fn into_manifest(mut self) -> FileManifest {
        let files = self.take_entries();
        FileManifest { files, left_alone: self.left_alone, ..FileManifest::default() }
    }

    fn add_path(&mut self, path: &str) -> Result<(), PackageError> {
        if self.files.contains_key(path) || self.is_never_restored(path) {
            return Ok(());
        }
        let entry = self.root.read_file_state(path).map_err(PackageError::io("read", path))?;
        let Some(entry) = entry else { return Ok(()) };
        let charge = || self.quota.charge(path, entry.access.uid, entry.saved_bytes());
        match is_config_path(path).then(charge).flatten() {
            Some((skipped, why)) => self.left_alone.skip(skipped, why),
            None => drop(self.files.insert(path.to_owned(), entry)),
        }
        Ok(())
    }

    fn add_tree(&mut self, top: &str) -> Result<(), PackageError> {
        let mut pending = vec![top.to_owned()];
        while let Some(path) = pending.pop() {
            self.add_path(&path)?;
            let Some(directory) = self.files.get(&path).filter(|entry| entry.is_directory()) else {
                continue;
            };
            let is_roots_alone = directory.access.uid == 0 && directory.access.mode & 0o022 == 0;
            let limit = if is_roots_alone { usize::MAX } else { MAX_USER_ENTRIES };
            let children = self.root.iter_child_paths(&path);
            let children = children.and_then(|all| all.take(limit).collect::<Result<Vec<_>, _>>());
            match children.map_err(PackageError::io("read", &path))? {
                children if children.len() < limit => pending.extend(children),
                _ => self.left_alone.skip(&path, limits::over_quota()),
            }
        }
        Ok(())
    }

    /// Adds the symbolic links of update-alternatives(1), such as `/usr/bin/editor`, which no
    /// package owns.
    fn add_alternatives(&mut self) -> Result<(), PackageError> {
        let failed = || PackageError::io("read", ALTERNATIVES_DIR);
        for group in self.root.child_paths(ALTERNATIVES_DIR).map_err(failed())? {
            let content = self.root.read_file_or_empty(&group).map_err(failed())?;
            // An alternatives file lists the links first, up to an empty line.
            let lines = content.split(|byte| *byte == b'\n').take_while(|line| !line.is_empty());
            for line in lines.filter(|line| line.starts_with(b"/")) {
                let link = self.root.resolve_parent_symlinks(&percent_encode_bytes(line));
                if let Some(entry) = self.root.read_file_state(&link).map_err(failed())?
                    && matches!(&entry.kind, FileKind::Symlink { target } if is_path_within_dir(target, "/etc/alternatives"))
                {
                    self.add_path(&link)?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_units_and_udev_rules_of_snaps_are_left_to_snapd() {
        for (path, expected) in [
            ("/etc/systemd/system/snap.lxd.daemon.service", true),
            ("/etc/udev/rules.d/70-snap.lxd.rules", true),
            ("/etc/udev/rules.d/70-disks.rules", false),
            ("/etc/default/snap.conf", false),
        ] {
            assert_eq!(is_file_of_snap(path), expected, "{path}");
        }
    }
}
