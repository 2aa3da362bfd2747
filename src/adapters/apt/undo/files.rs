//! The part of a rollback that restores files and databases ([`exact`]), around the work of apt and dpkg.

use std::io::Write as _;

use super::{ready::Ready, rounds};
use crate::{
    adapters::{
        apt::{
            AptError, durable,
            exact::{self, Pass, Rollback},
            plans, repair,
        },
        layout::Layout,
    },
    observe::logging::chain,
};

/// An error here never keeps the packages from being rolled back. It is reported at the end.
pub(super) struct Files<'a> {
    layout: &'a Layout,
    ready: &'a Ready,
    /// `None` if nothing was recorded before the installation.
    rollback: Result<Option<Rollback>, AptError>,
}

impl<'a> Files<'a> {
    /// Must be called before the rollback changes anything.
    pub(super) fn begin(layout: &'a Layout, ready: &'a Ready) -> Self {
        let rollback = match Rollback::begin(layout, &ready.plan) {
            // The update may have filled the disk. Its packages can be downloaded again.
            Err(AptError::Full { .. }) => {
                durable::fresh_folder(&layout.plan(&ready.plan.id).join("debs"))
                    .and_then(|()| Rollback::begin(layout, &ready.plan))
            }
            begun => begun,
        };
        Self { layout, ready, rollback }
    }

    pub(super) fn are_recorded(&self) -> bool {
        matches!(self.rollback, Ok(Some(_)))
    }

    /// Runs a pass. Returns one sentence for each thing that it could not restore.
    pub(super) async fn restore(&self, pass: Pass) -> Vec<String> {
        let not_restored = |error| vec![format!("files were not restored: {}", chain(error))];
        match &self.rollback {
            Ok(Some(rollback)) => match self.run(rollback, pass).await {
                Ok(failures) => failures,
                Err(error) => not_restored(&error),
            },
            Ok(None) => Vec::new(),
            Err(error) => not_restored(error),
        }
    }

    async fn run(&self, rollback: &Rollback, pass: Pass) -> Result<Vec<String>, AptError> {
        let (layout, ready) = (self.layout, self.ready);
        repair::merge_journal(layout).await?;
        let _lock = rounds::lock(layout).await?;
        let mut report = rollback.restore(layout, pass, &ready.staying, &ready.log.file).await?;
        if pass == Pass::Everything {
            let replaced = layout.plan(&ready.plan.id).join(plans::REPLACED);
            if replaced.exists() {
                report
                    .notes
                    .push(format!("what was replaced in /etc is kept in {}", replaced.display()));
            }
            for line in report.notes.iter().chain(&report.failures) {
                let _ = writeln!(&ready.log.file, "lockkeeper: {line}");
                tracing::warn!("{line}");
            }
            if let Err(error) = plans::set_rollback_notes(layout, &ready.plan.id, &report.notes) {
                tracing::warn!("the rollback's notes are only in its log: {}", chain(&error));
            }
        }
        Ok(report.failures)
    }

    /// After a complete rollback the copies are no longer needed, and they contain secrets.
    pub(super) fn discard(self) {
        if let Err(error) = exact::capture::discard(self.layout, &self.ready.plan.id) {
            tracing::warn!("the copies for the rollback were not removed: {}", chain(&error));
        }
    }
}
