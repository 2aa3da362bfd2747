//! Parses a workload's restore policy from its container labels or unit files.
//!
//! Unit files use the section `[X-Lockkeeper]`. systemd ignores sections whose name starts with
//! `X-`, and Quadlet copies them into the units that it generates.

use std::{
    collections::HashMap,
    fs::File,
    io::{self, Read},
    os::unix::fs::MetadataExt,
    path::Path,
    time::Duration,
};

use lockkeeper_config::duration::{self, DurationError};
use lockkeeper_core::workloads::{
    restore_policy::{RestorePolicy, shown},
    unit::Unit,
};
use rustix::process::geteuid;

const LABELS: &str = "lockkeeper.";
/// At most this many `lockkeeper.` labels of a container are parsed. Only two are valid.
const MOST_LABELS: usize = 16;
/// Length limit for the text of a health timeout.
const LONGEST_LIMIT: usize = 64;
/// The unit file section that holds lockkeeper's settings.
const SECTION: &str = "[X-Lockkeeper]";
const LONGEST: u64 = 1 << 20;

/// Parses the restore policy from a container's labels.
#[must_use]
pub fn of_labels<S>(container: &str, labels: &HashMap<String, String, S>) -> RestorePolicy {
    let mut restore_policy = RestorePolicy::default();
    let mut ours: Vec<_> = labels.iter().filter(|(key, _)| key.starts_with(LABELS)).collect();
    ours.sort();
    for (key, value) in ours.into_iter().take(MOST_LABELS) {
        match key.trim_start_matches(LABELS) {
            "restore" => restore_policy.take_restore(container, key, value),
            "health-timeout" => {
                restore_policy.take_health_timeout(container, key, value, limit(value));
            }
            _ => restore_policy
                .doubts
                .push(format!("{container}: unknown label {}", shown(key))),
        }
    }
    restore_policy
}

/// Parses the restore policy from a unit's files, where later files override earlier ones. A file
/// that is writable by anyone but root is skipped with a warning.
#[must_use]
pub(crate) fn of_unit(unit: &Unit) -> RestorePolicy {
    let mut restore_policy = RestorePolicy::default();
    for file in &unit.settings {
        match read(Path::new(file)) {
            Ok(text) => take(&mut restore_policy, &unit.name, &text),
            // The file may have been removed since systemd loaded it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                restore_policy.doubts.push(format!("{}: ignoring {file}: {error}", unit.name));
            }
        }
    }
    restore_policy
}

fn read(path: &Path) -> io::Result<String> {
    let file = File::open(path)?;
    let meta = file.metadata()?;
    if !meta.is_file() || meta.len() > LONGEST {
        // A masked unit is a symlink to /dev/null.
        return if meta.is_file() {
            Err(io::ErrorKind::FileTooLarge.into())
        } else {
            Ok(String::new())
        };
    }
    // A user's own units are read by a process running as that user, so also trust files owned by
    // the effective user.
    let trusted = meta.uid() == 0 || meta.uid() == geteuid().as_raw();
    if !trusted || meta.mode() & 0o022 != 0 {
        return Err(io::Error::other("it is writable by users other than root"));
    }
    let mut text = Vec::new();
    file.take(LONGEST).read_to_end(&mut text)?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// Applies the `[X-Lockkeeper]` section of one unit file to `restore_policy`. An empty value resets
/// the setting.
fn take(restore_policy: &mut RestorePolicy, unit: &str, text: &str) {
    let mut ours = false;
    for line in text.lines().map(str::trim) {
        if line.starts_with('[') {
            ours = line == SECTION;
            continue;
        }
        let Some((key, value)) = line.split_once('=').filter(|_| ours && !is_comment(line)) else {
            continue;
        };
        match (key.trim_end(), value.trim_start()) {
            ("Restore", "") => restore_policy.restore = None,
            ("HealthTimeout", "") => restore_policy.health_timeout = None,
            ("Restore", value) => restore_policy.take_restore(unit, "Restore", value),
            ("HealthTimeout", value) => {
                restore_policy.take_health_timeout(unit, "HealthTimeout", value, limit(value));
            }
            (key, _) => {
                restore_policy.doubts.push(format!("{unit}: unknown key {key}= in {SECTION}"));
            }
        }
    }
}

fn is_comment(line: &str) -> bool {
    line.starts_with(['#', ';'])
}

fn limit(value: &str) -> Result<Duration, DurationError> {
    // Reject long values first, because parse errors quote their input.
    if value.len() > LONGEST_LIMIT { Err(DurationError::TooLong) } else { duration::parse(value) }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt};

    use lockkeeper_core::workloads::restore_policy::Restore;

    use super::*;

    fn labels(list: &[(&str, &str)]) -> RestorePolicy {
        let map: HashMap<_, _> =
            list.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        of_labels("container db (docker)", &map)
    }

    #[test]
    fn labels_are_read_and_a_misspelt_one_is_named() {
        let restore_policy = labels(&[
            ("lockkeeper.restore", "best-effort"),
            ("lockkeeper.health-timeout", "1m 30s"),
            ("org.example.lockkeeper.restore", "no"),
        ]);
        assert_eq!(restore_policy.restore, Some(Restore::BestEffort));
        assert_eq!(restore_policy.health_timeout, Some(Duration::from_secs(90)));
        assert!(restore_policy.doubts.is_empty());
        let wrong = labels(&[("lockkeeper.restor", "no"), ("lockkeeper.health-timeout", "90")]);
        assert_eq!(wrong.restore(), Restore::Required);
        assert_eq!(
            wrong.doubts,
            [
                "container db (docker): lockkeeper.health-timeout=90 has no unit after 90: it counts as not set",
                "container db (docker): unknown label lockkeeper.restor",
            ]
        );
    }

    #[test]
    fn labels_without_end_are_not_repeated() {
        let many: Vec<(String, String)> =
            (0..1000).map(|n| (format!("lockkeeper.{n}"), "x".repeat(9000))).collect();
        let long = "9".repeat(100_000);
        let mut map: HashMap<String, String> = many.into_iter().collect();
        map.insert("lockkeeper.".to_owned() + &"k".repeat(100_000), String::new());
        assert_eq!(of_labels("container db (docker)", &map).doubts.len(), MOST_LABELS);
        let restore_policy =
            labels(&[("lockkeeper.health-timeout", &long), ("lockkeeper.restore", &long)]);
        assert!(
            restore_policy.doubts.len() == 2
                && restore_policy.doubts.iter().all(|doubt| doubt.len() < 300)
        );
    }

    #[test]
    fn only_our_section_of_a_unit_file_is_read_and_the_last_word_counts() {
        let mut restore_policy = RestorePolicy::default();
        take(
            &mut restore_policy,
            "a.service",
            "[Service]\nRestore=no\n[X-Lockkeeper]\n# Restore=no\nRestore = best-effort\nHealthTimeout=2m\n",
        );
        assert_eq!(restore_policy.restore, Some(Restore::BestEffort));
        take(
            &mut restore_policy,
            "a.service",
            "[X-Lockkeeper]\nRestore=\nHealthTimeout=\nRestart=no\n",
        );
        assert_eq!((restore_policy.restore, restore_policy.health_timeout), (None, None));
        assert_eq!(restore_policy.doubts, ["a.service: unknown key Restart= in [X-Lockkeeper]"]);
    }

    #[test]
    fn a_file_that_others_may_write_says_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("no.conf");
        fs::write(&path, "[X-Lockkeeper]\nRestore=no\n").unwrap();
        let unit = Unit {
            name: "a.service".to_owned(),
            settings: vec![path.to_string_lossy().into_owned(), "/nowhere/a.conf".to_owned()],
            ..Unit::default()
        };
        let mode = |mode| fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        mode(0o664);
        let restore_policy = of_unit(&unit);
        assert_eq!(restore_policy.restore(), Restore::Required);
        assert!(
            restore_policy.doubts[0].ends_with("it is writable by users other than root"),
            "{restore_policy:?}"
        );
        mode(0o644);
        let owner = fs::metadata(&path).unwrap().uid();
        assert_eq!(of_unit(&unit).restore() == Restore::No, owner == 0);
    }
}
