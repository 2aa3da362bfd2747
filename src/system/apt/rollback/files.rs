//! Restores files and databases with [`exact`] before and after apt and dpkg roll back the
//! packages.

use std::io::Write as _;

use lockkeeper_core::error::format_error_chain;
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{durable, plans};

use super::{prepared::PreparedRollback, rounds};
use crate::{
    AptError,
    exact::{self, FileRollback, RestorePass},
    repair,
};

pub(super) struct FileRestorer<'a> {
    layout: &'a SystemPathLayout,
    ready: &'a PreparedRollback,
    /// `None` if no manifest was recorded before the installation.
    rollback: Option<FileRollback>,
}

impl<'a> FileRestorer<'a> {
    /// Saves the files that were changed externally since the update. If that fails, the rollback
    /// must not start.
    pub(super) fn begin_by_saving_changed_files(
        layout: &'a SystemPathLayout,
        ready: &'a PreparedRollback,
    ) -> Result<Self, AptError> {
        let rollback = match FileRollback::begin(layout, &ready.plan) {
            // The update may have filled the disk. Delete its staged packages, which can be
            // downloaded again.
            Err(AptError::Full { .. }) => {
                durable::recreate_dir(&layout.plan_dir(&ready.plan.id).join("debs"))?;
                FileRollback::begin(layout, &ready.plan)?
            }
            begun => begun?,
        };
        Ok(Self { layout, ready, rollback })
    }

    pub(super) fn has_manifest(&self) -> bool {
        self.rollback.is_some()
    }

    /// Runs a restore pass, and returns a message for each item that it could not restore.
    pub(super) async fn restore_files(&self, pass: RestorePass) -> Vec<String> {
        let Some(rollback) = &self.rollback else { return Vec::new() };
        let failures = self.run_pass(rollback, pass).await;
        failures.unwrap_or_else(|error| {
            vec![format!("files were not restored: {}", format_error_chain(&error))]
        })
    }

    async fn run_pass(
        &self,
        rollback: &FileRollback,
        pass: RestorePass,
    ) -> Result<Vec<String>, AptError> {
        let (layout, ready) = (self.layout, self.ready);
        repair::merge_dpkg_journal(layout).await?;
        let _lock = rounds::lock_dpkg(layout).await?;
        let mut report =
            rollback.run_restore_pass(layout, pass, &ready.retained, &ready.log.file).await?;
        if pass == RestorePass::Everything {
            let replaced = layout.plan_dir(&ready.plan.id).join(plans::REPLACED_ETC_FILES_DIR);
            if replaced.exists() {
                report.notes.push(format!(
                    "backups of the files replaced in /etc are in {}",
                    replaced.display()
                ));
            }
            for line in report.notes.iter().chain(&report.failures) {
                let _ = writeln!(&ready.log.file, "lockkeeper: {line}");
                tracing::warn!("{line}");
            }
            if let Err(error) = plans::set_rollback_notes(layout, &ready.plan.id, &report.notes) {
                tracing::warn!(
                    "cannot store the rollback's notes, so they are only in its log: {}",
                    format_error_chain(&error)
                );
            }
        }
        Ok(report.failures)
    }

    /// Deletes the saved file copies after a complete rollback, because they contain secrets and
    /// are no longer needed.
    pub(super) fn discard_copies(self) {
        if let Err(error) = exact::capture::discard_manifests(self.layout, &self.ready.plan.id) {
            tracing::warn!(
                "cannot remove the file copies saved for the rollback: {}",
                format_error_chain(&error)
            );
        }
    }
}
