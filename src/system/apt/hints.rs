//! Finds the cause of apt errors that do not name one: a signing key that the user `_apt` cannot
//! read, a repository that is listed in two sources files, or a proxy that only logins have.

use std::{collections::BTreeSet, fs, path::PathBuf};

use lockkeeper_host::{
    config_lines::read_lines_without_comments, layout::SystemPathLayout, node, readable,
};

use super::{AptError, index_targets, program, source_entries};

/// The messages with which different versions of apt report a missing signing key.
const MISSING_KEY_MESSAGES: [&str; 5] = [
    "NO_PUBKEY",
    "Missing key",
    "no keyring is specified",
    "Failed to parse keyring",
    "No good signature",
];
const UNREACHABLE_MESSAGES: [&str; 4] = [
    "Cannot initiate the connection",
    "Could not connect",
    "Could not resolve",
    "failure resolving",
];

/// Returns one sentence for each fixable cause of the apt errors in `stderr`.
pub(super) async fn hints_for_apt_errors(layout: &SystemPathLayout, stderr: &str) -> Vec<String> {
    let found = if MISSING_KEY_MESSAGES.iter().any(|words| stderr.contains(words)) {
        unreadable_key_hints(layout).await
    } else if let Some(uri) = parse_conflicting_source(stderr) {
        duplicate_source_hints(layout, uri, stderr).await
    } else if UNREACHABLE_MESSAGES.iter().any(|words| stderr.contains(words)) {
        Ok(Vec::from_iter(login_proxy_hint(layout)))
    } else {
        return Vec::new();
    };
    found.unwrap_or_default()
}

/// Only logins get the variables of this file, so apt may work in an administrator's shell and not in a service.
fn login_proxy_hint(layout: &SystemPathLayout) -> Option<String> {
    let lines = read_lines_without_comments(&layout.path_under_root(""), &["etc/environment"]);
    let is_proxy =
        |line: &String| ["http_proxy=", "https_proxy="].iter().any(|name| line.contains(name));
    let hint = "the proxy in /etc/environment is not used: if it is needed, set Acquire::http::Proxy in apt.conf.d";
    lines.iter().any(is_proxy).then(|| hint.to_owned())
}

/// Returns a hint for each keyring that is unreadable for `_apt`, the user that apt verifies
/// signatures as.
async fn unreadable_key_hints(layout: &SystemPathLayout) -> Result<Vec<String>, AptError> {
    let [trusted_dir] =
        program::query_apt_config_paths(layout, ["Dir::Etc::TrustedParts/d"]).await?;
    // apt 3 no longer has the setting for the legacy trusted.gpg file.
    let file = program::query_apt_config_paths(layout, ["Dir::Etc::Trusted/f"]).await.ok();
    let trusted =
        fs::read_dir(&trusted_dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut keyrings: BTreeSet<PathBuf> = trusted.chain(file.into_iter().flatten()).collect();
    for source in source_entries::list_sources_files(layout).await? {
        let text = fs::read_to_string(source).unwrap_or_default();
        let words = text.split(|letter: char| letter.is_whitespace() || "[]=,".contains(letter));
        keyrings.extend(words.filter(|word| word.starts_with('/')).map(PathBuf::from));
    }
    let extensions = ["gpg", "asc", "pgp"];
    let is_key =
        |path: &&PathBuf| path.extension().is_some_and(|end| extensions.iter().any(|e| end == *e));
    let ids = node::uid_and_gid_of_user("_apt");
    let hint = |file: &PathBuf| {
        let fix = readable::suggest_chmod_for_unreadable_file(file, ids)?;
        Some(format!("apt's user _apt cannot read the key {}: {fix}", file.display()))
    };
    Ok(keyrings.iter().filter(is_key).filter_map(hint).collect())
}

/// Returns the URL of the repository that apt reports as listed twice with conflicting options,
/// such as different keys.
fn parse_conflicting_source(stderr: &str) -> Option<&str> {
    let (_, rest) = stderr.split_once("Conflicting values set for option ")?;
    rest.split_once("regarding source ")?.1.split_whitespace().next()
}

/// Returns the sources files among `files` that apt rejects with these errors.
pub(super) fn find_invalid_sources_files(files: &[PathBuf], errors: &str) -> Vec<PathBuf> {
    let conflict = parse_conflicting_source(errors).map(|uri| uri.trim_end_matches('/'));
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

async fn duplicate_source_hints(
    layout: &SystemPathLayout,
    uri: &str,
    errors: &str,
) -> Result<Vec<String>, AptError> {
    let uri = index_targets::without_url_credentials(uri.trim_end_matches('/'));
    let files =
        find_invalid_sources_files(&source_entries::list_sources_files(layout).await?, errors);
    let files: Vec<_> =
        files.iter().map(|file| source_entries::original_sources_file_name(layout, file)).collect();
    let text =
        format!("{uri} is listed in {}: keep it in only one of them", files.join(" and in "));
    Ok(if files.len() > 1 { vec![text] } else { Vec::new() })
}
