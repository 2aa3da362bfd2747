//! Reports the options of unattended-upgrades that are not migrated, each with what lockkeeper does
//! instead.

use super::{
    Options,
    translation::{Left, Translation},
};

const PREFIX: &str = "Unattended-Upgrade::";
/// An old spelling of the option prefix, which unattended-upgrades still reads.
const MISSPELT: &str = "Unattended-Upgrades::";

/// The options that the other modules translate.
const CARRIED: [&str; 16] = [
    "Mail",
    "MailReport",
    "MailOnlyOnError",
    "Sender",
    "Origins-Pattern",
    "Allowed-Origins",
    "Package-Blacklist",
    "Package-Whitelist",
    "Package-Whitelist-Strict",
    "Automatic-Reboot",
    "Automatic-Reboot-Time",
    "Automatic-Reboot-WithUsers",
    "Update-Days",
    "OnlyOnACPower",
    "Skip-Updates-On-Metered-Connections",
    "Remove-Unused-Kernel-Packages",
];

const JOURNAL: &str = "not needed: everything is in the journal";
const REMOVE: &str = "only old kernels are removed, not other unused packages: run `apt autoremove` yourself from time to time";
const USERS: &str = "all logged-in users are notified, or waited for (blockers.users)";
const DEVELOPMENT: &str = "a development release is updated like any other";

const WHY: [(&str, &str); 19] = [
    ("Remove-New-Unused-Dependencies", REMOVE),
    ("Remove-Unused-Dependencies", REMOVE),
    ("Automatic-Reboot-WithSystemUsers", USERS),
    ("Automatic-Reboot-IgnoredUsers", USERS),
    ("MinimalSteps", "not needed: an update is one transaction that a shutdown waits for"),
    ("InstallOnShutdown", "updates are installed in a maintenance window and with a lock slot, not at shutdown"),
    ("SyslogEnable", JOURNAL),
    ("SyslogFacility", JOURNAL),
    ("LogDir", JOURNAL),
    ("LogFile", JOURNAL),
    ("Verbose", JOURNAL),
    ("Debug", JOURNAL),
    ("AutoFixInterruptedDpkg", "not needed: an interrupted dpkg is always finished first"),
    ("Allow-downgrade", "an older version is never installed"),
    (
        "Allow-APT-Mark-Fallback",
        "not needed: packages that apt cannot resolve are kept back, with the reason",
    ),
    ("IgnoreAppsRequireRestart", "services that use replaced files are restarted after the update"),
    ("Keep-Debs-After-Install", "the earlier packages are kept until the update is confirmed"),
    ("DevRelease", DEVELOPMENT),
    ("Postpone-For-Days", "a fleet can follow a canary instead (canary.follow, canary.soak)"),
];

/// The options that are on by default, and so are reported even if they are not set.
const ON: [&str; 1] = ["Remove-New-Unused-Dependencies"];

/// Adds every option that no other module translates to the list of options that are not migrated.
pub(super) fn translate(options: &Options, found: &mut Translation) {
    for prefix in [PREFIX, MISSPELT] {
        for (name, value) in options.below(prefix) {
            let own = name[prefix.len()..].split("::").next().unwrap_or_default();
            if !CARRIED.iter().any(|carried| carried.eq_ignore_ascii_case(own)) {
                let name = name.trim_end_matches(':');
                found.left.push(Left::new(format!("{name} {value:?}"), why(own)));
            }
        }
    }
    for name in ON {
        if options.one(&format!("{PREFIX}{name}")).is_none() {
            let option = format!("{PREFIX}{name} \"true\" (its default)");
            found.left.push(Left::new(option, why(name)));
        }
    }
    let dpkg = options.list("DPkg::Options");
    if dpkg.iter().any(|option| option.contains("confnew")) {
        let why = "the administrator's configuration files are always kept";
        found
            .left
            .push(Left::new(format!("DPkg::Options {}", super::translation::list(&dpkg)), why));
    }
}

fn why(name: &str) -> &'static str {
    let known = WHY.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
    known.map_or("unknown option", |(_, why)| *why)
}

#[cfg(test)]
mod tests {
    use super::super::testing::of;

    #[test]
    fn every_option_is_named_known_or_not_and_so_is_what_is_on_by_default() {
        let found = of(&[
            ("Unattended-Upgrade::Mail", "root"),
            ("unattended-upgrade::minimalsteps", "true"),
            ("Unattended-Upgrades::MinimalSteps", "true"),
            ("Unattended-Upgrade::OnlyOnACPower", "false"),
            ("Unattended-Upgrade::Dirs::Plugins::", "/opt"),
            ("Unattended-Upgrade::Sender", ""),
            ("DPkg::Options::", "--force-confnew"),
            ("Unattended-Upgrade::Origins-Pattern::", "o=A"),
        ]);
        let left: Vec<String> =
            found.left.iter().map(|left| format!("{}: {}", left.option, left.why)).collect();
        for expected in [
            "unattended-upgrade::minimalsteps \"true\": not needed",
            "Unattended-Upgrades::MinimalSteps \"true\": not needed",
            "Unattended-Upgrade::Dirs::Plugins \"/opt\": unknown option",
            "Unattended-Upgrade::Remove-New-Unused-Dependencies \"true\" (its default): only old kernels",
            "DPkg::Options [\"--force-confnew\"]: the administrator's",
        ] {
            let times = left.iter().filter(|left| left.starts_with(expected)).count();
            assert_eq!(times, 1, "{expected} {left:#?}");
        }
        assert!(
            !left.iter().any(|l| ["Mail", "Sender", "Origins", "OnlyOnAC"]
                .iter()
                .any(|name| l.contains(name))),
            "{left:#?}"
        );
    }
}
