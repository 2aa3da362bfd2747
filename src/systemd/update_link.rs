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
const PLACES: [&str; 2] = ["system-update", "etc/system-update"];

/// Which program has scheduled an offline update for the next boot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Whose {
    /// There is no symlink, so the next boot is a normal one.
    Nobodys,
    /// lockkeeper has scheduled an offline update.
    Ours,
    /// Another program has scheduled an offline update.
    Others {
        /// The symlink's target, or the path itself if it is not a symlink.
        target: String,
    },
}

/// Returns which program has scheduled an offline update for the system under `root`. A symlink to
/// `update_dir` is lockkeeper's.
pub fn look(root: &Path, folder: &Path) -> io::Result<Whose> {
    let mut whose = Whose::Nobodys;
    for place in PLACES.map(|place| root.join(place)) {
        match read(&place)? {
            None => {}
            Some(target) if target == folder => whose = Whose::Ours,
            Some(target) => return Ok(Whose::Others { target: target.display().to_string() }),
        }
    }
    Ok(whose)
}

/// Returns the target of the symlink at `path`, or `path` itself if it exists but is not a symlink.
fn read(place: &Path) -> io::Result<Option<PathBuf>> {
    match fs::read_link(place) {
        Ok(target) => Ok(Some(target)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(Some(place.to_owned())),
        Err(error) => Err(error),
    }
}

/// Creates the symlink durably, so that the next boot installs lockkeeper's update. Fails if
/// another program has already scheduled one.
pub fn make(root: &Path, folder: &Path) -> io::Result<()> {
    match look(root, folder)? {
        Whose::Ours => {}
        Whose::Nobodys => symlink(folder, root.join(PLACES[0]))?,
        Whose::Others { target } => {
            return Err(io::Error::other(format!("another program has already scheduled an offline update: {target}")));
        }
    }
    File::open(root)?.sync_all()
}

/// Removes lockkeeper's symlink durably, so that the next boot is a normal one. Another program's
/// symlink is left alone.
pub fn remove(root: &Path, folder: &Path) -> io::Result<()> {
    for place in PLACES.map(|place| root.join(place)) {
        if read(&place)?.is_some_and(|target| target == folder) {
            fs::remove_file(&place)?;
            File::open(place.parent().unwrap_or(root))?.sync_all()?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_made_and_removed_again_and_both_may_be_repeated() {
        let root = tempfile::tempdir().unwrap();
        let folder = Path::new("/var/lib/lockkeeper-executor");
        assert_eq!(look(root.path(), folder).unwrap(), Whose::Nobodys);
        for _ in 0..2 {
            make(root.path(), folder).unwrap();
            assert_eq!(look(root.path(), folder).unwrap(), Whose::Ours);
        }
        for _ in 0..2 {
            remove(root.path(), folder).unwrap();
            assert_eq!(look(root.path(), folder).unwrap(), Whose::Nobodys);
        }
    }

    #[test]
    fn what_others_have_made_is_neither_replaced_nor_removed() {
        let folder = Path::new("/var/lib/lockkeeper-executor");
        for place in PLACES {
            let root = tempfile::tempdir().unwrap();
            fs::create_dir(root.path().join("etc")).unwrap();
            symlink("/var/lib/PackageKit", root.path().join(place)).unwrap();
            let others = Whose::Others { target: "/var/lib/PackageKit".to_owned() };
            assert_eq!(look(root.path(), folder).unwrap(), others);
            make(root.path(), folder).unwrap_err();
            remove(root.path(), folder).unwrap();
            assert_eq!(look(root.path(), folder).unwrap(), others, "{place}");
        }
        // systemd treats any file with that name like the symlink.
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("system-update"), "").unwrap();
        assert!(matches!(look(root.path(), folder).unwrap(), Whose::Others { .. }));
    }
}
