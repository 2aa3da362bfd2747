//! Translates `Automatic-Reboot-Time` and `Update-Days` of unattended-upgrades into a maintenance
//! window.

use std::fmt::Write as _;

use super::{
    AptOptions,
    translation::{UnattendedConfigTranslation, UnmigratedOption, toml_array, toml_string},
};

const REBOOT_TIME_APT_OPTION: &str = "Unattended-Upgrade::Automatic-Reboot-Time";
const UPDATE_DAYS_APT_OPTION: &str = "Unattended-Upgrade::Update-Days";
const PERIODIC_INTERVAL_APT_OPTION: &str = "APT::Periodic::Unattended-Upgrade";

pub(super) fn translate_schedule_options(
    options: &AptOptions,
    translation: &mut UnattendedConfigTranslation,
) {
    if let Some(days) = options
        .get_str(PERIODIC_INTERVAL_APT_OPTION)
        .filter(|days| !["0", "1", "always"].contains(days))
    {
        let why = "lockkeeper checks for updates regularly (check.interval), and installs them in every window";
        translation
            .unmigrated
            .push(UnmigratedOption::new(format!("{PERIODIC_INTERVAL_APT_OPTION} {days:?}"), why));
    }
    let time = options.get_str(REBOOT_TIME_APT_OPTION).filter(|time| *time != "now");
    let days = options.get_list(UPDATE_DAYS_APT_OPTION);
    if time.is_none() && days.is_empty() {
        return;
    }
    let start = time.map(parse_time_of_day);
    let names: Option<Vec<String>> = days.iter().map(|day| parse_day_name(day)).collect();
    let (Some(names), false) = (names, start == Some(None)) else {
        // Block the migration: without a window, lockkeeper would update at any time.
        let mut invalid = time
            .map(|time| format!("{REBOOT_TIME_APT_OPTION} {time:?}"))
            .into_iter()
            .collect::<Vec<_>>();
        invalid.extend(
            (!days.is_empty()).then(|| format!("{UPDATE_DAYS_APT_OPTION} {}", toml_array(&days))),
        );
        let why = "not understood: write a [[window]]";
        return translation.unmigrated.push(UnmigratedOption::new_blocking(
            invalid.join(", "),
            why,
            "window",
        ));
    };
    let mut lines = String::new();
    if !names.is_empty() {
        let _ = writeln!(lines, "days = {}", toml_array(&names));
    }
    let (start, length) = match start.flatten() {
        Some(start) => (start, "4h"),
        None => ("00:00".to_owned(), "24h"),
    };
    let _ = write!(lines, "start = {}\nlength = \"{length}\"\n", toml_string(&start));
    let from = match (time, &days[..]) {
        (Some(_), []) => format!("{REBOOT_TIME_APT_OPTION}, and four hours from then on"),
        (Some(_), _) => format!(
            "{REBOOT_TIME_APT_OPTION} on {UPDATE_DAYS_APT_OPTION}, and four hours from then on"
        ),
        (None, _) => UPDATE_DAYS_APT_OPTION.to_owned(),
    };
    translation.add_setting("window", lines, &from);
}

/// Converts `Monday`, `Mon` or 1 (0 is Sunday) into `mon`. Only English day names are supported.
fn parse_day_name(text: &str) -> Option<String> {
    const WEEKDAY_NAMES: [&str; 7] =
        ["sunday", "monday", "tuesday", "wednesday", "thursday", "friday", "saturday"];
    let text = text.trim().to_ascii_lowercase();
    let number = text.parse::<usize>().ok().and_then(|number| WEEKDAY_NAMES.get(number));
    let named = || WEEKDAY_NAMES.iter().find(|day| text == **day || text == day[..3]);
    number.or_else(named).map(|day| day[..3].to_owned())
}

/// Normalizes a time in the `hh:mm` format of shutdown(8): `2:00` → `02:00`.
fn parse_time_of_day(text: &str) -> Option<String> {
    let (hours, minutes) = text.split_once(':')?;
    let number = |text: &str, below: u8| {
        let digits = text.bytes().all(|byte| byte.is_ascii_digit());
        text.parse::<u8>().ok().filter(|number| digits && *number < below)
    };
    Some(format!("{:02}:{:02}", number(hours, 24)?, number(minutes, 60)?))
}

#[cfg(test)]
mod tests {
    use super::super::testing::translate_apt_option_pairs;

    const REBOOT_TIME_OPTION: &str = "Unattended-Upgrade::Automatic-Reboot-Time";
    const UPDATE_DAYS_ENTRY_OPTION: &str = "Unattended-Upgrade::Update-Days::";

    #[test]
    fn times_and_days_become_a_window() {
        let window =
            |options: &[(&str, &str)]| translate_apt_option_pairs(options).setting_value("window");
        let days = [
            (UPDATE_DAYS_ENTRY_OPTION, "Mon"),
            (UPDATE_DAYS_ENTRY_OPTION, "6"),
            (UPDATE_DAYS_ENTRY_OPTION, "Friday"),
        ];
        assert_eq!(window(&[(REBOOT_TIME_OPTION, "2:00")]), "start = \"02:00\"\nlength = \"4h\"\n");
        let names = "days = [\"mon\", \"sat\", \"fri\"]\n";
        assert_eq!(window(&days), format!("{names}start = \"00:00\"\nlength = \"24h\"\n"));
        let both = [&days[..], &[(REBOOT_TIME_OPTION, "23:30")]].concat();
        assert_eq!(window(&both), format!("{names}start = \"23:30\"\nlength = \"4h\"\n"));
        assert_eq!(window(&[(REBOOT_TIME_OPTION, "now")]), "");
    }

    #[test]
    fn invalid_time_or_day_blocks_the_migration() {
        for option in [
            (REBOOT_TIME_OPTION, "soon"),
            (REBOOT_TIME_OPTION, "+5"),
            (REBOOT_TIME_OPTION, "+2:00"),
            (UPDATE_DAYS_ENTRY_OPTION, "Montag"),
            (UPDATE_DAYS_ENTRY_OPTION, "7"),
        ] {
            let found =
                translate_apt_option_pairs(&[option, (REBOOT_TIME_OPTION, "02:00"), option]);
            assert_eq!(found.setting_value("window"), "", "{option:?}");
            let left =
                found.unmigrated.iter().find(|l| l.key.as_deref() == Some("window")).unwrap();
            assert!(left.blocks && left.option.contains(option.1), "{left:?}");
        }
    }

    #[test]
    fn interval_of_more_than_a_day_is_reported() {
        let every = "APT::Periodic::Unattended-Upgrade";
        let named = |days| {
            translate_apt_option_pairs(&[(every, days)])
                .unmigrated
                .iter()
                .any(|l| l.option.starts_with(every))
        };
        assert!(named("7") && !named("1"));
    }
}
