//! Reports to a fleet in whose lock this machine takes no part (`fleet.report_to`). No cycle waits
//! for it.

use std::{path::Path, sync::Arc};

use lockkeeper_config::settings::{
    EtcdSettings, FleetLockSettings, ReportTarget, Settings, Strategy,
};
use lockkeeper_core::cycle::verdict::{Verdict, VerdictCode};
use lockkeeper_lock::{LockStore, NodeRecord, configured};
use tokio::sync::mpsc::UnboundedSender;
use tracing::warn;

use super::{input::DriverInput, publisher::NodeRecordPublisher};

#[derive(Debug)]
pub(super) struct FleetReport {
    node: String,
    settings: (ReportTarget, EtcdSettings, FleetLockSettings),
    pub store: Arc<LockStore>,
    publisher: NodeRecordPublisher,
}

impl FleetReport {
    /// Returns the report that `settings` ask for, which is `current` if they have not changed.
    pub(super) fn for_settings(
        current: Option<Self>,
        settings: &Settings,
        (node, state_dir): (&str, &Path),
        inputs: &UnboundedSender<DriverInput>,
    ) -> Option<Self> {
        let wanted = (settings.report_target(), settings.etcd.clone(), settings.fleet_lock.clone());
        match current {
            Some(current) if current.settings == wanted => return Some(current),
            // With a fleet's strategy, the next record replaces this one.
            Some(current)
                if wanted.0 != current.settings.0
                    && matches!(settings.strategy, Strategy::Off | Strategy::Reboot) =>
            {
                current.withdraw();
            }
            _ => {}
        }
        Some(Self {
            store: Arc::new(configured::agent_report_store(settings, state_dir)?),
            publisher: NodeRecordPublisher::start(node.to_owned(), state_dir, inputs.clone()),
            node: node.to_owned(),
            settings: wanted,
        })
    }

    fn withdraw(self) {
        let Self { node, store, .. } = self;
        tokio::spawn(async move {
            if let Err(error) = Box::pin(store.deregister_node(&node)).await {
                warn!("cannot remove this machine's record from the fleet: {error}");
            }
        });
    }

    pub(super) fn queue_record(&self, record: &NodeRecord) {
        self.publisher.queue_record(&self.store, record.clone().without_slot());
    }

    pub(super) fn failure_verdict(&self) -> Option<Verdict> {
        let text = format!("cannot report to the fleet: {}", self.publisher.last_error()?);
        Some(Verdict::new(VerdictCode::ReportFailed, text))
    }
}
