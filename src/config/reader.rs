//! Reads values from a parsed TOML file and collects errors with their locations. Used for both the
//! agent's and the hub's configuration.

use std::{path::Path, sync::Arc};

use lockkeeper_core::text::{ControlCharReplacement, replace_control_chars};
use toml::{
    Spanned,
    de::{DeString, DeTable, DeValue},
};

use super::{
    error::{ConfigError, ConfigErrorKind},
    origin::{FileLocation, LineLocator, ValueOrigin, ValueWithOrigin},
    zones::TimeZoneResolver,
};

/// A TOML value with its byte range in the file.
pub(super) type TomlNode<'t> = Spanned<DeValue<'t>>;

/// Reads values from one configuration file and collects the errors in them.
pub(super) struct ConfigFileReader<'a> {
    lines: LineLocator<'a>,
    pub(super) zones: &'a TimeZoneResolver,
    errors: Vec<ConfigError>,
}

/// Parses `text`, the content of `file`, and passes the top-level table to `walk`. Returns the
/// syntax errors and the errors that `walk` reported, sorted by location.
pub(super) fn parse_and_walk_toml(
    file: &Arc<Path>,
    text: &str,
    zones: &TimeZoneResolver,
    walk: impl FnOnce(&mut ConfigFileReader<'_>, &DeTable<'_>),
) -> Vec<ConfigError> {
    let mut reader =
        ConfigFileReader { lines: LineLocator::new(file, text), zones, errors: Vec::new() };
    let (table, syntax) = DeTable::parse_recoverable(text);
    walk(&mut reader, table.get_ref());
    let mut errors = reader.errors;
    let syntax_errors: Vec<ConfigError> =
        syntax.iter().map(|error| toml_syntax_error(file, text, error)).collect();
    if !syntax_errors.is_empty() {
        errors.retain(|error| is_independent_of_syntax_errors(error, &syntax_errors));
        errors.extend(syntax_errors);
    }
    errors.sort_by(|one, other| one.location.cmp(&other.location));
    errors
}

/// Returns whether `error` is a real error, and not a side effect of a syntax error in the file.
fn is_independent_of_syntax_errors(error: &ConfigError, syntax_errors: &[ConfigError]) -> bool {
    let line = |error: &ConfigError| error.location.as_ref().map(|place| place.line);
    error.kind != ConfigErrorKind::MissingKey
        && syntax_errors.iter().all(|other| line(other) != line(error))
}

fn toml_syntax_error(file: &Arc<Path>, text: &str, error: &toml::de::Error) -> ConfigError {
    let offset = error.span().map_or(text.len(), |span| span.start);
    ConfigError {
        file: file.clone(),
        location: Some(LineLocator::new(file, text).line_and_column_at(offset)),
        key: String::new(),
        kind: ConfigErrorKind::Syntax,
        problem: error.message().replace('\n', " "),
        help: error
            .message()
            .contains("must be quoted")
            .then(|| "put the value in quotes, as in strategy = \"reboot\"".to_owned()),
    }
}

impl ConfigFileReader<'_> {
    /// Reads a value with `read`, and attaches its location in the file.
    pub(super) fn read_with_location<T>(
        &mut self,
        key: &str,
        node: &TomlNode<'_>,
        read: impl FnOnce(&mut Self, &str, &TomlNode<'_>) -> Option<T>,
    ) -> Option<ValueWithOrigin<T>> {
        let value = read(self, key, node)?;
        Some(ValueWithOrigin {
            value,
            origin: ValueOrigin::File(self.lines.line_and_column_at(node.span().start)),
        })
    }

    /// Records an error about the value of `key`.
    pub(super) fn report_error(
        &mut self,
        kind: ConfigErrorKind,
        key: &str,
        node: &TomlNode<'_>,
        problem: impl Into<String>,
        help: impl Into<Option<String>>,
    ) {
        let location = self.lines.line_and_column_at(node.span().start);
        self.push_error(location, kind, key, problem.into(), help.into());
    }

    /// Records that the value of `key` has the wrong type.
    pub(super) fn report_wrong_type(
        &mut self,
        key: &str,
        node: &TomlNode<'_>,
        expected: &str,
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
        self.report_error(
            ConfigErrorKind::WrongType,
            key,
            node,
            format!("needs {expected}, found {found}"),
            help,
        );
    }

    /// Records that `path` is an unknown key. The error points at `name`, the key's last component.
    pub(super) fn report_unknown_key(
        &mut self,
        name: &Spanned<DeString<'_>>,
        path: &str,
        help: String,
    ) {
        let location = self.lines.line_and_column_at(name.span().start);
        self.push_error(
            location,
            ConfigErrorKind::UnknownKey,
            path,
            "unknown key".to_owned(),
            Some(help),
        );
    }

    fn push_error(
        &mut self,
        location: FileLocation,
        kind: ConfigErrorKind,
        key: &str,
        problem: String,
        help: Option<String>,
    ) {
        let (file, key) =
            (location.file.clone(), replace_control_chars(key, ControlCharReplacement::Mark, &[]));
        self.errors.push(ConfigError { file, location: Some(location), key, kind, problem, help });
    }

    /// Reads an array of tables, written as `[[key]]` or inline. Returns `None` if any entry is
    /// invalid.
    pub(super) fn read_table_list<T>(
        &mut self,
        key: &str,
        node: &TomlNode<'_>,
        read: impl Fn(&mut Self, &str, &TomlNode<'_>, &DeTable<'_>) -> Option<T>,
    ) -> Option<ValueWithOrigin<Vec<T>>> {
        let DeValue::Array(array) = node.get_ref() else {
            let help = format!("write [[{key}]], with double brackets, above each entry");
            self.report_wrong_type(key, node, "a list of tables", Some(help));
            return None;
        };
        let read_one = |(index, node): (usize, &TomlNode<'_>)| {
            let key = format!("{key}[{index}]");
            if let DeValue::Table(table) = node.get_ref() {
                return read(self, &key, node, table);
            }
            self.report_wrong_type(&key, node, "a table", None);
            None
        };
        // Read every entry before failing, so that all errors are reported.
        let entries: Vec<Option<T>> = array.iter().enumerate().map(read_one).collect();
        let value = entries.into_iter().collect::<Option<Vec<T>>>()?;
        Some(ValueWithOrigin {
            value,
            origin: ValueOrigin::File(self.lines.line_and_column_at(node.span().start)),
        })
    }
}
