//! Tells a maintainer script that hangs from one that is slow. Either is only reported, and never killed.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    cycle::verdict::{Verdict, Word},
    text::{Precision, duration, line},
    time::Now,
};

/// A loop that polls for something uses less than this share of a CPU, and less of the disk.
const BUSY_CPU_PERCENT: u128 = 5;
const BUSY_DISK_BYTES: u64 = 1 << 20;
/// An endless loop looks busy, so a busy script is reported after this many times the limit.
const BUSY_FACTOR: u32 = 6;
/// The most processes that the verdict names.
const NAMED_PROCESSES: usize = 8;

/// A maintainer script that runs now. The counters include all processes that it has started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Script {
    /// The package that it belongs to.
    pub package: String,
    /// `postinst`, `prerm`, …
    pub name: String,
    /// The script's own process, then its descendants, parents first.
    pub processes: Vec<Process>,
    /// CPU time used so far.
    pub cpu_millis: u64,
    /// Bytes read from and written to disks so far.
    pub disk_bytes: u64,
    /// The size of the log that it prints to.
    pub log_bytes: u64,
}

/// A process of a [`Script`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    /// Its process id.
    pub pid: u32,
    /// The name of its program. Arguments are left out, because they may be secret.
    pub program: String,
}

/// Compares samples of the running script.
#[derive(Clone, Debug)]
pub struct ScriptWatch {
    started: Now,
    /// The last sample that showed progress, and its time.
    progress: (Script, Now),
    latest: Script,
    /// The processes of the sample before the latest.
    earlier: Vec<Process>,
}

impl ScriptWatch {
    /// The watch after another sample. It starts over when another script runs.
    #[must_use]
    pub fn after(watch: Option<Self>, script: Script, now: Now) -> Self {
        let pid = |script: &Script| script.processes.first().map(|process| process.pid);
        let Some(watch) = watch.filter(|watch| pid(&watch.latest) == pid(&script)) else {
            return Self {
                started: now,
                progress: (script.clone(), now),
                latest: script,
                earlier: Vec::new(),
            };
        };
        let (before, since) = &watch.progress;
        let cpu = u128::from(script.cpu_millis.saturating_sub(before.cpu_millis));
        let progressed = cpu * 100 > now.mono.since(since.mono).as_millis() * BUSY_CPU_PERCENT
            || script.disk_bytes.saturating_sub(before.disk_bytes) >= BUSY_DISK_BYTES
            || script.log_bytes != before.log_bytes;
        let progress = if progressed { (script.clone(), now) } else { watch.progress };
        Self { started: watch.started, progress, latest: script, earlier: watch.latest.processes }
    }

    /// The verdict, if the script has made no progress for `limit`, or has run for much longer.
    #[must_use]
    pub fn verdict(&self, limit: Duration, now: Now) -> Option<Verdict> {
        let more_than = |time| duration(time, Precision::OneUnit);
        let (busy_limit, idle_since) = (limit.saturating_mul(BUSY_FACTOR), self.progress.1);
        let (state, since, named) = if now.mono.since(idle_since.mono) >= limit {
            (
                format!("has made no progress for over {}", more_than(limit)),
                idle_since,
                NAMED_PROCESSES,
            )
        } else if now.mono.since(self.started.mono) >= busy_limit {
            (format!("is still busy after {}", more_than(busy_limit)), self.started, 1)
        } else {
            return None;
        };
        // Short-lived processes would be gone before anybody could type their ids.
        let Script { package, name, processes, .. } = &self.latest;
        let lasting = processes.iter().skip(1).filter(|process| self.earlier.contains(process));
        let lasting: Vec<&Process> =
            processes.first().into_iter().chain(lasting).take(named).collect();
        let pids: Vec<String> = lasting.iter().map(|process| process.pid.to_string()).collect();
        let Process { pid, program } = lasting.last()?;
        let text = format!(
            "the {} script of {} {state}, in process {pid} ({}). lockkeeper keeps waiting. If the script \
             hangs, end it with `kill {}`: dpkg then treats it as failed. Do not kill dpkg or apt",
            line(name, 20),
            line(package, 80),
            line(program, 20),
            pids.join(" ")
        );
        Some(Verdict::new(Word::ScriptStalled, text).since(since.wall))
    }
}
