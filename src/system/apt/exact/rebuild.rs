//! Rebuilds an installed package from dpkg's database and the installed files (deb(5)).
//!
//! A manifest refers to the files inside the .deb, so that nothing is stored twice.
//!
//! A conffile is included only if it is unchanged. dpkg would record an edited one as the package's default,
//! and the next update would then overwrite it without a backup.

use std::{
    collections::{BTreeSet, HashMap},
    io::{self, Read},
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use lockkeeper_core::{
    digest::encode_hex,
    packages::plan::{PackageChange, PlanId},
};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::PackageError;
use md5::{Digest as _, Md5};
use tar::{Builder, EntryType, Header};

use super::{
    copies::{HashingReader, has_room},
    database::{self, DPKG_INFO_DIR, DpkgDatabase},
    limits::MAX_FILE_BYTES,
    manifest::{
        FileEntries, FileKind, FileManifest, ManifestFileEntry, ManifestMoment, PathsByPackage,
        SavedCopy,
    },
    root::{SystemRoot, ignore_not_found},
    scope,
};
use crate::{
    deb_writer::{Compression, DebWriter},
    exact::paths::{percent_decode_to_os_string, split_dir_and_file_name},
    repository,
};

const TAR_BLOCK_SIZE: u64 = 512;

/// Rebuilds the installed packages that one plan replaces or removes.
#[derive(Debug)]
pub(crate) struct PackageRebuilder {
    rollback_dir: PathBuf,
    root: SystemRoot,
    database: DpkgDatabase,
    /// The regular files in the packages that have been rebuilt.
    files: FileEntries,
    compression: Compression,
    /// How much the further packages may take.
    spare_bytes: u64,
}

impl PackageRebuilder {
    pub async fn new(
        layout: &SystemPathLayout,
        id: &PlanId,
        spare_bytes: u64,
    ) -> Result<Self, PackageError> {
        let mut root = SystemRoot::new(layout.root());
        let database = DpkgDatabase::read(&mut root)?;
        let rollback_dir = layout.rollback_dir(id);
        let compression = Compression::choose(layout, &rollback_dir.join("empty.deb")).await?;
        Ok(Self {
            rollback_dir,
            root,
            database,
            files: FileEntries::new(),
            compression,
            spare_bytes,
        })
    }

    /// Rebuilds an installed package into a .deb. `stanza` is the package's entry in dpkg's status.
    pub fn rebuild_deb(
        &mut self,
        package: &PackageChange,
        stanza: &str,
    ) -> Result<(), PackageError> {
        let info = self.dpkg_info_files(package);
        let list = info.iter().find(|(kind, _)| kind == "list").ok_or_else(|| {
            PackageError::io("find its file list in", DPKG_INFO_DIR)(io::ErrorKind::NotFound.into())
        })?;
        let mut paths = database::read_dpkg_file_list(&mut self.root, &list.1)?;
        let (unchanged, changed) = self.partition_conffiles(&package.name, stanza)?;
        paths.retain(|path| !changed.contains(path));

        let file = repository::deb_path(Path::new(""), package);
        let deb_path = self.rollback_dir.join(&file);
        let file = file.to_string_lossy();
        let failed = || PackageError::io("write", &deb_path);
        let control = self
            .build_control_archive(stanza, &info, &unchanged)
            .map_err(PackageError::io("read", DPKG_INFO_DIR))?;
        let deb = DebWriter::create(&deb_path, &control, self.compression, self.spare_bytes);
        let mut data = DebDataTarWriter {
            tar: Builder::new(deb.map_err(failed())?),
            rollback_dir: &self.rollback_dir,
            file: &file,
            files: FileEntries::new(),
            by_stamp: HashMap::new(),
        };
        let parents: BTreeSet<&str> =
            paths.iter().map(|path| split_dir_and_file_name(path).0).collect();
        for path in &paths {
            let mut location =
                self.database.real_file_location(&mut self.root, &package.name, path);
            // A directory or conffile of the package may be a symbolic link on this machine, as
            // /lib is.
            if parents.contains(path.as_str()) || unchanged.contains(path) {
                location = self.root.resolve_all_symlinks(&location);
            }
            data.append(&mut self.root, path, &location).map_err(|error| match error.kind() {
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => failed()(error),
                _ => PackageError::io("read", &location)(error),
            })?;
        }
        let size = data.tar.into_inner().and_then(DebWriter::finish).map_err(failed())?;
        self.spare_bytes = self.spare_bytes.saturating_sub(size);
        self.files.extend(data.files);
        Ok(())
    }

    /// Stores the manifest of the rebuilt packages, which must already be on disk. `shipped` has the
    /// paths in the new packages.
    pub fn store_manifest(self, shipped: PathsByPackage) -> Result<(), PackageError> {
        let manifest = FileManifest { shipped, files: self.files, ..FileManifest::default() };
        manifest.store(&self.rollback_dir, ManifestMoment::Staged)
    }

    /// Returns the kind and path of each of the package's files in /var/lib/dpkg/info.
    fn dpkg_info_files(&self, package: &PackageChange) -> Vec<(String, String)> {
        let (name, qualified) = (package.name.as_str(), package.name_arch_key());
        let own = self.database.info_paths.iter().filter_map(|path| {
            let (package, kind) = database::parse_info_path(path)?;
            (package == name || package == qualified).then(|| (kind.to_owned(), path.clone()))
        });
        own.collect()
    }

    /// Splits the package's conffiles into those that still have their shipped content, and all
    /// others.
    fn partition_conffiles(
        &mut self,
        package: &str,
        stanza: &str,
    ) -> Result<(BTreeSet<String>, BTreeSet<String>), PackageError> {
        let (mut unchanged, mut changed) = (BTreeSet::new(), BTreeSet::new());
        for (path, shipped) in database::parse_conffiles(stanza) {
            let location = self.database.real_file_location(&mut self.root, package, &path);
            let location = self.root.resolve_all_symlinks(&location);
            let content = self.root.open(&location).map(|file| file.take(MAX_FILE_BYTES));
            let digest = ignore_not_found(content.and_then(md5_hex))
                .map_err(PackageError::io("read", &location))?;
            let is_unchanged = shipped.is_some() && digest.as_deref() == shipped;
            if is_unchanged { &mut unchanged } else { &mut changed }.insert(path);
        }
        Ok((unchanged, changed))
    }

    fn build_control_archive(
        &mut self,
        stanza: &str,
        info: &[(String, String)],
        conffiles: &BTreeSet<String>,
    ) -> io::Result<Vec<u8>> {
        let mut tar = Builder::new(Vec::new());
        let mut add = |name: &str, mode: u32, content: &[u8]| {
            let mut header = Header::new_gnu();
            header.set_mode(mode);
            header.set_uid(0);
            header.set_gid(0);
            header.set_size(content.len() as u64);
            tar.append_data(&mut header, name, content)
        };
        add("control", 0o644, database::reconstruct_control_file(stanza).as_bytes())?;
        if !conffiles.is_empty() {
            let lines: String = conffiles.iter().flat_map(|path| [path, "\n"]).collect();
            add("conffiles", 0o644, percent_decode_to_os_string(&lines).as_bytes())?;
        }
        for (kind, path) in info {
            if !matches!(kind.as_str(), "list" | "list-new" | "conffiles" | "control")
                && let Some(entry) = self.root.read_file_state(path)?
            {
                add(kind, entry.access.mode, &self.root.read_file_or_empty(path)?)?;
            }
        }
        tar.into_inner()
    }
}

pub(super) fn md5_hex(mut file: impl Read) -> io::Result<String> {
    let (mut hasher, mut buffer) = (Md5::new(), vec![0; 64 << 10]);
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(encode_hex(&hasher.finalize())),
            count => hasher.update(&buffer[..count]),
        }
    }
}

/// The `data.tar` member of a .deb while it is being written.
struct DebDataTarWriter<'a> {
    tar: Builder<DebWriter>,
    rollback_dir: &'a Path,
    file: &'a str,
    /// The regular files added so far, keyed by their location on this machine.
    files: FileEntries,
    /// The path and location of each regular file, keyed by inode and ctime, to recognize hard
    /// links.
    by_stamp: HashMap<(u64, (i64, i64)), (String, String)>,
}

impl DebDataTarWriter<'_> {
    /// Adds the file at `location` under the name `path`. A file that does not exist is left out.
    fn append(&mut self, root: &mut SystemRoot, path: &str, location: &str) -> io::Result<()> {
        let Some(mut entry) = root.read_file_state(location)? else { return Ok(()) };
        let (mut header, name) = (tar_header(&entry), percent_decode_to_os_string(&path[1..]));
        let size = match &entry.kind {
            FileKind::Directory => {
                header.set_entry_type(EntryType::Directory);
                return self.tar.append_data(&mut header, name, io::empty());
            }
            FileKind::Symlink { target } => {
                header.set_entry_type(EntryType::Symlink);
                return self.tar.append_link(
                    &mut header,
                    name,
                    percent_decode_to_os_string(target),
                );
            }
            FileKind::File { size } => *size,
        };
        let inode = (entry.stamp.inode, entry.stamp.ctime);
        // dpkg does not create hard links to conffiles.
        if let Some((first, first_location)) = self.by_stamp.get(&inode)
            && !location.starts_with("/etc/")
            && !first_location.starts_with("/etc/")
        {
            // The same file may be listed twice, below /lib and below /usr/lib.
            if first_location != location {
                header.set_entry_type(EntryType::Link);
                self.tar.append_link(
                    &mut header,
                    name,
                    percent_decode_to_os_string(&first[1..]),
                )?;
                entry.copy.clone_from(&self.files[first_location].copy);
                self.files.insert(location.to_owned(), entry);
            }
            return Ok(());
        }
        // Leave room for the update. A service account may have inflated a file that it owns.
        if size > MAX_FILE_BYTES && !has_room(self.rollback_dir, size.saturating_mul(2)) {
            return Err(io::Error::other(format!("its {} MiB would fill the disk", size >> 20)));
        }
        // If the file changes while it is read, its stamp changes too, so it is saved again before
        // the installation.
        let mut content = HashingReader::new(root.open(location)?.chain(io::repeat(0)).take(size));
        header.set_size(size);
        self.tar.append_data(&mut header, name, &mut content)?;
        let deb = self.tar.get_ref();
        // Configuration is copied before the installation, where it can be read without unpacking a package.
        entry.copy = (!scope::is_config_or_package_db_path(location)).then(|| SavedCopy {
            file: self.file.to_owned(),
            stream: deb.stream_start(),
            offset: deb.position() - size.next_multiple_of(TAR_BLOCK_SIZE),
            blake3: content.digest(),
        });
        self.by_stamp.insert(inode, (path.to_owned(), location.to_owned()));
        self.files.insert(location.to_owned(), entry);
        Ok(())
    }
}

fn tar_header(entry: &ManifestFileEntry) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(EntryType::Regular);
    header.set_mode(entry.access.mode);
    header.set_uid(entry.access.uid.into());
    header.set_gid(entry.access.gid.into());
    header.set_mtime(entry.stamp.mtime.0.try_into().unwrap_or(0));
    header.set_size(0);
    header
}
