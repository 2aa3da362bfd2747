//! Per-workload restore settings, which an administrator sets with container labels or in the
//! `[X-Lockkeeper]` section of a unit file.

use std::{fmt::Display, time::Duration};

use serde::{Deserialize, Serialize};

/// The longest time that a container may be given to become healthy.
pub const LONGEST_HEALTH_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// The number of characters of an invalid value that a warning quotes.
const LONGEST_WORD: usize = 40;

/// Whether lockkeeper starts a workload again after an update, and whether the node's health
/// depends on it. The variants are ordered from least to most strict.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub enum Restore {
    /// The workload is neither started nor checked.
    No,
    /// The workload is started. A failure is reported, but does not make the node unhealthy.
    BestEffort,
    /// The workload must come back, or the node is unhealthy. This is the default.
    #[default]
    Required,
}

impl Restore {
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
    pub restore: Option<Restore>,
    /// How long a container may take after its start to become healthy.
    pub health_timeout: Option<Duration>,
    /// Warnings about settings that were invalid or unreadable.
    pub doubts: Vec<String>,
}

impl RestorePolicy {
    /// Sets the restore mode from a label or unit file value. An invalid value counts as `required`
    /// and adds a warning.
    pub fn take_restore(&mut self, subject: &str, key: &str, value: &str) {
        let known = Restore::ALL.into_iter().find(|choice| choice.name() == value);
        self.restore = Some(known.unwrap_or_default());
        let value = shown(value);
        if known.is_none() {
            self.doubts.push(format!(
                "{subject}: {key}={value} is invalid (expected no, best-effort or required): it counts as required"
            ));
        }
    }

    /// Sets the health timeout from `parsed`, the result of parsing `value`. An invalid or too long
    /// timeout is ignored and adds a warning.
    pub fn take_health_timeout(
        &mut self,
        subject: &str,
        key: &str,
        value: &str,
        parsed: Result<Duration, impl Display>,
    ) {
        let value = shown(value);
        match parsed {
            Ok(limit) if limit <= LONGEST_HEALTH_TIMEOUT => self.health_timeout = Some(limit),
            Ok(_) => self.doubts.push(format!(
                "{subject}: {key}={value} exceeds the maximum of {} minutes: the setting is ignored",
                LONGEST_HEALTH_TIMEOUT.as_secs() / 60
            )),
            Err(why) => self
                .doubts
                .push(format!("{subject}: {key}={value} {why}: the setting is ignored")),
        }
    }

    /// Returns these settings, with unset values taken from `other`.
    #[must_use]
    pub fn or(&self, other: &Self) -> Self {
        Self {
            restore: self.restore.or(other.restore),
            health_timeout: self.health_timeout.or(other.health_timeout),
            doubts: self.doubts.clone(),
        }
    }

    /// Returns whether a failure of the workload makes the node unhealthy.
    #[must_use]
    pub fn judged(&self) -> bool {
        self.restore() == Restore::Required
    }

    /// Returns the effective restore mode, which defaults to `Required`.
    #[must_use]
    pub fn restore(&self) -> Restore {
        self.restore.unwrap_or_default()
    }
}

/// Truncates and escapes an untrusted value for use in a message. Labels can have any length and
/// content.
#[must_use]
pub fn shown(word: &str) -> String {
    let plain: String = word.chars().take(LONGEST_WORD).flat_map(char::escape_debug).collect();
    if word.chars().nth(LONGEST_WORD).is_some() { plain + "…" } else { plain }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_understood_counts_as_required_and_is_named() {
        let mut restore_policy = RestorePolicy::default();
        assert_eq!(restore_policy.restore(), Restore::Required);
        for choice in Restore::ALL {
            restore_policy.take_restore("web.service", "Restore", choice.name());
            assert_eq!(restore_policy.restore(), choice);
        }
        assert!(restore_policy.doubts.is_empty());
        restore_policy.take_restore("web.service", "Restore", "never");
        assert_eq!(restore_policy.restore(), Restore::Required);
        assert_eq!(
            restore_policy.doubts,
            [
                "web.service: Restore=never is invalid (expected no, best-effort or required): it counts as required"
            ]
        );
    }

    #[test]
    fn a_time_limit_that_is_none_or_too_long_is_not_set() {
        let mut restore_policy = RestorePolicy::default();
        let mut take =
            |value: &str, parsed| restore_policy.take_health_timeout("db", "limit", value, parsed);
        take("soon", Err("has no number".to_owned()));
        take("2h", Ok(Duration::from_secs(7200)));
        assert_eq!(restore_policy.health_timeout, None);
        assert_eq!(restore_policy.doubts.len(), 2);
        restore_policy.take_health_timeout(
            "db",
            "limit",
            "2m",
            Ok::<_, String>(Duration::from_secs(120)),
        );
        assert_eq!(restore_policy.health_timeout, Some(Duration::from_secs(120)));
    }

    #[test]
    fn the_first_word_counts() {
        let said = |restore| RestorePolicy { restore, ..RestorePolicy::default() };
        let no = said(Some(Restore::No));
        assert_eq!(no.or(&said(Some(Restore::Required))).restore(), Restore::No);
        assert_eq!(said(None).or(&no).restore(), Restore::No);
        assert_eq!(said(None).or(&said(None)).restore(), Restore::Required);
    }

    #[test]
    fn what_a_label_says_is_not_repeated_at_any_length_nor_letter_by_letter() {
        let mut restore_policy = RestorePolicy::default();
        restore_policy.take_restore("db", "restore", &"\x1b[2J\n".repeat(100_000));
        restore_policy.take_health_timeout(
            "db",
            "limit",
            &"9".repeat(100_000),
            Err("is odd".to_owned()),
        );
        for doubt in &restore_policy.doubts {
            assert!(doubt.len() < 300 && !doubt.contains(char::is_control), "{doubt:?}");
        }
        assert_eq!((shown("näin"), shown(&"é".repeat(41))), ("näin".into(), "é".repeat(40) + "…"));
    }
}
