//! Finds the cause of apt errors that do not name one: a signing key that the user `_apt` cannot
//! read, or a repository that is listed in two sources files.

use std::{collections::BTreeSet, fs, path::PathBuf};

use lockkeeper_host::{layout::Layout, node, readable};

use super::{AptError, entries, program, targets};

/// The messages with which different versions of apt report a missing signing key.
const NO_KEY: [&str; 5] = [
    "NO_PUBKEY",
    "Missing key",
    "no keyring is specified",
    "Failed to parse keyring",
    "No good signature",
];

/// Returns one sentence for each fixable cause of the apt errors in `stderr`.
pub(super) async fn about(layout: &Layout, said: &str) -> Vec<String> {
    let found = if NO_KEY.iter().any(|words| said.contains(words)) {
        unreadable_keys(layout).await
    } else if let Some(uri) = conflict(said) {
        twice(layout, uri, said).await
    } else {
        return Vec::new();
    };
    found.unwrap_or_default()
}

/// Returns a hint for each keyring that is unreadable for `_apt`, the user that apt verifies
/// signatures as.
async fn unreadable_keys(layout: &Layout) -> Result<Vec<String>, AptError> {
    let [folder] = program::configured(layout, ["Dir::Etc::TrustedParts/d"]).await?;
    // apt 3 no longer has the setting for the legacy trusted.gpg file.
    let file = program::configured(layout, ["Dir::Etc::Trusted/f"]).await.ok();
    let trusted = fs::read_dir(&folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut keyrings: BTreeSet<PathBuf> = trusted.chain(file.into_iter().flatten()).collect();
    for source in entries::files(layout).await? {
        let text = fs::read_to_string(source).unwrap_or_default();
        let words = text.split(|letter: char| letter.is_whitespace() || "[]=,".contains(letter));
        keyrings.extend(words.filter(|word| word.starts_with('/')).map(PathBuf::from));
    }
    let ends = ["gpg", "asc", "pgp"];
    let is_key =
        |path: &&PathBuf| path.extension().is_some_and(|end| ends.iter().any(|e| end == *e));
    let ids = node::user_and_group("_apt");
    let hint = |file: &PathBuf| {
        let cure = readable::cure(file, ids)?;
        Some(format!("apt's user _apt cannot read the key {}: {cure}", file.display()))
    };
    Ok(keyrings.iter().filter(is_key).filter_map(hint).collect())
}

/// Returns the URL of the repository that apt reports as listed twice with conflicting options,
/// such as different keys.
fn conflict(said: &str) -> Option<&str> {
    let (_, rest) = said.split_once("Conflicting values set for option ")?;
    rest.split_once("regarding source ")?.1.split_whitespace().next()
}

/// Returns the sources files among `files` that apt rejects with these errors.
pub(super) fn invalid_files(files: &[PathBuf], errors: &str) -> Vec<PathBuf> {
    let conflict = conflict(errors).map(|uri| uri.trim_end_matches('/'));
    let is_invalid = |file: &&PathBuf| {
        let Some(uri) = conflict else {
            let mut lines = errors.lines().filter(|line| line.starts_with("E: "));
            // Match the spaces too, because the path of sources.list is a prefix of the paths in
            // sources.list.d.
            return lines.any(|line| format!("{line} ").contains(&format!(" {} ", file.display())));
        };
        let text = fs::read_to_string(file).unwrap_or_default();
        let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
        lines.flat_map(str::split_whitespace).any(|word| word.trim_end_matches('/') == uri)
    };
    files.iter().filter(is_invalid).cloned().collect()
}

async fn twice(layout: &Layout, uri: &str, errors: &str) -> Result<Vec<String>, AptError> {
    let uri = targets::without_credentials(uri.trim_end_matches('/'));
    let files = invalid_files(&entries::files(layout).await?, errors);
    let files: Vec<_> = files.iter().map(|file| entries::original_name(layout, file)).collect();
    let text = format!("{uri} is listed in {}: keep it in only one of them", files.join(" and in "));
    Ok(if files.len() > 1 { vec![text] } else { Vec::new() })
}
