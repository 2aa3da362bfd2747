//! Knows the threads that descend from one thread, also after they have exited. `/proc` cannot tell
//! that: most programs in a maintainer script are gone before their write is reported.
//!
//! A perf event that counts nothing is inherited by each descendant, and the kernel logs its forks
//! (`perf_event_open(2)`).

use std::{
    collections::{BTreeSet, HashMap},
    fmt, fs, io,
    path::Path,
};

use perf_event::{Builder, Sampler, data::Record, events::Software};
use rustix::thread::{CpuSet, sched_getaffinity};

use super::notifications::own_thread;

/// The size of each processor's log. A process takes about 100 bytes.
const LOG_BYTES: usize = 128 << 10;
const SYSTEMD_PID: u32 = 1;

pub(super) struct Lineage {
    logs: Vec<Sampler>,
    own_process: u32,
    /// The process of each descendant thread.
    threads: HashMap<u32, u32>,
    /// The threads whose exit was logged.
    exited: BTreeSet<u32>,
    /// The threads that are gone, but whose last writes may not have been read yet.
    gone: Vec<u32>,
    /// The descendants that run `systemctl`.
    systemctl: BTreeSet<u32>,
}

impl fmt::Debug for Lineage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lineage").field("threads", &self.threads).finish_non_exhaustive()
    }
}

impl Lineage {
    /// Starts to follow the descendants of the calling thread.
    pub fn start() -> io::Result<Self> {
        let usable = sched_getaffinity(None)?;
        let open = |cpu| {
            let mut event = Builder::new(Software::DUMMY);
            event.one_cpu(cpu).inherit(true).task(true).comm(true).enabled(true);
            event.build()?.sampled(LOG_BYTES)
        };
        let processors = (0..CpuSet::MAX_CPU).filter(|cpu| usable.is_set(*cpu));
        let own_process = std::process::id();
        Ok(Self {
            logs: processors.map(open).collect::<io::Result<_>>()?,
            own_process,
            threads: HashMap::from([(own_thread(), own_process)]),
            exited: BTreeSet::new(),
            gone: Vec::new(),
            systemctl: BTreeSet::new(),
        })
    }

    /// Reads the logs. Returns `false` if the kernel has dropped entries.
    pub fn read_forks(&mut self) -> bool {
        let mut is_complete = true;
        for log in &mut self.logs {
            while let Some(record) = log.next_record() {
                match record.parse_record() {
                    Ok(Record::Fork(fork)) => drop(self.threads.insert(fork.tid, fork.pid)),
                    Ok(Record::Exit(exit)) => drop(self.exited.insert(exit.tid)),
                    Ok(Record::Comm(name)) if *name.comm == *b"systemctl" => {
                        self.systemctl.insert(name.tid);
                    }
                    Ok(Record::Lost(_)) | Err(_) => is_complete = false,
                    Ok(_) => {}
                }
            }
        }
        is_complete
    }

    /// Returns the process of `thread` if that belongs to the transaction. systemd does while a
    /// descendant runs a command such as `systemctl enable`, for which systemd writes the links.
    pub fn process_of(&self, thread: u32) -> Option<u32> {
        if thread == SYSTEMD_PID && self.systemctl.iter().any(|pid| may_change_unit_files(*pid)) {
            return Some(self.own_process);
        }
        self.threads.get(&thread).copied()
    }

    pub fn is_running_descendant(&self, process: u32) -> bool {
        process != self.own_process
            && self.threads.contains_key(&process)
            && !self.exited.contains(&process)
    }

    /// Forgets the threads that were gone at the last call, because their ids may be used again.
    pub fn forget_exited(&mut self) {
        for thread in &self.gone {
            self.threads.remove(thread);
            self.exited.remove(thread);
            self.systemctl.remove(thread);
        }
        // The kernel also logs an exit when a thread executes a set-group-ID program such as chage.
        let is_gone = |thread: &u32| !Path::new("/proc").join(thread.to_string()).exists();
        self.gone = self.exited.iter().copied().filter(is_gone).collect();
    }
}

/// Returns whether the `systemctl` in `thread` asks systemd to write to `/etc`, or has just exited. A
/// script spends most of its time in `systemctl restart`, which does not.
fn may_change_unit_files(thread: u32) -> bool {
    const VERBS: [&str; 12] = [
        "add-requires",
        "add-wants",
        "disable",
        "enable",
        "link",
        "mask",
        "preset",
        "reenable",
        "revert",
        "set-default",
        "set-property",
        "unmask",
    ];
    let command = fs::read_to_string(format!("/proc/{thread}/cmdline")).unwrap_or_default();
    command.is_empty() || command.split('\0').any(|word| VERBS.contains(&word))
}
