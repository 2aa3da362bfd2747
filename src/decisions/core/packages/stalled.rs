//! Detects a dpkg maintainer script that hangs, and tells it apart from one that is merely slow. In
//! both cases the script is only reported, never killed.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    cycle::verdict::{Verdict, VerdictCode},
    text::{DurationPrecision, format_duration, sanitize_and_truncate_line},
    time::Now,
};

/// A script counts as making progress if it uses more than this share of a CPU, or at least
/// `SCRIPT_PROGRESS_DISK_BYTES` of disk I/O. A polling loop stays below both.
const SCRIPT_PROGRESS_CPU_PERCENT: u128 = 5;
const SCRIPT_PROGRESS_DISK_BYTES: u64 = 1 << 20;
/// An endless loop looks like progress, so even a busy script is reported after this many times the
/// stall limit.
const BUSY_SCRIPT_STALL_LIMIT_FACTOR: u32 = 6;
/// Maximum number of process ids in the verdict about a stalled script.
const MAX_LISTED_SCRIPT_PROCESSES: usize = 8;

/// One sample of a running maintainer script. The counters include all of the script's descendants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintainerScriptSample {
    /// The package that the script belongs to.
    pub package: String,
    /// The kind of maintainer script, such as `postinst` or `prerm`.
    pub name: String,
    /// The script's own process, then its descendants, parents first.
    pub processes: Vec<MaintainerScriptProcess>,
    /// CPU time used so far.
    pub cpu_millis: u64,
    /// Bytes read from and written to disks so far.
    pub disk_bytes: u64,
    /// Size of the log file that the script prints to.
    pub log_bytes: u64,
}

/// A maintainer script's process, or one of its descendants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintainerScriptProcess {
    pub pid: u32,
    /// The program name. Arguments are left out, because they may contain secrets.
    pub program: String,
}

/// Tracks the progress of the running maintainer script by comparing successive samples.
#[derive(Clone, Debug)]
pub struct MaintainerScriptWatch {
    started: Now,
    /// The last sample that showed progress, and its time.
    progress: (MaintainerScriptSample, Now),
    latest: MaintainerScriptSample,
    /// The script's processes in the second most recent sample.
    previous_processes: Vec<MaintainerScriptProcess>,
}

impl MaintainerScriptWatch {
    /// Adds a sample to `watch` and returns the result. Starts over if the sample is of a different
    /// script.
    #[must_use]
    pub fn with_sample(watch: Option<Self>, script: MaintainerScriptSample, now: Now) -> Self {
        let pid =
            |script: &MaintainerScriptSample| script.processes.first().map(|process| process.pid);
        let Some(watch) = watch.filter(|watch| pid(&watch.latest) == pid(&script)) else {
            return Self {
                started: now,
                progress: (script.clone(), now),
                latest: script,
                previous_processes: Vec::new(),
            };
        };
        let (before, since) = &watch.progress;
        let cpu = u128::from(script.cpu_millis.saturating_sub(before.cpu_millis));
        let progressed = cpu * 100
            > now.mono.since(since.mono).as_millis() * SCRIPT_PROGRESS_CPU_PERCENT
            || script.disk_bytes.saturating_sub(before.disk_bytes) >= SCRIPT_PROGRESS_DISK_BYTES
            || script.log_bytes != before.log_bytes;
        let progress = if progressed { (script.clone(), now) } else { watch.progress };
        Self {
            started: watch.started,
            progress,
            latest: script,
            previous_processes: watch.latest.processes,
        }
    }

    /// Returns a verdict if the script has made no progress for `limit`, or has been busy for
    /// several times that long.
    #[must_use]
    pub fn stall_verdict(&self, limit: Duration, now: Now) -> Option<Verdict> {
        let more_than = |time| format_duration(time, DurationPrecision::OneUnit);
        let (busy_limit, idle_since) =
            (limit.saturating_mul(BUSY_SCRIPT_STALL_LIMIT_FACTOR), self.progress.1);
        let (state, since, max_listed) = if now.mono.since(idle_since.mono) >= limit {
            (
                format!("has made no progress for over {}", more_than(limit)),
                idle_since,
                MAX_LISTED_SCRIPT_PROCESSES,
            )
        } else if now.mono.since(self.started.mono) >= busy_limit {
            (format!("is still busy after {}", more_than(busy_limit)), self.started, 1)
        } else {
            return None;
        };
        // List only processes seen in two samples: short-lived ones would exit before the
        // administrator could kill them.
        let MaintainerScriptSample { package, name, processes, .. } = &self.latest;
        let lasting =
            processes.iter().skip(1).filter(|process| self.previous_processes.contains(process));
        let lasting: Vec<&MaintainerScriptProcess> =
            processes.first().into_iter().chain(lasting).take(max_listed).collect();
        let pids: Vec<String> = lasting.iter().map(|process| process.pid.to_string()).collect();
        let MaintainerScriptProcess { pid, program } = lasting.last()?;
        let text = format!(
            "the {} script of {} {state}, in process {pid} ({}). lockkeeper keeps waiting. If the script \
             hangs, end it with `kill {}`: dpkg then treats it as failed. Do not kill dpkg or apt",
            sanitize_and_truncate_line(name, 20),
            sanitize_and_truncate_line(package, 80),
            sanitize_and_truncate_line(program, 20),
            pids.join(" ")
        );
        Some(Verdict::new(VerdictCode::ScriptStalled, text).with_start_time(since.wall))
    }
}
