//! What is remembered of reboots by kexec, and which kernel is not to be started so because of it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::time::BootId;

/// Format of the stored [`Note`].
pub const SCHEMA: u32 = 2;

/// What is written down: before a reboot by kexec is asked for, and when it is seen what came of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored")]
pub struct Note {
    /// [`SCHEMA`].
    schema: u32,
    /// The last one that was asked for, until the boot after it.
    asked: Option<Asked>,
    /// The files of kernels that were to be started so, and did not come up.
    failed: BTreeSet<String>,
}

/// One that was asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Asked {
    /// The kernel's id of the boot that it was to end.
    boot: BootId,
    /// The file of the kernel that was to be started.
    kernel: String,
    /// That kernel is not loaded any more: however this boot ends, it says nothing of it.
    withdrawn: bool,
}

/// Notes as they are found. The first format knew one kernel: it was asked for, or it had failed.
#[derive(Deserialize)]
#[serde(untagged)]
enum Stored {
    Second { asked: Option<Asked>, failed: BTreeSet<String> },
    First { boot: BootId, kernel: String, failed: bool },
}

impl From<Stored> for Note {
    fn from(stored: Stored) -> Self {
        match stored {
            Stored::Second { asked, failed } => Self { schema: SCHEMA, asked, failed },
            Stored::First { kernel, failed: true, .. } => {
                Self { failed: BTreeSet::from([kernel]), ..Self::default() }
            }
            Stored::First { boot, kernel, failed: false } => Self::default().asking(boot, kernel),
        }
    }
}

impl Default for Note {
    fn default() -> Self {
        Self { schema: SCHEMA, asked: None, failed: BTreeSet::new() }
    }
}

/// Why a kernel is not started by kexec.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum KexecObstacle {
    /// An earlier request in this boot had no effect.
    #[error("a reboot by kexec was asked for in this boot, and did not come")]
    AlreadyRequested,
    /// The kernel in this file failed to start by kexec.
    #[error("{0} did not come up by kexec the last time")]
    FailedBefore(String),
}

/// What started the running kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartedBy {
    /// The firmware and the boot loader.
    BootLoader,
    /// The previous kernel.
    Kexec,
}

impl Note {
    /// Whether it says nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.asked.is_none() && self.failed.is_empty()
    }

    /// Notes that a kernel is about to be loaded in the boot `boot`.
    #[must_use]
    pub fn asking(self, boot: BootId, kernel: String) -> Self {
        Self { asked: Some(Asked { boot, kernel, withdrawn: false }), ..self }
    }

    /// What has come of it, as the boot `now` tells.
    #[must_use]
    pub fn seen_from(mut self, now: &BootId, started_by: StartedBy) -> Self {
        let over = self.asked.take_if(|asked| asked.boot != *now);
        let failed = over.filter(|asked| !asked.withdrawn && started_by != StartedBy::Kexec);
        self.failed.extend(failed.map(|asked| asked.kernel));
        self
    }

    /// Whether the kernel that was asked for in this boot may still be loaded.
    #[must_use]
    pub fn may_be_loaded(&self, now: &BootId) -> bool {
        self.asked.as_ref().is_some_and(|asked| asked.boot == *now && !asked.withdrawn)
    }

    /// The kernel is not loaded any more. In this boot none is asked for again.
    #[must_use]
    pub fn withdrawn(mut self) -> Self {
        if let Some(asked) = &mut self.asked {
            asked.withdrawn = true;
        }
        self
    }

    /// Nothing was asked for after all, and the kernel is not loaded any more.
    #[must_use]
    pub fn taken_back(self) -> Self {
        Self { asked: None, ..self }
    }

    /// Why a kernel is not to be started by kexec in the boot `now`.
    #[must_use]
    pub fn against(&self, now: &BootId, kernel: &str) -> Option<KexecObstacle> {
        if self.asked.as_ref().is_some_and(|asked| asked.boot == *now) {
            Some(KexecObstacle::AlreadyRequested)
        } else if self.failed.contains(kernel) {
            Some(KexecObstacle::FailedBefore(kernel.to_owned()))
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn boot(id: &str) -> BootId {
        BootId(id.to_owned())
    }

    fn asked() -> Note {
        Note::default().asking(boot("a"), "/boot/one".to_owned())
    }

    #[test]
    fn none_is_asked_for_twice_in_one_boot() {
        assert!(
            asked().against(&boot("a"), "/boot/two").unwrap().to_string().contains("in this boot")
        );
        assert_eq!(asked().seen_from(&boot("a"), StartedBy::BootLoader), asked());
        assert!(asked().withdrawn().against(&boot("a"), "/boot/one").is_some());
        assert!(asked().taken_back().is_empty());
    }

    #[test]
    fn every_kernel_that_did_not_come_up_is_remembered() {
        let one = asked().seen_from(&boot("b"), StartedBy::BootLoader);
        let two = one.clone().asking(boot("b"), "/boot/two".to_owned());
        let both = two.clone().seen_from(&boot("c"), StartedBy::BootLoader);
        for kernel in ["/boot/one", "/boot/two"] {
            assert!(both.against(&boot("c"), kernel).unwrap().to_string().contains(kernel));
        }
        assert_eq!(both.against(&boot("c"), "/boot/three"), None);
        assert_eq!(two.seen_from(&boot("c"), StartedBy::Kexec), one);
        assert!(asked().seen_from(&boot("b"), StartedBy::Kexec).is_empty());
    }

    #[test]
    fn a_kernel_that_was_unloaded_is_not_to_blame_for_the_next_boot() {
        assert!(asked().may_be_loaded(&boot("a")) && !asked().may_be_loaded(&boot("b")));
        assert!(!asked().withdrawn().may_be_loaded(&boot("a")));
        assert!(asked().withdrawn().seen_from(&boot("b"), StartedBy::BootLoader).is_empty());
    }

    #[test]
    fn notes_of_both_formats_are_read() {
        let read = |text: &str| serde_json::from_str::<Note>(text).unwrap();
        let first = r#"{"schema":1,"boot":"a","kernel":"/boot/one","failed":"#;
        assert_eq!(read(&format!("{first}false}}")), asked());
        assert_eq!(
            read(&format!("{first}true}}")),
            asked().seen_from(&boot("b"), StartedBy::BootLoader)
        );
        let both = asked()
            .seen_from(&boot("b"), StartedBy::BootLoader)
            .asking(boot("b"), "/boot/two".to_owned());
        assert_eq!(read(&serde_json::to_string(&both).unwrap()), both);
    }
}
