//! Collects errors about keys that are valid by themselves, but not together.

use super::{
    error::{ConfigError, ConfigErrorKind},
    show::EffectiveValue,
};

/// An error points at the value in a file, so a key with its default never gets one.
pub(crate) struct Conflicts<'a> {
    pub(crate) values: &'a [EffectiveValue],
    pub(crate) errors: Vec<ConfigError>,
}

impl<'a> Conflicts<'a> {
    /// Returns the value of `key`, which must exist.
    #[expect(clippy::expect_used, reason = "a misspelled key must not disable a check")]
    pub(crate) fn value(&self, key: &str) -> &'a EffectiveValue {
        self.values.iter().find(|value| value.key == key).expect("checks name declared keys")
    }

    /// Returns whether a file sets `key` to something other than `""`, `[]` or `false`.
    pub(crate) fn is_set(&self, key: &str) -> bool {
        let EffectiveValue { value, origin, .. } = self.value(key);
        let is_empty =
            *value == "" || *value == false || value.as_array().is_some_and(Vec::is_empty);
        origin.location().is_some() && !is_empty
    }

    pub(crate) fn report(&mut self, key: &str, problem: &str, help: Option<&str>) {
        let error = |place| ConfigError::at(place, key, ConfigErrorKind::Conflict, problem, help);
        self.errors.extend(self.value(key).origin.location().cloned().map(error));
    }

    /// Reports `problem` if `is_wrong`, and `key` is set.
    pub(crate) fn refuse_if(&mut self, is_wrong: bool, key: &str, problem: &str, help: &str) {
        if self.is_set(key) && is_wrong {
            self.report(key, problem, Some(help));
        }
    }

    /// Reports `VERB OTHER` if `key` is set, and `other` is not.
    pub(crate) fn require(&mut self, key: &str, verb: &str, other: &str, help: Option<&str>) {
        if !self.is_set(other) && self.is_set(key) {
            self.report(key, &format!("{verb} {other}"), help);
        }
    }

    pub(crate) fn require_both_or_neither(&mut self, one: &str, other: &str, help: Option<&str>) {
        self.require(one, "also requires", other, help);
        self.require(other, "also requires", one, help);
    }
}
