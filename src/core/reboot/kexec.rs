//! The persistent history of kexec reboots. It lets the executor fall back to a full reboot for a
//! kernel that has failed to boot through kexec before.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::time::BootId;

/// The format version of the stored [`KexecHistory`].
pub const SCHEMA: u32 = 2;

/// The history of kexec attempts. It is written before each kexec reboot is requested, and updated
/// once the result is known.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredKexecHistory")]
pub struct Note {
    schema: u32,
    /// The latest kexec request. It is kept until the next boot shows its result.
    #[serde(rename = "asked")] asked: Option<Asked>,
    /// The paths of kernels that failed to boot through kexec.
    failed: BTreeSet<String>,
}

/// A requested kexec reboot whose result is not known yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Asked {
    /// The kernel's boot id at the time of the request.
    boot: BootId,
    /// The path of the kernel to boot.
    kernel: String,
    /// The kernel was unloaded again, so the next boot says nothing about whether it works with
    /// kexec.
    withdrawn: bool,
}

/// Both on-disk formats of the kexec history. Version 1 tracked a single kernel, which was either
/// pending or failed.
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

/// Why the kexec history rules out booting a kernel through kexec.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum KexecObstacle {
    /// An earlier kexec request in this boot had no effect.
    #[error("a kexec reboot was already requested in this boot, and did not happen")]
    AlreadyRequested,
    /// The kernel at this path has failed to boot through kexec before.
    #[error("{0} failed to boot through kexec last time")]
    FailedBefore(String),
}

/// How the running kernel was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartedBy {
    /// A normal boot through the firmware and the boot loader.
    BootLoader,
    /// The previous kernel started this one through kexec.
    Kexec,
}

impl Note {
    /// Returns whether the history has neither a pending request nor a failed kernel.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.asked.is_none() && self.failed.is_empty()
    }

    /// Records that `kernel` is about to be loaded for kexec during `boot`.
    #[must_use]
    pub fn asking(self, boot: BootId, kernel: String) -> Self {
        Self { asked: Some(Asked { boot, kernel, withdrawn: false }), ..self }
    }

    /// Resolves a kexec request from an earlier boot. Its kernel counts as failed if the current
    /// boot did not come through kexec, unless the request was withdrawn.
    #[must_use]
    pub fn seen_from(mut self, now: &BootId, started_by: StartedBy) -> Self {
        let over = self.asked.take_if(|asked| asked.boot != *now);
        let failed = over.filter(|asked| !asked.withdrawn && started_by != StartedBy::Kexec);
        self.failed.extend(failed.map(|asked| asked.kernel));
        self
    }

    /// Returns whether a kernel that was loaded for kexec during this boot may still be loaded.
    #[must_use]
    pub fn may_be_loaded(&self, now: &BootId) -> bool {
        self.asked.as_ref().is_some_and(|asked| asked.boot == *now && !asked.withdrawn)
    }

    /// Records that the kernel was unloaded. The request stays in the history, so kexec is not
    /// tried again in this boot.
    #[must_use]
    pub fn withdrawn(mut self) -> Self {
        if let Some(asked) = &mut self.asked {
            asked.withdrawn = true;
        }
        self
    }

    /// Forgets the pending kexec request, for use when the kernel was unloaded and no reboot was
    /// requested after all.
    #[must_use]
    pub fn taken_back(self) -> Self {
        Self { asked: None, ..self }
    }

    /// Returns why `kernel` must not be booted through kexec from the current boot, if there is a
    /// reason.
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
