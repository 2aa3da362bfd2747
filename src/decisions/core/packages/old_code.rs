//! A fix is complete when its version is installed and nothing runs the old code. This module finds
//! the packages of which something still does.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    deb_version::compare_deb_versions,
    kernel_name::{is_kernel_package, kernel_flavour, kernel_release_from_package_name},
    version::InstalledPackage,
};
use crate::{
    glob::matches_any_glob,
    reboot::{
        reason::RebootReason,
        stale::{
            ProcessRole, SYSTEMD_MANAGER_UNIT, StaleProcess, hosts_other_workloads,
            split_user_service,
        },
    },
    text::{abbreviated_list, shell_operand, shell_quote},
};

/// For each binary package, a clause that says what still runs its old code. A unit is its first word.
pub type OldCode = BTreeMap<String, String>;

/// Logins end by themselves, and the administrator's own must not keep a fix from being complete.
const PASSING_UNITS: [&str; 4] =
    ["session-*.scope", "user@*", "*getty*", "lockkeeper-executor.service"];

const UNTIL_REBOOT: &str = "until the next reboot";
const REBOOT_IS_PENDING: &str = "a reboot is pending";

/// Names what runs the code of `process`. Returns `None` if that ends by itself.
fn name_user(process: &StaleProcess) -> Option<String> {
    let is_passing = |unit: &&String| matches_any_glob(&PASSING_UNITS.map(str::to_owned), unit);
    if process.role == ProcessRole::Member {
        process.unit.as_ref().filter(|unit| !is_passing(unit))?;
    }
    let program = || format!("the program {} (process {})", process.name, process.pid);
    // Nothing starts the program of an ordinary scope again, not even a reboot.
    let is_started_again = |unit: &String| {
        unit.ends_with(".service") || unit == SYSTEMD_MANAGER_UNIT || hosts_other_workloads(unit)
    };
    Some(process.unit_to_restart().filter(is_started_again).unwrap_or_else(program))
}

/// Says that `users` run a package's old code, and what ends that.
fn describe_users(users: &BTreeSet<&str>) -> String {
    let is_unit = |user: &str| !user.contains(' ');
    if let Some(unit) = users.iter().find(|user| is_unit(user) && !is_restartable(user)) {
        return format!("{unit} still uses its old files, {UNTIL_REBOOT}");
    }
    let names = abbreviated_list(users.iter().copied(), 2);
    match users.len() {
        1 => format!("{names} still uses its old files, until you restart it"),
        // The comma after the first name keeps it from counting as the only one.
        _ => format!("{names} still use its old files, until you restart them"),
    }
}

/// The action that stops old code from running.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OldCodeEnd {
    Reboot,
    /// The restart of this service, which takes nothing else down.
    Restart(String),
    /// Programs, or several services, must be restarted.
    ByHand,
    #[default]
    Unknown,
}

impl OldCodeEnd {
    /// Parses a whole `clause` of [`OldCode`].
    #[must_use]
    pub fn parse(clause: &str) -> Self {
        match clause.split(' ').next() {
            _ if clause.ends_with(UNTIL_REBOOT) || clause == REBOOT_IS_PENDING => Self::Reboot,
            Some(unit) if is_restartable(unit) => Self::Restart(unit.to_owned()),
            _ => Self::ByHand,
        }
    }
}

fn is_restartable(unit: &str) -> bool {
    let service = split_user_service(unit).map_or(unit, |(_, service)| service);
    service.ends_with(".service") && !hosts_other_workloads(service)
}

/// Returns the command that restarts `unit`, which may be a user's.
#[must_use]
pub fn restart_command(unit: &str) -> String {
    match split_user_service(unit) {
        Some((user, service)) => {
            let (user, service) = (shell_quote(user), shell_operand(service));
            format!("systemctl --user --machine={user}@ restart {service}")
        }
        None => format!("systemctl restart {}", shell_operand(unit)),
    }
}

/// Returns the users of each replaced file, by the paths under which a package may have it now.
#[must_use]
pub fn users_by_replaced_file(stale: &[StaleProcess]) -> BTreeMap<String, BTreeSet<String>> {
    let mut found = BTreeMap::<_, BTreeSet<_>>::new();
    for (process, user) in stale.iter().filter_map(|one| Some((one, name_user(one)?))) {
        for file in &process.files {
            let file = file.trim_end_matches(".dpkg-new").trim_end_matches(".dpkg-tmp");
            // `libz.so.1.2.13` may have become `libz.so.1.3`, but the link `libz.so.1` stays.
            let link = file.split_once(".so.").and_then(|(name, version)| {
                Some(format!("{name}.so.{}", version.split_once('.')?.0))
            });
            for path in link.into_iter().chain([file.to_owned()]) {
                found.entry(path).or_default().insert(user.clone());
            }
        }
    }
    found
}

/// Returns the packages that own the `replaced` files.
#[must_use]
pub fn of_replaced_files(
    replaced: &BTreeMap<String, BTreeSet<String>>,
    owners: &BTreeMap<String, Vec<String>>,
) -> OldCode {
    let mut found = BTreeMap::<&String, BTreeSet<&str>>::new();
    for (file, users) in replaced {
        for package in owners.get(file).into_iter().flatten() {
            found.entry(package).or_default().extend(users.iter().map(String::as_str));
        }
    }
    found.into_iter().map(|(package, users)| (package.clone(), describe_users(&users))).collect()
}

/// Returns the packages of the kernels that are newer than the `running` one, for whatever reason
/// they do not run.
#[must_use]
pub fn of_newer_kernels(installed: &[InstalledPackage], running: &str) -> OldCode {
    let binaries = || installed.iter().map(|package| &package.binary);
    let is_newer = |release: &str| {
        kernel_flavour(release) == kernel_flavour(running)
            && compare_deb_versions(release, running).is_gt()
    };
    let newer = binaries()
        .filter(|image| kernel_release_from_package_name(&image.name).is_some_and(is_newer));
    let parts = newer.flat_map(|image| {
        binaries().filter(|part| is_kernel_package(&part.name) && part.version == image.version)
    });
    parts
        .map(|part| (part.name.clone(), format!("kernel {running} still runs, {UNTIL_REBOOT}")))
        .collect()
}

/// Returns the packages that the `reasons` for a pending reboot name.
#[must_use]
pub fn of_reboot_reasons(reasons: &[String]) -> OldCode {
    let package = |reason: &String| match RebootReason::parse(reason) {
        RebootReason::Package(name) => Some(name.to_owned()),
        RebootReason::Kernel { next, .. } => Some(format!("linux-image-{next}")),
        RebootReason::Service(_) | RebootReason::Livepatched | RebootReason::Other(_) => None,
    };
    reasons.iter().filter_map(package).map(|name| (name, REBOOT_IS_PENDING.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packages::version::NamedVersion;

    #[test]
    fn every_replaced_file_of_a_service_counts_and_none_of_a_login() {
        let process = |name: &str, unit: &str, files: &[&str]| StaleProcess {
            pid: 7,
            name: name.to_owned(),
            unit: Some(unit.to_owned()),
            role: ProcessRole::Member,
            files: files.iter().map(|file| (*file).to_owned()).collect(),
        };
        let stale = [
            process("nginx", "nginx.service", &["/lib/libssl.so.3", "/lib/libz.so.1.2.13"]),
            process("sshd", "session-4.scope", &["/lib/libc.so.6"]),
            process("systemd", "user@0.service", &["/lib/libc.so.6"]),
        ];
        let owners = [
            ("/lib/libssl.so.3", "libssl3"),
            ("/lib/libz.so.1", "zlib1g"),
            ("/lib/libc.so.6", "libc6"),
        ]
        .map(|(file, package)| (file.to_owned(), vec![package.to_owned()]));
        let found = of_replaced_files(&users_by_replaced_file(&stale), &owners.into());
        assert_eq!(found.keys().collect::<Vec<_>>(), ["libssl3", "zlib1g"]);
    }

    #[test]
    fn old_code_is_told_with_what_ends_it() {
        let of_alice =
            |name: &str| ProcessRole::UserService { user: "alice".into(), service: name.into() };
        for (unit, role, start, command) in [
            ("a@b.service", ProcessRole::Member, "a@b.service ", "systemctl restart 'a@b.service'"),
            ("docker.service", ProcessRole::Member, "docker.service ", ""),
            ("run-u7.scope", ProcessRole::Member, "the program app (process 7) ", ""),
            ("cron.service", ProcessRole::Program, "the program app (process 7) ", ""),
            ("session-4.scope", ProcessRole::Program, "the program app (process 7) ", ""),
            ("user@1000.service", of_alice("dbus.service"), "alice/dbus.service ", ""),
            (
                "user@1000.service",
                of_alice("web.service"),
                "alice/web.service ",
                "systemctl --user --machine=alice@ restart web.service",
            ),
        ] {
            let (name, unit) = ("app".to_owned(), Some(unit.to_owned()));
            let process = StaleProcess { pid: 7, name, unit, role, files: Vec::new() };
            let clause = describe_users(&[&*name_user(&process).unwrap()].into());
            assert!(clause.starts_with(start), "{clause}");
            match OldCodeEnd::parse(&clause) {
                OldCodeEnd::Restart(unit) => assert_eq!(restart_command(&unit), command),
                end => {
                    assert_eq!(command, "");
                    assert_eq!(end == OldCodeEnd::Reboot, start.contains(".service"));
                }
            }
        }
        let several = describe_users(&["a.service", "b.service", "c.service"].into());
        assert!(several.starts_with("a.service, b.service and 1 more still use "), "{several}");
        assert_eq!(OldCodeEnd::parse(&several), OldCodeEnd::ByHand);
    }

    #[test]
    fn a_kernel_is_not_fixed_until_it_runs() {
        let installed = [
            ("linux-image-6.1.0-58-amd64", "6.1.194-1"),
            ("linux-image-6.1.0-59-amd64", "6.1.195-1"),
            ("linux-image-amd64", "6.1.195-1"),
            ("linux-libc-dev", "6.1.195-1"),
        ]
        .map(|(name, version)| NamedVersion::new(name, version))
        .map(|binary| InstalledPackage { source: binary.clone(), binary });
        let found = of_newer_kernels(&installed, "6.1.0-58-amd64");
        assert_eq!(
            found.keys().collect::<Vec<_>>(),
            ["linux-image-6.1.0-59-amd64", "linux-image-amd64"]
        );
        assert!(of_newer_kernels(&installed, "6.1.0-59-amd64").is_empty());
    }
}
