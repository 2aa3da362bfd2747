//! Detects Perl, Python and Ruby services whose modules have been updated. An interpreter keeps no module
//! open, so dpkg's database has to tell: which packages have changed, and which others depend on them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use lockkeeper_core::glob::matches_any_glob;

/// Each interpreter, with the names of the packages of its modules, and the ending of their files.
const LANGUAGES: [(&str, &str, &str); 3] = [
    ("perl", "lib*-perl perl-modules-*", ".pm"),
    ("python", "python3-* libpython3*-stdlib", ".py"),
    ("ruby", "ruby-*", ".rb"),
];

pub(super) struct InstalledPackages {
    /// The file list of each package, and the second in which dpkg has written it.
    lists: BTreeMap<String, (PathBuf, i64)>,
    /// For each package, those that depend on it or recommend it.
    users: BTreeMap<String, Vec<String>>,
}

/// Returns whether `service` runs an administrator's application, which names its modules in no package.
pub(super) fn is_own_service(service: &str) -> bool {
    let file = unit_file_name(service);
    let is_own = |dir| {
        fs::canonicalize(Path::new(dir).join(&file))
            .is_ok_and(|file| !file.starts_with("/usr/lib") && !file.starts_with("/lib"))
    };
    service == "supervisor.service"
        || ["/etc/systemd/system", "/usr/local/lib/systemd/system"].into_iter().any(is_own)
}

fn unit_file_name(service: &str) -> String {
    service
        .split_once('@')
        .map_or_else(|| service.to_owned(), |(template, _)| format!("{template}@.service"))
}

impl InstalledPackages {
    /// Reads dpkg's directory. A machine without dpkg has no packages.
    pub(super) fn read(dpkg: &Path) -> Self {
        let list = |entry: fs::DirEntry| {
            let name =
                entry.file_name().to_str()?.strip_suffix(".list")?.split(':').next()?.to_owned();
            Some((name, (entry.path(), entry.metadata().ok()?.ctime())))
        };
        let entries = fs::read_dir(dpkg.join("info")).into_iter().flatten().flatten();
        let status = fs::read(dpkg.join("status")).unwrap_or_default();
        let (mut users, mut package) = (BTreeMap::<_, Vec<_>>::new(), String::new());
        for line in String::from_utf8_lossy(&status).lines() {
            match line.split_once(": ") {
                Some(("Package", name)) => name.clone_into(&mut package),
                Some(("Depends" | "Recommends", relations)) => {
                    for relation in relations.split([',', '|']) {
                        let name = relation.trim().split([' ', ':']).next().unwrap_or_default();
                        users.entry(name.to_owned()).or_default().push(package.clone());
                    }
                }
                _ => {}
            }
        }
        Self { lists: entries.filter_map(list).collect(), users }
    }

    /// Returns one file of each package of modules that has changed after the second `started`, and that the package
    /// of `service` needs. `program` is the name of the service's interpreter. An administrator's `own` service may
    /// need any module.
    pub(super) fn changed_modules(
        &self,
        program: &str,
        (service, own): (&str, bool),
        started: i64,
    ) -> Vec<String> {
        let Some((_, globs, ending)) =
            LANGUAGES.iter().find(|(name, ..)| program.starts_with(name))
        else {
            return Vec::new();
        };
        let globs: Vec<String> = globs.split(' ').map(str::to_owned).collect();
        let unit_file = format!("/{}", unit_file_name(service));
        // A service may also come from a script in /etc/init.d.
        let script = format!("/init.d/{}", service.trim_end_matches(".service"));
        let has_service = |package: &&str| {
            [&unit_file, &script].iter().any(|end| self.file_ending(package, end).is_some())
        };
        let changed = self
            .lists
            .iter()
            .filter(|(name, (_, at))| *at > started && matches_any_glob(&globs, name));
        if own {
            return changed.filter_map(|(name, _)| self.file_ending(name, ending)).collect();
        }
        let changed: Vec<_> = changed.map(|(name, _)| (name, self.with_users(name))).collect();
        let affected: BTreeSet<&str> =
            changed.iter().flat_map(|(_, users)| users).copied().collect();
        let Some(owner) = affected.into_iter().find(has_service) else { return Vec::new() };
        let needed = changed.iter().filter(|(_, users)| users.contains(owner));
        needed.filter_map(|(name, _)| self.file_ending(name, ending)).collect()
    }

    /// Returns `package`, and all that need it, however indirectly.
    fn with_users<'a>(&'a self, package: &'a str) -> BTreeSet<&'a str> {
        let (mut found, mut due) = (BTreeSet::new(), vec![package]);
        while let Some(name) = due.pop() {
            if found.insert(name) {
                due.extend(self.users.get(name).into_iter().flatten().map(String::as_str));
            }
        }
        found
    }

    fn file_ending(&self, package: &str, ending: &str) -> Option<String> {
        let list = fs::read_to_string(&self.lists.get(package)?.0).ok()?;
        list.lines().find(|path| path.ends_with(ending)).map(str::to_owned)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_module_counts_for_the_services_whose_packages_need_it() {
        let dpkg = tempfile::tempdir().unwrap();
        fs::create_dir(dpkg.path().join("info")).unwrap();
        let mut status = Vec::new();
        for (package, depends, file) in [
            ("libnet-dns-perl", "perl:any", "/usr/share/perl5/Net/DNS.pm"),
            ("spamassassin", "a (>= 1) | libnet-dns-perl:any (>= 1)", "/usr/share/perl5/SA.pm"),
            ("spamd", "spamassassin, spamd", "/lib/systemd/system/spamd.service"),
            ("postgrey", "libnet-dns-perl", "/etc/init.d/postgrey"),
            ("munin", "perl", "/lib/systemd/system/munin@.service"),
        ] {
            fs::write(dpkg.path().join(format!("info/{package}:amd64.list")), file).unwrap();
            status.push(format!("Package: {package}\nDepends: {depends}\n"));
        }
        fs::write(dpkg.path().join("status"), status.join("\n")).unwrap();
        let packages = InstalledPackages::read(dpkg.path());
        for (program, service, started, is_stale) in [
            ("perl", "spamd.service", 0, true),
            ("perl5.36.0", "postgrey.service", 0, true),
            ("perl", "spamd.service", i64::MAX, false),
            ("perl", "munin@a.service", 0, false),
            ("python3.11", "spamd.service", 0, false),
        ] {
            let expected = Vec::from_iter(is_stale.then_some("/usr/share/perl5/Net/DNS.pm"));
            assert_eq!(
                packages.changed_modules(program, (service, false), started),
                expected,
                "{service}"
            );
        }
        assert_eq!(
            packages.changed_modules("perl", ("shop.service", true), 0),
            ["/usr/share/perl5/Net/DNS.pm"]
        );
    }
}
