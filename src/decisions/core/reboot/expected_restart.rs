//! Predicts whether replacing the files of some packages restarts a running service, so that a hook
//! can skip its drain if none does.

use std::collections::BTreeSet;

/// The services that run before an update.
#[derive(Clone, Debug, Default)]
pub struct RunningServices {
    /// The names of the active service and socket units.
    pub units: Vec<String>,
    /// The programs, libraries and scripts that their processes use.
    pub files: BTreeSet<String>,
}

impl RunningServices {
    /// Returns the first of `replaced` whose update restarts a service. A package's maintainer
    /// scripts restart the units that it defines, and lockkeeper restarts the services that use
    /// its other files.
    #[must_use]
    pub fn find_file_causing_restart<'a>(&self, replaced: &'a [String]) -> Option<&'a str> {
        let in_use: BTreeSet<&str> = self.files.iter().map(|file| without_usr(file)).collect();
        replaced.iter().map(String::as_str).find(|file| {
            let file = without_usr(file);
            in_use.contains(file) || self.units.iter().any(|unit| defines_unit(file, unit))
        })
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
            files: ["/usr/lib/x86_64-linux-gnu/libz.so.1.2", "/opt/shop/run.py"]
                .map(str::to_owned)
                .into(),
        };
        for (file, restarts) in [
            ("/lib/x86_64-linux-gnu/libz.so.1.2", true),
            ("/usr/lib/x86_64-linux-gnu/libz.so.1.2", true),
            ("/opt/shop/run.py", true),
            ("/lib/systemd/system/kubelet.service", true),
            ("/usr/lib/systemd/system/kubelet.service.d", true),
            ("/lib/systemd/system/postgresql@.service", true),
            ("/etc/init.d/legacy", true),
            ("/usr/lib/x86_64-linux-gnu", false),
            ("/lib/systemd/system", false),
            ("/lib/systemd/system/rsync.service", false),
            ("/lib/systemd/system/getty@.service", false),
            ("/usr/share/doc/kubelet/kubelet.service", false),
            ("/usr/bin/vim", false),
        ] {
            let replaced = ["/usr".to_owned(), file.to_owned()];
            assert_eq!(running.find_file_causing_restart(&replaced), restarts.then_some(file));
        }
    }
}
