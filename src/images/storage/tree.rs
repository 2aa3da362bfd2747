//! The system in an image, while it is mounted: looked at, and never run.

use std::{
    fs::{self, File},
    io::{self, Read},
    os::fd::{AsRawFd as _, OwnedFd},
    path::{Path, PathBuf},
};

use lockkeeper_host::command::{Command, CommandError};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat, openat2};

/// An image that is mounted read-only.
#[derive(Debug)]
pub struct Tree {
    place: PathBuf,
    root: OwnedFd,
}

impl Tree {
    /// Mounts an EROFS file at a folder, which must be there.
    pub async fn mount(image: &Path, place: &Path) -> Result<Self, CommandError> {
        let options = "ro,loop,nodev,nosuid,noexec";
        Command::new("mount")
            .args(["-t", "erofs", "-o", options])
            .args([image, place])
            .output()
            .await?;
        let folder =
            openat(CWD, place, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
        let root = folder.map_err(|error| CommandError::Start {
            program: "mount".to_owned(),
            source: error.into(),
        })?;
        Ok(Self { place: place.to_owned(), root })
    }

    /// Takes it away again.
    pub async fn unmount(self) -> Result<(), CommandError> {
        let Self { place, root } = self;
        drop(root);
        Command::new("umount").arg(&place).output().await.map(drop)
    }

    /// Whether there is something at a path, as the system itself would see it.
    #[must_use]
    pub fn has(&self, path: &str) -> bool {
        self.open(path, OFlags::PATH).is_ok()
    }

    /// The text of a file; `None` when it is not there.
    pub fn read(&self, path: &str) -> io::Result<Option<String>> {
        let file = match self.open(path, OFlags::RDONLY) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let mut text = String::new();
        File::from(file).read_to_string(&mut text)?;
        Ok(Some(text))
    }

    /// Where a file or folder lies, as this machine reaches it while the image is mounted.
    pub fn real(&self, path: &str) -> io::Result<PathBuf> {
        let opened = self.open(path, OFlags::PATH)?;
        fs::read_link(format!("/proc/self/fd/{}", opened.as_raw_fd()))
    }

    /// The names in a folder; none when it is not there.
    pub fn names(&self, path: &str) -> io::Result<Vec<String>> {
        let folder = match self.real(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            real => real?,
        };
        let names = fs::read_dir(folder)?.map(|entry| Ok(entry?.file_name()));
        let names: io::Result<Vec<_>> = names.collect();
        Ok(names?.into_iter().filter_map(|name| name.into_string().ok()).collect())
    }

    /// Links lead nowhere outside.
    fn open(&self, path: &str, flags: OFlags) -> io::Result<OwnedFd> {
        let flags = flags | OFlags::CLOEXEC;
        Ok(openat2(&self.root, path, flags, Mode::empty(), ResolveFlags::IN_ROOT)?)
    }
}
