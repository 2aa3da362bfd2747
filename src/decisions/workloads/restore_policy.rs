//! Per-workload restore settings, which an administrator sets with container labels or in the
//! `[X-Lockkeeper]` section of a unit file.

use std::{fmt::Display, time::Duration};

use serde::{Deserialize, Serialize};

/// The longest time that a container may be given to become healthy.
pub const MAX_HEALTH_TIMEOUT: Duration = Duration::from_mins(15);

/// The number of characters of an invalid value that a warning quotes.
const MAX_QUOTED_CHARS: usize = 40;

/// Whether lockkeeper starts a workload again after an update, and whether the node's health
/// depends on it. The variants are ordered from least to most strict.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub enum RestoreMode {
    /// The workload is neither started nor checked.
    No,
    /// The workload is started. A failure is reported, but does not make the node unhealthy.
    BestEffort,
    /// The workload must come back, or the node is unhealthy. This is the default.
    #[default]
    Required,
}

impl RestoreMode {
    pub const ALL: [Self; 3] = [Self::No, Self::BestEffort, Self::Required];

    /// Returns the value that selects this mode in container labels and unit files.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::No => "no",
            Self::BestEffort => "best-effort",
            Self::Required => "required",
        }
    }
}

/// The restore settings from a container's labels or a unit's files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestorePolicy {
    /// The configured restore mode, or `None` if it is not set.
    pub restore: Option<RestoreMode>,
    /// How long a container may take after its start to become healthy.
    pub health_timeout: Option<Duration>,
    /// The label `lockkeeper.update`: whether the container may get new images.
    pub update: Option<bool>,
    /// A label of Watchtower's keeps the container on its image. The rest of its project is updated.
    pub keeps_image: bool,
    /// The label `lockkeeper.converts-data`: the container never returns to an older image.
    pub converts_data: bool,
    /// Warnings about settings that were invalid or unreadable.
    pub warnings: Vec<String>,
}

impl RestorePolicy {
    /// Sets the restore mode from a label or unit file value. An invalid value counts as `required`
    /// and adds a warning.
    pub fn set_restore_mode(&mut self, subject: &str, key: &str, value: &str) {
        let known = RestoreMode::ALL.into_iter().find(|choice| choice.name() == value);
        self.restore = Some(known.unwrap_or_default());
        let value = escape_for_message(value);
        if known.is_none() {
            self.warnings.push(format!(
                "{subject}: {key}={value} is invalid (expected no, best-effort or required): it \
                 counts as required"
            ));
        }
    }

    /// Sets the health timeout from `parsed`, the result of parsing `value`. An invalid or too long
    /// timeout is ignored and adds a warning.
    pub fn set_health_timeout(
        &mut self,
        subject: &str,
        key: &str,
        value: &str,
        parsed: Result<Duration, impl Display>,
    ) {
        let value = escape_for_message(value);
        match parsed {
            Ok(limit) if limit <= MAX_HEALTH_TIMEOUT => self.health_timeout = Some(limit),
            Ok(_) => self.warnings.push(format!(
                "{subject}: {key}={value} exceeds the maximum of {} minutes: the setting is \
                 ignored",
                MAX_HEALTH_TIMEOUT.as_secs() / 60
            )),
            Err(why) => self
                .warnings
                .push(format!("{subject}: {key}={value} {why}: the setting is ignored")),
        }
    }

    /// Parses the value of a label that is `true` or `false`. Any other counts as `if_invalid`, and
    /// adds a warning.
    pub fn parse_flag(&mut self, subject: &str, key: &str, value: &str, if_invalid: bool) -> bool {
        value.parse().unwrap_or_else(|_| {
            let value = escape_for_message(value);
            self.warnings.push(format!(
                "{subject}: {key}={value} is invalid (expected true or false): it counts as \
                 {if_invalid}"
            ));
            if_invalid
        })
    }

    /// Returns these settings, with unset values taken from `other`.
    #[must_use]
    pub fn with_fallback(&self, other: &Self) -> Self {
        Self {
            restore: self.restore.or(other.restore),
            health_timeout: self.health_timeout.or(other.health_timeout),
            ..self.clone()
        }
    }

    /// Returns whether a failure of the workload makes the node unhealthy.
    #[must_use]
    pub fn is_required(&self) -> bool {
        self.effective_mode() == RestoreMode::Required
    }

    /// Returns the effective restore mode, which defaults to `Required`.
    #[must_use]
    pub fn effective_mode(&self) -> RestoreMode {
        self.restore.unwrap_or_default()
    }
}

/// Truncates and escapes an untrusted value for use in a message. Labels can have any length and
/// content.
#[must_use]
pub fn escape_for_message(value: &str) -> String {
    let plain: String = value.chars().take(MAX_QUOTED_CHARS).flat_map(char::escape_debug).collect();
    if value.chars().nth(MAX_QUOTED_CHARS).is_some() { plain + "…" } else { plain }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_restore_mode_counts_as_required_with_a_warning() {
        let mut restore_policy = RestorePolicy::default();
        assert_eq!(restore_policy.effective_mode(), RestoreMode::Required);
        for choice in RestoreMode::ALL {
            restore_policy.set_restore_mode("web.service", "Restore", choice.name());
            assert_eq!(restore_policy.effective_mode(), choice);
        }
        assert!(restore_policy.warnings.is_empty());
        restore_policy.set_restore_mode("web.service", "Restore", "never");
        assert_eq!(restore_policy.effective_mode(), RestoreMode::Required);
        assert_eq!(
            restore_policy.warnings,
            [
                "web.service: Restore=never is invalid (expected no, best-effort or required): it counts as required"
            ]
        );
    }

    #[test]
    fn invalid_or_too_long_health_timeout_is_ignored() {
        let mut restore_policy = RestorePolicy::default();
        let mut take =
            |value: &str, parsed| restore_policy.set_health_timeout("db", "limit", value, parsed);
        take("soon", Err("has no number".to_owned()));
        take("2h", Ok(Duration::from_secs(7200)));
        assert_eq!(restore_policy.health_timeout, None);
        assert_eq!(restore_policy.warnings.len(), 2);
        restore_policy.set_health_timeout(
            "db",
            "limit",
            "2m",
            Ok::<_, String>(Duration::from_secs(120)),
        );
        assert_eq!(restore_policy.health_timeout, Some(Duration::from_secs(120)));
    }

    #[test]
    fn own_setting_takes_precedence_over_the_fallback() {
        let policy = |restore| RestorePolicy { restore, ..RestorePolicy::default() };
        let no = policy(Some(RestoreMode::No));
        assert_eq!(
            no.with_fallback(&policy(Some(RestoreMode::Required))).effective_mode(),
            RestoreMode::No
        );
        assert_eq!(policy(None).with_fallback(&no).effective_mode(), RestoreMode::No);
        assert_eq!(
            policy(None).with_fallback(&policy(None)).effective_mode(),
            RestoreMode::Required
        );
    }

    #[test]
    fn label_values_are_truncated_and_escaped_in_warnings() {
        let mut restore_policy = RestorePolicy::default();
        restore_policy.set_restore_mode("db", "restore", &"\x1b[2J\n".repeat(100_000));
        restore_policy.set_health_timeout(
            "db",
            "limit",
            &"9".repeat(100_000),
            Err("is odd".to_owned()),
        );
        for warning in &restore_policy.warnings {
            assert!(warning.len() < 300 && !warning.contains(char::is_control), "{warning:?}");
        }
        assert_eq!(
            (escape_for_message("näin"), escape_for_message(&"é".repeat(41))),
            ("näin".into(), "é".repeat(40) + "…")
        );
    }
}
