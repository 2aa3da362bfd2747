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

use super::EngineClient;

const EVENT_READ_TIMEOUT: Duration = Duration::from_secs(10);

impl EngineClient {
    /// Returns the container events between `since` and `until`, oldest first. Docker keeps only
    /// the last 256 events since its own start. After an error or a timeout, the events read so far
    /// are returned.
    pub async fn container_events(&self, since: Timestamp, until: Timestamp) -> Vec<WorkloadEvent> {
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
    Some(WorkloadEvent { name: format!("container {name} ({engine})"), at, kind })
}
