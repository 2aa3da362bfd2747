//! What an engine remembers of its containers: which were started, stopped and removed.

use std::{collections::HashMap, time::Duration};

use bollard::{models::EventMessage, query_parameters::EventsOptionsBuilder};
use futures_util::{StreamExt as _, pin_mut};
use jiff::Timestamp;
use lockkeeper_core::{
    error::chain,
    workloads::{
        container::Engine,
        ends::{Event, Note},
    },
};
use tokio::time::{Instant, timeout_at};
use tracing::debug;

use super::Client;

/// Reading takes this long at most.
const READING: Duration = Duration::from_secs(10);

impl Client {
    /// What has become of its containers between these times, the oldest first. Docker remembers the last 256
    /// events since it was started; what cannot be read tells nothing.
    pub async fn notes(&self, since: Timestamp, until: Timestamp) -> Vec<Note> {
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
        let (mut notes, deadline) = (Vec::new(), Instant::now() + READING);
        loop {
            match timeout_at(deadline, events.next()).await {
                Ok(Some(Ok(event))) => notes.extend(note(self.engine(), event)),
                Ok(Some(Err(error))) => {
                    debug!("{} says no more of its events: {}", self.engine(), chain(&error));
                    return notes;
                }
                Ok(None) | Err(_) => return notes,
            }
        }
    }
}

fn note(engine: Engine, event: EventMessage) -> Option<Note> {
    let what = match event.action?.as_str() {
        "start" => Event::Started,
        "stop" => Event::Stopped,
        "destroy" | "remove" => Event::Removed,
        _ => return None,
    };
    let name = event.actor?.attributes?.remove("name")?;
    let nanos = event.time_nano.map(i128::from);
    let at = nanos.or_else(|| Some(i128::from(event.time?) * 1_000_000_000))?;
    let at = Timestamp::from_nanosecond(at).ok()?;
    Some(Note { name: format!("container {name} ({engine})"), at, event: what })
}
