//! Translates the timer and `Update-Days` of unattended-upgrades into maintenance windows, and its
//! options for reboots into `reboot.when`.

use jiff::{SignedDuration, civil::Time};

use super::{
    AptOptions,
    timer::{
        TIMER_UNIT, TimerStart, UpgradeTimer, WEEKDAY_NAMES, parse_time_of_day, weekday_index,
    },
    translation::{UnattendedConfigTranslation, toml_array, toml_string},
};

pub(super) const AUTOMATIC_REBOOT_APT_OPTION: &str = "Unattended-Upgrade::Automatic-Reboot";
const REBOOT_TIME_APT_OPTION: &str = "Unattended-Upgrade::Automatic-Reboot-Time";
const UPDATE_DAYS_APT_OPTION: &str = "Unattended-Upgrade::Update-Days";
const PERIODIC_INTERVAL_APT_OPTION: &str = "APT::Periodic::Unattended-Upgrade";

pub(super) fn translate_schedule_options(
    options: &AptOptions,
    timer: &UpgradeTimer,
    translation: &mut UnattendedConfigTranslation,
) {
    if let Some(days) = options
        .get_str(PERIODIC_INTERVAL_APT_OPTION)
        .filter(|days| !["0", "1", "always"].contains(days))
    {
        let why = "lockkeeper checks for updates regularly (check.interval), and installs them in every window";
        translation.leave_out(format!("{PERIODIC_INTERVAL_APT_OPTION} {days:?}"), why);
    }
    translate_reboot_time(options, translation);
    let days = options.get_list(UPDATE_DAYS_APT_OPTION);
    let names: Option<Vec<String>> = days.iter().map(|day| parse_day_name(day)).collect();
    let from_days =
        (!days.is_empty()).then(|| format!("{UPDATE_DAYS_APT_OPTION} {}", toml_array(&days)));
    let from_timer = (!timer.calendars.is_empty())
        .then(|| format!("{TIMER_UNIT} (OnCalendar={})", timer.calendars.join("; ")));
    let from = from_timer.into_iter().chain(from_days).collect::<Vec<_>>().join(", ");
    if from.is_empty() {
        return;
    }
    let windows =
        names.zip(timer.starts()).map(|(names, starts)| format_windows(&names, starts, timer));
    // Without a window, lockkeeper would update at any time.
    let Some(windows) = windows.filter(|windows| !windows.is_empty()) else {
        return translation.block(from, "not understood: write a [[window]]", "window");
    };
    for window in windows {
        translation.add_setting("window", window, &from);
    }
    if timer.is_persistent {
        translation.add_setting(
            "schedule.catch_up",
            "true".to_owned(),
            &format!("{TIMER_UNIT} (Persistent=true)"),
        );
    }
}

/// Returns the lines of a `[[window]]` for each of the timer's `starts` that falls on one of `days`.
fn format_windows(
    days: &[String],
    mut starts: Vec<TimerStart>,
    timer: &UpgradeTimer,
) -> Vec<String> {
    // After the latest start, the update needs time, too.
    let mut hours = (timer.random_delay_secs.div_ceil(3600) + 1).clamp(2, 24);
    if starts.is_empty() {
        (starts, hours) = (
            vec![TimerStart { days: Vec::new(), week: None, time: "00:00".to_owned(), zone: None }],
            24,
        );
    }
    let format = |start: TimerStart| {
        let is_daily = start.days.is_empty() && days.is_empty();
        let own = if start.days.is_empty() { days } else { &start.days };
        let week = start.week.map_or_default(|week| format!("{week} "));
        let names: Vec<String> = own
            .iter()
            .filter(|day| days.is_empty() || days.contains(day))
            .map(|day| format!("{week}{day}"))
            .collect();
        let days =
            if is_daily { String::new() } else { format!("days = {}\n", toml_array(&names)) };
        let zone =
            start.zone.map_or_default(|zone| format!("time_zone = {}\n", toml_string(&zone)));
        (is_daily || !names.is_empty()).then(|| {
            format!("{days}start = {}\nlength = \"{hours}h\"\n{zone}", toml_string(&start.time))
        })
    };
    starts.into_iter().filter_map(format).collect()
}

fn translate_reboot_time(options: &AptOptions, translation: &mut UnattendedConfigTranslation) {
    if !options.get_bool(AUTOMATIC_REBOOT_APT_OPTION, false) {
        return translation.add_string(
            "reboot.when",
            "manual",
            &format!("{AUTOMATIC_REBOOT_APT_OPTION} \"false\""),
        );
    }
    let Some(time) = options.get_str(REBOOT_TIME_APT_OPTION).filter(|time| {
        *time != "now"
            && time.strip_prefix('+').is_none_or(|minutes| minutes.parse::<u32>().is_err())
    }) else {
        return;
    };
    let Some(start) = parse_time_of_day(time).and_then(|start| start.parse::<Time>().ok()) else {
        let option = format!("{REBOOT_TIME_APT_OPTION} {time:?}");
        return translation.block(option, "not understood: set reboot.when", "reboot.when");
    };
    let end = start.wrapping_add(SignedDuration::from_hours(2));
    let times = format!("{}-{}", start.strftime("%H:%M"), end.strftime("%H:%M"));
    translation.add_string(
        "reboot.when",
        &times,
        &format!("{REBOOT_TIME_APT_OPTION}, and two hours from then on"),
    );
}

/// Converts `Monday`, `Mon` or 1 (0 is Sunday) into `mon`. Only English day names are supported.
fn parse_day_name(text: &str) -> Option<String> {
    let index: usize = text.trim().parse().ok().or_else(|| weekday_index(text.trim()))?;
    WEEKDAY_NAMES.get(index).map(|day| day[..3].to_owned())
}

#[cfg(test)]
mod tests {
    use super::{
        super::{
            testing::{apt_options_from_pairs, translate_apt_option_pairs},
            translate_unattended_options,
        },
        *,
    };

    const UPDATE_DAYS_ENTRY_OPTION: &str = "Unattended-Upgrade::Update-Days::";

    fn translate(timer: &str, options: &[(&str, &str)]) -> UnattendedConfigTranslation {
        let options = [options, &[(AUTOMATIC_REBOOT_APT_OPTION, "true")]].concat();
        translate_unattended_options(&apt_options_from_pairs(&options), &UpgradeTimer::parse(timer))
    }

    #[test]
    fn the_timer_and_the_days_become_a_window() {
        let days = ["Mon", "6", "Friday"].map(|day| (UPDATE_DAYS_ENTRY_OPTION, day));
        let stock = "OnCalendar=*-*-* 6:00\nRandomizedDelaySec=60m";
        for (timer, options, expected) in [
            ("", &[][..], ""),
            ("", &days, "days = [mon, sat, fri] start = 00:00 length = 24h "),
            (stock, &[], "start = 06:00 length = 2h "),
            ("OnCalendar=Sat,Sun 1:30", &days, "days = [sat] start = 01:30 length = 2h "),
        ] {
            let window = translate(timer, options).setting_value("window");
            assert_eq!(window.replace('"', "").replace('\n', " "), expected);
        }
    }

    #[test]
    fn a_persistent_timer_catches_up() {
        for (line, expected) in
            [("Persistent=true", "true"), ("Persistent=yes\nPersistent=no", ""), ("", "")]
        {
            let translation = translate(&format!("OnCalendar=6:00\n{line}"), &[]);
            assert_eq!(translation.setting_value("schedule.catch_up"), expected);
        }
    }

    #[test]
    fn the_reboot_time_is_kept() {
        for (time, expected) in [("23:30", "\"23:30-01:30\""), ("now", ""), ("+5", "")] {
            assert_eq!(
                translate("", &[(REBOOT_TIME_APT_OPTION, time)]).setting_value("reboot.when"),
                expected
            );
        }
    }

    #[test]
    fn invalid_time_or_day_blocks_the_migration() {
        for (timer, option, key) in [
            ("", (REBOOT_TIME_APT_OPTION, "soon"), "reboot.when"),
            ("", (REBOOT_TIME_APT_OPTION, "+2:00"), "reboot.when"),
            ("", (UPDATE_DAYS_ENTRY_OPTION, "Montag"), "window"),
            ("", (UPDATE_DAYS_ENTRY_OPTION, "7"), "window"),
            ("OnCalendar=hourly", (UPDATE_DAYS_ENTRY_OPTION, "Mon"), "window"),
        ] {
            let found = translate(timer, &[option]);
            assert_eq!(found.setting_value(key), "", "{option:?}");
            let left = found.unmigrated.iter().find(|l| l.key.as_deref() == Some(key)).unwrap();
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
