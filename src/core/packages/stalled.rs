//! Detects a dpkg maintainer script that hangs, and tells it apart from one that is merely slow. In
//! both cases the script is only reported, never killed.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    cycle::verdict::{Verdict, VerdictCode},
    text::{Precision, duration, truncated_line},
    time::Now,
};

/// A script counts as making progress if it uses more than this share of a CPU, or at least
/// `BUSY_DISK_BYTES` of disk I/O. A polling loop stays below both.
const BUSY_CPU_PERCENT: u128 = 5;
const BUSY_DISK_BYTES: u64 = 1 << 20;
/// An endless loop looks like progress, so even a busy script is reported after this many times the
/// stall limit.
const BUSY_LIMIT_FACTOR: u32 = 6;
/// Maximum number of process ids in the verdict about a stalled script.
const MAX_LISTED_PROCESSES: usize = 8;

/// One sample of a running maintainer script. The counters include all of the script's descendants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScriptSample {
    /// The package that the script belongs to.
    pub package: String,
    /// The kind of maintainer script, such as `postinst` or `prerm`.
    pub name: String,
    /// The script's own process, then its descendants, parents first.
    pub processes: Vec<ScriptProcess>,
    /// CPU time used so far.
    pub cpu_millis: u64,
    /// Bytes read from and written to disks so far.
    pub disk_bytes: u64,
    /// Size of the log file that the script prints to.
    pub log_bytes: u64,
}

/// A maintainer script's process, or one of its descendants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScriptProcess {
    pub pid: u32,
    /// The program name. Arguments are left out, because they may contain secrets.
    pub program: String,
}

/// Tracks the progress of the running maintainer script by comparing successive samples.
#[derive(Clone, Debug)]
pub struct ScriptWatch {
    started: Now,
    /// The last sample that showed progress, and its time.
    progress: (ScriptSample, Now),
    latest: ScriptSample,
    /// The script's processes in the second most recent sample.
    previous_processes: Vec<ScriptProcess>,
}

impl ScriptWatch {
    /// Adds a sample to `watch` and returns the result. Starts over if the sample is of a different
    /// script.
    #[must_use]
    pub fn with_sample(watch: Option<Self>, script: ScriptSample, now: Now) -> Self {
        let pid = |script: &ScriptSample| script.processes.first().map(|process| process.pid);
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
        let progressed = cpu * 100 > now.mono.since(since.mono).as_millis() * BUSY_CPU_PERCENT
            || script.disk_bytes.saturating_sub(before.disk_bytes) >= BUSY_DISK_BYTES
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
    pub fn verdict(&self, limit: Duration, now: Now) -> Option<Verdict> {
        let more_than = |time| duration(time, Precision::OneUnit);
        let (busy_limit, idle_since) = (limit.saturating_mul(BUSY_LIMIT_FACTOR), self.progress.1);
        let (state, since, max_listed) = if now.mono.since(idle_since.mono) >= limit {
            (
                format!("has made no progress for over {}", more_than(limit)),
                idle_since,
                MAX_LISTED_PROCESSES,
            )
        } else if now.mono.since(self.started.mono) >= busy_limit {
            (format!("is still busy after {}", more_than(busy_limit)), self.started, 1)
        } else {
            return None;
        };
        // List only processes seen in two samples: short-lived ones would exit before the
        // administrator could kill them.
        let ScriptSample { package, name, processes, .. } = &self.latest;
        let lasting =
            processes.iter().skip(1).filter(|process| self.previous_processes.contains(process));
        let lasting: Vec<&ScriptProcess> =
            processes.first().into_iter().chain(lasting).take(max_listed).collect();
        let pids: Vec<String> = lasting.iter().map(|process| process.pid.to_string()).collect();
        let ScriptProcess { pid, program } = lasting.last()?;
        let text = format!(
            "the {} script of {} {state}, in process {pid} ({}). lockkeeper keeps waiting. If the script \
             hangs, end it with `kill {}`: dpkg then treats it as failed. Do not kill dpkg or apt",
            truncated_line(name, 20),
            truncated_line(package, 80),
            truncated_line(program, 20),
            pids.join(" ")
        );
        Some(Verdict::new(VerdictCode::ScriptStalled, text).since(since.wall))
    }
}
