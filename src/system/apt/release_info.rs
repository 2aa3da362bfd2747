//! Handles repositories whose Release file has changed a field such as `Label`. If an administrator
//! has accepted the change for the system's package lists (`apt-get update
//! --allow-releaseinfo-change`), it is accepted for lockkeeper's private lists too.

use std::{fs, path::Path};

use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::durable;

use super::{AptError, index_targets::IndexTarget, program};

/// The files that hold a repository's release information and its signature.
const RELEASE_FILES: [&str; 3] = ["InRelease", "Release", "Release.gpg"];

/// Parses apt's error `Repository 'http://h/x ./ InRelease' changed its 'Label' value from 'a' to
/// 'b'` into the repository, the field and the new value.
fn parse_changed_release_field(line: &str) -> Option<(&str, &str, &str)> {
    let (source, rest) = line.strip_prefix("E: Repository '")?.split_once("' changed its '")?;
    let (field, rest) = rest.split_once("' value from '")?;
    let (_, to) = rest.strip_suffix('\'')?.split_once("' to '")?;
    Some((source, field, to))
}

/// Copies the system's Release files into the private lists, for each repository whose changes in
/// `stderr` the system's lists have all accepted. Returns whether anything was copied.
pub(super) async fn adopt_accepted_release_info(
    layout: &SystemPathLayout,
    sources: &[IndexTarget],
    stderr: &str,
) -> Result<bool, AptError> {
    let changes: Vec<_> = stderr.lines().filter_map(parse_changed_release_field).collect();
    if changes.is_empty() {
        return Ok(false);
    }
    let [system_lists] = program::query_apt_config_paths(layout, ["Dir::State::Lists/d"]).await?;
    let mut adopted = false;
    for target in sources {
        let is_this_source = |source: &str| target.is_named_in(&format!("{source} "));
        let own_changes: Vec<_> =
            changes.iter().filter(|(source, ..)| is_this_source(source)).collect();
        let Some(prefix) =
            Path::new(&target.file_prefix).file_name().and_then(|name| name.to_str())
        else {
            continue;
        };
        let read =
            |name: &&str| fs::read_to_string(system_lists.join(format!("{prefix}{name}"))).ok();
        let release = RELEASE_FILES[..2].iter().find_map(read).unwrap_or_default();
        let has_value = |field: &str, value: &str| {
            let mut lines = release.lines().filter_map(|line| line.split_once(':'));
            lines.find(|(key, _)| *key == field).map_or("", |(_, found)| found.trim()) == value
        };
        if !release.is_empty()
            && !own_changes.is_empty()
            && own_changes.iter().all(|(_, field, to)| has_value(field, to))
        {
            replace_release_files(layout, &system_lists, prefix)?;
            adopted = true;
        }
    }
    Ok(adopted)
}

/// Replaces a repository's private Release files with the system's. The private package lists of
/// the repository are deleted too, because they may be older than the new Release file.
fn replace_release_files(
    layout: &SystemPathLayout,
    system_lists: &Path,
    prefix: &str,
) -> Result<(), AptError> {
    let private_lists = layout.package_lists_dir();
    for entry in
        fs::read_dir(&private_lists).map_err(AptError::io("read", &private_lists))?.flatten()
    {
        if entry.file_name().to_string_lossy().starts_with(prefix) {
            durable::remove_file_or_dir(&entry.path())?;
        }
    }
    for name in RELEASE_FILES.map(|name| format!("{prefix}{name}")) {
        let from = system_lists.join(&name);
        if from.exists() {
            fs::copy(&from, private_lists.join(&name)).map_err(AptError::io("copy", from))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_release_field_is_parsed_from_apts_error() {
        let line =
            "E: Repository 'http://h/x ./ InRelease' changed its 'Label' value from 'a b' to 'c'";
        assert_eq!(
            parse_changed_release_field(line),
            Some(("http://h/x ./ InRelease", "Label", "c"))
        );
        assert_eq!(parse_changed_release_field("E: Some index files failed to download."), None);
    }
}
