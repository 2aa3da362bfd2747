//! Lists the system's apt sources files, and hides single files or entries from apt, so that a
//! refresh can skip broken sources.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use lockkeeper_host::{command::HostCommand, layout::SystemPathLayout};
use lockkeeper_packages::durable;
use lockkeeper_releases::package_index::stanza_field;

use super::{AptError, program};

/// The path of a sources file, and the position of an entry in it: a line number, or a stanza
/// number in the deb822 format.
pub(super) type SourceEntry = (String, usize);

/// Returns the system's sources files: sources.list first, then the files in sources.list.d.
pub(super) async fn list_sources_files(
    layout: &SystemPathLayout,
) -> Result<Vec<PathBuf>, AptError> {
    let keys = ["Dir::Etc::SourceList/f", "Dir::Etc::SourceParts/d"];
    let [main, parts] = program::query_apt_config_paths(layout, keys).await?;
    let main = if layout.channel_sources_list_path().exists() {
        layout.channel_sources_list_path()
    } else {
        main
    };
    let parts =
        if layout.valid_sources_dir().exists() { layout.valid_sources_dir() } else { parts };
    let entries = fs::read_dir(&parts).into_iter().flatten().flatten();
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    files.retain(|file| file.extension().is_some_and(|end| end == "list" || end == "sources"));
    files.sort();
    files.insert(0, main);
    Ok(files)
}

/// Hides these files of sources.list.d from apt until the next refresh. The paths come from
/// [`list_sources_files`].
pub(super) async fn hide_sources_files(
    layout: &SystemPathLayout,
    files: &[PathBuf],
) -> Result<(), AptError> {
    if layout.valid_sources_dir().exists() {
        return files.iter().try_for_each(|link| durable::remove_file_or_dir(link));
    }
    let [parts] = program::query_apt_config_paths(layout, ["Dir::Etc::SourceParts/d"]).await?;
    let is_valid = |file: &Path| files.iter().all(|invalid| invalid != file);
    durable::link_files(&parts, &layout.valid_sources_dir(), is_valid)
}

/// Returns the name under which the administrator knows a sources file, which may be lockkeeper's
/// link to it or copy of it.
pub(super) fn original_sources_file_name(layout: &SystemPathLayout, file: &Path) -> String {
    if file == layout.channel_sources_list_path() {
        return "sources.list or the channel's release".to_owned();
    }
    let target = fs::read_link(file).ok().filter(|_| file.starts_with(layout.valid_sources_dir()));
    target.as_deref().unwrap_or(file).display().to_string()
}

/// Makes an apt command use copies of the system's sources that lack the `skipped` entries. apt
/// keeps the package lists of those entries.
pub(super) async fn without_source_entries(
    layout: &SystemPathLayout,
    skipped: &BTreeSet<SourceEntry>,
    command: HostCommand,
) -> Result<HostCommand, AptError> {
    let dir = filtered_sources_dir(layout);
    durable::recreate_dir(&dir)?;
    let parts = dir.join("parts");
    durable::create_dir(&parts)?;
    for (number, file) in list_sources_files(layout).await?.into_iter().enumerate() {
        let text = match fs::read_to_string(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            read => read.map_err(AptError::io("read", &file))?,
        };
        let positions = skipped.iter().filter(|(path, _)| Path::new(path) == file);
        let positions: BTreeSet<usize> = positions.map(|(_, place)| *place).collect();
        let is_deb822 = file.extension().is_some_and(|end| end == "sources");
        let (text, extension) = if is_deb822 {
            (without_deb822_stanzas(&text, &positions), "sources")
        } else {
            (without_sources_list_lines(&text, &positions), "list")
        };
        // A source's URL may contain a password.
        durable::write_root_only_file(&parts.join(format!("{number:04}.{extension}")), &text)?;
    }
    Ok(command
        .args(["-o", "Dir::Etc::SourceList=/dev/null"])
        .args(["-o", &format!("Dir::Etc::SourceParts={}", parts.display())])
        .args(["-o", "APT::Get::List-Cleanup=false"]))
}

/// Deletes the copies of the sources files that [`without_source_entries`] has written.
pub(super) fn remove_filtered_sources(layout: &SystemPathLayout) -> Result<(), AptError> {
    durable::remove_file_or_dir(&filtered_sources_dir(layout))
}

fn filtered_sources_dir(layout: &SystemPathLayout) -> PathBuf {
    layout.state_dir().join("sources")
}

fn without_sources_list_lines(text: &str, skipped: &BTreeSet<usize>) -> String {
    let kept = text.lines().enumerate().filter(|(index, _)| !skipped.contains(&(index + 1)));
    kept.flat_map(|(_, line)| [line, "\n"]).collect()
}

/// Removes stanzas from a deb822 sources file. Stanzas are numbered from 1, and a block of only
/// comments does not count.
fn without_deb822_stanzas(text: &str, skipped: &BTreeSet<usize>) -> String {
    let stanzas = deb822_stanzas(text).into_iter().enumerate();
    let kept = stanzas.filter(|(index, _)| !skipped.contains(&(index + 1)));
    kept.map(|(_, stanza)| stanza + "\n\n").collect()
}

fn deb822_stanzas(text: &str) -> Vec<String> {
    let lines: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
    let stanzas = lines.split(|line| line.trim().is_empty()).filter(|stanza| !stanza.is_empty());
    stanzas.map(|stanza| stanza.join("\n")).collect()
}

/// Returns the value of an entry's option, such as `signed-by`. Fails if the entry cannot be read.
pub(super) fn read_source_option(
    (file, position): &SourceEntry,
    name: &str,
) -> Result<Option<String>, AptError> {
    let text = fs::read_to_string(file).map_err(AptError::io("read", Path::new(file)))?;
    let index = position.saturating_sub(1);
    if Path::new(file).extension().is_some_and(|end| end == "sources") {
        let stanza = deb822_stanzas(&text).into_iter().nth(index).unwrap_or_default();
        return Ok(stanza_field(&stanza, name).map(str::to_owned));
    }
    let line = text.lines().nth(index).unwrap_or_default().trim_start();
    let options = line.trim_start_matches("deb").trim_start().strip_prefix('[');
    let options = options.and_then(|rest| rest.split(']').next()).unwrap_or_default();
    let mut options = options.split_whitespace().filter_map(|option| option.split_once('='));
    Ok(options.rfind(|(key, _)| *key == name).map(|(_, value)| value.trim_matches('"').to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_and_stanzas_are_counted_as_apt_does() {
        let drop = BTreeSet::from([2]);
        assert_eq!(without_sources_list_lines("# a\ndeb b\n\ndeb c\n", &drop), "# a\n\ndeb c\n");
        let text = "# only a comment\n\nTypes: deb\n# inside\nURIs: a\n\n\nTypes: deb\nURIs: b\n \nTypes: c\n";
        assert_eq!(without_deb822_stanzas(text, &drop), "Types: deb\nURIs: a\n\nTypes: c\n\n");
    }
}
