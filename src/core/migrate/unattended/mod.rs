//! Translates the configuration of unattended-upgrades into lockkeeper settings, for `rebootctl
//! migrate unattended-upgrades`.
//!
//! The meaning of its apt options is taken from its README, from 50unattended-upgrades, and
//! otherwise from its source code. If an option cannot be translated, and lockkeeper would do more
//! without it than unattended-upgrades did, nothing is written until the administrator has
//! configured a replacement.

pub use self::{
    options::Options,
    translation::{Left, Setting, Translation},
};
use crate::doctor::Unattended;

mod globs;
mod mail;
mod options;
mod origins;
mod packages;
mod rest;
mod times;
mod translation;

const REBOOT: &str = "Unattended-Upgrade::Automatic-Reboot";
const WITH_USERS: &str = "Unattended-Upgrade::Automatic-Reboot-WithUsers";
const ON_MAINS: &str = "Unattended-Upgrade::OnlyOnACPower";
const NOT_METERED: &str = "Unattended-Upgrade::Skip-Updates-On-Metered-Connections";
const OLD_KERNELS: &str = "Unattended-Upgrade::Remove-Unused-Kernel-Packages";
const AT_SHUTDOWN: &str = "Unattended-Upgrade::InstallOnShutdown";

/// Which parts of unattended-upgrades are installed and enabled on a machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Installed {
    /// Whether the `unattended-upgrade` program is installed.
    pub program: bool,
    /// Whether `apt-daily-upgrade.timer` and the service that it starts are enabled.
    pub timer: bool,
    /// Whether `unattended-upgrades.service`, which can install updates at shutdown, is enabled.
    pub service: bool,
}

impl Options {
    /// Returns whether any option of unattended-upgrades is set, apart from the one that
    /// `--switch-over` writes.
    #[must_use]
    pub fn is_known(&self) -> bool {
        let is_switch = |name: &str| name.eq_ignore_ascii_case(AT_SHUTDOWN);
        self.below("Unattended-Upgrade::").any(|(name, _)| !is_switch(name))
    }

    /// Returns whether unattended-upgrades installs updates and reboots, given these options and
    /// its `installed` parts. As in apt.systemd.daily, any interval other than 0 enables it.
    #[must_use]
    pub fn does(&self, installed: Installed) -> Unattended {
        let stopped = self.one("APT::Periodic::Enable").and_then(|n| n.trim().parse::<i64>().ok());
        let every = self.one("APT::Periodic::Unattended-Upgrade").unwrap_or("0");
        let daily = installed.timer && stopped != Some(0) && every != "0";
        let at_shutdown = installed.service && self.yes(AT_SHUTDOWN, false);
        if !installed.program || !(daily || at_shutdown) {
            Unattended::Nothing
        } else if self.yes(REBOOT, false) {
            Unattended::Reboots
        } else {
            Unattended::Installs
        }
    }
}

/// Translates the options of unattended-upgrades into lockkeeper settings, without enabling
/// anything that they did not.
#[must_use]
pub fn translate(options: &Options) -> Translation {
    let mut found = Translation::default();
    strategy(options, &mut found);
    origins::translate(options, &mut found);
    packages::translate(options, &mut found);
    times::translate(options, &mut found);
    supplies(options, &mut found);
    if !options.yes(OLD_KERNELS, true) {
        found.set("packages.old_kernels", "\"keep\"".to_owned(), OLD_KERNELS);
    }
    mail::translate(options, &mut found);
    rest::translate(options, &mut found);
    found
}

fn strategy(options: &Options, found: &mut Translation) {
    let key = Some("strategy".to_owned());
    if !options.yes(REBOOT, false) {
        let why = "lockkeeper reboots when an update needs it, so it installs nothing while strategy is \"off\": choose a strategy";
        let option = format!("{REBOOT} \"false\"");
        return found.left.push(Left { key, ..Left::new(option, why) });
    }
    if !options.yes(WITH_USERS, true) {
        found.set("blockers.users", "\"wait\"".to_owned(), WITH_USERS);
    }
    found.set("strategy", "\"reboot\"".to_owned(), REBOOT);
}

/// Translates the options for AC power and metered connections, which both default to on.
fn supplies(options: &Options, found: &mut Translation) {
    for (option, key) in [(ON_MAINS, "blockers.battery"), (NOT_METERED, "download.on_metered")] {
        if options.yes(option, true) {
            found.set(key, "\"wait\"".to_owned(), option);
        }
    }
}

#[cfg(test)]
mod testing {
    use super::*;

    /// Translates a list of option names and values.
    pub(super) fn of(options: &[(&str, &str)]) -> Translation {
        translate(&with(options))
    }

    pub(super) fn with(options: &[(&str, &str)]) -> Options {
        options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    impl Translation {
        pub(super) fn value(&self, key: &str) -> String {
            let setting = self.settings.iter().find(|setting| setting.key == key);
            setting.map(|setting| setting.value.clone()).unwrap_or_default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        testing::{of, with},
        *,
    };

    #[test]
    fn a_machine_is_rebooted_only_if_it_was_before() {
        let strategy = |found: &Translation| {
            let about = |left: &&Left| left.key.as_deref() == Some("strategy");
            (found.value("strategy"), found.left.iter().find(about).map(|left| left.blocks))
        };
        assert_eq!(strategy(&of(&[(REBOOT, "true")])), ("\"reboot\"".to_owned(), None));
        let nothing = String::new;
        assert_eq!(strategy(&of(&[(REBOOT, "false")])), (nothing(), Some(false)));
        assert_eq!(strategy(&of(&[])), (nothing(), Some(false)));
        let careful = of(&[(REBOOT, "true"), (WITH_USERS, "false")]);
        assert_eq!(strategy(&careful), ("\"reboot\"".to_owned(), None));
        assert_eq!(careful.value("blockers.users"), "\"wait\"");
        assert_eq!(of(&[(REBOOT, "true")]).value("blockers.users"), "");
    }

    #[test]
    fn mains_and_cheap_connections_are_waited_for_unless_that_was_switched_off() {
        for (option, key) in [(ON_MAINS, "blockers.battery"), (NOT_METERED, "download.on_metered")]
        {
            assert_eq!(of(&[]).value(key), "\"wait\"");
            assert_eq!(of(&[(option, "false")]).value(key), "");
        }
    }

    #[test]
    fn old_kernels_are_removed_as_before_unless_that_was_switched_off() {
        for (options, expected) in
            [(&[][..], ""), (&[(OLD_KERNELS, "true")], ""), (&[(OLD_KERNELS, "false")], "\"keep\"")]
        {
            let found = of(options);
            assert_eq!(found.value("packages.old_kernels"), expected);
            assert!(found.left.iter().all(|left| !left.option.contains("Kernel")), "{found:?}");
        }
    }

    #[test]
    fn what_the_administrator_has_set_settles_what_blocks_and_is_not_written() {
        let mut found = of(&[
            (REBOOT, "false"),
            ("Unattended-Upgrade::Package-Blacklist::", "(?!linux)"),
            ("Unattended-Upgrade::Origins-Pattern::", "o=A"),
            (ON_MAINS, "false"),
            (NOT_METERED, "false"),
        ]);
        assert_eq!(found.blockers().count(), 1);
        found.spare(|key| (key == "packages.deny").then(|| "a.toml:3:1".to_owned()));
        assert_eq!(found.blockers().count(), 0);
        let expected = "packages.deny is already set in a.toml:3:1";
        assert!(found.left.iter().any(|left| left.why == expected), "{:?}", found.left);
        found.spare(|key| (key == "packages.origins").then(|| "b.toml:1:1".to_owned()));
        assert_eq!(found.settings, []);
        let last = found.left.last().unwrap();
        assert_eq!(last.why, "packages.origins is already set in b.toml:1:1");
    }

    #[test]
    fn it_works_when_it_is_there_and_something_starts_it() {
        use Unattended::{Installs, Nothing, Reboots};
        let all = Installed { program: true, timer: true, service: true };
        let (daily, reboot, shutdown) =
            (("APT::Periodic::Unattended-Upgrade", "1"), (REBOOT, "yes"), (AT_SHUTDOWN, "true"));
        let off = ("APT::Periodic::Enable", "0");
        for (options, installed, expected) in [
            (&[daily][..], all, Installs),
            (&[daily, reboot], all, Reboots),
            (&[daily, off], all, Nothing),
            (&[("APT::Periodic::Unattended-Upgrade", "0"), reboot], all, Nothing),
            (&[("APT::Periodic::Unattended-Upgrade", "always")], all, Installs),
            (&[], all, Nothing),
            (&[daily], Installed { program: false, ..all }, Nothing),
            (&[daily], Installed { timer: false, ..all }, Nothing),
            (&[daily, shutdown], Installed { timer: false, ..all }, Installs),
            (&[off, shutdown], all, Installs),
            (&[shutdown], Installed { service: false, ..all }, Nothing),
        ] {
            assert_eq!(with(options).does(installed), expected, "{options:?} {installed:?}");
        }
    }

    #[test]
    fn texts_of_the_configuration_stay_texts() {
        let odd = "o=a\"\u{7}\\b";
        let value: toml::Table = format!("a = {}", translation::list(&[odd])).parse().unwrap();
        assert_eq!(value["a"][0].as_str(), Some(odd));
        let switch_alone = with(&[(AT_SHUTDOWN, "false")]);
        assert!(!switch_alone.is_known() && with(&[(REBOOT, "false")]).is_known());
    }
}
