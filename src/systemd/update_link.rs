//! Manages the `/system-update` symlink, which makes the next boot install offline updates. See
//! systemd.offline-updates(7).

use std::{
    fs::{self, File},
    io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

/// The paths where systemd looks for the symlink, relative to the root. Only versions newer than
/// Debian 12's check `/etc`.
const LINK_PATHS: [&str; 2] = ["system-update", "etc/system-update"];

/// Which program has scheduled an offline update for the next boot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UpdateLinkOwner {
    /// There is no symlink, so the next boot is a normal one.
    Absent,
    /// lockkeeper has scheduled an offline update.
    Lockkeeper,
    /// Another program has scheduled an offline update.
    OtherProgram {
        /// The symlink's target, or the path itself if it is not a symlink.
        target: String,
    },
}

/// Returns which program has scheduled an offline update for the system under `root`. A symlink to
/// `update_dir` is lockkeeper's.
pub fn find_owner(root: &Path, update_dir: &Path) -> io::Result<UpdateLinkOwner> {
    let mut owner = UpdateLinkOwner::Absent;
    for path in LINK_PATHS.map(|path| root.join(path)) {
        match read_target(&path)? {
            None => {}
            Some(target) if target == update_dir => owner = UpdateLinkOwner::Lockkeeper,
            Some(target) => {
                return Ok(UpdateLinkOwner::OtherProgram { target: target.display().to_string() });
            }
        }
    }
    Ok(owner)
}

/// Returns the target of the symlink at `path`, or `path` itself if it exists but is not a symlink.
fn read_target(path: &Path) -> io::Result<Option<PathBuf>> {
    match fs::read_link(path) {
        Ok(target) => Ok(Some(target)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(Some(path.to_owned())),
        Err(error) => Err(error),
    }
}

/// Creates the symlink durably, so that the next boot installs lockkeeper's update. Fails if
/// another program has already scheduled one.
pub fn create(root: &Path, update_dir: &Path) -> io::Result<()> {
    match find_owner(root, update_dir)? {
        UpdateLinkOwner::Lockkeeper => {}
        UpdateLinkOwner::Absent => symlink(update_dir, root.join(LINK_PATHS[0]))?,
        UpdateLinkOwner::OtherProgram { target } => {
            return Err(io::Error::other(format!(
                "another program has already scheduled an offline update: {target}"
            )));
        }
    }
    File::open(root)?.sync_all()
}

/// Removes lockkeeper's symlink durably, so that the next boot is a normal one. Another program's
/// symlink is left alone.
pub fn remove(root: &Path, update_dir: &Path) -> io::Result<()> {
    for path in LINK_PATHS.map(|path| root.join(path)) {
        if read_target(&path)?.is_some_and(|target| target == update_dir) {
            fs::remove_file(&path)?;
            File::open(path.parent().unwrap_or(root))?.sync_all()?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn creating_and_removing_the_link_are_idempotent() {
        let root = tempfile::tempdir().unwrap();
        let update_dir = Path::new("/var/lib/lockkeeper-executor");
        assert_eq!(find_owner(root.path(), update_dir).unwrap(), UpdateLinkOwner::Absent);
        for _ in 0..2 {
            create(root.path(), update_dir).unwrap();
            assert_eq!(find_owner(root.path(), update_dir).unwrap(), UpdateLinkOwner::Lockkeeper);
        }
        for _ in 0..2 {
            remove(root.path(), update_dir).unwrap();
            assert_eq!(find_owner(root.path(), update_dir).unwrap(), UpdateLinkOwner::Absent);
        }
    }

    #[test]
    fn link_of_another_program_is_neither_replaced_nor_removed() {
        let update_dir = Path::new("/var/lib/lockkeeper-executor");
        for link_path in LINK_PATHS {
            let root = tempfile::tempdir().unwrap();
            fs::create_dir(root.path().join("etc")).unwrap();
            symlink("/var/lib/PackageKit", root.path().join(link_path)).unwrap();
            let others = UpdateLinkOwner::OtherProgram { target: "/var/lib/PackageKit".to_owned() };
            assert_eq!(find_owner(root.path(), update_dir).unwrap(), others);
            create(root.path(), update_dir).unwrap_err();
            remove(root.path(), update_dir).unwrap();
            assert_eq!(find_owner(root.path(), update_dir).unwrap(), others, "{link_path}");
        }
        // systemd treats any file with that name like the symlink.
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("system-update"), "").unwrap();
        assert!(matches!(
            find_owner(root.path(), update_dir).unwrap(),
            UpdateLinkOwner::OtherProgram { .. }
        ));
    }
}
