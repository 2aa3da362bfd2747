//! Mounts an image read-only to inspect its files during staging. Nothing in the image is executed.

use std::{
    fs::{self, File},
    io::{self, Read},
    os::fd::{AsRawFd as _, OwnedFd},
    path::{Path, PathBuf},
};

use lockkeeper_host::command::{CommandError, HostCommand};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat, openat2};

/// An EROFS image that is mounted read-only.
#[derive(Debug)]
pub struct MountedImage {
    mount_point: PathBuf,
    root: OwnedFd,
}

impl MountedImage {
    /// Mounts an EROFS file on an existing directory.
    pub async fn mount(image: &Path, mount_point: &Path) -> Result<Self, CommandError> {
        let options = "ro,loop,nodev,nosuid,noexec";
        HostCommand::new("mount")
            .args(["-t", "erofs", "-o", options])
            .args([image, mount_point])
            .output()
            .await?;
        let dir = openat(
            CWD,
            mount_point,
            OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
            Mode::empty(),
        );
        let root = dir.map_err(|error| CommandError::Start {
            program: "mount".to_owned(),
            source: error.into(),
        })?;
        Ok(Self { mount_point: mount_point.to_owned(), root })
    }

    pub async fn unmount(self) -> Result<(), CommandError> {
        let Self { mount_point: place, root } = self;
        drop(root);
        HostCommand::new("umount").arg(&place).output().await.map(drop)
    }

    /// Returns whether `path` exists in the image, resolving symlinks inside the image.
    #[must_use]
    pub fn contains_path(&self, path: &str) -> bool {
        self.open_path_inside(path, OFlags::PATH).is_ok()
    }

    /// Reads a text file from the image; `None` if it does not exist.
    pub fn read_text_file(&self, path: &str) -> io::Result<Option<String>> {
        let file = match self.open_path_inside(path, OFlags::RDONLY) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let mut text = String::new();
        File::from(file).read_to_string(&mut text)?;
        Ok(Some(text))
    }

    /// Resolves a path inside the image to a host path, which is valid while the image is mounted.
    pub fn resolve_to_host_path(&self, path: &str) -> io::Result<PathBuf> {
        let opened = self.open_path_inside(path, OFlags::PATH)?;
        fs::read_link(format!("/proc/self/fd/{}", opened.as_raw_fd()))
    }

    /// Lists the names in a directory of the image; empty if the directory does not exist.
    pub fn list_dir(&self, path: &str) -> io::Result<Vec<String>> {
        let dir = match self.resolve_to_host_path(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            resolved => resolved?,
        };
        let names = fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name()));
        let names: io::Result<Vec<_>> = names.collect();
        Ok(names?.into_iter().filter_map(|name| name.into_string().ok()).collect())
    }

    /// Opens `path` with the image as the root directory, so that symlinks cannot escape it.
    fn open_path_inside(&self, path: &str, flags: OFlags) -> io::Result<OwnedFd> {
        let flags = flags | OFlags::CLOEXEC;
        Ok(openat2(&self.root, path, flags, Mode::empty(), ResolveFlags::IN_ROOT)?)
    }
}
