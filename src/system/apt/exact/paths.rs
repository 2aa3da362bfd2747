//! Absolute paths as the manifests store them: percent-encoded, and with the empty string for the root.

use std::{ffi::OsString, os::unix::ffi::OsStringExt as _};

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};

pub(crate) fn percent_encode_bytes(bytes: &[u8]) -> String {
    const PERCENT_ESCAPED_CHARS: &AsciiSet = &CONTROLS.add(b'%');
    percent_encode(bytes, PERCENT_ESCAPED_CHARS).to_string()
}

pub(crate) fn percent_decode_to_os_string(text: &str) -> OsString {
    OsString::from_vec(percent_decode_str(text).collect())
}

/// Returns whether `path` is `directory` or is below it.
pub(crate) fn is_path_within_dir(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Splits an absolute path into directory and file name. The root directory is the empty string.
pub fn split_dir_and_file_name(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

/// Returns the ancestors of an absolute path, nearest first, without the root directory.
pub(crate) fn parent_dirs(path: &str) -> impl Iterator<Item = &str> {
    path.rmatch_indices('/').map(|(index, _)| &path[..index]).filter(|parent| !parent.is_empty())
}
