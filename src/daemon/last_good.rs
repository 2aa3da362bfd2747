//! The last good configuration: an agent that is started with a bad one goes on with that, as one that reloads
//! does.

use std::{
    fs, io,
    os::unix::fs::{MetadataExt, symlink},
    path::{Path, PathBuf},
};

use tracing::{error, warn};

use super::paths::Paths;
use crate::{
    adapters::state_file,
    config::{self, ConfigErrors, Loaded, settings::Settings},
    observe::logging::chain,
};

/// The settings to start with, and why they are not those of the files.
pub(super) fn load(paths: &Paths) -> Result<(Settings, Option<String>), ConfigErrors> {
    match config::load(&paths.config_root) {
        Ok(loaded) => {
            keep(paths, &loaded);
            Ok((loaded.settings, None))
        }
        Err(errors) => {
            let copy = folder(paths);
            let had = copy.join("etc").is_dir().then(|| config::load(&copy).ok()).flatten();
            let Some(had) = had else { return Err(errors) };
            let why = mistakes(&errors);
            error!("{why}");
            Ok((had.settings, Some(why)))
        }
    }
}

/// Remembers a good configuration by its files.
pub(super) fn keep(paths: &Paths, loaded: &Loaded) {
    let copy = folder(paths);
    if let Err(error) = copy_files(&paths.config_root, &loaded.files, &copy) {
        warn!("the good configuration cannot be remembered: {error}");
    }
}

/// Why what the files say now is not in force.
pub(super) fn unread(root: &Path, in_force: &Settings) -> Option<String> {
    match config::load(root) {
        Ok(loaded) if loaded.settings == *in_force => None,
        Ok(_) => {
            Some("its files were changed: `systemctl reload lockkeeperd` has them read".into())
        }
        Err(errors) => Some(mistakes(&errors)),
    }
}

fn mistakes(errors: &ConfigErrors) -> String {
    format!("{}; the last good configuration stays in force", chain(errors))
}

/// Changes with the machine's time zone.
pub(super) fn zone_mark(root: &Path) -> Option<(PathBuf, u64)> {
    let link = root.join("etc/localtime");
    let inode = fs::symlink_metadata(&link).ok()?.ino();
    Some((fs::read_link(&link).unwrap_or_default(), inode))
}

fn folder(paths: &Paths) -> PathBuf {
    paths.state_dir.join("last-good")
}

fn copy_files(root: &Path, files: &[PathBuf], copy: &Path) -> io::Result<()> {
    let inside = |file: &Path| file.strip_prefix(root).unwrap_or(file).to_owned();
    let mut texts = Vec::new();
    for file in files {
        texts.push((copy.join(inside(file)), fs::read(file)?));
    }
    let zone = fs::read_link(root.join("etc/localtime")).unwrap_or(root.join("etc/localtime"));
    let zone_link = copy.join("etc/localtime");
    let same = texts.iter().all(|(path, text)| fs::read(path).is_ok_and(|had| had == *text))
        && fs::read_link(&zone_link).is_ok_and(|had| had == zone)
        && count(copy) == texts.len();
    if same {
        return Ok(());
    }
    match fs::remove_dir_all(copy) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    fs::create_dir_all(copy.join("etc"))?;
    symlink(zone, zone_link)?;
    for (path, text) in texts {
        fs::create_dir_all(path.parent().unwrap_or(copy))?;
        state_file::replace(&path, &text, 0o600)?;
    }
    Ok(())
}

/// How many files of a configuration there are.
fn count(folder: &Path) -> usize {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let files = entries.map(|entry| match entry.path() {
        path if path.is_dir() => count(&path),
        path => usize::from(path.extension().is_some_and(|end| end == "toml")),
    });
    files.sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::settings::Strategy;

    #[test]
    fn a_bad_configuration_leaves_the_last_good_one_in_force() {
        let dir = tempfile::tempdir().unwrap();
        let paths =
            Paths { config_root: dir.path().join("root"), state_dir: dir.path().join("state") };
        let file = paths.config_root.join("etc/lockkeeper/lockkeeper.toml");
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, "strategie = 1\n").unwrap();
        assert!(load(&paths).is_err(), "there was none");
        fs::write(&file, "strategy = \"reboot\"\n").unwrap();
        let (good, why) = load(&paths).unwrap();
        assert_eq!((good.strategy, why), (Strategy::Reboot, None));
        fs::write(&file, "strategie = 1\n").unwrap();
        let (had, why) = load(&paths).unwrap();
        assert_eq!(had, good);
        let why = why.unwrap();
        assert!(why.contains("strategie") && why.contains("stays in force"), "{why}");
    }
}
