//! Mounts an image read-only to inspect its files during staging. Nothing in the image is executed.

use std::{
    fs::{self, File},
    io::{self, Read},
    os::fd::{AsRawFd as _, OwnedFd},
    path::{Path, PathBuf},
};

use lockkeeper_host::command::{CommandError, HostCommand};
use rustix::{
    fs::{CWD, Mode, OFlags, ResolveFlags, openat, openat2},
    io::Errno,
};

/// How often a lookup is repeated when the kernel asks for that.
const MAX_LOOKUP_RETRIES: u32 = 10_000;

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
    pub fn contains_path(&self, path: &str) -> io::Result<bool> {
        match self.open_path_inside(path, OFlags::PATH) {
            Ok(_) => Ok(true),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Reads a text file from the image; `None` if it does not exist.
    pub fn read_text_file(&self, path: &str) -> io::Result<Option<String>> {
        let file = match self.open_path_inside(path, OFlags::RDONLY) {
            Ok(file) => file,
            Err(Errno::NOENT) => return Ok(None),
            Err(error) => return Err(error.into()),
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
    ///
    /// Such a lookup fails with `EAGAIN` if it passes a `..` while any file on the machine is renamed
    /// or anything is mounted. On Debian 13, `/sbin/init` is a symlink with a `..`.
    fn open_path_inside(&self, path: &str, flags: OFlags) -> Result<OwnedFd, Errno> {
        let flags = flags | OFlags::CLOEXEC;
        let mut retries = 0;
        loop {
            match openat2(&self.root, path, flags, Mode::empty(), ResolveFlags::IN_ROOT) {
                Err(Errno::AGAIN) if retries < MAX_LOOKUP_RETRIES => retries += 1,
                result => return result,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{os::unix::fs::symlink, thread};

    use super::*;

    /// A directory that stands for a mounted image, with Debian 13's symlinks to systemd.
    fn image_in(dir: &Path) -> MountedImage {
        fs::create_dir_all(dir.join("usr/sbin")).unwrap();
        fs::create_dir_all(dir.join("usr/lib/systemd")).unwrap();
        fs::write(dir.join("usr/lib/systemd/systemd"), "").unwrap();
        symlink("usr/sbin", dir.join("sbin")).unwrap();
        symlink("../lib/systemd/systemd", dir.join("usr/sbin/init")).unwrap();
        MountedImage { mount_point: dir.to_owned(), root: File::open(dir).unwrap().into() }
    }

    #[test]
    fn paths_are_found_while_other_files_are_renamed() {
        let (dir, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let image = image_in(dir.path());
        let (one, other) = (elsewhere.path().join("one"), elsewhere.path().join("other"));
        fs::write(&one, "").unwrap();
        let renames = thread::spawn(move || {
            for _ in 0..5_000 {
                fs::rename(&one, &other).unwrap();
                fs::rename(&other, &one).unwrap();
            }
        });
        while !renames.is_finished() {
            assert!(image.contains_path("/sbin/init").unwrap());
        }
        renames.join().unwrap();
    }

    #[test]
    fn failed_lookup_is_not_reported_as_a_missing_file() {
        let dir = tempfile::tempdir().unwrap();
        let image = image_in(dir.path());
        symlink("loop", dir.path().join("loop")).unwrap();
        for missing in ["/sbin/other", "/sbin/init/below-a-file", "/loop", "/etc/passwd"] {
            assert!(!image.contains_path(missing).unwrap(), "{missing}");
        }
        assert!(image.contains_path(&"too-long".repeat(1000)).is_err());
    }
}
