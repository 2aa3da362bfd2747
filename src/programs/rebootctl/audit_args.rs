//! The arguments of `rebootctl log` and `rebootctl report`.

use std::time::Duration;

use jiff::{Timestamp, civil::DateTime, tz::TimeZone};
use lockkeeper_config::duration;

/// Arguments of `log`.
#[derive(Debug, clap::Args)]
pub struct UpdateLogArgs {
    /// Show the details of this entry. The oldest one has the number 1.
    pub number: Option<usize>,
    /// Show only cycles since then: a duration ("30d") or a time ("2026-11-01").
    #[arg(long, value_name = "WHEN")]
    pub since: Option<PeriodStart>,
    /// Show only the changes of this package.
    #[arg(long, value_name = "NAME")]
    pub package: Option<String>,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
    /// Print CSV, with one row for each package.
    #[arg(long, conflicts_with = "json")]
    pub csv: bool,
}

/// Arguments of `report`.
#[derive(Debug, clap::Args)]
pub struct PatchReportArgs {
    /// Start of the period: a duration ("30d") or a time ("2026-11-01").
    #[arg(long, value_name = "WHEN", default_value = "30d")]
    pub since: PeriodStart,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
    /// Print CSV.
    #[arg(long, conflicts_with = "json")]
    pub csv: bool,
    /// Print a web page that is made for printing.
    #[arg(long, conflicts_with_all = ["json", "csv"])]
    pub html: bool,
}

/// A time in the past, as given with `--since`.
#[derive(Clone, Copy, Debug)]
pub enum PeriodStart {
    Ago(Duration),
    At(Timestamp),
    /// A date and time in the machine's time zone.
    Local(DateTime),
}

impl std::str::FromStr for PeriodStart {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let ago = duration::parse_duration(text).ok().map(Self::Ago);
        ago.or(text.parse().ok().map(Self::At))
            .or(text.parse().ok().map(Self::Local))
            .ok_or("write a duration such as \"30d\", or a time such as \"2026-11-01 08:00\"")
    }
}

impl PeriodStart {
    /// Returns the time, or `None` if it is in the future.
    #[must_use]
    pub fn resolve(self, now: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let at = match self {
            Self::Ago(time) => now.checked_sub(time).unwrap_or(Timestamp::UNIX_EPOCH),
            Self::At(at) => at,
            Self::Local(local) => zone.to_ambiguous_timestamp(local).earlier().ok()?,
        };
        (at <= now).then_some(at)
    }
}
