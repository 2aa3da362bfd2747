//! The dynamically typed values that template expressions evaluate to.

use std::{collections::BTreeMap, fmt};

use super::error::TemplateErrorKind;

/// The value of a template expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TemplateValue {
    /// No value. This is `.` in a template that is rendered with keys only.
    Nil,
    Bool(bool),
    Int(i64),
    Text(String),
    List(Vec<Self>),
    /// An etcd key and its value, which templates access as `.Key` and `.Value`.
    KeyValue(String, String),
    /// Strings that templates access by field name, such as `.src`.
    Map(BTreeMap<String, String>),
}

impl TemplateValue {
    /// Builds a list of strings.
    pub(super) fn from_strings(texts: impl IntoIterator<Item = String>) -> Self {
        Self::List(texts.into_iter().map(Self::Text).collect())
    }

    /// Returns whether the value counts as true in a condition. Zero and empty values are false.
    pub(super) fn is_truthy(&self) -> bool {
        match self {
            Self::Nil => false,
            Self::Bool(value) => *value,
            Self::Int(value) => *value != 0,
            Self::Text(text) => !text.is_empty(),
            Self::List(list) => !list.is_empty(),
            Self::KeyValue(..) => true,
            Self::Map(map) => !map.is_empty(),
        }
    }

    /// Returns the field `name` of a key-value pair or a map.
    pub(super) fn field(&self, name: &str) -> Result<Self, TemplateErrorKind> {
        let found = match (self, name) {
            (Self::KeyValue(key, _), "Key") => Some(key),
            (Self::KeyValue(_, value), "Value") => Some(value),
            (Self::Map(map), _) => map.get(name),
            _ => None,
        };
        found.cloned().map(Self::Text).ok_or_else(|| TemplateErrorKind::UnknownField {
            kind: self.type_description(),
            field: name.to_owned(),
        })
    }

    /// Returns the value's type in words, such as "a list", for error messages.
    pub(super) const fn type_description(&self) -> &'static str {
        match self {
            Self::Nil => "nothing",
            Self::Bool(_) => "a boolean",
            Self::Int(_) => "a number",
            Self::Text(_) => "a string",
            Self::List(_) => "a list",
            Self::KeyValue(..) => "a key-value pair",
            Self::Map(_) => "a map",
        }
    }
}

/// Formats the value as Go's templates print it.
impl fmt::Display for TemplateValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nil => f.write_str("<no value>"),
            Self::Bool(value) => write!(f, "{value}"),
            Self::Int(value) => write!(f, "{value}"),
            Self::Text(text) => f.write_str(text),
            Self::KeyValue(key, value) => write!(f, "{{{key} {value}}}"),
            Self::List(list) => {
                let texts: Vec<String> = list.iter().map(ToString::to_string).collect();
                write!(f, "[{}]", texts.join(" "))
            }
            Self::Map(map) => {
                let texts: Vec<String> = map.iter().map(|(k, v)| format!("{k}:{v}")).collect();
                write!(f, "map[{}]", texts.join(" "))
            }
        }
    }
}
