//! Handles repositories whose Release file has changed a field such as `Label`. If an administrator
//! has accepted the change for the system's package lists (`apt-get update
//! --allow-releaseinfo-change`), it is accepted for lockkeeper's private lists too.

use std::{fs, path::Path};

use lockkeeper_host::layout::Layout;

use super::{AptError, durable, program, targets::Target};

/// The files that hold a repository's release information and its signature.
const FILES: [&str; 3] = ["InRelease", "Release", "Release.gpg"];

/// Parses apt's error `Repository 'http://h/x ./ InRelease' changed its 'Label' value from 'a' to
/// 'b'` into the repository, the field and the new value.
fn change(line: &str) -> Option<(&str, &str, &str)> {
    let (source, rest) = line.strip_prefix("E: Repository '")?.split_once("' changed its '")?;
    let (field, rest) = rest.split_once("' value from '")?;
    let (_, to) = rest.strip_suffix('\'')?.split_once("' to '")?;
    Some((source, field, to))
}

/// Copies the system's Release files into the private lists, for each repository whose changes in
/// `stderr` the system's lists have all accepted. Returns whether anything was copied.
pub(super) async fn take_over(
    layout: &Layout,
    sources: &[Target],
    said: &str,
) -> Result<bool, AptError> {
    let changes: Vec<_> = said.lines().filter_map(change).collect();
    if changes.is_empty() {
        return Ok(false);
    }
    let [theirs] = program::configured(layout, ["Dir::State::Lists/d"]).await?;
    let mut taken = false;
    for target in sources {
        let of = |source: &str| target.is_named_in(&format!("{source} "));
        let wanted: Vec<_> = changes.iter().filter(|(source, ..)| of(source)).collect();
        let Some(start) = Path::new(&target.files).file_name().and_then(|name| name.to_str())
        else {
            continue;
        };
        let read = |name: &&str| fs::read_to_string(theirs.join(format!("{start}{name}"))).ok();
        let release = FILES[..2].iter().find_map(read).unwrap_or_default();
        let says = |field: &str, value: &str| {
            let mut lines = release.lines().filter_map(|line| line.split_once(':'));
            lines.find(|(key, _)| *key == field).map_or("", |(_, found)| found.trim()) == value
        };
        if !release.is_empty()
            && !wanted.is_empty()
            && wanted.iter().all(|(_, field, to)| says(field, to))
        {
            replace(layout, &theirs, start)?;
            taken = true;
        }
    }
    Ok(taken)
}

/// Replaces a repository's private Release files with the system's. The private package lists of
/// the repository are deleted too, because they may be older than the new Release file.
fn replace(layout: &Layout, theirs: &Path, start: &str) -> Result<(), AptError> {
    let ours = layout.lists();
    for entry in fs::read_dir(&ours).map_err(AptError::io("read", &ours))?.flatten() {
        if entry.file_name().to_string_lossy().starts_with(start) {
            durable::remove(&entry.path())?;
        }
    }
    for name in FILES.map(|name| format!("{start}{name}")) {
        let from = theirs.join(&name);
        if from.exists() {
            fs::copy(&from, ours.join(&name)).map_err(AptError::io("copy", from))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_read_from_apts_words() {
        let line =
            "E: Repository 'http://h/x ./ InRelease' changed its 'Label' value from 'a b' to 'c'";
        assert_eq!(change(line), Some(("http://h/x ./ InRelease", "Label", "c")));
        assert_eq!(change("E: Some index files failed to download."), None);
    }
}
