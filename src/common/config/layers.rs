//! Finds the configuration files and reads them in order of precedence. No other module reads
//! configuration files.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs, io,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    error::{ConfigError, ConfigErrorKind},
    origin::FileLocation,
};

/// The sources of configuration values, lowest precedence first. Drop-ins (`*.toml` in a `conf.d`)
/// are sorted by file name across the three directories. If several drop-ins have the same name,
/// only the one in the last directory is read. A test checks that the manual has exactly this list.
pub const CONFIG_SOURCE_PRECEDENCE: [&str; 6] = [
    "the values built into the program",
    "/usr/lib/lockkeeper/lockkeeper.toml",
    "/etc/lockkeeper/lockkeeper.toml",
    "/usr/lib/lockkeeper/conf.d/*.toml",
    "/etc/lockkeeper/conf.d/*.toml",
    "/run/lockkeeper/conf.d/*.toml",
];

/// The file that the package ships, relative to the root. It describes each key in comments.
pub(super) const SHIPPED_DEFAULTS_PATH: &str = "usr/lib/lockkeeper/lockkeeper.toml";

/// Configuration files larger than this many bytes are rejected.
const MAX_CONFIG_FILE_SIZE: u64 = 1 << 20;

/// The path and content of one configuration file.
pub(super) struct ConfigFileLayer {
    pub(super) path: Arc<Path>,
    pub(super) text: String,
}

impl ConfigFileLayer {
    /// Returns the line and column of a byte offset. Offsets past the end of the text map to the
    /// end.
    pub(super) fn line_and_column_at(&self, offset: usize) -> FileLocation {
        let mut offset = offset.min(self.text.len());
        while !self.text.is_char_boundary(offset) {
            offset -= 1;
        }
        let before = &self.text[..offset];
        let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
        FileLocation {
            file: self.path.clone(),
            line: before.matches('\n').count() + 1,
            column: before[line_start..].chars().count() + 1,
        }
    }
}

/// Reads all configuration files under `root`, lowest precedence first. An unreadable file is an
/// error, but a missing file is not.
pub(super) fn read_config_layers(
    root: &Path,
    errors: &mut Vec<ConfigError>,
) -> Vec<ConfigFileLayer> {
    let paths = main_config_files(root).chain(find_drop_ins(root, errors).into_values());
    paths.filter_map(|path| read_config_layer(&path, errors)).collect()
}

/// Like [`read_config_layers`], but as if `/etc/lockkeeper/conf.d` also held a drop-in called `name` with
/// the content `text`.
pub(super) fn read_layers_with_drop_in(
    root: &Path,
    name: &str,
    text: &str,
    errors: &mut Vec<ConfigError>,
) -> Vec<ConfigFileLayer> {
    let path = root.join("etc/lockkeeper/conf.d").join(name);
    let mut drop_ins = find_drop_ins(root, errors);
    drop_ins.insert(name.into(), path.clone());
    let layer = |layer_path: PathBuf| {
        if layer_path == path {
            return Some(ConfigFileLayer { path: layer_path.into(), text: text.to_owned() });
        }
        read_config_layer(&layer_path, errors)
    };
    main_config_files(root).chain(drop_ins.into_values()).filter_map(layer).collect()
}

/// Returns the existing configuration files other than drop-ins, lowest precedence first.
fn main_config_files(root: &Path) -> impl Iterator<Item = PathBuf> {
    let main = [SHIPPED_DEFAULTS_PATH, "etc/lockkeeper/lockkeeper.toml"];
    main.map(|path| root.join(path)).into_iter().filter(|path| {
        // Keep dangling symlinks, so that reading them reports an error.
        fs::symlink_metadata(path).map_or_else(|error| !is_file_not_found(&error), |_| true)
    })
}

/// Reads one configuration file. A missing file is an error.
pub(super) fn read_config_layer(
    path: &Path,
    errors: &mut Vec<ConfigError>,
) -> Option<ConfigFileLayer> {
    let text = read_config_file_text(path)
        .map_err(|problem| errors.push(unreadable_file_error(path, &problem)));
    Some(ConfigFileLayer { path: path.into(), text: text.ok()? })
}

/// Returns the drop-ins by file name, taking each name from the directory with the highest
/// precedence. Masking with an empty file or a symlink to `/dev/null` therefore needs no special
/// case.
fn find_drop_ins(root: &Path, errors: &mut Vec<ConfigError>) -> BTreeMap<OsString, PathBuf> {
    let mut by_name = BTreeMap::new();
    for directory in ["usr/lib/lockkeeper/conf.d", "etc/lockkeeper/conf.d", "run/lockkeeper/conf.d"]
    {
        let directory = root.join(directory);
        match list_drop_in_names(&directory) {
            Ok(names) => by_name.extend(names.into_iter().map(|name| {
                let path = directory.join(&name);
                (name, path)
            })),
            Err(error) if is_file_not_found(&error) => {}
            Err(error) => errors.push(unreadable_file_error(&directory, &error.to_string())),
        }
    }
    by_name
}

/// Lists the `*.toml` files in a directory, which skips editor backups. Hidden files are skipped
/// too.
fn list_drop_in_names(directory: &Path) -> io::Result<Vec<OsString>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        let bytes = name.as_encoded_bytes();
        if bytes.ends_with(b".toml") && !bytes.starts_with(b".") {
            names.push(name);
        }
    }
    Ok(names)
}

fn read_config_file_text(path: &Path) -> Result<String, String> {
    // Check the file type first: opening a FIFO would block, and reading a device may never end.
    let metadata = fs::metadata(path).map_err(|error| error.to_string())?;
    let kind = metadata.file_type();
    if kind.is_char_device()
        && metadata.rdev() == fs::metadata("/dev/null").map_or(0, |null| null.rdev())
    {
        return Ok(String::new());
    }
    if !kind.is_file() {
        let description = if kind.is_dir() { "a directory" } else { "not a regular file" };
        return Err(format!("it is {description}"));
    }
    if metadata.len() > MAX_CONFIG_FILE_SIZE {
        return Err(format!("it is larger than {MAX_CONFIG_FILE_SIZE} bytes"));
    }
    decode_utf8_or_utf16(&fs::read(path).map_err(|error| error.to_string())?)
}

/// Decodes a file as UTF-8 or, after a UTF-16 byte order mark, as UTF-16. Strips a UTF-8 byte order
/// mark. Lines that contain only a comment may be in any encoding.
fn decode_utf8_or_utf16(bytes: &[u8]) -> Result<String, String> {
    let decode_utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes.as_chunks::<2>();
        let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
        let text = String::from_utf16(&units).ok().filter(|_| rest.is_empty());
        text.ok_or_else(|| {
            "it has a UTF-16 byte order mark but is not valid UTF-16: save it as UTF-8".to_owned()
        })
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => return decode_utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => return decode_utf16(rest, u16::from_be_bytes),
        _ => {}
    }
    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    let mut text = String::with_capacity(bytes.len());
    for (number, line) in bytes.split_inclusive(|byte| *byte == b'\n').enumerate() {
        match str::from_utf8(line) {
            Ok(line) => text.push_str(line),
            Err(_) if line.trim_ascii_start().starts_with(b"#") => {
                text.push_str(&String::from_utf8_lossy(line));
            }
            Err(_) => {
                return Err(format!(
                    "line {} is not valid UTF-8: save the file as UTF-8",
                    number + 1
                ));
            }
        }
    }
    Ok(text)
}

fn is_file_not_found(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

fn unreadable_file_error(path: &Path, problem: &str) -> ConfigError {
    ConfigError {
        file: path.into(),
        location: None,
        key: String::new(),
        kind: ConfigErrorKind::Unreadable,
        problem: format!("cannot be read: {problem}"),
        help: None,
    }
}
