//! Parses a workload's restore policy from its container labels or unit files.
//!
//! Unit files use the section `[X-Lockkeeper]`. systemd ignores sections whose name starts with
//! `X-`, and Quadlet copies them into the units that it generates.

use std::{
    collections::HashMap,
    io::{self, Read},
    os::unix::fs::MetadataExt,
    path::Path,
};

use lockkeeper_config::duration::{self, DurationError};
use lockkeeper_host::regular_file::open_without_blocking;
use lockkeeper_workloads::{
    restore_policy::{RestorePolicy, escape_for_message},
    unit::SystemdUnit,
};
use rustix::process::geteuid;

const CONTAINER_LABEL_PREFIX: &str = "lockkeeper.";
/// At most this many `lockkeeper.` labels of a container are parsed. Only four are valid.
const MAX_PARSED_CONTAINER_LABELS: usize = 16;
const WATCHTOWER_LABEL_PREFIX: &str = "com.centurylinklabs.watchtower.";
/// Length limit for the text of a health timeout.
const MAX_HEALTH_TIMEOUT_TEXT_LEN: usize = 64;
/// The unit file section that holds lockkeeper's settings.
const LOCKKEEPER_UNIT_FILE_SECTION: &str = "[X-Lockkeeper]";
const MAX_UNIT_FILE_BYTES: u64 = 1 << 20;

/// Parses the restore policy from a container's labels.
#[must_use]
pub fn restore_policy_from_labels<S>(
    container: &str,
    labels: &HashMap<String, String, S>,
) -> RestorePolicy {
    let mut restore_policy = RestorePolicy::default();
    let mut ours: Vec<_> =
        labels.iter().filter(|(key, _)| key.starts_with(CONTAINER_LABEL_PREFIX)).collect();
    ours.sort();
    for (key, value) in ours.into_iter().take(MAX_PARSED_CONTAINER_LABELS) {
        match key.trim_start_matches(CONTAINER_LABEL_PREFIX) {
            "restore" => restore_policy.set_restore_mode(container, key, value),
            "health-timeout" => apply_health_timeout(&mut restore_policy, container, key, value),
            "update" => {
                restore_policy.update =
                    Some(restore_policy.parse_flag(container, key, value, false));
            }
            "converts-data" => {
                restore_policy.converts_data =
                    restore_policy.parse_flag(container, key, value, true);
            }
            _ => restore_policy
                .warnings
                .push(format!("{container}: unknown label {}", escape_for_message(key))),
        }
    }
    if restore_policy.update.is_none() {
        let flag = |name: &str| {
            let (_, value) = labels
                .iter()
                .find(|(key, _)| key.strip_prefix(WATCHTOWER_LABEL_PREFIX) == Some(name))?;
            parse_go_bool(value)
        };
        restore_policy.keeps_image = flag("enable") == Some(false)
            || [flag("monitor-only"), flag("no-pull")].contains(&Some(true));
        restore_policy.update = flag("enable").filter(|is_enabled| *is_enabled);
    }
    restore_policy
}

fn parse_go_bool(value: &str) -> Option<bool> {
    match &*value.to_ascii_lowercase() {
        "1" | "t" | "true" => Some(true),
        "0" | "f" | "false" => Some(false),
        _ => None,
    }
}

/// Parses the restore policy from a unit's files, where later files override earlier ones. A file
/// that is writable by anyone but root is skipped with a warning.
#[must_use]
pub(crate) fn restore_policy_from_unit_files(unit: &SystemdUnit) -> RestorePolicy {
    let mut restore_policy = RestorePolicy::default();
    for file in &unit.config_files {
        match read_trusted_unit_file(Path::new(file)) {
            Ok(text) => merge_restore_policy_from_unit_file(&mut restore_policy, &unit.name, &text),
            // The file may have been removed since systemd loaded it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                restore_policy.warnings.push(format!("{}: ignoring {file}: {error}", unit.name));
            }
        }
    }
    restore_policy
}

fn read_trusted_unit_file(path: &Path) -> io::Result<String> {
    let file = open_without_blocking(path)?;
    let meta = file.metadata()?;
    if !meta.is_file() || meta.len() > MAX_UNIT_FILE_BYTES {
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
    file.take(MAX_UNIT_FILE_BYTES).read_to_end(&mut text)?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// Applies the `[X-Lockkeeper]` section of one unit file to `restore_policy`. An empty value resets
/// the setting.
fn merge_restore_policy_from_unit_file(restore_policy: &mut RestorePolicy, unit: &str, text: &str) {
    let mut in_section = false;
    for line in text.lines().map(str::trim) {
        if line.starts_with('[') {
            in_section = line == LOCKKEEPER_UNIT_FILE_SECTION;
            continue;
        }
        let Some((key, value)) =
            line.split_once('=').filter(|_| in_section && !is_unit_file_comment(line))
        else {
            continue;
        };
        match (key.trim_end(), value.trim_start()) {
            ("Restore", "") => restore_policy.restore = None,
            ("HealthTimeout", "") => restore_policy.health_timeout = None,
            ("Restore", value) => restore_policy.set_restore_mode(unit, "Restore", value),
            (key @ "HealthTimeout", value) => {
                apply_health_timeout(restore_policy, unit, key, value);
            }
            (key, _) => {
                restore_policy
                    .warnings
                    .push(format!("{unit}: unknown key {key}= in {LOCKKEEPER_UNIT_FILE_SECTION}"));
            }
        }
    }
}

fn is_unit_file_comment(line: &str) -> bool {
    line.starts_with(['#', ';'])
}

fn apply_health_timeout(policy: &mut RestorePolicy, subject: &str, key: &str, value: &str) {
    // Reject long values first, because parse errors quote their input.
    let parsed = if value.len() > MAX_HEALTH_TIMEOUT_TEXT_LEN {
        Err(DurationError::TooLong)
    } else {
        duration::parse_duration(value)
    };
    policy.set_health_timeout(subject, key, value, parsed);
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt, time::Duration};

    use lockkeeper_workloads::restore_policy::RestoreMode;

    use super::*;

    #[test]
    fn watchtowers_labels_count_unless_ours_says_otherwise() {
        for (name, value, expected) in [
            ("enable", "false", (None, true)),
            ("enable", "0", (None, true)),
            ("enable", "True", (Some(true), false)),
            ("monitor-only", "true", (None, true)),
            ("monitor-only", "false", (None, false)),
            ("no-pull", "1", (None, true)),
        ] {
            let key = format!("{WATCHTOWER_LABEL_PREFIX}{name}");
            let theirs = policy_from_sample_labels(&[(&key, value)]);
            assert_eq!((theirs.update, theirs.keeps_image), expected, "{name}={value}");
            let ours = policy_from_sample_labels(&[(&key, value), ("lockkeeper.update", "true")]);
            assert_eq!((ours.update, ours.keeps_image), (Some(true), false));
        }
    }

    fn policy_from_sample_labels(list: &[(&str, &str)]) -> RestorePolicy {
        let map: HashMap<_, _> =
            list.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        restore_policy_from_labels("container db (docker)", &map)
    }

    #[test]
    fn labels_are_parsed_and_a_misspelt_one_is_reported() {
        let restore_policy = policy_from_sample_labels(&[
            ("lockkeeper.restore", "best-effort"),
            ("lockkeeper.health-timeout", "1m 30s"),
            ("org.example.lockkeeper.restore", "no"),
        ]);
        assert_eq!(restore_policy.restore, Some(RestoreMode::BestEffort));
        assert_eq!(restore_policy.health_timeout, Some(Duration::from_secs(90)));
        assert!(restore_policy.warnings.is_empty());
        let wrong = policy_from_sample_labels(&[
            ("lockkeeper.restor", "no"),
            ("lockkeeper.health-timeout", "90"),
        ]);
        assert_eq!(wrong.effective_mode(), RestoreMode::Required);
        assert_eq!(
            wrong.warnings,
            [
                "container db (docker): lockkeeper.health-timeout=90 has no unit after 90: the setting is ignored",
                "container db (docker): unknown label lockkeeper.restor",
            ]
        );
    }

    #[test]
    fn warnings_about_labels_are_limited_in_number_and_length() {
        let many: Vec<(String, String)> =
            (0..1000).map(|n| (format!("lockkeeper.{n}"), "x".repeat(9000))).collect();
        let long = "9".repeat(100_000);
        let mut map: HashMap<String, String> = many.into_iter().collect();
        map.insert("lockkeeper.".to_owned() + &"k".repeat(100_000), String::new());
        assert_eq!(
            restore_policy_from_labels("container db (docker)", &map).warnings.len(),
            MAX_PARSED_CONTAINER_LABELS
        );
        let restore_policy = policy_from_sample_labels(&[
            ("lockkeeper.health-timeout", &long),
            ("lockkeeper.restore", &long),
        ]);
        assert!(
            restore_policy.warnings.len() == 2
                && restore_policy.warnings.iter().all(|doubt| doubt.len() < 300)
        );
    }

    #[test]
    fn only_the_lockkeeper_section_is_read_and_the_last_value_wins() {
        let mut restore_policy = RestorePolicy::default();
        merge_restore_policy_from_unit_file(
            &mut restore_policy,
            "a.service",
            "[Service]\nRestore=no\n[X-Lockkeeper]\n# Restore=no\nRestore = best-effort\nHealthTimeout=2m\n",
        );
        assert_eq!(restore_policy.restore, Some(RestoreMode::BestEffort));
        merge_restore_policy_from_unit_file(
            &mut restore_policy,
            "a.service",
            "[X-Lockkeeper]\nRestore=\nHealthTimeout=\nRestart=no\n",
        );
        assert_eq!((restore_policy.restore, restore_policy.health_timeout), (None, None));
        assert_eq!(restore_policy.warnings, ["a.service: unknown key Restart= in [X-Lockkeeper]"]);
    }

    #[test]
    fn unit_file_writable_by_others_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("no.conf");
        fs::write(&path, "[X-Lockkeeper]\nRestore=no\n").unwrap();
        let unit = SystemdUnit {
            name: "a.service".to_owned(),
            config_files: vec![path.to_string_lossy().into_owned(), "/nowhere/a.conf".to_owned()],
            ..SystemdUnit::default()
        };
        let mode = |mode| fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        mode(0o664);
        let restore_policy = restore_policy_from_unit_files(&unit);
        assert_eq!(restore_policy.effective_mode(), RestoreMode::Required);
        assert!(
            restore_policy.warnings[0].ends_with("it is writable by users other than root"),
            "{restore_policy:?}"
        );
        mode(0o644);
        assert_eq!(restore_policy_from_unit_files(&unit).effective_mode(), RestoreMode::No);
    }
}
