//! Reads and writes the files of the machine without following symbolic links.
//!
//! Some directories in `/etc` and `/var` belong to service accounts, which can replace a
//! subdirectory with a link. So every path is opened one component at a time, and a path with a
//! link in its directory part is treated as nonexistent.

use std::{
    collections::{BTreeMap, HashMap},
    fs::{self, File, Permissions},
    io::{self, Read, Seek, SeekFrom, Write},
    ops::Deref,
    os::{
        fd::{AsRawFd as _, OwnedFd},
        unix::{
            self,
            ffi::OsStrExt as _,
            fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _},
        },
    },
    path::{Path, PathBuf},
    sync::Arc,
};

use rustix::{
    fs::{Mode, OFlags, Timespec, Timestamps, XattrFlags},
    io::Errno,
};

use super::manifest::{FileInodeAndTimes, FileKind, FileOwnerModeXattrs, ManifestFileEntry};
use crate::exact::paths::{
    percent_decode_to_os_string, percent_encode_bytes, split_dir_and_file_name,
};

/// The temporary name of a file while it is written. The name is fixed, so that a later attempt
/// removes a file left by a power cut.
const ATOMIC_WRITE_TEMP_FILE_NAME: &str = ".lockkeeper-new";
/// The kernel's limit for symbolic links in one path.
const MAX_SYMLINKS_PER_PATH: u32 = 40;
/// Directories that may be symbolic links. Only root can make them links, and some administrators
/// do so to move them to another disk.
const ALLOWED_SYMLINK_DIRS: [&str; 6] =
    ["/var", "/var/cache", "/var/cache/debconf", "/var/lib", "/var/lib/apt", "/var/lib/dpkg"];
/// An extended attribute that is never saved or restored, because the kernel computes it.
const EVM_XATTR: &[u8] = b"security.evm";

/// The root directory of the managed system.
#[derive(Debug)]
pub struct SystemRoot {
    path: PathBuf,
    /// A cache of the directory that was opened last. It is effective because paths are mostly
    /// accessed in sorted order.
    last_dir: Option<(String, Arc<OwnedFd>)>,
    resolved: HashMap<String, String>,
}

/// A path through an open directory descriptor. It keeps referring to that directory even if the
/// directory is renamed or replaced.
struct DirFdPinnedPath {
    path: PathBuf,
    _directory: Arc<OwnedFd>,
}

impl Deref for DirFdPinnedPath {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.path
    }
}

impl SystemRoot {
    pub fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), last_dir: None, resolved: HashMap::new() }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Resolves the symbolic links in the directory part of `path`, as dpkg does when it unpacks a
    /// package.
    pub(crate) fn resolve_parent_symlinks(&mut self, path: &str) -> String {
        let (directory, name) = split_dir_and_file_name(path);
        format!("{}/{name}", self.resolve_all_symlinks(directory))
    }

    /// Resolves all symbolic links in `path`.
    pub fn resolve_all_symlinks(&mut self, path: &str) -> String {
        self.follow_links(path, MAX_SYMLINKS_PER_PATH)
    }

    fn follow_links(&mut self, path: &str, links_left: u32) -> String {
        if path.is_empty() {
            return String::new();
        }
        if let Some(known) = self.resolved.get(path) {
            return known.clone();
        }
        let (directory, name) = split_dir_and_file_name(path);
        let directory = self.follow_links(directory, links_left);
        let joined = format!("{directory}/{name}");
        let resolved = match name {
            "" | "." => directory,
            _ if ALLOWED_SYMLINK_DIRS.contains(&joined.as_str()) => joined,
            ".." => split_dir_and_file_name(&directory).0.to_owned(),
            _ => match fs::read_link(self.path.join(percent_decode_to_os_string(&joined[1..]))) {
                Ok(target) if links_left > 0 => {
                    let base = if target.is_absolute() { "" } else { &directory };
                    let target = percent_encode_bytes(target.as_os_str().as_bytes());
                    self.follow_links(&format!("{base}/{target}"), links_left - 1)
                }
                _ => joined,
            },
        };
        self.resolved.insert(path.to_owned(), resolved.clone());
        resolved
    }

    fn pin_path_to_dir_fd(&mut self, path: &str) -> io::Result<DirFdPinnedPath> {
        let (directory, name) = split_dir_and_file_name(path);
        let opened = match &self.last_dir {
            Some((last, opened)) if last == directory => Arc::clone(opened),
            _ => {
                let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
                let mut opened = rustix::fs::open(&self.path, flags, Mode::empty())?;
                let mut end = 0;
                for part in directory.split('/').skip(1) {
                    end += 1 + part.len();
                    let is_movable = ALLOWED_SYMLINK_DIRS.contains(&&directory[..end]);
                    let flags = if is_movable { flags } else { flags | OFlags::NOFOLLOW };
                    opened = rustix::fs::openat(
                        &opened,
                        percent_decode_to_os_string(part),
                        flags,
                        Mode::empty(),
                    )?;
                }
                Arc::clone(&self.last_dir.insert((directory.to_owned(), Arc::new(opened))).1)
            }
        };
        let path = Path::new(&format!("/proc/self/fd/{}", opened.as_raw_fd()))
            .join(percent_decode_to_os_string(name));
        Ok(DirFdPinnedPath { path, _directory: opened })
    }

    /// Reads the current state of a path, without saving its content. Devices, sockets and pipes
    /// count as absent.
    pub fn read_file_state(&mut self, path: &str) -> io::Result<Option<ManifestFileEntry>> {
        ignore_not_found(
            self.pin_path_to_dir_fd(path).and_then(|pinned| read_manifest_entry_from_disk(&pinned)),
        )
        .map(Option::flatten)
    }

    /// Returns the paths of a directory's entries.
    pub(crate) fn child_paths(&mut self, directory: &str) -> io::Result<Vec<String>> {
        self.iter_child_paths(directory)?.collect()
    }

    /// Returns whether a directory has an entry that `accept` accepts. The directory may be huge,
    /// so reading stops at the first match.
    pub(crate) fn has_child(
        &mut self,
        directory: &str,
        accept: impl Fn(&str) -> bool,
    ) -> io::Result<bool> {
        let found =
            self.iter_child_paths(directory)?.find(|child| child.as_deref().map_or(true, &accept));
        Ok(found.transpose()?.is_some())
    }

    pub(crate) fn iter_child_paths(
        &mut self,
        directory: &str,
    ) -> io::Result<impl Iterator<Item = io::Result<String>>> {
        let entries = self
            .pin_path_to_dir_fd(&format!("{directory}/."))
            .and_then(|pinned| fs::read_dir(&*pinned));
        let entries = ignore_not_found(entries)?.into_iter().flatten();
        Ok(entries.map(move |entry| {
            Ok(format!("{directory}/{}", percent_encode_bytes(entry?.file_name().as_bytes())))
        }))
    }

    /// Opens a regular file for reading.
    pub fn open(&mut self, path: &str) -> io::Result<File> {
        let file = open_without_following_symlink(&self.pin_path_to_dir_fd(path)?)?;
        if file.metadata()?.is_file() { Ok(file) } else { Err(io::ErrorKind::NotFound.into()) }
    }

    pub(crate) fn open_directory(&mut self, path: &str) -> io::Result<File> {
        File::open(&*self.pin_path_to_dir_fd(&format!("{path}/."))?)
    }

    /// Returns the content of a regular file, or no bytes if there is no such file.
    pub fn read_file_or_empty(&mut self, path: &str) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        ignore_not_found(self.open(path).and_then(|mut file| file.read_to_end(&mut content)))?;
        Ok(content)
    }

    /// Atomically and durably replaces `path` with the file that `entry` describes. A regular
    /// file's data comes from `content`; if reading it fails, `path` is unchanged.
    pub fn write(
        &mut self,
        path: &str,
        entry: &ManifestFileEntry,
        content: &mut dyn Read,
    ) -> io::Result<()> {
        let pinned = self.pin_path_to_dir_fd(path)?;
        let temporary = pinned.with_file_name(ATOMIC_WRITE_TEMP_FILE_NAME);
        ignore_not_found(fs::remove_file(&temporary).or_else(|_| fs::remove_dir(&temporary)))?;
        let written = create_file_from_manifest_entry(&temporary, entry, content)
            .and_then(|()| fs::rename(&temporary, &*pinned));
        if written.is_err() {
            let _ = fs::remove_file(&temporary);
        }
        written.and_then(|()| sync_directory(&pinned))
    }

    /// Changes a file's owner, mode and extended attributes in place, which preserves hard links.
    pub(crate) fn set_owner_mode_xattrs(
        &mut self,
        path: &str,
        access: &FileOwnerModeXattrs,
    ) -> io::Result<()> {
        let file = open_without_following_symlink(&self.pin_path_to_dir_fd(path)?)?;
        apply_owner_mode_xattrs(&file, access)?;
        file.sync_all()
    }

    /// Removes a file, a link or an empty directory, durably.
    pub fn remove(&mut self, path: &str) -> io::Result<()> {
        let pinned = self.pin_path_to_dir_fd(path)?;
        if pinned.symlink_metadata()?.is_dir() {
            self.last_dir = None;
            fs::remove_dir(&*pinned)?;
        } else {
            fs::remove_file(&*pinned)?;
        }
        sync_directory(&pinned)
    }

    pub fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let (from, to) = (self.pin_path_to_dir_fd(from)?, self.pin_path_to_dir_fd(to)?);
        fs::rename(&*from, &*to)?;
        sync_directory(&to)
    }
}

/// Turns the errors that mean "there is no such path" into `None`.
pub(crate) fn ignore_not_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
                || Errno::from_io_error(&error) == Some(Errno::LOOP) =>
        {
            Ok(None)
        }
        result => result.map(Some),
    }
}

pub(crate) fn open_without_following_symlink(path: &Path) -> io::Result<File> {
    // Without NONBLOCK, a pipe in place of the file would block forever.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, Mode::empty())?.into())
}

/// Copies `content`, but skips over blocks of zeros, and returns its size. The caller has to set the
/// length of the file, which may end with a hole.
pub(crate) fn copy_with_holes(
    content: &mut dyn Read,
    file: &mut (impl Write + Seek),
) -> io::Result<u64> {
    const BLOCK_BYTES: u64 = 16 << 10;
    let (mut block, mut size) = (Vec::new(), 0);
    loop {
        block.clear();
        let length = u32::try_from(content.take(BLOCK_BYTES).read_to_end(&mut block)?)
            .map_err(io::Error::other)?;
        if length == 0 {
            return Ok(size);
        }
        if block.iter().all(|byte| *byte == 0) {
            file.seek(SeekFrom::Current(length.into()))?;
        } else {
            file.write_all(&block)?;
        }
        size += u64::from(length);
    }
}

fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(path))?.sync_all()
}

fn read_manifest_entry_from_disk(path: &Path) -> io::Result<Option<ManifestFileEntry>> {
    let metadata = path.symlink_metadata()?;
    let kind = if metadata.is_file() {
        FileKind::File { size: metadata.len() }
    } else if metadata.is_dir() {
        FileKind::Directory
    } else if metadata.is_symlink() {
        FileKind::Symlink { target: percent_encode_bytes(path.read_link()?.as_os_str().as_bytes()) }
    } else {
        return Ok(None);
    };
    let mut xattrs = BTreeMap::new();
    for name in xattr_names(|buffer| rustix::fs::llistxattr(path, buffer))? {
        let value = read_xattr_data(|buffer| {
            rustix::fs::lgetxattr(path, percent_decode_to_os_string(&name), buffer)
        })?;
        xattrs.insert(name, percent_encode_bytes(&value));
    }
    let mode = metadata.mode() & 0o7777;
    let access = FileOwnerModeXattrs { uid: metadata.uid(), gid: metadata.gid(), mode, xattrs };
    let stamp = FileInodeAndTimes {
        inode: metadata.ino(),
        mtime: (metadata.mtime(), metadata.mtime_nsec()),
        ctime: (metadata.ctime(), metadata.ctime_nsec()),
    };
    Ok(Some(ManifestFileEntry { kind, access, stamp, copy: None }))
}

type XattrCallResult = rustix::io::Result<usize>;

/// Calls the xattr function `read` with a small buffer, and retries with the kernel's maximum size
/// if that is too small.
fn read_xattr_data(read: impl Fn(&mut [u8]) -> XattrCallResult) -> io::Result<Vec<u8>> {
    let with = |mut buffer: Vec<u8>| read(&mut buffer).map(|size| buffer[..size].to_vec());
    match with(vec![0; 256]) {
        Err(Errno::NOTSUP) => Ok(Vec::new()),
        Err(Errno::RANGE) => Ok(with(vec![0; 64 << 10])?),
        result => Ok(result?),
    }
}

fn xattr_names(list: impl Fn(&mut [u8]) -> XattrCallResult) -> io::Result<Vec<String>> {
    let names = read_xattr_data(list)?;
    let names =
        names.split(|byte| *byte == 0).filter(|name| !name.is_empty() && *name != EVM_XATTR);
    Ok(names.map(percent_encode_bytes).collect())
}

fn create_file_from_manifest_entry(
    path: &Path,
    entry: &ManifestFileEntry,
    content: &mut dyn Read,
) -> io::Result<()> {
    let file = match &entry.kind {
        FileKind::Symlink { target } => {
            unix::fs::symlink(percent_decode_to_os_string(target), path)?;
            unix::fs::lchown(path, Some(entry.access.uid), Some(entry.access.gid))?;
            return entry.access.xattrs.iter().try_for_each(|(name, value)| {
                let (name, value) =
                    (percent_decode_to_os_string(name), percent_decode_to_os_string(value));
                Ok(rustix::fs::lsetxattr(path, name, value.as_bytes(), XattrFlags::empty())?)
            });
        }
        FileKind::Directory => {
            rustix::fs::mkdir(path, Mode::RWXU)?;
            open_without_following_symlink(path)?
        }
        FileKind::File { .. } => {
            let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
            let size = copy_with_holes(content, &mut file)?;
            file.set_len(size)?;
            file
        }
    };
    apply_owner_mode_xattrs(&file, &entry.access)?;
    let time = Timespec { tv_sec: entry.stamp.mtime.0, tv_nsec: entry.stamp.mtime.1 };
    rustix::fs::futimens(&file, &Timestamps { last_access: time, last_modification: time })?;
    file.sync_all()
}

/// Sets a file's owner, mode and extended attributes. The owner is set first, because changing it
/// clears the setuid bit and capabilities.
fn apply_owner_mode_xattrs(file: &File, access: &FileOwnerModeXattrs) -> io::Result<()> {
    unix::fs::fchown(file, Some(access.uid), Some(access.gid))?;
    for name in xattr_names(|buffer| rustix::fs::flistxattr(file, buffer))? {
        // SELinux does not allow removing a file's label.
        if !access.xattrs.contains_key(&name) && name != "security.selinux" {
            rustix::fs::fremovexattr(file, percent_decode_to_os_string(&name))?;
        }
    }
    file.set_permissions(Permissions::from_mode(access.mode))?;
    for (name, value) in &access.xattrs {
        rustix::fs::fsetxattr(
            file,
            percent_decode_to_os_string(name),
            percent_decode_to_os_string(value).as_bytes(),
            XattrFlags::empty(),
        )?;
    }
    Ok(())
}
