//! Builds the status record that this machine publishes to the fleet, and keeps the metrics file
//! for `node_exporter` in sync with it.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_core::{
    cycle::policy::Policy, error::format_error_chain, packages::version::SoftwareVersions,
    time::Now,
};
use lockkeeper_fleet::{
    describe::{NodeRecordInputs, build_node_record},
    metrics,
    record::{NodeRecord, NodeTimings},
    timeline::{CYCLE_TIMING_HISTORY_SCHEMA, CycleTimingHistory},
};
use lockkeeper_host::{node, state_file};
use tracing::debug;

use super::{history::UpdateHistory, snapshot::AgentSnapshot};

/// The service empties this file when the agent stops, so that it does not go stale.
const METRICS_PATH: &str = "/run/lockkeeper-metrics/lockkeeper.prom";

/// With this, 10,000 machines that report to etcd without a hub write 17 records a second.
const MAX_REPORT_INTERVAL_SECS: u32 = 600;

/// The name of the timeline in the state directory.
pub(super) const TIMELINE_FILE: &str = "timeline.json";

/// Maintains the timeline and the metrics file. Write errors are only logged, and never stop the
/// agent.
#[derive(Debug)]
pub(super) struct TimelineAndMetricsWriter {
    timeline_path: PathBuf,
    timeline: CycleTimingHistory,
    /// The text last written to the metrics file.
    metrics: String,
}

impl TimelineAndMetricsWriter {
    pub(super) fn new(state_dir: &Path) -> Self {
        let timeline_path = state_dir.join(TIMELINE_FILE);
        let timeline = state_file::read_state_file(&timeline_path, CYCLE_TIMING_HISTORY_SCHEMA)
            .ok()
            .flatten()
            .unwrap_or_default();
        Self { timeline_path, timeline, metrics: String::new() }
    }

    /// Updates the timeline and the metrics file, and returns this node's record for the fleet.
    pub(super) fn write_and_build_node_record(
        &mut self,
        snapshot: &AgentSnapshot,
        policy: &Policy,
        history: &UpdateHistory,
        now: Now,
    ) -> NodeRecord {
        let timeline = self.timeline.updated_for_agent_state(
            &snapshot.state,
            policy,
            &snapshot.explanation,
            now.wall,
        );
        if timeline != self.timeline {
            self.timeline = timeline;
            if let Err(error) =
                state_file::write_state_file_in_place(&self.timeline_path, &self.timeline)
            {
                debug!("{}", format_error_chain(&error));
            }
        }
        let settings = &snapshot.settings;
        let secs = |time: Duration| u32::try_from(time.as_secs()).unwrap_or(u32::MAX);
        let security = history.pending().security_wait(&snapshot.state);
        let source = NodeRecordInputs {
            state: &snapshot.state,
            policy,
            explanation: &snapshot.explanation,
            timeline: &self.timeline,
            kept_back: &snapshot.kept_back_packages(),
            esm_fixes: history.esm_fixes(),
            groups: &settings.lock.groups,
            versions: &SoftwareVersions {
                release: snapshot.release.clone(),
                channel: settings.channel.as_ref().map(|channel| channel.name.clone()),
                ..node::running_software_versions()
            },
            taken_back: &snapshot.taken_back,
            security: security.as_ref(),
            security_limit: settings.fleet.security_limit,
            keep_rollback: settings.packages.keep_rollback,
            documents: history.documents(),
            availability: &snapshot.service.availability(settings.watches_service()),
            pace: NodeTimings {
                median_cycle_secs: None,
                expected: secs(settings.lock.expected),
                settle: secs(settings.lock.settle),
                check: secs(
                    settings.check.first.max(settings.check.interval) + settings.check.spread,
                ),
                report: Some(secs(settings.check.interval).clamp(60, MAX_REPORT_INTERVAL_SECS)),
                forget: Some(secs(settings.fleet.forget_after)),
            },
        };
        let record = NodeRecord {
            address: settings.balancer.address.clone(),
            ..build_node_record(&source, now)
        };
        let metrics = metrics::render_machine_metrics(
            &snapshot.as_fleet(&record),
            now.wall,
            settings.notify.policy().unchecked_after,
        );
        if metrics != self.metrics {
            match write_world_readable(Path::new(METRICS_PATH), &metrics) {
                Ok(()) => self.metrics = metrics,
                Err(error) => debug!("cannot write {METRICS_PATH}: {error}"),
            }
        }
        record
    }
}

/// Replaces `file` atomically, and makes it world-readable despite the service's umask.
fn write_world_readable(file: &Path, text: &str) -> io::Result<()> {
    let new = file.with_extension("new");
    fs::write(&new, text)?;
    fs::set_permissions(&new, Permissions::from_mode(0o644))?;
    fs::rename(new, file)
}
