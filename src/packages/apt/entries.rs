//! The system's sources without some of their entries.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use lockkeeper_host::{command::Command, layout::Layout};

use super::{AptError, durable, program};

/// A file of sources, and the place of an entry in it: a line, or the number of a stanza.
pub(super) type Entry = (String, usize);

/// The system's files of sources: the main one first, then those of the folder.
pub(super) async fn files(layout: &Layout) -> Result<Vec<PathBuf>, AptError> {
    let keys = ["Dir::Etc::SourceList/f", "Dir::Etc::SourceParts/d"];
    let [main, parts] = program::configured(layout, keys).await?;
    let main = if layout.sources().exists() { layout.sources() } else { main };
    let parts = if layout.valid_sources().exists() { layout.valid_sources() } else { parts };
    let entries = fs::read_dir(&parts).into_iter().flatten().flatten();
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    files.retain(|file| file.extension().is_some_and(|end| end == "list" || end == "sources"));
    files.sort();
    files.insert(0, main);
    Ok(files)
}

/// Hides these [`files`] of sources.list.d from apt, until the next refresh.
pub(super) async fn leave_out_files(layout: &Layout, files: &[PathBuf]) -> Result<(), AptError> {
    if layout.valid_sources().exists() {
        return files.iter().try_for_each(|link| durable::remove(link));
    }
    let [parts] = program::configured(layout, ["Dir::Etc::SourceParts/d"]).await?;
    let is_valid = |file: &Path| files.iter().all(|invalid| invalid != file);
    durable::link_files(&parts, &layout.valid_sources(), is_valid)
}

/// The name under which the admin knows one of the [`files`], which may be our link or copy.
pub(super) fn original_name(layout: &Layout, file: &Path) -> String {
    if file == layout.sources() {
        return "sources.list or the channel's release".to_owned();
    }
    let target = fs::read_link(file).ok().filter(|_| file.starts_with(layout.valid_sources()));
    target.as_deref().unwrap_or(file).display().to_string()
}

/// Has apt see the system's sources without these entries. The lists of what it does not see stay.
pub(super) async fn without(
    layout: &Layout,
    drop: &BTreeSet<Entry>,
    command: Command,
) -> Result<Command, AptError> {
    let dir = folder(layout);
    durable::fresh_folder(&dir)?;
    let parts = dir.join("parts");
    durable::folder(&parts)?;
    for (number, file) in files(layout).await?.into_iter().enumerate() {
        let text = match fs::read_to_string(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            read => read.map_err(AptError::io("read", &file))?,
        };
        let places = drop.iter().filter(|(path, _)| Path::new(path) == file);
        let places: BTreeSet<usize> = places.map(|(_, place)| *place).collect();
        let is_deb822 = file.extension().is_some_and(|end| end == "sources");
        let (text, end) = if is_deb822 {
            (without_stanzas(&text, &places), "sources")
        } else {
            (without_lines(&text, &places), "list")
        };
        // An address may have a password in it.
        durable::write_secret(&parts.join(format!("{number:04}.{end}")), &text)?;
    }
    Ok(command
        .args(["-o", "Dir::Etc::SourceList=/dev/null"])
        .args(["-o", &format!("Dir::Etc::SourceParts={}", parts.display())])
        .args(["-o", "APT::Get::List-Cleanup=false"]))
}

/// Takes away what [`without`] has written.
pub(super) fn forget(layout: &Layout) -> Result<(), AptError> {
    durable::remove(&folder(layout))
}

fn folder(layout: &Layout) -> PathBuf {
    layout.state().join("sources")
}

fn without_lines(text: &str, drop: &BTreeSet<usize>) -> String {
    let kept = text.lines().enumerate().filter(|(index, _)| !drop.contains(&(index + 1)));
    kept.flat_map(|(_, line)| [line, "\n"]).collect()
}

/// Stanzas are counted from one; comments alone are none.
fn without_stanzas(text: &str, drop: &BTreeSet<usize>) -> String {
    let lines: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
    let stanzas = lines.split(|line| line.trim().is_empty()).filter(|stanza| !stanza.is_empty());
    let kept = stanzas.enumerate().filter(|(index, _)| !drop.contains(&(index + 1)));
    kept.flat_map(|(_, stanza)| [stanza.join("\n"), "\n\n".to_owned()]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_and_stanzas_are_counted_as_apt_does() {
        let drop = BTreeSet::from([2]);
        assert_eq!(without_lines("# a\ndeb b\n\ndeb c\n", &drop), "# a\n\ndeb c\n");
        let text = "# only a comment\n\nTypes: deb\n# inside\nURIs: a\n\n\nTypes: deb\nURIs: b\n \nTypes: c\n";
        assert_eq!(without_stanzas(text, &drop), "Types: deb\nURIs: a\n\nTypes: c\n\n");
    }
}
