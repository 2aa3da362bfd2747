//! The arguments of `rebootctl nodes` and `rebootctl forecast`.

use lockkeeper_core::cycle::verdict::VerdictCode;
use lockkeeper_fleet::{
    overview::{NOT_REPORTING_LABEL, UNKNOWN_VERDICT},
    search::FleetSearch,
    select::MachineSortOrder,
};

use crate::values::TimeArg;

/// Options that filter, sort and format the list of `nodes`.
#[derive(Debug, clap::Args)]
pub struct NodeListArgs {
    /// List only machines with this verdict: a code from `explain`, "not-heard" for machines that
    /// are not reporting, or "unknown" for old agents.
    #[arg(long, value_name = "CODE", value_parser = parse_verdict_code)]
    pub verdict: Option<String>,
    /// List only machines that have this package, with its version. Needs root or the group lockkeeper.
    #[arg(long, value_name = "NAME", conflicts_with = "long")]
    pub package: Option<String>,
    /// List only machines that are not fixed for this CVE, with what each lacks. Needs root or the group
    /// lockkeeper.
    #[arg(long, value_name = "ID", value_parser = FleetSearch::for_cve, conflicts_with_all = ["long", "package"])]
    pub cve: Option<FleetSearch>,
    /// List only machines whose running kernel's release contains this text.
    #[arg(long, value_name = "TEXT")]
    pub kernel: Option<String>,
    /// List only machines that run this release of their channel, or whose distribution's name contains
    /// this text ("24.04", "bookworm").
    #[arg(long, value_name = "TEXT")]
    pub release: Option<String>,
    /// Sort by name, verdict, group, staged (most first), checked (oldest first) or waiting (longest first).
    #[arg(long, value_name = "KEY", default_value = "name")]
    pub sort: MachineSortOrder,
    /// Show groups, verdict, staged and kept-back packages, pending reboot and last check.
    #[arg(long, short)]
    pub long: bool,
    /// Print the list again whenever it changes, until interrupted; with --json, print one line per
    /// change.
    #[arg(long)]
    pub watch: bool,
}

fn parse_verdict_code(code: &str) -> Result<String, String> {
    let codes = VerdictCode::ALL
        .iter()
        .map(|word| word.code())
        .chain([NOT_REPORTING_LABEL, UNKNOWN_VERDICT]);
    match codes.min_by_key(|known| strsim::levenshtein(known, code)).unwrap_or_default() {
        known if known == code => Ok(code.to_owned()),
        nearest => Err(format!("no such verdict; did you mean \"{nearest}\"?")),
    }
}

pub(crate) fn parse_forecast_end(text: &str) -> Result<TimeArg, &'static str> {
    TimeArg::parse(text)
        .ok_or("write a duration such as \"3d\", or a time such as \"2027-01-08 18:00\"")
}
