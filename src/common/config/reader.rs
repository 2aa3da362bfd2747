//! Reads values from a parsed TOML file and collects errors with their locations.

use std::cell::RefCell;

use lockkeeper_core::text::{ControlCharReplacement, replace_control_chars};
use toml::{
    Spanned,
    de::{DeString, DeTable, DeValue},
};

use super::{
    error::{ConfigError, ConfigErrorKind},
    layers::ConfigFileLayer,
    origin::FileLocation,
    zones::TimeZoneResolver,
};

/// Describes an invalid value: the error message, and an optional hint on how to fix it.
pub(crate) type ValueProblem = (String, Option<String>);

/// A value in a configuration file. Its methods convert it, or report why they cannot.
#[derive(Clone)]
pub(crate) struct Input<'a> {
    /// The dotted key that errors name. Empty for the whole file.
    pub(crate) key: String,
    pub(crate) zones: &'a TimeZoneResolver,
    node: &'a Spanned<DeValue<'a>>,
    file: &'a ConfigFileLayer,
    errors: &'a RefCell<Vec<ConfigError>>,
}

/// Parses `file`, and passes the top-level table to `walk`. Returns the
/// syntax errors and the errors that `walk` reported, sorted by location.
pub(crate) fn parse_and_walk_toml(
    file: &ConfigFileLayer,
    zones: &TimeZoneResolver,
    walk: impl FnOnce(&Input<'_>),
) -> Vec<ConfigError> {
    let (table, syntax) = DeTable::parse_recoverable(&file.text);
    let node = &Spanned::new(table.span(), DeValue::Table(table.into_inner()));
    let errors = RefCell::default();
    walk(&Input { key: String::new(), zones, node, file, errors: &errors });
    let mut errors = errors.into_inner();
    let syntax_errors: Vec<ConfigError> =
        syntax.iter().map(|error| toml_syntax_error(file, error)).collect();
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

fn toml_syntax_error(file: &ConfigFileLayer, error: &toml::de::Error) -> ConfigError {
    let place = file.line_and_column_at(error.span().map_or(usize::MAX, |span| span.start));
    let help = "put the value in quotes, as in strategy = \"reboot\"";
    let help = error.message().contains("must be quoted").then_some(help);
    ConfigError::at(place, "", ConfigErrorKind::Syntax, &error.message().replace('\n', " "), help)
}

impl<'a> Input<'a> {
    pub(crate) fn toml(&self) -> &'a DeValue<'a> {
        self.node.get_ref()
    }

    pub(crate) fn location(&self) -> FileLocation {
        self.file.line_and_column_at(self.node.span().start)
    }

    /// Returns this value under the key `name` within it: the place for errors about that key.
    pub(crate) fn subkey(&self, name: &str) -> Self {
        let dot = if self.key.is_empty() { "" } else { "." };
        Self { key: format!("{}{dot}{name}", self.key), ..self.clone() }
    }

    /// Returns the names and values in a table; none for any other type.
    pub(crate) fn members(&self) -> impl Iterator<Item = (&'a Spanned<DeString<'a>>, Self)> {
        let members = self.toml().as_table().into_iter().flatten();
        members.map(|(name, node)| (name, Self { node, ..self.subkey(name.get_ref()) }))
    }

    /// Returns the elements of an array. Any other value counts as an array of one.
    pub(crate) fn elements(&self) -> Vec<Self> {
        match self.toml() {
            DeValue::Array(all) => all.iter().map(|node| Self { node, ..self.clone() }).collect(),
            _ => vec![self.clone()],
        }
    }

    /// Converts a string with `parse`.
    pub(crate) fn parse<T>(&self, parse: impl Fn(&str) -> Result<T, ValueProblem>) -> Option<T> {
        match self.toml() {
            DeValue::String(text) => self.accept(parse(text)),
            _ => self.wrong_type("a string", None),
        }
    }

    /// Converts each of the [`Self::elements`] with `parse`, and reports all that are invalid.
    pub(crate) fn parse_each<T>(
        &self,
        parse: impl Fn(&str) -> Result<T, ValueProblem>,
    ) -> Option<Vec<T>> {
        let all: Vec<_> = self.elements().iter().map(|element| element.parse(&parse)).collect();
        all.into_iter().collect()
    }

    /// Returns the converted value, or reports the problem.
    pub(crate) fn accept<T>(&self, converted: Result<T, ValueProblem>) -> Option<T> {
        let report = |(problem, help): ValueProblem| {
            self.report(ConfigErrorKind::BadValue, &problem, help.as_deref());
        };
        converted.map_err(report).ok()
    }

    /// Reports an invalid value, and returns `None`.
    pub(crate) fn bad_value<T>(&self, problem: &str, help: &str) -> Option<T> {
        self.report(ConfigErrorKind::BadValue, problem, Some(help));
        None
    }

    /// Reports a conflict with another value, and returns `None`.
    pub(crate) fn conflict<T>(&self, problem: &str, help: &str) -> Option<T> {
        self.report(ConfigErrorKind::Conflict, problem, Some(help));
        None
    }

    /// Reports a value of the wrong type, and returns `None`.
    pub(crate) fn wrong_type<T>(&self, expected: &str, help: Option<&str>) -> Option<T> {
        let found = match self.toml() {
            DeValue::Integer(_) => "an integer",
            DeValue::Array(_) => "an array",
            DeValue::String(_) => "a string",
            DeValue::Float(_) => "a float",
            DeValue::Boolean(_) => "a boolean",
            DeValue::Datetime(_) => "a date or time",
            DeValue::Table(_) => "a table",
        };
        self.report(ConfigErrorKind::WrongType, &format!("needs {expected}, found {found}"), help);
        None
    }

    /// Reports that the key is unknown. The error points at `name`, the key's last component.
    pub(crate) fn report_unknown_key(&self, name: &Spanned<DeString<'_>>, help: &str) {
        let node = &Spanned::new(name.span(), DeValue::String(name.get_ref().clone()));
        Input { node, ..self.clone() }.report(
            ConfigErrorKind::UnknownKey,
            "unknown key",
            Some(help),
        );
    }

    pub(crate) fn report(&self, kind: ConfigErrorKind, problem: &str, help: Option<&str>) {
        let key = replace_control_chars(&self.key, ControlCharReplacement::Mark, &[]);
        self.errors.borrow_mut().push(ConfigError::at(self.location(), &key, kind, problem, help));
    }
}
