//! Sets keys in a drop-in, one line for each dotted key, and keeps all its other text.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use lockkeeper_config::{LoadedConfig, load_config_with_drop_in_except};
use serde_json::Value;

use super::files::{PlannedFile, Readers};
use crate::error::CliError;

const HEADER: &str = "# Written by rebootctl. You may edit it: `init` and `join` replace only the keys \
                      that they are asked to set.\n";

/// Follows a window that was asked for, if it would pass for the default otherwise.
pub(super) const CHOSEN_MARK: &str = "  # chosen, so that no group's window replaces it";

/// A dotted key and its value as TOML.
pub(super) struct Setting {
    pub(super) key: String,
    pub(super) toml: String,
}

impl Setting {
    /// Takes a boolean, a string or a list of strings, whose JSON is valid TOML.
    pub(super) fn new(key: &str, value: impl Into<Value>) -> Self {
        let value: Value = value.into();
        Self { key: key.to_owned(), toml: value.to_string() }
    }
}

/// A file in `/etc/lockkeeper/conf.d`, which may not exist yet.
pub(super) struct DropIn<'a> {
    root: &'a Path,
    name: &'static str,
    path: PathBuf,
    text: Option<String>,
    /// A file that the setup is about to remove.
    pub(super) obsolete: Option<PathBuf>,
}

impl<'a> DropIn<'a> {
    pub(super) fn read(root: &'a Path, name: &'static str) -> Result<Self, CliError> {
        let path = root.join("etc/lockkeeper/conf.d").join(name);
        let text = match fs::read_to_string(&path) {
            Ok(text) => Some(text),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                return Err(CliError::Failed(format!("cannot read {}: {error}", path.display())));
            }
        };
        Ok(Self { root, name, path, text, obsolete: None })
    }

    pub(super) const fn exists(&self) -> bool {
        self.text.is_some()
    }

    pub(super) fn has_key(&self, key: &str) -> bool {
        self.text.iter().flat_map(|text| text.lines()).any(|line| assigns_key(line, key))
    }

    /// Returns the file with `settings`, unless it has them already, and the configuration that
    /// results. Fails if that is invalid, or if a later file overrides one of the settings.
    pub(super) fn with_settings(
        &self,
        settings: &[Setting],
    ) -> Result<(Option<PlannedFile>, LoadedConfig), CliError> {
        let old = self.text.as_deref().unwrap_or(HEADER);
        let new = set_keys(old, settings);
        let loaded = load_config_with_drop_in_except(
            self.root,
            (self.name, &new),
            self.obsolete.as_deref(),
        )?;
        for overridden in loaded.overridden.iter().filter(|key| *key.location.file == *self.path) {
            let Some(setting) = settings.iter().find(|setting| setting.key == overridden.key)
            else {
                continue;
            };
            let wanted = serde_json::from_str::<Value>(&setting.toml).ok();
            let effective = loaded.keys.iter().find(|effective| effective.key == setting.key);
            if effective.is_none_or(|effective| Some(&effective.value) != wanted.as_ref()) {
                return Err(CliError::Failed(format!(
                    "{} is set in {}, which overrides {}: change or remove it there",
                    setting.key, overridden.overridden_by, self.name
                )));
            }
        }
        let file = (new != old).then(|| PlannedFile {
            path: self.path.clone(),
            content: new.into_bytes(),
            readers: Readers::All,
        });
        Ok((file, loaded))
    }
}

fn set_keys(text: &str, settings: &[Setting]) -> String {
    let mut statements = split_statements(text);
    for Setting { key, toml } in settings {
        let line = format!("{key} = {toml}\n");
        // Keys below a table's header belong to that table.
        let first_table = statements.iter().position(|text| text.trim_start().starts_with('['));
        let end = first_table.unwrap_or(statements.len());
        if let Some(at) = statements[..end].iter().position(|text| assigns_key(text, key)) {
            let lacks_mark = toml.ends_with(CHOSEN_MARK) && !statements[at].contains('#');
            if lacks_mark || parse_table(&statements[at]) != parse_table(&line) {
                statements[at] = line;
            }
        } else if statements[..end].last().is_some_and(|last| !last.ends_with('\n')) {
            statements.push(format!("\n{line}"));
        } else {
            statements.insert(end, line);
        }
    }
    statements.concat()
}

/// Splits TOML into lines, but keeps the lines of one value together.
fn split_statements(text: &str) -> Vec<String> {
    let mut statements: Vec<String> = Vec::new();
    for line in text.split_inclusive('\n') {
        match statements.last_mut() {
            Some(open) if parse_table(open).is_none() => open.push_str(line),
            _ => statements.push(line.to_owned()),
        }
    }
    statements
}

fn parse_table(text: &str) -> Option<toml::Table> {
    text.parse().ok()
}

fn assigns_key(statement: &str, key: &str) -> bool {
    statement.split_once('=').is_some_and(|(name, _)| name.trim() == key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_line_of_the_key_changes() {
        for (before, after) in [
            ("", "a.b = \"new\"\n"),
            ("x = 1", "x = 1\na.b = \"new\"\n"),
            ("# why\na.b = \"old\"\na.bc = 1\n", "# why\na.b = \"new\"\na.bc = 1\n"),
            ("#a.b = \"old\"\n", "#a.b = \"old\"\na.b = \"new\"\n"),
            ("  a.b='new' # mine\r\n", "  a.b='new' # mine\r\n"),
            ("a.b = [\n  [1],\n]\nx = 1\n", "a.b = \"new\"\nx = 1\n"),
            ("x = 1\n[[c]]\na.b = 2\n", "x = 1\na.b = \"new\"\n[[c]]\na.b = 2\n"),
        ] {
            let settings = [Setting::new("a.b", "new")];
            assert_eq!(set_keys(before, &settings), after, "{before:?}");
            assert_eq!(set_keys(after, &settings), after, "a second run changes nothing");
        }
    }
}
