//! Reads and writes the files of the machine without following symbolic links.
//!
//! Some directories in `/etc` and `/var` belong to service accounts, which can replace a
//! subdirectory with a link. So every path is opened one component at a time, and a path with a
//! link in its directory part is treated as nonexistent.

use std::{
    collections::{BTreeMap, HashMap},
    fs::{self, File, Permissions},
    io::{self, Read},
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

use super::manifest::{
    FileAccess, FileEntry, FileKind, FileStamp, decode_bytes, encode_bytes, split_path,
};

/// The temporary name of a file while it is written. The name is fixed, so that a later attempt
/// removes a file left by a power cut.
const TEMPORARY_FILE_NAME: &str = ".lockkeeper-new";
/// The kernel's limit for symbolic links in one path.
const MAX_LINKS: u32 = 40;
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
struct PinnedPath {
    path: PathBuf,
    _directory: Arc<OwnedFd>,
}

impl Deref for PinnedPath {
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
    pub(crate) fn resolve_directory(&mut self, path: &str) -> String {
        let (directory, name) = split_path(path);
        format!("{}/{name}", self.resolve(directory))
    }

    /// Resolves all symbolic links in `path`.
    pub fn resolve(&mut self, path: &str) -> String {
        self.follow_links(path, MAX_LINKS)
    }

    fn follow_links(&mut self, path: &str, links_left: u32) -> String {
        if path.is_empty() {
            return String::new();
        }
        if let Some(known) = self.resolved.get(path) {
            return known.clone();
        }
        let (directory, name) = split_path(path);
        let directory = self.follow_links(directory, links_left);
        let joined = format!("{directory}/{name}");
        let resolved = match name {
            "" | "." => directory,
            _ if ALLOWED_SYMLINK_DIRS.contains(&joined.as_str()) => joined,
            ".." => split_path(&directory).0.to_owned(),
            _ => match fs::read_link(self.path.join(decode_bytes(&joined[1..]))) {
                Ok(target) if links_left > 0 => {
                    let base = if target.is_absolute() { "" } else { &directory };
                    let target = encode_bytes(target.as_os_str().as_bytes());
                    self.follow_links(&format!("{base}/{target}"), links_left - 1)
                }
                _ => joined,
            },
        };
        self.resolved.insert(path.to_owned(), resolved.clone());
        resolved
    }

    fn pin(&mut self, path: &str) -> io::Result<PinnedPath> {
        let (directory, name) = split_path(path);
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
                    opened = rustix::fs::openat(&opened, decode_bytes(part), flags, Mode::empty())?;
                }
                Arc::clone(&self.last_dir.insert((directory.to_owned(), Arc::new(opened))).1)
            }
        };
        let path =
            Path::new(&format!("/proc/self/fd/{}", opened.as_raw_fd())).join(decode_bytes(name));
        Ok(PinnedPath { path, _directory: opened })
    }

    /// Reads the current state of a path, without saving its content. Devices, sockets and pipes
    /// count as absent.
    pub fn entry(&mut self, path: &str) -> io::Result<Option<FileEntry>> {
        ignore_not_found(self.pin(path).and_then(|pinned| read_entry(&pinned))).map(Option::flatten)
    }

    /// Returns the paths of a directory's entries.
    pub(crate) fn children(&mut self, directory: &str) -> io::Result<Vec<String>> {
        self.list(directory)?.collect()
    }

    /// Returns whether a directory has an entry that `accept` accepts. The directory may be huge,
    /// so reading stops at the first match.
    pub(crate) fn has_child(
        &mut self,
        directory: &str,
        accept: impl Fn(&str) -> bool,
    ) -> io::Result<bool> {
        let found = self.list(directory)?.find(|child| child.as_deref().map_or(true, &accept));
        Ok(found.transpose()?.is_some())
    }

    fn list(&mut self, directory: &str) -> io::Result<impl Iterator<Item = io::Result<String>>> {
        let entries = self.pin(&format!("{directory}/.")).and_then(|pinned| fs::read_dir(&*pinned));
        let entries = ignore_not_found(entries)?.into_iter().flatten();
        Ok(entries.map(move |entry| {
            Ok(format!("{directory}/{}", encode_bytes(entry?.file_name().as_bytes())))
        }))
    }

    /// Opens a regular file for reading.
    pub fn open(&mut self, path: &str) -> io::Result<File> {
        let file = open_entry(&self.pin(path)?)?;
        if file.metadata()?.is_file() { Ok(file) } else { Err(io::ErrorKind::NotFound.into()) }
    }

    /// Returns the content of a regular file, or no bytes if there is no such file.
    pub fn read(&mut self, path: &str) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        ignore_not_found(self.open(path).and_then(|mut file| file.read_to_end(&mut content)))?;
        Ok(content)
    }

    /// Atomically and durably replaces `path` with the file that `entry` describes. A regular
    /// file's data comes from `content`; if reading it fails, `path` is unchanged.
    pub fn write(
        &mut self,
        path: &str,
        entry: &FileEntry,
        content: &mut dyn Read,
    ) -> io::Result<()> {
        let pinned = self.pin(path)?;
        let temporary = pinned.with_file_name(TEMPORARY_FILE_NAME);
        ignore_not_found(fs::remove_file(&temporary).or_else(|_| fs::remove_dir(&temporary)))?;
        let written = create_entry(&temporary, entry, content)
            .and_then(|()| fs::rename(&temporary, &*pinned));
        if written.is_err() {
            let _ = fs::remove_file(&temporary);
        }
        written.and_then(|()| sync_directory(&pinned))
    }

    /// Changes a file's owner, mode and extended attributes in place, which preserves hard links.
    pub(crate) fn set_access(&mut self, path: &str, access: &FileAccess) -> io::Result<()> {
        let file = open_entry(&self.pin(path)?)?;
        apply_access(&file, access)?;
        file.sync_all()
    }

    /// Removes a file, a link or an empty directory, durably.
    pub fn remove(&mut self, path: &str) -> io::Result<()> {
        let pinned = self.pin(path)?;
        if pinned.symlink_metadata()?.is_dir() {
            self.last_dir = None;
            fs::remove_dir(&*pinned)?;
        } else {
            fs::remove_file(&*pinned)?;
        }
        sync_directory(&pinned)
    }

    pub fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let (from, to) = (self.pin(from)?, self.pin(to)?);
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

fn open_entry(path: &Path) -> io::Result<File> {
    // Without NONBLOCK, a pipe in place of the file would block forever.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, Mode::empty())?.into())
}

fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(path))?.sync_all()
}

fn read_entry(path: &Path) -> io::Result<Option<FileEntry>> {
    let metadata = path.symlink_metadata()?;
    let kind = if metadata.is_file() {
        FileKind::File { size: metadata.len() }
    } else if metadata.is_dir() {
        FileKind::Directory
    } else if metadata.is_symlink() {
        FileKind::Symlink { target: encode_bytes(path.read_link()?.as_os_str().as_bytes()) }
    } else {
        return Ok(None);
    };
    let mut xattrs = BTreeMap::new();
    for name in xattr_names(|buffer| rustix::fs::llistxattr(path, buffer))? {
        let value =
            read_xattr_data(|buffer| rustix::fs::lgetxattr(path, decode_bytes(&name), buffer))?;
        xattrs.insert(name, encode_bytes(&value));
    }
    let mode = metadata.mode() & 0o7777;
    let access = FileAccess { uid: metadata.uid(), gid: metadata.gid(), mode, xattrs };
    let stamp = FileStamp {
        inode: metadata.ino(),
        mtime: (metadata.mtime(), metadata.mtime_nsec()),
        ctime: (metadata.ctime(), metadata.ctime_nsec()),
    };
    Ok(Some(FileEntry { kind, access, stamp, copy: None }))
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
    Ok(names.map(encode_bytes).collect())
}

fn create_entry(path: &Path, entry: &FileEntry, content: &mut dyn Read) -> io::Result<()> {
    let file = match &entry.kind {
        FileKind::Symlink { target } => {
            unix::fs::symlink(decode_bytes(target), path)?;
            unix::fs::lchown(path, Some(entry.access.uid), Some(entry.access.gid))?;
            return entry.access.xattrs.iter().try_for_each(|(name, value)| {
                let (name, value) = (decode_bytes(name), decode_bytes(value));
                Ok(rustix::fs::lsetxattr(path, name, value.as_bytes(), XattrFlags::empty())?)
            });
        }
        FileKind::Directory => {
            rustix::fs::mkdir(path, Mode::RWXU)?;
            open_entry(path)?
        }
        FileKind::File { .. } => {
            let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
            io::copy(content, &mut file)?;
            file
        }
    };
    apply_access(&file, &entry.access)?;
    let time = Timespec { tv_sec: entry.stamp.mtime.0, tv_nsec: entry.stamp.mtime.1 };
    rustix::fs::futimens(&file, &Timestamps { last_access: time, last_modification: time })?;
    file.sync_all()
}

/// Sets a file's owner, mode and extended attributes. The owner is set first, because changing it
/// clears the setuid bit and capabilities.
fn apply_access(file: &File, access: &FileAccess) -> io::Result<()> {
    unix::fs::fchown(file, Some(access.uid), Some(access.gid))?;
    for name in xattr_names(|buffer| rustix::fs::flistxattr(file, buffer))? {
        // SELinux does not allow removing a file's label.
        if !access.xattrs.contains_key(&name) && name != "security.selinux" {
            rustix::fs::fremovexattr(file, decode_bytes(&name))?;
        }
    }
    file.set_permissions(Permissions::from_mode(access.mode))?;
    for (name, value) in &access.xattrs {
        rustix::fs::fsetxattr(
            file,
            decode_bytes(name),
            decode_bytes(value).as_bytes(),
            XattrFlags::empty(),
        )?;
    }
    Ok(())
}
