//! Predicts which running services restart when the files of some packages are replaced, so that a
//! hook can skip its drain.

use std::collections::{BTreeMap, BTreeSet};

/// The services that run before an update.
#[derive(Clone, Debug, Default)]
pub struct RunningServices {
    /// The names of the active service and socket units.
    pub units: Vec<String>,
    /// The programs, libraries and scripts that the processes of each service use.
    pub files: BTreeMap<String, BTreeSet<String>>,
}

impl RunningServices {
    /// Returns the units that an update of the files in `replaced` restarts. A package's maintainer
    /// scripts restart the units that it defines, and lockkeeper restarts the services that use
    /// its other files.
    #[must_use]
    pub fn restarted_by(&self, replaced: &[String]) -> BTreeSet<String> {
        let replaced: BTreeSet<&str> = replaced.iter().map(|file| without_usr(file)).collect();
        let users = self
            .files
            .iter()
            .filter(|(_, files)| files.iter().any(|file| replaced.contains(without_usr(file))));
        let defined =
            self.units.iter().filter(|unit| replaced.iter().any(|file| defines_unit(file, unit)));
        users.map(|(unit, _)| unit).chain(defined).cloned().collect()
    }
}

/// A package may list a file below `/lib` that the kernel shows below `/usr/lib`.
fn without_usr(file: &str) -> &str {
    file.strip_prefix("/usr").filter(|rest| rest.starts_with('/')).unwrap_or(file)
}

/// Returns whether `file` is the unit's file, template, drop-in directory or init script.
fn defines_unit(file: &str, unit: &str) -> bool {
    if let Some(script) = file.strip_prefix("/etc/init.d/") {
        return unit.strip_suffix(".service") == Some(script);
    }
    let Some((_, name)) = file.split_once("/systemd/system/") else { return false };
    let name = name.strip_suffix(".d").unwrap_or(name);
    match (name.split_once("@."), unit.split_once('@')) {
        (Some((template, _)), Some((prefix, _))) => template == prefix,
        _ => name == unit,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_of_running_services_cause_a_restart() {
        let running = RunningServices {
            units: ["kubelet.service", "postgresql@15-main.service", "legacy.service"]
                .map(str::to_owned)
                .into(),
            files: [
                ("db.service", "/usr/lib/x86_64-linux-gnu/libz.so.1.2"),
                ("shop.service", "/opt/shop/run.py"),
            ]
            .map(|(unit, file)| (unit.to_owned(), [file.to_owned()].into()))
            .into(),
        };
        for (file, restarts) in [
            ("/lib/x86_64-linux-gnu/libz.so.1.2", "db.service"),
            ("/usr/lib/x86_64-linux-gnu/libz.so.1.2", "db.service"),
            ("/opt/shop/run.py", "shop.service"),
            ("/lib/systemd/system/kubelet.service", "kubelet.service"),
            ("/usr/lib/systemd/system/kubelet.service.d", "kubelet.service"),
            ("/lib/systemd/system/postgresql@.service", "postgresql@15-main.service"),
            ("/etc/init.d/legacy", "legacy.service"),
            ("/usr/lib/x86_64-linux-gnu", ""),
            ("/lib/systemd/system", ""),
            ("/lib/systemd/system/rsync.service", ""),
            ("/lib/systemd/system/getty@.service", ""),
            ("/usr/share/doc/kubelet/kubelet.service", ""),
            ("/usr/bin/vim", ""),
        ] {
            let replaced = ["/usr".to_owned(), file.to_owned()];
            assert_eq!(String::from_iter(running.restarted_by(&replaced)), restarts, "{file}");
        }
    }
}
