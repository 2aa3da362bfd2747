//! Finds configuration files that were edited after a service has read them. A mistake in one shows only
//! at the next restart, which is often an update's.

use std::{
    fs,
    path::{Path, PathBuf},
};

use jiff::Timestamp;
use lockkeeper_workloads::unit::SystemdUnit;

/// The search goes this many directories below the service's own, and looks at this many files.
const MAX_DEPTH: usize = 3;
const MAX_FILES: usize = 2000;
/// Services and editors keep such files beside a configuration.
const OTHER_EXTENSIONS: [&str; 8] = ["bak", "db", "lock", "log", "orig", "pid", "swp", "txt"];

/// Returns a configuration file of the service `unit` that was written after `since`. Those are its unit's
/// files, the files in /etc that its commands name, and what has its name in /etc and /etc/default.
#[must_use]
pub fn find_edited_file(etc: &Path, unit: &SystemdUnit, since: Timestamp) -> Option<String> {
    let name = unit.name.strip_suffix(".service")?.split('@').next()?;
    // redis-server reads /etc/redis, but /etc/systemd belongs to no one service.
    let product =
        name.split('-').next().filter(|product| !["", "systemd"].contains(product)).unwrap_or(name);
    let arguments = unit.exec_start.iter().flatten().filter_map(|word| word.rsplit('=').next());
    let named = arguments.map(PathBuf::from).filter(|path| path.starts_with(etc) && path.is_file());
    let own = [name, product, &format!("{name}.conf"), &format!("default/{name}")]
        .map(|relative| etc.join(relative));
    // Each `daemon-reload` writes the generated units again.
    let paths = unit
        .config_files
        .iter()
        .filter(|file| !file.contains("/systemd/generator"))
        .map(PathBuf::from)
        .chain(named)
        .chain(own.into_iter().filter(|_| !name.is_empty()));
    let is_edited = |path: &PathBuf| {
        let written = fs::metadata(path).and_then(|file| file.modified());
        !OTHER_EXTENSIONS
            .iter()
            .any(|other| path.extension().is_some_and(|extension| extension == *other))
            && written.is_ok_and(|at| Timestamp::try_from(at).is_ok_and(|at| at > since))
    };
    let edited =
        paths.flat_map(|path| files_below(path, MAX_DEPTH)).take(MAX_FILES).find(is_edited)?;
    Some(edited.to_string_lossy().into_owned())
}

fn files_below(path: PathBuf, depth: usize) -> Box<dyn Iterator<Item = PathBuf>> {
    match fs::read_dir(&path) {
        Ok(entries) if depth > 0 => {
            Box::new(entries.flatten().flat_map(move |entry| files_below(entry.path(), depth - 1)))
        }
        _ => Box::new(path.is_file().then_some(path).into_iter()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_newer_file_of_the_service_itself_counts() {
        for (service, file, counts) in [
            ("redis-server", "redis/redis.conf", true),
            ("postgresql@15-main", "postgresql/15/main/pg_hba.conf", true),
            ("cron", "default/cron", true),
            ("openvpn@office", "openvpn/ipp.txt", false),
            ("shop", "other/named.toml", true),
            ("shop", "other/unnamed.toml", false),
            ("legacy", "run/systemd/generator.late/legacy.service", false),
            ("systemd-logind", "systemd/system/shop.service", false),
        ] {
            let etc = tempfile::tempdir().unwrap();
            let path = etc.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, "").unwrap();
            let exec_start =
                vec![vec![format!("--config={}/other/named.toml", etc.path().display())]];
            let unit = SystemdUnit {
                name: format!("{service}.service"),
                exec_start,
                config_files: vec![format!(
                    "{}/run/systemd/generator.late/legacy.service",
                    etc.path().display()
                )],
                ..SystemdUnit::default()
            };
            let found = |since| find_edited_file(etc.path(), &unit, since).map(PathBuf::from);
            assert_eq!(
                [found(Timestamp::UNIX_EPOCH), found(Timestamp::MAX)],
                [counts.then_some(path), None],
                "{file}"
            );
        }
    }
}
