//! The persistent history of kexec reboots. It lets the executor fall back to a full reboot for a
//! kernel that has failed to boot through kexec before.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use lockkeeper_core::time::BootId;

/// The format version of the stored [`KexecHistory`].
pub const KEXEC_HISTORY_SCHEMA: u32 = 2;

/// The history of kexec attempts. It is written before each kexec reboot is requested, and updated
/// once the result is known.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredKexecHistory")]
pub struct KexecHistory {
    schema: u32,
    /// The latest kexec request. It is kept until the next boot shows its result.
    #[serde(rename = "asked")]
    pending: Option<KexecRequest>,
    /// The paths of kernels that failed to boot through kexec.
    failed: BTreeSet<String>,
}

/// A requested kexec reboot whose result is not known yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct KexecRequest {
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
enum StoredKexecHistory {
    V2 { asked: Option<KexecRequest>, failed: BTreeSet<String> },
    V1 { boot: BootId, kernel: String, failed: bool },
}

impl From<StoredKexecHistory> for KexecHistory {
    fn from(stored: StoredKexecHistory) -> Self {
        match stored {
            StoredKexecHistory::V2 { asked, failed } => {
                Self { schema: KEXEC_HISTORY_SCHEMA, pending: asked, failed }
            }
            StoredKexecHistory::V1 { kernel, failed: true, .. } => {
                Self { failed: BTreeSet::from([kernel]), ..Self::default() }
            }
            StoredKexecHistory::V1 { boot, kernel, failed: false } => {
                Self::default().with_request(boot, kernel)
            }
        }
    }
}

impl Default for KexecHistory {
    fn default() -> Self {
        Self { schema: KEXEC_HISTORY_SCHEMA, pending: None, failed: BTreeSet::new() }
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
pub enum KernelStartedBy {
    /// A normal boot through the firmware and the boot loader.
    BootLoader,
    /// The previous kernel started this one through kexec.
    Kexec,
}

impl KexecHistory {
    /// Returns whether the history has neither a pending request nor a failed kernel.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.pending.is_none() && self.failed.is_empty()
    }

    /// Records that `kernel` is about to be loaded for kexec during `boot`.
    #[must_use]
    pub fn with_request(self, boot: BootId, kernel: String) -> Self {
        Self { pending: Some(KexecRequest { boot, kernel, withdrawn: false }), ..self }
    }

    /// Resolves a kexec request from an earlier boot. Its kernel counts as failed if the current
    /// boot did not come through kexec, unless the request was withdrawn.
    #[must_use]
    pub fn resolve_request(mut self, current_boot: &BootId, started_by: KernelStartedBy) -> Self {
        let finished = self.pending.take_if(|asked| asked.boot != *current_boot);
        let failed =
            finished.filter(|asked| !asked.withdrawn && started_by != KernelStartedBy::Kexec);
        self.failed.extend(failed.map(|asked| asked.kernel));
        self
    }

    /// Returns whether a kernel that was loaded for kexec during this boot may still be loaded.
    #[must_use]
    pub fn may_have_kernel_loaded(&self, current_boot: &BootId) -> bool {
        self.pending.as_ref().is_some_and(|asked| asked.boot == *current_boot && !asked.withdrawn)
    }

    /// Records that the kernel was unloaded. The request stays in the history, so kexec is not
    /// tried again in this boot.
    #[must_use]
    pub fn with_request_withdrawn(mut self) -> Self {
        if let Some(asked) = &mut self.pending {
            asked.withdrawn = true;
        }
        self
    }

    /// Forgets the pending kexec request, for use when the kernel was unloaded and no reboot was
    /// requested after all.
    #[must_use]
    pub fn without_request(self) -> Self {
        Self { pending: None, ..self }
    }

    /// Returns why `kernel` must not be booted through kexec from the current boot, if there is a
    /// reason.
    #[must_use]
    pub fn obstacle_for(&self, current_boot: &BootId, kernel: &str) -> Option<KexecObstacle> {
        if self.pending.as_ref().is_some_and(|asked| asked.boot == *current_boot) {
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

    fn sample_boot_id(id: &str) -> BootId {
        BootId(id.to_owned())
    }

    fn history_with_kexec_request() -> KexecHistory {
        KexecHistory::default().with_request(sample_boot_id("a"), "/boot/one".to_owned())
    }

    #[test]
    fn kexec_is_requested_at_most_once_per_boot() {
        assert!(
            history_with_kexec_request()
                .obstacle_for(&sample_boot_id("a"), "/boot/two")
                .unwrap()
                .to_string()
                .contains("in this boot")
        );
        assert_eq!(
            history_with_kexec_request()
                .resolve_request(&sample_boot_id("a"), KernelStartedBy::BootLoader),
            history_with_kexec_request()
        );
        assert!(
            history_with_kexec_request()
                .with_request_withdrawn()
                .obstacle_for(&sample_boot_id("a"), "/boot/one")
                .is_some()
        );
        assert!(history_with_kexec_request().without_request().is_empty());
    }

    #[test]
    fn every_kernel_that_failed_to_boot_is_remembered() {
        let one = history_with_kexec_request()
            .resolve_request(&sample_boot_id("b"), KernelStartedBy::BootLoader);
        let two = one.clone().with_request(sample_boot_id("b"), "/boot/two".to_owned());
        let both = two.clone().resolve_request(&sample_boot_id("c"), KernelStartedBy::BootLoader);
        for kernel in ["/boot/one", "/boot/two"] {
            assert!(
                both.obstacle_for(&sample_boot_id("c"), kernel)
                    .unwrap()
                    .to_string()
                    .contains(kernel)
            );
        }
        assert_eq!(both.obstacle_for(&sample_boot_id("c"), "/boot/three"), None);
        assert_eq!(two.resolve_request(&sample_boot_id("c"), KernelStartedBy::Kexec), one);
        assert!(
            history_with_kexec_request()
                .resolve_request(&sample_boot_id("b"), KernelStartedBy::Kexec)
                .is_empty()
        );
    }

    #[test]
    fn unloaded_kernel_is_not_marked_as_failed() {
        assert!(
            history_with_kexec_request().may_have_kernel_loaded(&sample_boot_id("a"))
                && !history_with_kexec_request().may_have_kernel_loaded(&sample_boot_id("b"))
        );
        assert!(
            !history_with_kexec_request()
                .with_request_withdrawn()
                .may_have_kernel_loaded(&sample_boot_id("a"))
        );
        assert!(
            history_with_kexec_request()
                .with_request_withdrawn()
                .resolve_request(&sample_boot_id("b"), KernelStartedBy::BootLoader)
                .is_empty()
        );
    }

    #[test]
    fn both_history_formats_are_parsed() {
        let read = |text: &str| serde_json::from_str::<KexecHistory>(text).unwrap();
        let first = r#"{"schema":1,"boot":"a","kernel":"/boot/one","failed":"#;
        assert_eq!(read(&format!("{first}false}}")), history_with_kexec_request());
        assert_eq!(
            read(&format!("{first}true}}")),
            history_with_kexec_request()
                .resolve_request(&sample_boot_id("b"), KernelStartedBy::BootLoader)
        );
        let both = history_with_kexec_request()
            .resolve_request(&sample_boot_id("b"), KernelStartedBy::BootLoader)
            .with_request(sample_boot_id("b"), "/boot/two".to_owned());
        assert_eq!(read(&serde_json::to_string(&both).unwrap()), both);
    }
}
