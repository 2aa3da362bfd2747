//! Defines which paths a rollback restores, and scans them on the machine.

use std::{collections::BTreeSet, fs, os::unix::ffi::OsStrExt as _};

use lockkeeper_host::mounts;

use super::{
    database::{self, Database, INFO},
    manifest::{Entry, Files, Kind, Owned, encode, is_within, parents},
    records::{DIVERSIONS, Format, MARKS, OVERRIDES, Records, STATUS},
    root::Root,
};
use crate::PackageError;

/// `/etc`, and the directories in which maintainer scripts track their changes to it. If only one
/// side were restored, the next update would mistake the difference for a change by the
/// administrator.
const CONFIGURATION: [&str; 12] = [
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

const ALTERNATIVES: &str = "/var/lib/dpkg/alternatives";

/// The databases of dpkg, apt and debconf, apart from the files in [`INFO_DIR`].
const DATABASES: [&str; 9] = [
    STATUS,
    DIVERSIONS,
    OVERRIDES,
    ALTERNATIVES,
    "/var/lib/dpkg/triggers",
    MARKS,
    "/var/cache/debconf/config.dat",
    "/var/cache/debconf/passwords.dat",
    "/var/cache/debconf/templates.dat",
];

/// Paths that are never restored: etckeeper's history, lock files, caches that their programs
/// rebuild, and directories that do not survive a reboot.
const EXCLUDED: [&str; 15] = [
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

fn is_within_any(path: &str, directories: &[&str]) -> bool {
    directories.iter().any(|directory| is_within(path, directory))
}

pub(crate) fn is_configuration(path: &str) -> bool {
    is_within_any(path, &CONFIGURATION)
}

/// Returns whether a path is configuration or part of a package database, as opposed to a file that
/// only a package provides.
pub(crate) fn is_state(path: &str) -> bool {
    is_configuration(path) || is_within_any(path, &DATABASES) || is_within(path, INFO)
}

/// Returns whether a path is in a drop-in directory such as `conf.d`, from which another package
/// reads all files.
pub(crate) fn is_drop_in(path: &str) -> bool {
    path.contains(".d/") && !is_within(path, "/etc/init.d")
}

/// Returns whether a file is generated from the contributions of several packages. If such a file
/// was changed after the update, it is left to the maintainer scripts, because it may name a PAM
/// module that they have removed.
pub(crate) fn is_generated(path: &str) -> bool {
    const GENERATED: [&str; 4] =
        ["/etc/alternatives", "/etc/mailcap", "/etc/shells", "/etc/ssl/certs"];
    is_within_any(path, &GENERATED)
        || path.starts_with("/etc/pam.d/common-")
        || (is_state(path) && !is_within(path, "/etc"))
}

/// Returns the directories among `files` that contain paths missing from `files`, at any depth.
pub(crate) fn incomplete(root: &mut Root, files: &Files) -> Result<BTreeSet<String>, PackageError> {
    let mut incomplete = BTreeSet::new();
    for (path, _) in files.iter().rev().filter(|(_, entry)| entry.is_directory()) {
        let is_unknown = |child: &str| !files.contains_key(child);
        if !incomplete.contains(path)
            && root.has_child(path, is_unknown).map_err(PackageError::io("read", path))?
        {
            incomplete.extend(parents(path).chain([path.as_str()]).map(str::to_owned));
        }
    }
    Ok(incomplete)
}

/// Returns the locations of the files of each package in `shipped`, for both the installed and the
/// new version. `shipped` holds the new versions' paths. If a new version takes over a file of
/// another package, that package is added with that file.
pub fn owned(root: &mut Root, shipped: &Owned) -> Result<Owned, PackageError> {
    let database = Database::read(root)?;
    let mut owned: Owned = shipped.keys().map(|name| (name.clone(), BTreeSet::new())).collect();
    for (name, list) in database.lists() {
        if let Some(locations) = owned.get_mut(name) {
            let paths = database::read_list(root, list)?;
            locations.extend(paths.iter().map(|path| database.location(root, name, path)));
        }
    }
    // If a conffile was replaced with a symbolic link, dpkg writes to the link's target.
    let status = root.read(STATUS).map_err(PackageError::io("read", STATUS))?;
    for ((package, _), stanza) in Records::parse(Format::Packages, &status).iter() {
        let name = database::without_architecture(package);
        if let Some(locations) = owned.get_mut(name) {
            for path in database::conffiles(&String::from_utf8_lossy(stanza)).keys() {
                let location = database.location(root, name, path);
                locations.insert(root.resolve(&location));
            }
        }
    }
    let installed: BTreeSet<String> = owned.values().flatten().cloned().collect();
    let mut overwritten = BTreeSet::new();
    for (name, paths) in shipped {
        for location in
            paths.iter().map(|path| database.location(root, name, path)).collect::<Vec<_>>()
        {
            let is_file = |root: &mut Root| {
                root.entry(&location).ok().flatten().is_some_and(|entry| !entry.is_directory())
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
        let target = root.resolve(location);
        !root.entry(&target).ok().flatten().is_some_and(|entry| entry.is_directory())
    });
    if !overwritten.is_empty() {
        for (name, list) in database.lists().filter(|(name, _)| !shipped.contains_key(*name)) {
            for path in database::read_list(root, list)? {
                let location = database.location(root, name, &path);
                if overwritten.contains(&location) {
                    owned.entry(name.to_owned()).or_default().insert(location);
                }
            }
        }
    }
    Ok(owned)
}

/// Collects the current state of paths on the machine for a manifest.
pub(crate) struct Scanner<'a> {
    root: &'a mut Root,
    mount_points: BTreeSet<String>,
    files: Files,
}

impl<'a> Scanner<'a> {
    pub fn new(root: &'a mut Root) -> Result<Self, PackageError> {
        const TABLE: &str = "/proc/self/mountinfo";
        let table = fs::read(TABLE).map_err(PackageError::io("read", TABLE))?;
        let mount_points = mounts::all(&String::from_utf8_lossy(&table))
            .filter_map(|mount| {
                let place = mount.place.strip_prefix(root.path()).ok()?;
                Some(format!("/{}", encode(place.as_os_str().as_bytes())))
            })
            .collect();
        Ok(Self { root, mount_points, files: Files::new() })
    }

    /// Returns whether a path is never restored. That includes file systems mounted below `/etc`,
    /// which may be shared with other machines, as Proxmox's `/etc/pve` is.
    pub(crate) fn is_excluded(&self, path: &str) -> bool {
        let mut in_etc = self.mount_points.range("/etc/".to_owned().."/etc0".to_owned());
        is_within_any(path, &EXCLUDED) || in_etc.any(|mount_point| is_within(path, mount_point))
    }

    /// Scans `/etc` and the directories in which maintainer scripts track their changes to it.
    pub fn configuration(mut self) -> Result<Self, PackageError> {
        CONFIGURATION.iter().try_for_each(|path| self.add_tree(path))?;
        Ok(self)
    }

    /// Scans the package databases, and the files of the packages in `owned`.
    pub fn packages(mut self, owned: &Owned) -> Result<Self, PackageError> {
        DATABASES.iter().try_for_each(|path| self.add_tree(path))?;
        for path in self.root.children(INFO).map_err(PackageError::io("read", INFO))? {
            let package = database::info_file(&path).map(|(package, _)| package);
            if package.is_some_and(|name| owned.contains_key(database::without_architecture(name)))
            {
                self.add(&path)?;
            }
        }
        self.add_alternatives()?;
        self.paths(owned.values().flatten())
    }

    pub fn paths<'p>(
        mut self,
        paths: impl Iterator<Item = &'p String>,
    ) -> Result<Self, PackageError> {
        for path in paths {
            self.add(path)?;
        }
        Ok(self)
    }

    /// Returns the entries scanned so far, and clears them from the scanner.
    pub fn take(&mut self) -> Files {
        std::mem::take(&mut self.files)
    }

    fn add(&mut self, path: &str) -> Result<(), PackageError> {
        if !self.files.contains_key(path) && !self.is_excluded(path) {
            let entry = self.root.entry(path).map_err(PackageError::io("read", path))?;
            self.files.extend(entry.map(|entry| (path.to_owned(), entry)));
        }
        Ok(())
    }

    fn add_tree(&mut self, top: &str) -> Result<(), PackageError> {
        let mut pending = vec![top.to_owned()];
        while let Some(path) = pending.pop() {
            self.add(&path)?;
            if self.files.get(&path).is_some_and(Entry::is_directory) {
                pending.extend(self.root.children(&path).map_err(PackageError::io("read", &path))?);
            }
        }
        Ok(())
    }

    /// Adds the symbolic links of update-alternatives(1), such as `/usr/bin/editor`, which no
    /// package owns.
    fn add_alternatives(&mut self) -> Result<(), PackageError> {
        let failed = || PackageError::io("read", ALTERNATIVES);
        for group in self.root.children(ALTERNATIVES).map_err(failed())? {
            let content = self.root.read(&group).map_err(failed())?;
            // An alternatives file lists the links first, up to an empty line.
            let lines = content.split(|byte| *byte == b'\n').take_while(|line| !line.is_empty());
            for line in lines.filter(|line| line.starts_with(b"/")) {
                let link = self.root.resolve_directory(&encode(line));
                if let Some(entry) = self.root.entry(&link).map_err(failed())?
                    && matches!(&entry.kind, Kind::Symlink { target } if is_within(target, "/etc/alternatives"))
                {
                    self.add(&link)?;
                }
            }
        }
        Ok(())
    }
}
