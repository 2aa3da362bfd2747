//! An archive that says something else of itself than before: whoever has accepted that for the system's
//! lists (`apt-get update --allow-releaseinfo-change`) has accepted it for ours.

use std::{fs, path::Path};

use lockkeeper_host::layout::Layout;

use super::{AptError, durable, program, targets::Target};

/// The files that an archive speaks of itself in.
const FILES: [&str; 3] = ["InRelease", "Release", "Release.gpg"];

/// `'http://h/x ./ InRelease' changed its 'Label' value from 'a' to 'b'` → what it is about, the field and its
/// new value.
fn change(line: &str) -> Option<(&str, &str, &str)> {
    let (source, rest) = line.strip_prefix("E: Repository '")?.split_once("' changed its '")?;
    let (field, rest) = rest.split_once("' value from '")?;
    let (_, to) = rest.strip_suffix('\'')?.split_once("' to '")?;
    Some((source, field, to))
}

/// Takes the system's word where all changes that apt complains of have been accepted there. Whether there was
/// one.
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

/// Puts the system's Release file in place of ours. The lists go with ours: they may be older than what it says.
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
