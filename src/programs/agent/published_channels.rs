//! Watches the channels that this machine publishes: their signatures, and the reports of their timers. Their
//! nodes notice only what has been published, and may report to nobody.

use std::{fs, path::Path};

use jiff::Timestamp;
use lockkeeper_channel::metadata::published_signatures;
use lockkeeper_core::{
    cycle::verdict::{Verdict, VerdictCode},
    error::format_error_chain,
};
use lockkeeper_host::state_file;
use lockkeeper_releases::{
    routine_report::{ROUTINE_STATE_FILE, ROUTINE_STATE_SCHEMA, RoutineReport, timer_of_directory},
    signatures::expiry_warning,
};

const ENABLED_TIMERS_DIR: &str = "/etc/systemd/system/timers.target.wants";

/// Returns the verdicts about each directory that has an enabled timer.
pub(crate) fn verdicts(now: Timestamp) -> Vec<Verdict> {
    let timers = fs::read_dir(ENABLED_TIMERS_DIR).into_iter().flatten().flatten();
    let mut verdicts = Vec::new();
    for timer in timers.filter_map(|timer| timer.file_name().into_string().ok()) {
        let Some(dir) = directory_of_timer(&timer) else { continue };
        let signatures = published_signatures(Path::new(&dir)).ok();
        let warning = signatures.and_then(|signatures| expiry_warning(&signatures, now));
        let in_dir = |code, text: String| Verdict::new(code, format!("in {dir}, {text}"));
        verdicts.extend(warning.map(|text| in_dir(VerdictCode::ChannelExpires, text)));
        if timer != timer_of_directory(&dir) {
            continue;
        }
        let report = read_report(Path::new(&dir));
        let problems = report.problems_at(now).join("; ");
        verdicts
            .extend((!problems.is_empty()).then(|| in_dir(VerdictCode::ChannelStalled, problems)));
        verdicts.extend(
            report.waits.into_iter().map(|text| Verdict::new(VerdictCode::ChannelWaits, text)),
        );
    }
    verdicts
}

fn read_report(dir: &Path) -> RoutineReport {
    let failed =
        |why: String| RoutineReport { ran: Timestamp::MAX, waits: Vec::new(), problems: vec![why] };
    match state_file::read_state_file(&dir.join(ROUTINE_STATE_FILE), ROUTINE_STATE_SCHEMA) {
        Ok(Some(report)) => report,
        Ok(None) => failed(
            "the timer has finished no run yet, or the agent may not read this directory"
                .to_owned(),
        ),
        Err(error) => failed(format_error_chain(&error)),
    }
}

/// Reverses `systemd-escape --path` on the instance name of either timer.
fn directory_of_timer(unit: &str) -> Option<String> {
    let (template, instance) = unit.strip_suffix(".timer")?.split_once('@')?;
    ["lockkeeper-channel", "lockkeeper-channel-refresh"].contains(&template).then_some(())?;
    let escaped = format!("/{}", instance.replace('-', "/"));
    let mut parts = escaped.split("\\x");
    let mut path = parts.next()?.as_bytes().to_vec();
    for part in parts {
        path.push(u8::from_str_radix(part.get(..2)?, 16).ok()?);
        path.extend(part.get(2..)?.bytes());
    }
    String::from_utf8(path).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_is_read_from_the_timers_name() {
        let unit = "lockkeeper-channel-refresh@srv-web\\x2dfleet.timer";
        assert_eq!(directory_of_timer(unit).unwrap(), "/srv/web-fleet");
        assert_eq!(directory_of_timer("apt-daily.timer"), None);
    }
}
