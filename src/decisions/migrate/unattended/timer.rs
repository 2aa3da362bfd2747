//! Reads when `apt-daily-upgrade.timer` starts unattended-upgrades. Understands the usual forms of
//! `OnCalendar=` (systemd.time(7)).

pub(super) const WEEKDAY_NAMES: [&str; 7] =
    ["sunday", "monday", "tuesday", "wednesday", "thursday", "friday", "saturday"];
pub const TIMER_UNIT: &str = "apt-daily-upgrade.timer";

/// The settings of the timer, after its drop-ins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UpgradeTimer {
    pub(super) calendars: Vec<String>,
    pub(super) random_delay_secs: u64,
    pub(super) is_persistent: bool,
}

/// One time of day at which the timer elapses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TimerStart {
    /// Such as `sun`; empty for every day.
    pub days: Vec<String>,
    /// Such as `1st`, if it elapses in only one week of the month.
    pub week: Option<&'static str>,
    pub time: String,
    pub zone: Option<String>,
}

impl UpgradeTimer {
    /// Parses the unit file, followed by its drop-ins.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut timer = Self::default();
        for (key, value) in text.lines().filter_map(|line| line.split_once('=')) {
            match (key.trim(), value.trim()) {
                ("OnCalendar", "") => timer.calendars.clear(),
                ("OnCalendar", value) => timer.calendars.push(value.to_owned()),
                ("Persistent", value) => {
                    timer.is_persistent =
                        ["1", "yes", "true", "on"].contains(&&*value.to_lowercase());
                }
                ("RandomizedDelaySec", value) => {
                    timer.random_delay_secs = parse_seconds(value).unwrap_or(0);
                }
                _ => {}
            }
        }
        timer
    }

    /// Returns `None` if an expression is not understood.
    pub(super) fn starts(&self) -> Option<Vec<TimerStart>> {
        let starts: Option<Vec<_>> =
            self.calendars.iter().map(|text| parse_calendar(text)).collect();
        Some(starts?.concat())
    }
}

fn parse_seconds(text: &str) -> Option<u64> {
    let span = || text.parse::<jiff::SignedDuration>().ok()?.as_secs().try_into().ok();
    text.parse().ok().or_else(span)
}

/// Parses `[DAYS] [*-*-DATES] [HOURS:MINUTE[:SECOND]] [ZONE]`.
fn parse_calendar(text: &str) -> Option<Vec<TimerStart>> {
    let text = match text.trim() {
        "daily" => "00:00",
        "weekly" => "Mon",
        other => other,
    };
    let mut words = text.split_whitespace().peekable();
    let days = words
        .next_if(|word| word.starts_with(char::is_alphabetic))
        .map_or(Some(Vec::new()), parse_days)?;
    let week = match words.next_if(|word| word.starts_with("*-")) {
        None | Some("*-*-*" | "*-*") => None,
        Some(dates) => Some(parse_week(dates).filter(|_| !days.is_empty())?),
    };
    let (hours, rest) =
        words.next_if(|word| word.contains(':')).unwrap_or("00:00").split_once(':')?;
    let minute = rest.split(':').next()?;
    let zone = words.next_if(|word| word.starts_with(char::is_alphabetic)).map(str::to_owned);
    let start = |hour| {
        Some(TimerStart {
            days: days.clone(),
            week,
            time: parse_time_of_day(&format!("{hour}:{minute}"))?,
            zone: zone.clone(),
        })
    };
    hours
        .split(',')
        .map(start)
        .collect::<Option<_>>()
        .filter(|_| words.next().is_none() && !text.is_empty())
}

/// Returns the index in [`WEEKDAY_NAMES`] of `Sunday` or `Sun`, in any case.
pub(super) fn weekday_index(name: &str) -> Option<usize> {
    let is_named =
        |day: &&str| day.eq_ignore_ascii_case(name) || day[..3].eq_ignore_ascii_case(name);
    WEEKDAY_NAMES.iter().position(is_named)
}

/// Parses `Sun`, `Sat,Sun` or `Mon..Fri`.
fn parse_days(text: &str) -> Option<Vec<String>> {
    let mut days = Vec::new();
    for part in text.trim_end_matches(',').split(',') {
        let (first, last) =
            part.split_once("..").or_else(|| part.split_once('-')).unwrap_or((part, part));
        let (first, last) = (weekday_index(first)?, weekday_index(last)?);
        days.extend(
            (0..=(last + 7 - first) % 7)
                .map(|step| WEEKDAY_NAMES[(first + step) % 7][..3].to_owned()),
        );
    }
    Some(days)
}

/// Parses `*-*-1..7`, with which a weekday comes once a month.
fn parse_week(dates: &str) -> Option<&'static str> {
    let (first, last) = dates.strip_prefix("*-*-")?.split_once("..")?;
    let range: (u8, u8) = (first.parse().ok()?, last.parse().ok()?);
    [((1, 7), "1st"), ((8, 14), "2nd"), ((15, 21), "3rd"), ((22, 28), "4th")]
        .into_iter()
        .find(|(known, _)| *known == range)
        .map(|(_, week)| week)
}

/// Normalizes a time in the `hh:mm` format of shutdown(8): `2:00` → `02:00`.
pub(super) fn parse_time_of_day(text: &str) -> Option<String> {
    let (hours, minutes) = text.split_once(':')?;
    let number = |text: &str, below: u8| {
        let digits = text.bytes().all(|byte| byte.is_ascii_digit());
        text.parse::<u8>().ok().filter(|number| digits && *number < below)
    };
    Some(format!("{:02}:{:02}", number(hours, 24)?, number(minutes, 60)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn starts(calendar: &str) -> Option<String> {
        let timer = UpgradeTimer::parse(&format!(
            "[Timer]\nOnCalendar=*-*-* 6:00\n#OnCalendar=x\nOnCalendar=\nOnCalendar={calendar}"
        ));
        let describe = |TimerStart { days, week, time, zone }| {
            [week.map(str::to_owned), Some(days.join(",")), Some(time), zone]
                .into_iter()
                .flatten()
                .collect::<Vec<_>>()
                .join(" ")
        };
        Some(timer.starts()?.into_iter().map(describe).collect::<Vec<_>>().join(";"))
    }

    #[test]
    fn usual_calendars_are_understood() {
        for (calendar, expected) in [
            ("Sun 01:30", "sun 01:30"),
            ("*-*-* 6,18:00:00", " 06:00; 18:00"),
            ("Fri..Sun *-*-* 2:15 Europe/Berlin", "fri,sat,sun 02:15 Europe/Berlin"),
            ("Tuesday *-*-08..14 03:00", "2nd tue 03:00"),
            ("weekly", "mon 00:00"),
        ] {
            assert_eq!(starts(calendar).as_deref(), Some(expected), "{calendar}");
        }
        for calendar in [
            "hourly",
            "monthly",
            "*-*-01 03:00",
            "*-*-1..7 03:00",
            "0/4:00",
            "*:15",
            "Sun 25:00",
            "2027-01-01 03:00",
        ] {
            assert_eq!(starts(calendar), None, "{calendar}");
        }
        assert_eq!(["60m", "1h 30min", "900"].map(parse_seconds), [3600, 5400, 900].map(Some));
    }

    /// Whatever is accepted has only valid times, and nothing panics.
    #[test]
    fn combinations_of_fragments_give_valid_times_or_nothing() {
        let parts =
            ["", " ", "Sun", "mon..", "Fri", ",", "*-*-", "*", "1..7", "6", ":", "30", "é", "UTC"];
        for seed in 0..parts.len().pow(4) {
            let text: String =
                (0..4).map(|place| parts[seed / parts.len().pow(place) % parts.len()]).collect();
            for start in parse_calendar(&text).unwrap_or_default() {
                assert!(start.time.parse::<jiff::civil::Time>().is_ok(), "{text}");
            }
        }
    }
}
