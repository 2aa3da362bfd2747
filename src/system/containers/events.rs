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
        let mut events = self.logged_events(since, until).await;
        if self.engine() == ContainerEngine::Podman {
            let stops = self.podman_stops().await.into_iter();
            events.extend(stops.filter(|stop| (since..=until).contains(&stop.at)));
            events.sort_by_key(|event| event.at);
        }
        events
    }

    /// Podman logs no stop if it notices the container's exit first, but it marks the container.
    async fn podman_stops(&self) -> Vec<WorkloadEvent> {
        let exited = self.list_containers_by_status(&["exited"]).await.unwrap_or_default();
        let mut stops = Vec::new();
        for id in exited.into_iter().filter_map(|row| row.id) {
            let path = format!("/v3.0.0/libpod/containers/{id}/json");
            if let Ok(found) = request_json(self.socket_path(), &path, None).await
                && found["State"]["StoppedByUser"] == true
                && let Some(name) = found["Name"].as_str()
                && let Some(Ok(at)) = found["State"]["FinishedAt"].as_str().map(str::parse)
            {
                let name = self.engine().workload_name(name);
                stops.push(WorkloadEvent { name, at, kind: WorkloadEventKind::Stopped });
            }
        }
        stops
    }

    async fn logged_events(&self, since: Timestamp, until: Timestamp) -> Vec<WorkloadEvent> {
        let filters = HashMap::from([
            ("type", vec!["container"]),
            ("event", vec!["start", "stop", "destroy", "remove"]),
        ]);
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
        _ => return None,
    };
    let name = event.actor?.attributes?.remove("name")?;
    let nanos = event.time_nano.map(i128::from);
    let at = nanos.or_else(|| Some(i128::from(event.time?) * 1_000_000_000))?;
    let at = Timestamp::from_nanosecond(at).ok()?;
    Some(WorkloadEvent { name: engine.workload_name(&name), at, kind })
}
