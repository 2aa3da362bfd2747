//! What comes of an update is told to a server of the Omaha protocol by a task of its own, in order. Nothing
//! waits for that.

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

/// How long the executor may take to say what runs.
const QUICK: Duration = Duration::from_secs(120);

/// The handle.
#[derive(Clone, Debug)]
pub(super) struct Omaha {
    client: Arc<Client>,
    queue: UnboundedSender<(Server, Word)>,
    /// When a server is asked.
    when: When,
}

/// What there is to tell.
#[derive(Debug)]
enum Word {
    News(News),
    /// What a look at the channel has come to.
    Looked {
        current: Option<Version>,
        target: Option<Version>,
    },
}

impl Omaha {
    /// Starts the task that tells.
    pub fn start(bus: zbus::Connection, node: String, name: String, state_dir: &Path) -> Self {
        let (queue, words) = unbounded_channel();
        let client = Arc::new(Client::new(node, name, state_dir.join("channel/omaha.json")));
        tokio::spawn(tell(bus, Arc::clone(&client), words));
        Self { client, queue, when: When::Later(None) }
    }

    /// The same, for a node with these settings, as it is now.
    pub fn under(&self, settings: &Settings) -> Self {
        let acts = settings.strategy != Strategy::Off;
        Self { when: When::of(acts.then_some(&settings.schedule), clock::wall()), ..self.clone() }
    }

    /// When a server that this channel names is to be asked, if not now.
    pub(crate) fn asks_at(&self, channel: &Channel) -> Option<Timestamp> {
        Server::of(channel).and_then(|_| self.when.later())
    }

    /// Has the server hear of what is new in `new`.
    pub fn tell(&self, channel: Option<&Channel>, old: &State, new: &State) {
        for news in news(old, new) {
            self.say(channel, Word::News(news));
        }
    }

    /// Has it hear of a release that was offered and is not taken.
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

    /// Asks what may come next, if the node wants an `update`; otherwise it only says that the
    /// node is there.
    ///
    /// # Errors
    /// Why that is not known.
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
                debug!("the server that paces does not hear of the update: {why}");
            }
            Err(why) => warn!("the server that paces does not hear of the update: {why}"),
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
