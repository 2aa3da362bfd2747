//! Reads unit files directly instead of querying systemd, so it also works on a system that is not
//! running.

use std::{fs, path::Path};

/// The unit search path, highest precedence first (systemd.unit(5)).
const UNIT_FILE_SEARCH_DIRS: [&str; 4] =
    ["etc/systemd/system", "run/systemd/system", "usr/lib/systemd/system", "lib/systemd/system"];

/// Like [`is_unit_enabled`], but `true` if the unit does not exist, because cron may run the job
/// instead.
#[must_use]
pub fn can_unit_get_started(root: &Path, unit: &str) -> bool {
    is_unit_enabled(root, unit).unwrap_or(true)
}

/// Returns whether `unit` is not masked on the system under `root`, and is enabled if it has a
/// `WantedBy=` line. Returns `None` if the unit does not exist.
#[must_use]
pub fn is_unit_enabled(root: &Path, unit: &str) -> Option<bool> {
    let text =
        UNIT_FILE_SEARCH_DIRS.iter().find_map(|dir| read_unit_file(&root.join(dir).join(unit)))?;
    let can_be_enabled = text.lines().any(|line| line.trim_start().starts_with("WantedBy="));
    let is_wanted =
        || UNIT_FILE_SEARCH_DIRS.iter().any(|dir| has_unit_wants_link(&root.join(dir), unit));
    Some(!text.trim().is_empty() && (!can_be_enabled || is_wanted()))
}

/// Reads a unit file. Returns an empty string if the unit is masked by a symlink to /dev/null.
fn read_unit_file(path: &Path) -> Option<String> {
    let is_masked = fs::read_link(path).is_ok_and(|target| target == Path::new("/dev/null"));
    if is_masked { Some(String::new()) } else { fs::read_to_string(path).ok() }
}

fn has_unit_wants_link(dir: &Path, unit: &str) -> bool {
    let entries = fs::read_dir(dir).into_iter().flatten().filter_map(Result::ok);
    let targets = entries.map(|entry| entry.path());
    let mut wants = targets.filter(|path| path.extension().is_some_and(|end| end == "wants"));
    wants.any(|wants| fs::symlink_metadata(wants.join(unit)).is_ok())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_unit_starts_when_it_is_wanted_and_not_masked() {
        let root = tempfile::tempdir().unwrap();
        let path = |path: &str| root.path().join(path);
        let write = |at: &str, text: &str| {
            fs::create_dir_all(path(at).parent().unwrap()).unwrap();
            fs::write(path(at), text).unwrap();
        };
        assert!(can_unit_get_started(root.path(), "a.timer"), "cron may run the job instead");
        write("usr/lib/systemd/system/a.timer", "[Timer]\n[Install]\nWantedBy=timers.target\n");
        assert!(!can_unit_get_started(root.path(), "a.timer"), "the timer is disabled");
        let wants = path("etc/systemd/system/timers.target.wants");
        fs::create_dir_all(&wants).unwrap();
        symlink("/usr/lib/systemd/system/a.timer", wants.join("a.timer")).unwrap();
        assert!(can_unit_get_started(root.path(), "a.timer"));
        write("usr/lib/systemd/system/a.service", "[Service]\nExecStart=/bin/a\n");
        assert!(
            can_unit_get_started(root.path(), "a.service"),
            "other units may start a static unit"
        );
        for mask in ["etc/systemd/system/a.service", "run/systemd/system/a.service"] {
            fs::create_dir_all(path(mask).parent().unwrap()).unwrap();
            symlink("/dev/null", path(mask)).unwrap();
            assert!(!can_unit_get_started(root.path(), "a.service"), "{mask}");
            fs::remove_file(path(mask)).unwrap();
        }
        write("etc/systemd/system/a.service", "");
        assert!(!can_unit_get_started(root.path(), "a.service"), "an empty file masks it, too");
    }
}
