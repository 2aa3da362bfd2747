//! Reports the progress of updates to an Omaha server. A background task sends the reports in
//! order, so the cycle never waits for them.

use std::{path::Path, sync::Arc, time::Duration};

use jiff::Timestamp;
use lockkeeper_api::executor::ExecutorProxy;
use lockkeeper_config::settings::{ChannelSettings, Settings, Strategy};
use lockkeeper_core::{cycle::state::State, error::format_error_chain};
use lockkeeper_download::{
    PacingServerError,
    omaha::{NodeUpdateDemand, OmahaClient, OmahaServer},
};
use lockkeeper_host::clock;
use lockkeeper_releases::{
    omaha::{
        progress::{OmahaUpdateProgress, omaha_progress_between_states},
        timing::OmahaCheckTiming,
    },
    pacing::PacerResponse,
    release_state::ChannelNode,
    report::ChannelCheckReport,
};
use semver::Version;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tracing::{debug, warn};

use super::executor_calls::parse_executor_response;

/// Timeout for asking the executor which release is installed.
const INSTALLED_RELEASE_QUERY_TIMEOUT: Duration = Duration::from_secs(120);

/// Handle for querying the Omaha server and queueing reports to it.
#[derive(Clone, Debug)]
pub(super) struct OmahaHandle {
    client: Arc<OmahaClient>,
    queue: UnboundedSender<(OmahaServer, QueuedOmahaReport)>,
    /// Whether the server may be asked for an update now or only later.
    timing: OmahaCheckTiming,
}

/// A queued report for the Omaha server.
#[derive(Debug)]
enum QueuedOmahaReport {
    Progress(OmahaUpdateProgress),
    /// The result of checking the release channel.
    ChannelChecked {
        current: Option<Version>,
        target: Option<Version>,
    },
}

impl OmahaHandle {
    /// Starts the background task that sends reports.
    pub fn start(bus: zbus::Connection, node: String, name: String, state_dir: &Path) -> Self {
        let (queue, reports) = unbounded_channel();
        let client = Arc::new(OmahaClient::new(node, name, state_dir.join("channel/omaha.json")));
        tokio::spawn(send_omaha_reports(bus, Arc::clone(&client), reports));
        Self { client, queue, timing: OmahaCheckTiming::Later(None) }
    }

    /// Returns a copy of the handle whose update-check timing follows `settings` at the current
    /// time.
    pub fn with_check_timing_from(&self, settings: &Settings) -> Self {
        let may_act = settings.strategy != Strategy::Off;
        Self {
            timing: OmahaCheckTiming::from_schedule(
                may_act.then_some(&settings.maintenance_schedule()),
                clock::wall_clock_now(),
            ),
            ..self.clone()
        }
    }

    /// Returns when the channel's Omaha server will next be asked for an update, if that is
    /// deferred.
    pub(crate) fn next_query_at(&self, channel: &ChannelSettings) -> Option<Timestamp> {
        OmahaServer::from_settings(channel).and_then(|_| self.timing.deferred_until())
    }

    /// Queues a report for each step of update progress between the states `old` and `new`.
    pub fn report_progress(&self, channel: Option<&ChannelSettings>, old: &State, new: &State) {
        for news in omaha_progress_between_states(old, new) {
            self.enqueue(channel, QueuedOmahaReport::Progress(news));
        }
    }

    /// Queues the result of a channel check, so that the server learns if a release it offered is
    /// not being installed.
    pub fn report_channel_check(
        &self,
        channel: Option<&ChannelSettings>,
        report: Option<&ChannelCheckReport>,
    ) {
        let Some(report) = report.filter(|report| report.problem.is_none()) else { return };
        let (current, target) = (report.current.clone(), report.target.clone());
        self.enqueue(channel, QueuedOmahaReport::ChannelChecked { current, target });
    }

    fn enqueue(&self, channel: Option<&ChannelSettings>, report: QueuedOmahaReport) {
        if let Some(server) = channel.and_then(OmahaServer::from_settings) {
            // An error means that the task is gone, which only happens when the agent ends.
            let _ = self.queue.send((server, report));
        }
    }

    /// Asks the Omaha server which release to install next. If `update` is not wanted, only pings
    /// the server.
    pub async fn query_next_release(
        &self,
        channel: &ChannelSettings,
        current: Option<&Version>,
        update: NodeUpdateDemand,
    ) -> Result<PacerResponse, PacingServerError> {
        let Some(server) = OmahaServer::from_settings(channel) else {
            return Ok(PacerResponse::default());
        };
        self.client.check_for_update(&server, current, update, self.timing).await
    }
}

async fn send_omaha_reports(
    bus: zbus::Connection,
    client: Arc<OmahaClient>,
    mut reports: UnboundedReceiver<(OmahaServer, QueuedOmahaReport)>,
) {
    let mut last_failed = false;
    while let Some((server, report)) = reports.recv().await {
        let result = match report {
            QueuedOmahaReport::Progress(OmahaUpdateProgress::Healthy) => {
                report_healthy_to_omaha(&bus, &client, &server).await
            }
            QueuedOmahaReport::Progress(news) => client
                .report_progress(&server, news)
                .await
                .map_err(|error| format_error_chain(&error)),
            QueuedOmahaReport::ChannelChecked { current, target } => client
                .report_offer_if_abandoned(&server, current.as_ref(), target.as_ref())
                .await
                .map_err(|error| format_error_chain(&error)),
        };
        match &result {
            Ok(()) => {}
            Err(why) if last_failed => {
                debug!("cannot report the update's progress to the Omaha server: {why}");
            }
            Err(why) => warn!("cannot report the update's progress to the Omaha server: {why}"),
        }
        last_failed = result.is_err();
    }
}

async fn report_healthy_to_omaha(
    bus: &zbus::Connection,
    client: &OmahaClient,
    server: &OmahaServer,
) -> Result<(), String> {
    let executor = ExecutorProxy::new(bus).await.map_err(|error| format_error_chain(&error))?;
    let response =
        tokio::time::timeout(INSTALLED_RELEASE_QUERY_TIMEOUT, executor.channel_release_state())
            .await;
    let response = response.map_err(|_| "the executor does not answer".to_owned())?;
    let node: ChannelNode =
        parse_executor_response(&response.map_err(|error| format_error_chain(&error))?)
            .map_err(|error| format_error_chain(&error))?;
    client
        .report_update_success(server, node.releases.current.as_ref())
        .await
        .map_err(|error| format_error_chain(&error))
}
