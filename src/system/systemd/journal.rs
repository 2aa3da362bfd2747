//! Reads from the journal which units were started, were stopped on request, completed or failed.
//! The journal is needed because systemd may unload a unit once it has ended.

use std::{collections::BTreeSet, time::Duration};

use jiff::Timestamp;
use lockkeeper_core::error::format_error_chain;
use lockkeeper_host::command::HostCommand;
use lockkeeper_workloads::stop_reason::{WorkloadEvent, WorkloadEventKind};
use serde::Deserialize;
use tokio::time::timeout;
use tracing::debug;

use super::{Systemd, SystemdError};

const JOURNALCTL_TIMEOUT: Duration = Duration::from_secs(20);

/// The `MESSAGE_ID` values of systemd's messages about units (`journalctl --catalog`).
const UNIT_STARTED_MESSAGE_ID: &str = "39f53479d3a045ac8e11786248231fbf";
const UNIT_STOPPED_MESSAGE_ID: &str = "9d1aaa27d60140bd96365438aad20286";
const UNIT_SUCCEEDED_MESSAGE_ID: &str = "7ad2d189f7e94e70a38c781354912448";
pub(super) const UNIT_FAILED_MESSAGE_ID: &str = "d9b373ed55a64feb8242e02dbe79a49c";
const UNIT_RELOADING_MESSAGE_ID: &str = "d34d037fff1847e6ae669a370e694725";

/// The fields that lockkeeper needs from an entry in `journalctl`'s JSON output.
#[derive(Deserialize)]
struct UnitJournalEntry {
    #[serde(rename = "__REALTIME_TIMESTAMP")]
    at: String,
    #[serde(rename = "MESSAGE_ID")]
    message: String,
    #[serde(rename = "JOB_TYPE")]
    job: Option<String>,
    #[serde(rename = "UNIT", alias = "USER_UNIT")]
    unit: String,
}

impl Systemd {
    /// Returns the start, stop and failure events of `units`, oldest first, for the kernel boot
    /// with id `boot` (by default the current one). Returns no events if the journal cannot be
    /// read.
    pub async fn unit_journal_events(
        &self,
        boot: Option<&str>,
        units: &[String],
    ) -> Vec<WorkloadEvent> {
        if units.is_empty() {
            return Vec::new();
        }
        // Trust only entries that the service manager itself has written.
        let (manager, field) = match self.runtime_dir() {
            None => ("_PID=1", "UNIT"),
            Some(_) => ("_SYSTEMD_USER_UNIT=init.scope", "USER_UNIT"),
        };
        let boot = boot.map_or_else(
            || "--boot".to_owned(),
            |id| format!("--boot={}", id.split('+').next().unwrap_or(id).replace('-', "")),
        );
        let messages = [
            UNIT_STARTED_MESSAGE_ID,
            UNIT_STOPPED_MESSAGE_ID,
            UNIT_SUCCEEDED_MESSAGE_ID,
            UNIT_FAILED_MESSAGE_ID,
            UNIT_RELOADING_MESSAGE_ID,
        ]
        .map(|id| format!("MESSAGE_ID={id}"));
        let mut arguments =
            vec![format!("--output-fields=MESSAGE_ID,JOB_TYPE,{field}"), boot, manager.to_owned()];
        arguments.extend(messages);
        arguments.extend(units.iter().map(|unit| format!("{field}={unit}")));
        read_journal(arguments).await.lines().filter_map(parse_unit_event).collect()
    }
}

impl Systemd {
    /// Returns the system units that systemd has ended in this period, because they took too long to stop or start.
    pub async fn units_timed_out(&self, since: Timestamp, until: Timestamp) -> BTreeSet<String> {
        let arguments = vec![
            format!("--since=@{}", since.as_second()),
            format!("--until=@{}", until.as_second()),
            format!("MESSAGE_ID={UNIT_FAILED_MESSAGE_ID}"),
            "_PID=1".to_owned(),
            "UNIT_RESULT=timeout".to_owned(),
        ];
        let entries = read_journal(arguments).await;
        entries.lines().filter_map(parse_unit_event).map(|event| event.name).collect()
    }
}

/// Returns the matching entries as lines of JSON, or none if the journal cannot be read.
pub(super) async fn read_journal(arguments: Vec<String>) -> String {
    let command = HostCommand::new("journalctl")
        .args(["--quiet", "--no-pager", "--output=json"])
        .args(arguments);
    match timeout(JOURNALCTL_TIMEOUT, command.output()).await {
        Ok(Ok(text)) => return text,
        Ok(Err(error)) => debug!("cannot read the journal: {}", format_error_chain(&error)),
        Err(_) => debug!("the journal did not answer within {} s", JOURNALCTL_TIMEOUT.as_secs()),
    }
    String::new()
}

impl Systemd {
    /// Returns the last lines that a system unit has logged since `margin` before its latest start,
    /// or `None` if they cannot be read.
    pub async fn unit_log_tail_since_start(
        &self,
        name: &str,
        margin: Duration,
        lines: usize,
    ) -> Option<String> {
        // Conditions are checked before the first command. Other timestamps miss `ExecStartPre=`, or move on
        // while the unit waits for its restart.
        let micros: u64 =
            self.read_common_unit_properties(name).await.ok()?.get_or_default("ConditionTimestamp");
        let micros = u128::from(micros).saturating_sub(margin.as_micros());
        let command = HostCommand::new("journalctl")
            .args(["--quiet", "--no-pager", "--output=cat", "--boot", "--reverse"])
            .arg(format!("--lines={lines}"))
            .arg(format!("--since=@{}.{:06}", micros / 1_000_000, micros % 1_000_000))
            .arg(format!("_SYSTEMD_UNIT={name}"));
        // With `--since` but without `--reverse`, some versions print the first lines instead of the last.
        let newest_first = timeout(JOURNALCTL_TIMEOUT, command.output()).await.ok()?.ok()?;
        Some(newest_first.lines().rev().collect::<Vec<_>>().join("\n"))
    }

    /// Returns whether the stop of unit `name` at time `at` was probably caused by a dependency: a
    /// unit it is bound to has failed, or has been started again since, or one that conflicts with it has been started.
    pub async fn was_stopped_by_dependency(
        &self,
        name: &str,
        at: Timestamp,
    ) -> Result<bool, SystemdError> {
        let properties = self.read_common_unit_properties(name).await?;
        for property in ["BindsTo", "Requires", "Requisite", "PartOf", "StopPropagatedFrom"] {
            for other in properties.get_or_default::<Vec<String>>(property) {
                let other = self.read_unit(&other).await?;
                let restarted =
                    other.active == "active" && other.since.is_some_and(|since| since > at);
                if restarted || other.is_failing() {
                    return Ok(true);
                }
            }
        }
        let started = self.read_unit(name).await?.last_start;
        for property in ["Conflicts", "ConflictedBy"] {
            for other in properties.get_or_default::<Vec<String>>(property) {
                if self.read_unit(&other).await?.last_start > started {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

fn parse_unit_event(line: &str) -> Option<WorkloadEvent> {
    let UnitJournalEntry { at, message, job, unit } = serde_json::from_str(line).ok()?;
    let event = match (message.as_str(), job.as_deref()) {
        (UNIT_STARTED_MESSAGE_ID, _) => WorkloadEventKind::Started,
        // A restart also logs a stop message, so check the job type.
        (UNIT_STOPPED_MESSAGE_ID, Some("stop")) => WorkloadEventKind::Stopped,
        (UNIT_SUCCEEDED_MESSAGE_ID, _) => WorkloadEventKind::Completed,
        (UNIT_FAILED_MESSAGE_ID, _) => WorkloadEventKind::Failed,
        (UNIT_RELOADING_MESSAGE_ID, _) => WorkloadEventKind::Reloaded,
        _ => return None,
    };
    let at = Timestamp::from_microsecond(at.parse().ok()?).ok()?;
    Some(WorkloadEvent { name: unit, at, kind: event })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stop_request_is_distinguished_from_a_restart() {
        let line = |job: &str| {
            format!(
                r#"{{"__CURSOR":"s=1","__REALTIME_TIMESTAMP":"1766415180123456","MESSAGE_ID":"{UNIT_STOPPED_MESSAGE_ID}","JOB_TYPE":"{job}","UNIT":"web.service"}}"#
            )
        };
        let stopped = parse_unit_event(&line("stop")).unwrap();
        assert_eq!(
            (stopped.name.as_str(), stopped.kind),
            ("web.service", WorkloadEventKind::Stopped)
        );
        assert_eq!(stopped.at.as_microsecond(), 1_766_415_180_123_456);
        assert_eq!(parse_unit_event(&line("restart")), None);
        assert_eq!(parse_unit_event("-- No entries --"), None);
    }
}
