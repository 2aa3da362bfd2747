//! Reads a container engine's event log, to find out which containers were started, stopped or
//! removed.

use std::{collections::HashMap, time::Duration};

use bollard::{models::EventMessage, query_parameters::EventsOptionsBuilder};
use futures_util::{StreamExt as _, pin_mut};
use jiff::Timestamp;
use lockkeeper_core::error::format_error_chain;
use lockkeeper_workloads::{
    container::ContainerEngine,
    stop_reason::{WorkloadEvent, WorkloadEventKind},
};
use tokio::time::{Instant, timeout_at};
use tracing::debug;

use super::{EngineClient, raw_http::request_json};

const EVENT_READ_TIMEOUT: Duration = Duration::from_secs(10);

impl EngineClient {
    /// Returns the container events between `since` and `until`, oldest first. Docker keeps only
    /// the last 256 events since its own start. After an error or a timeout, the events read so far
    /// are returned.
    pub async fn container_events(&self, since: Timestamp, until: Timestamp) -> Vec<WorkloadEvent> {
        let mut events =
            self.logged_events(&["start", "stop", "destroy", "remove"], since, until).await;
        if self.engine() == ContainerEngine::Podman {
            let stops = self.podman_stops().await.into_iter();
            events.extend(stops.filter(|stop| (since..=until).contains(&stop.at)));
            events.sort_by_key(|event| event.at);
        }
        events
    }

    /// Podman logs no stop if it notices the container's exit first, but it marks the container. It sets the same mark
    /// for its own `--health-on-failure`, and for any signal that `podman kill` has sent.
    async fn podman_stops(&self) -> Vec<WorkloadEvent> {
        let exited = self.list_containers_by_status(&["exited"]).await.unwrap_or_default();
        let mut stops = Vec::new();
        for id in exited.into_iter().filter_map(|row| row.id) {
            let path = format!("/v3.0.0/libpod/containers/{id}/json");
            if let Ok(found) = request_json(self.socket_path(), &path, None).await
                && let state = &found["State"]
                && state["StoppedByUser"] == true
                && let Some(name) = found["Name"].as_str()
                && let [Some(started), Some(at)] =
                    ["StartedAt", "FinishedAt"].map(|key| state[key].as_str()?.parse().ok())
            {
                let name = self.engine().workload_name(name);
                let is_by_engine = state["Health"]["Status"] == "unhealthy"
                    && matches!(
                        found["Config"]["HealthcheckOnFailureAction"].as_str(),
                        Some("kill" | "stop")
                    );
                let is_crash = !matches!(state["ExitCode"].as_i64(), Some(0 | 137 | 143))
                    && self
                        .logged_events(&["kill"], started, at)
                        .await
                        .iter()
                        .any(|signal| signal.name == name);
                if !is_by_engine && !is_crash {
                    stops.push(WorkloadEvent { name, at, kind: WorkloadEventKind::Stopped });
                }
            }
        }
        stops
    }

    async fn logged_events(
        &self,
        actions: &[&str],
        since: Timestamp,
        until: Timestamp,
    ) -> Vec<WorkloadEvent> {
        let filters = HashMap::from([("type", vec!["container"]), ("event", actions.to_vec())]);
        let seconds = |at: Timestamp| format!("{}.{:09}", at.as_second(), at.subsec_nanosecond());
        let options = EventsOptionsBuilder::new()
            .since(&seconds(since))
            .until(&seconds(until))
            .filters(&filters);
        let events = self.api.events(Some(options.build()));
        pin_mut!(events);
        let (mut collected, deadline) = (Vec::new(), Instant::now() + EVENT_READ_TIMEOUT);
        loop {
            match timeout_at(deadline, events.next()).await {
                Ok(Some(Ok(event))) => collected.extend(convert_engine_event(self.engine(), event)),
                Ok(Some(Err(error))) => {
                    debug!(
                        "cannot read further events from {}: {}",
                        self.engine(),
                        format_error_chain(&error)
                    );
                    return collected;
                }
                Ok(None) | Err(_) => return collected,
            }
        }
    }
}

fn convert_engine_event(engine: ContainerEngine, event: EventMessage) -> Option<WorkloadEvent> {
    let kind = match event.action?.as_str() {
        "start" => WorkloadEventKind::Started,
        "stop" => WorkloadEventKind::Stopped,
        "destroy" | "remove" => WorkloadEventKind::Removed,
        "kill" => WorkloadEventKind::Reloaded,
        _ => return None,
    };
    let name = event.actor?.attributes?.remove("name")?;
    let nanos = event.time_nano.map(i128::from);
    let at = nanos.or_else(|| Some(i128::from(event.time?) * 1_000_000_000))?;
    let at = Timestamp::from_nanosecond(at).ok()?;
    Some(WorkloadEvent { name: engine.workload_name(&name), at, kind })
}
