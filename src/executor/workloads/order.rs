//! What a user's process is asked to do, and what it answers.

use lockkeeper_core::workloads::{
    cluster::Managers, outlook::Outlook, record::Record, rootless::Judgement,
};
use serde::{Deserialize, Serialize};

/// What a user's process is to do.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Order {
    /// What of.
    pub task: Task,
    /// `workloads.ignore`
    pub ignore: Vec<String>,
    /// `workloads.resurrected` is `stop`.
    pub stop_resurrected: bool,
    /// `workloads.start_anyway`
    pub start_anyway: Vec<String>,
    /// The machine's cluster managers.
    pub managers: Managers,
}

/// One of these.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Task {
    /// Say what runs.
    Record,
    /// Bring what was said to run up to date.
    Renew {
        /// What ran.
        record: Box<Record>,
        /// The machine is about to reboot.
        leaving: bool,
    },
    /// Start what ran and does not run.
    Restore {
        /// What ran.
        record: Box<Record>,
        /// How long others are waited for.
        grace_secs: u64,
    },
    /// Say what is wrong.
    Verify {
        /// What ran.
        record: Box<Record>,
    },
    /// Say what is to be expected of a reboot.
    Foresee,
}

/// What it answers.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    /// What runs.
    Recorded(Box<Record>),
    /// What was started.
    Restored(Vec<String>),
    /// What is wrong.
    Judged(Judgement),
    /// What is to be expected.
    Foreseen(Box<Outlook>),
    /// Why there is no answer.
    Unable(String),
}
