//! What a slot gets of the running system's `/etc`: copies, users and groups as one table, and the table
//! of file systems without its root and the boot loader's.

use std::{fs, io, path::Path};

use lockkeeper_core::{
    glob::matches,
    images::{
        accounts::{self, Table},
        fstab,
    },
};
use lockkeeper_host::command::Command;

use super::{Refusal, SlotError};
use crate::storage::{BASE, tree::Tree};

const FSTAB: &str = "/etc/fstab";

/// Copies what `patterns` name into the layer `upper` of an image.
pub async fn carry(patterns: &[String], upper: &Path, image: &Tree) -> Result<(), SlotError> {
    let paths = existing(patterns).map_err(SlotError::io("look for what is carried over"))?;
    if paths.is_empty() {
        return Ok(());
    }
    let copy = Command::new("cp").args(["--archive", "--parents", "--target-directory"]);
    let relative = paths.iter().map(|path| path.trim_start_matches('/'));
    copy.arg(upper).arg("--").args(relative).current_dir(Path::new("/")).output().await?;
    for path in &paths {
        rewrite(path, upper, image)?;
    }
    Ok(())
}

/// Each path that is there.
fn existing(patterns: &[String]) -> io::Result<Vec<String>> {
    let mut found = Vec::new();
    for pattern in patterns {
        let Some((folder, last)) = pattern.rsplit_once('/').filter(|(_, last)| last.contains('*'))
        else {
            if fs::symlink_metadata(pattern).is_ok() {
                found.push(pattern.clone());
            }
            continue;
        };
        let Ok(entries) = fs::read_dir(folder) else { continue };
        for entry in entries {
            let name = entry?.file_name();
            if let Some(name) = name.to_str().filter(|name| matches(last, name)) {
                found.push(format!("{folder}/{name}"));
            }
        }
    }
    Ok(found)
}

/// Some files are more than a copy. Mode and owner stay those of the copy.
fn rewrite(path: &str, upper: &Path, image: &Tree) -> Result<(), SlotError> {
    let table = Table::of(path);
    if table.is_none() && path != FSTAB {
        return Ok(());
    }
    let copy = upper.join(path.trim_start_matches('/'));
    let failed = || SlotError::io(format!("carry {path} over"));
    let own = read(&copy).map_err(failed())?;
    let text = match table {
        None => fstab::of_slot(&own, BASE),
        Some(table) => {
            let its = image.read(path).map_err(failed())?.unwrap_or_default();
            accounts::merge(table, &its, &own)
                .map_err(|conflict| Refusal::Accounts { path: path.to_owned(), conflict })?
        }
    };
    fs::write(&copy, text).map_err(failed())
}

/// The text of a copy, which is to be rewritten: what a link leads to is the running system's.
fn read(copy: &Path) -> io::Result<String> {
    if fs::symlink_metadata(copy)?.is_file() {
        fs::read_to_string(copy)
    } else {
        Err(io::Error::new(io::ErrorKind::InvalidData, "it is not an ordinary file"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_rewritten_through_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let (file, link) = (dir.path().join("passwd"), dir.path().join("link"));
        fs::write(&file, "root\n").unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        assert_eq!(read(&file).unwrap(), "root\n");
        assert!(read(&link).unwrap_err().to_string().contains("ordinary"));
    }
}
