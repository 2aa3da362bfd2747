//! Reads values from a parsed TOML file and collects errors with their locations. Used for both the
//! agent's and the hub's configuration.

use std::{path::Path, sync::Arc};

use lockkeeper_core::text::{Replacement, printable};
use toml::{
    Spanned,
    de::{DeString, DeTable, DeValue},
};

use super::{
    error::{ConfigError, Kind},
    origin::{Lines, Located, Origin, Place},
    zones::Zones,
};

/// A TOML value with its byte range in the file.
pub(super) type Node<'t> = Spanned<DeValue<'t>>;

/// Reads values from one configuration file and collects the errors in them.
pub(super) struct Reader<'a> {
    lines: Lines<'a>,
    pub(super) zones: &'a Zones,
    errors: Vec<ConfigError>,
}

/// Parses `text`, the content of `file`, and passes the top-level table to `walk`. Returns the
/// syntax errors and the errors that `walk` reported, sorted by location.
pub(super) fn parse(
    file: &Arc<Path>,
    text: &str,
    zones: &Zones,
    walk: impl FnOnce(&mut Reader<'_>, &DeTable<'_>),
) -> Vec<ConfigError> {
    let mut reader = Reader { lines: Lines::new(file, text), zones, errors: Vec::new() };
    let (table, syntax) = DeTable::parse_recoverable(text);
    walk(&mut reader, table.get_ref());
    let mut errors = reader.errors;
    let broken: Vec<ConfigError> =
        syntax.iter().map(|error| syntax_error(file, text, error)).collect();
    if !broken.is_empty() {
        errors.retain(|error| is_reliable(error, &broken));
        errors.extend(broken);
    }
    errors.sort_by(|one, other| one.place.cmp(&other.place));
    errors
}

/// Returns whether `error` is a real error, and not a side effect of a syntax error in the file.
fn is_reliable(error: &ConfigError, broken: &[ConfigError]) -> bool {
    let line = |error: &ConfigError| error.place.as_ref().map(|place| place.line);
    error.kind != Kind::MissingKey && broken.iter().all(|other| line(other) != line(error))
}

fn syntax_error(file: &Arc<Path>, text: &str, error: &toml::de::Error) -> ConfigError {
    let offset = error.span().map_or(text.len(), |span| span.start);
    ConfigError {
        file: file.clone(),
        place: Some(Lines::new(file, text).place(offset)),
        key: String::new(),
        kind: Kind::Syntax,
        problem: error.message().replace('\n', " "),
        help: error
            .message()
            .contains("must be quoted")
            .then(|| "put the value in quotes, as in strategy = \"reboot\"".to_owned()),
    }
}

impl Reader<'_> {
    /// Reads a value with `read`, and attaches its location in the file.
    pub(super) fn located<T>(
        &mut self,
        key: &str,
        node: &Node<'_>,
        read: impl FnOnce(&mut Self, &str, &Node<'_>) -> Option<T>,
    ) -> Option<Located<T>> {
        let value = read(self, key, node)?;
        Some(Located { value, origin: Origin::File(self.lines.place(node.span().start)) })
    }

    /// Records an error about the value of `key`.
    pub(super) fn complain(
        &mut self,
        kind: Kind,
        key: &str,
        node: &Node<'_>,
        problem: impl Into<String>,
        help: impl Into<Option<String>>,
    ) {
        let place = self.lines.place(node.span().start);
        self.push(place, kind, key, problem.into(), help.into());
    }

    /// Records that the value of `key` has the wrong type.
    pub(super) fn wrong_type(
        &mut self,
        key: &str,
        node: &Node<'_>,
        needed: &str,
        help: Option<String>,
    ) {
        let found = match node.get_ref() {
            DeValue::Integer(_) => "an integer",
            DeValue::Array(_) => "an array",
            DeValue::String(_) => "a string",
            DeValue::Float(_) => "a float",
            DeValue::Boolean(_) => "a boolean",
            DeValue::Datetime(_) => "a date or time",
            DeValue::Table(_) => "a table",
        };
        self.complain(Kind::WrongType, key, node, format!("needs {needed}, found {found}"), help);
    }

    /// Records that `path` is an unknown key. The error points at `name`, the key's last component.
    pub(super) fn unknown(&mut self, name: &Spanned<DeString<'_>>, path: &str, help: String) {
        let place = self.lines.place(name.span().start);
        self.push(place, Kind::UnknownKey, path, "unknown key".to_owned(), Some(help));
    }

    fn push(&mut self, place: Place, kind: Kind, key: &str, problem: String, help: Option<String>) {
        let (file, key) = (place.file.clone(), printable(key, Replacement::Mark, &[]));
        self.errors.push(ConfigError { file, place: Some(place), key, kind, problem, help });
    }

    /// Reads an array of tables, written as `[[key]]` or inline. Returns `None` if any entry is
    /// invalid.
    pub(super) fn list<T>(
        &mut self,
        key: &str,
        node: &Node<'_>,
        read: impl Fn(&mut Self, &str, &Node<'_>, &DeTable<'_>) -> Option<T>,
    ) -> Option<Located<Vec<T>>> {
        let DeValue::Array(array) = node.get_ref() else {
            let help = format!("write [[{key}]], with double brackets, above each entry");
            self.wrong_type(key, node, "a list of tables", Some(help));
            return None;
        };
        let read_one = |(index, node): (usize, &Node<'_>)| {
            let key = format!("{key}[{index}]");
            if let DeValue::Table(table) = node.get_ref() {
                return read(self, &key, node, table);
            }
            self.wrong_type(&key, node, "a table", None);
            None
        };
        // Read every entry before failing, so that all errors are reported.
        let entries: Vec<Option<T>> = array.iter().enumerate().map(read_one).collect();
        let value = entries.into_iter().collect::<Option<Vec<T>>>()?;
        Some(Located { value, origin: Origin::File(self.lines.place(node.span().start)) })
    }
}
