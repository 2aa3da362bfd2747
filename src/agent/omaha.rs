//! Reports the progress of updates to an Omaha server. A background task sends the reports in
//! order, so the cycle never waits for them.

use std::{path::Path, sync::Arc, time::Duration};

use jiff::Timestamp;
use lockkeeper_api::executor::ExecutorProxy;
use lockkeeper_config::settings::{Channel, Settings, Strategy};
use lockkeeper_core::{
    channel::{
        followed::{Memory, Report},
        omaha::{
            news::{News, news},
            when::When,
        },
        paced::Paced,
    },
    cycle::state::State,
    error::chain,
};
use lockkeeper_download::{
    PacerError,
    omaha::{Client, Server, Update},
};
use lockkeeper_host::clock;
use semver::Version;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tracing::{debug, warn};

use super::calls::parse;

/// Timeout for asking the executor which release is installed.
const QUICK: Duration = Duration::from_secs(120);

/// Handle for querying the Omaha server and queueing reports to it.
#[derive(Clone, Debug)]
pub(super) struct Omaha {
    client: Arc<Client>,
    queue: UnboundedSender<(Server, Word)>,
    /// Whether the server may be asked for an update now or only later.
    when: When,
}

/// A queued report for the Omaha server.
#[derive(Debug)]
enum Word {
    News(News),
    /// The result of checking the release channel.
    Looked {
        current: Option<Version>,
        target: Option<Version>,
    },
}

impl Omaha {
    /// Starts the background task that sends reports.
    pub fn start(bus: zbus::Connection, node: String, name: String, state_dir: &Path) -> Self {
        let (queue, words) = unbounded_channel();
        let client = Arc::new(Client::new(node, name, state_dir.join("channel/omaha.json")));
        tokio::spawn(tell(bus, Arc::clone(&client), words));
        Self { client, queue, when: When::Later(None) }
    }

    /// Returns a copy of the handle whose update-check timing follows `settings` at the current
    /// time.
    pub fn under(&self, settings: &Settings) -> Self {
        let acts = settings.strategy != Strategy::Off;
        Self { when: When::of(acts.then_some(&settings.schedule), clock::wall()), ..self.clone() }
    }

    /// Returns when the channel's Omaha server will next be asked for an update, if that is
    /// deferred.
    pub(crate) fn asks_at(&self, channel: &Channel) -> Option<Timestamp> {
        Server::of(channel).and_then(|_| self.when.later())
    }

    /// Queues a report for each step of update progress between the states `old` and `new`.
    pub fn tell(&self, channel: Option<&Channel>, old: &State, new: &State) {
        for news in news(old, new) {
            self.say(channel, Word::News(news));
        }
    }

    /// Queues the result of a channel check, so that the server learns if a release it offered is
    /// not being installed.
    pub fn looked(&self, channel: Option<&Channel>, report: Option<&Report>) {
        let Some(report) = report.filter(|report| report.problem.is_none()) else { return };
        let (current, target) = (report.current.clone(), report.target.clone());
        self.say(channel, Word::Looked { current, target });
    }

    fn say(&self, channel: Option<&Channel>, word: Word) {
        if let Some(server) = channel.and_then(Server::of) {
            // An error means that the task is gone, which only happens when the agent ends.
            let _ = self.queue.send((server, word));
        }
    }

    /// Asks the Omaha server which release to install next. If `update` is not wanted, only pings
    /// the server.
    pub async fn ask(
        &self,
        channel: &Channel,
        current: Option<&Version>,
        update: Update,
    ) -> Result<Paced, PacerError> {
        let Some(server) = Server::of(channel) else { return Ok(Paced::default()) };
        self.client.ask(&server, current, update, self.when).await
    }
}

async fn tell(
    bus: zbus::Connection,
    client: Arc<Client>,
    mut words: UnboundedReceiver<(Server, Word)>,
) {
    let mut unheard = false;
    while let Some((server, word)) = words.recv().await {
        let said = match word {
            Word::News(News::Healthy) => healthy(&bus, &client, &server).await,
            Word::News(news) => client.tell(&server, news).await.map_err(|error| chain(&error)),
            Word::Looked { current, target } => client
                .looked(&server, current.as_ref(), target.as_ref())
                .await
                .map_err(|error| chain(&error)),
        };
        match &said {
            Ok(()) => {}
            Err(why) if unheard => {
                debug!("cannot report the update's progress to the Omaha server: {why}");
            }
            Err(why) => warn!("cannot report the update's progress to the Omaha server: {why}"),
        }
        unheard = said.is_err();
    }
}

async fn healthy(bus: &zbus::Connection, client: &Client, server: &Server) -> Result<(), String> {
    let executor = ExecutorProxy::new(bus).await.map_err(|error| chain(&error))?;
    let answer = tokio::time::timeout(QUICK, executor.releases()).await;
    let answer = answer.map_err(|_| "the executor does not answer".to_owned())?;
    let memory: Memory =
        parse(&answer.map_err(|error| chain(&error))?).map_err(|error| chain(&error))?;
    client.healthy(server, memory.current.as_ref()).await.map_err(|error| chain(&error))
}
