//! Translates the configuration of unattended-upgrades into lockkeeper settings, for `rebootctl
//! migrate unattended-upgrades`.
//!
//! The meaning of its apt options is taken from its README, from 50unattended-upgrades, and
//! otherwise from its source code. If an option cannot be translated, and lockkeeper would do more
//! without it than unattended-upgrades did, nothing is written until the administrator has
//! configured a replacement.

use lockkeeper_doctor::UnattendedUpgradesActivity;

use self::times::AUTOMATIC_REBOOT_APT_OPTION;
pub use self::{
    options::AptOptions,
    timer::{TIMER_UNIT, UpgradeTimer},
    translation::{
        EARLIER_DROP_IN_HEADER, SettingFromAptOption, UnattendedConfigTranslation, UnmigratedOption,
    },
};

mod globs;
mod mail;
mod options;
mod origins;
mod packages;
mod timer;
mod times;
mod translation;
mod unsupported;

const REBOOT_WITH_USERS_APT_OPTION: &str = "Unattended-Upgrade::Automatic-Reboot-WithUsers";
const ONLY_ON_AC_POWER_APT_OPTION: &str = "Unattended-Upgrade::OnlyOnACPower";
const SKIP_ON_METERED_APT_OPTION: &str = "Unattended-Upgrade::Skip-Updates-On-Metered-Connections";
const REMOVE_UNUSED_KERNELS_APT_OPTION: &str = "Unattended-Upgrade::Remove-Unused-Kernel-Packages";
const REMOVE_UNUSED_APT_OPTION: &str = "Unattended-Upgrade::Remove-Unused-Dependencies";
const REMOVE_NEW_UNUSED_APT_OPTION: &str = "Unattended-Upgrade::Remove-New-Unused-Dependencies";
const INSTALL_ON_SHUTDOWN_APT_OPTION: &str = "Unattended-Upgrade::InstallOnShutdown";

/// Which parts of unattended-upgrades are installed and enabled on a machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UnattendedUpgradesSetup {
    /// Whether the `unattended-upgrade` program is installed.
    pub program: bool,
    /// Whether `apt-daily-upgrade.timer` and the service that it starts are enabled.
    pub timer: bool,
    /// Whether `unattended-upgrades.service`, which can install updates at shutdown, is enabled.
    pub service: bool,
}

impl AptOptions {
    /// Returns whether any option of unattended-upgrades is set, apart from the one that
    /// `--switch-over` writes.
    #[must_use]
    pub fn has_unattended_config(&self) -> bool {
        let is_switch = |name: &str| name.eq_ignore_ascii_case(INSTALL_ON_SHUTDOWN_APT_OPTION);
        self.iter_with_prefix("Unattended-Upgrade::").any(|(name, _)| !is_switch(name))
    }

    /// Returns whether unattended-upgrades installs updates and reboots, given these options and
    /// its `installed` parts. As in apt.systemd.daily, any interval other than 0 enables it.
    #[must_use]
    pub fn unattended_activity(
        &self,
        installed: UnattendedUpgradesSetup,
    ) -> UnattendedUpgradesActivity {
        let periodic_enable =
            self.get_str("APT::Periodic::Enable").and_then(|n| n.trim().parse::<i64>().ok());
        let interval = self.get_str("APT::Periodic::Unattended-Upgrade").unwrap_or("0");
        let daily = installed.timer && periodic_enable != Some(0) && interval != "0";
        let at_shutdown = installed.service && self.get_bool(INSTALL_ON_SHUTDOWN_APT_OPTION, false);
        if !installed.program || !(daily || at_shutdown) {
            UnattendedUpgradesActivity::Inactive
        } else if self.get_bool(AUTOMATIC_REBOOT_APT_OPTION, false) {
            UnattendedUpgradesActivity::Reboots
        } else {
            UnattendedUpgradesActivity::Installs
        }
    }
}

/// Translates the options of unattended-upgrades into lockkeeper settings, without enabling
/// anything that they did not.
#[must_use]
pub fn translate_unattended_options(
    options: &AptOptions,
    timer: &UpgradeTimer,
) -> UnattendedConfigTranslation {
    let mut translation = UnattendedConfigTranslation::default();
    translate_reboot_strategy(options, &mut translation);
    origins::translate_origin_options(options, &mut translation);
    packages::translate_blacklist(options, &mut translation);
    packages::translate_whitelist(options, &mut translation);
    times::translate_schedule_options(options, timer, &mut translation);
    translate_power_and_metering(options, &mut translation);
    if !options.get_bool(REMOVE_UNUSED_KERNELS_APT_OPTION, true) {
        translation.add_string("packages.old_kernels", "keep", REMOVE_UNUSED_KERNELS_APT_OPTION);
    }
    translate_unused_packages(options, &mut translation);
    mail::translate_mail_options(options, &mut translation);
    unsupported::add_unsupported_apt_options(options, &mut translation);
    translation
}

fn translate_reboot_strategy(options: &AptOptions, translation: &mut UnattendedConfigTranslation) {
    if options.get_bool(AUTOMATIC_REBOOT_APT_OPTION, false)
        && !options.get_bool(REBOOT_WITH_USERS_APT_OPTION, true)
    {
        translation.add_string("blockers.users", "wait", REBOOT_WITH_USERS_APT_OPTION);
    }
    translation.add_string("strategy", "reboot", "Installs updates without a fleet's lock");
}

fn translate_unused_packages(options: &AptOptions, translation: &mut UnattendedConfigTranslation) {
    let choices =
        [(REMOVE_UNUSED_APT_OPTION, false, "all"), (REMOVE_NEW_UNUSED_APT_OPTION, true, "new")];
    if let Some((option, _, value)) =
        choices.into_iter().find(|(option, default, _)| options.get_bool(option, *default))
    {
        translation.add_string("packages.remove_unused", value, option);
    }
}

/// Translates the options for AC power and metered connections, which both default to on.
fn translate_power_and_metering(
    options: &AptOptions,
    translation: &mut UnattendedConfigTranslation,
) {
    for (option, key) in [
        (ONLY_ON_AC_POWER_APT_OPTION, "blockers.battery"),
        (SKIP_ON_METERED_APT_OPTION, "download.on_metered"),
    ] {
        if options.get_bool(option, true) {
            translation.add_string(key, "wait", option);
        }
    }
}

#[cfg(test)]
mod testing {
    use super::*;

    /// Translates a list of option names and values.
    pub(super) fn translate_apt_option_pairs(
        options: &[(&str, &str)],
    ) -> UnattendedConfigTranslation {
        translate_unattended_options(&apt_options_from_pairs(options), &UpgradeTimer::default())
    }

    pub(super) fn apt_options_from_pairs(options: &[(&str, &str)]) -> AptOptions {
        options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    impl UnattendedConfigTranslation {
        pub(super) fn setting_value(&self, key: &str) -> String {
            let setting = self.settings.iter().find(|setting| setting.key == key);
            setting.map_or_default(|setting| setting.value.clone())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        testing::{apt_options_from_pairs, translate_apt_option_pairs},
        *,
    };

    #[test]
    fn the_machine_reboots_only_if_it_did_before() {
        let reboots = (AUTOMATIC_REBOOT_APT_OPTION, "true");
        for (options, when, users) in [
            (&[reboots][..], "", ""),
            (&[reboots, (REBOOT_WITH_USERS_APT_OPTION, "false")], "", "\"wait\""),
            (&[(AUTOMATIC_REBOOT_APT_OPTION, "false")], "\"manual\"", ""),
            (&[], "\"manual\"", ""),
        ] {
            let found = translate_apt_option_pairs(options);
            assert_eq!(
                ["strategy", "reboot.when", "blockers.users"].map(|key| found.setting_value(key)),
                ["\"reboot\"", when, users]
            );
        }
    }

    #[test]
    fn waits_for_ac_power_and_unmetered_connections_unless_disabled() {
        for (option, key) in [
            (ONLY_ON_AC_POWER_APT_OPTION, "blockers.battery"),
            (SKIP_ON_METERED_APT_OPTION, "download.on_metered"),
        ] {
            assert_eq!(translate_apt_option_pairs(&[]).setting_value(key), "\"wait\"");
            assert_eq!(translate_apt_option_pairs(&[(option, "false")]).setting_value(key), "");
        }
    }

    #[test]
    fn old_kernels_are_kept_only_if_removal_was_disabled() {
        for (options, expected) in [
            (&[][..], ""),
            (&[(REMOVE_UNUSED_KERNELS_APT_OPTION, "true")], ""),
            (&[(REMOVE_UNUSED_KERNELS_APT_OPTION, "false")], "\"keep\""),
        ] {
            let found = translate_apt_option_pairs(options);
            assert_eq!(found.setting_value("packages.old_kernels"), expected);
            assert!(
                found.unmigrated.iter().all(|left| !left.option.contains("Kernel")),
                "{found:?}"
            );
        }
    }

    #[test]
    fn existing_settings_resolve_blockers_and_are_not_overwritten() {
        let mut found = translate_apt_option_pairs(&[
            (AUTOMATIC_REBOOT_APT_OPTION, "false"),
            ("Unattended-Upgrade::Package-Blacklist::", "(?!linux)"),
            ("Unattended-Upgrade::Origins-Pattern::", "o=A"),
            (ONLY_ON_AC_POWER_APT_OPTION, "false"),
            (SKIP_ON_METERED_APT_OPTION, "false"),
        ]);
        assert_eq!(found.blockers().count(), 1);
        found.defer_to_existing_settings(|key| {
            (key == "packages.deny").then(|| "a.toml:3:1".to_owned())
        });
        assert_eq!(found.blockers().count(), 0);
        let expected = "packages.deny is already set in a.toml:3:1";
        assert!(found.unmigrated.iter().any(|left| left.why == expected), "{:?}", found.unmigrated);
        found.defer_to_existing_settings(|key| {
            (key == "packages.origins").then(|| "b.toml:1:1".to_owned())
        });
        assert_eq!(found.setting_value("packages.origins"), "");
        let last = found.unmigrated.last().unwrap();
        assert_eq!(last.why, "packages.origins is already set in b.toml:1:1");
    }

    #[test]
    fn unattended_upgrades_is_active_only_if_installed_and_enabled() {
        use UnattendedUpgradesActivity::{Inactive, Installs, Reboots};
        let all = UnattendedUpgradesSetup { program: true, timer: true, service: true };
        let (daily, reboot, shutdown) = (
            ("APT::Periodic::Unattended-Upgrade", "1"),
            (AUTOMATIC_REBOOT_APT_OPTION, "yes"),
            (INSTALL_ON_SHUTDOWN_APT_OPTION, "true"),
        );
        let off = ("APT::Periodic::Enable", "0");
        for (options, installed, expected) in [
            (&[daily][..], all, Installs),
            (&[daily, reboot], all, Reboots),
            (&[daily, off], all, Inactive),
            (&[("APT::Periodic::Unattended-Upgrade", "0"), reboot], all, Inactive),
            (&[("APT::Periodic::Unattended-Upgrade", "always")], all, Installs),
            (&[], all, Inactive),
            (&[daily], UnattendedUpgradesSetup { program: false, ..all }, Inactive),
            (&[daily], UnattendedUpgradesSetup { timer: false, ..all }, Inactive),
            (&[daily, shutdown], UnattendedUpgradesSetup { timer: false, ..all }, Installs),
            (&[off, shutdown], all, Installs),
            (&[shutdown], UnattendedUpgradesSetup { service: false, ..all }, Inactive),
        ] {
            assert_eq!(
                apt_options_from_pairs(options).unattended_activity(installed),
                expected,
                "{options:?} {installed:?}"
            );
        }
    }

    #[test]
    fn special_characters_survive_toml_quoting() {
        let odd = "o=a\"\u{7}\\b";
        let value: toml::Table =
            format!("a = {}", translation::toml_array(&[odd])).parse().unwrap();
        assert_eq!(value["a"][0].as_str(), Some(odd));
        let switch_alone = apt_options_from_pairs(&[(INSTALL_ON_SHUTDOWN_APT_OPTION, "false")]);
        assert!(
            !switch_alone.has_unattended_config()
                && apt_options_from_pairs(&[(AUTOMATIC_REBOOT_APT_OPTION, "false")])
                    .has_unattended_config()
        );
    }
}
