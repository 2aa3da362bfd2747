//! The Omaha client, which asks a pacing server which release a node may update to next, and
//! reports the update's progress.

use std::{fs, path::PathBuf, time::Duration};

use lockkeeper_config::settings::{Channel, Pacer};
use lockkeeper_core::{
    channel::{
        omaha::{
            course::{Course, Decision, SCHEMA, With, decide},
            news::{Event, News},
            request::{About, Node, Request},
            response::Response,
            when::When,
        },
        paced::Paced,
    },
    error::chain,
};
use lockkeeper_host::{boot::boot_id, node, os_release::this_distribution, state_file};
use lockkeeper_http::{self as http, HttpError};
use reqwest::{StatusCode, header, redirect};
use semver::Version;
use tokio::sync::Mutex;
use tracing::warn;
use url::Url;

use crate::error::{PacerError, ServerProblem};

/// The timeout for an Omaha update check or ping.
const PATIENCE: Duration = Duration::from_secs(30);
/// The timeout for an Omaha request that only reports events.
const HEARING: Duration = Duration::from_secs(10);
/// The maximum response size in bytes. An Omaha response covers only one application.
const LONGEST: usize = 1024 * 1024;

/// The Omaha server that is configured for a channel.
#[derive(Clone, Debug)]
pub struct Server {
    url: Url,
    ca_file: Option<PathBuf>,
    with: With,
}

impl Server {
    /// Returns the channel's pacing server, if it uses the Omaha protocol.
    #[must_use]
    pub fn of(channel: &Channel) -> Option<Self> {
        let Some(Pacer::Omaha { url, app }) = &channel.pacer else { return None };
        let track = channel.name.clone();
        let with = With { server: url.to_string(), app: app.clone(), track };
        Some(Self { url: url.clone(), ca_file: channel.ca_file.clone(), with })
    }
}

/// Whether the channel has a release that the node would install.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Update {
    /// The node asks the Omaha server for an update.
    Wanted,
    /// The node only pings the Omaha server.
    NotWanted,
}

/// A node's Omaha client, which holds the node's identity and tracks the server's offer on disk.
/// Requests are sent one at a time.
#[derive(Debug)]
pub struct Client {
    node: String,
    name: String,
    /// A random session id that identifies this process to the server.
    session: String,
    /// The file that stores the tracked offer.
    path: PathBuf,
    /// Held from reading the stored offer until it is written back.
    turn: Mutex<()>,
}

impl Client {
    /// Creates a client for the node with the given id and name. The tracked offer is stored at
    /// `path`.
    #[must_use]
    pub fn new(node: String, name: String, path: PathBuf) -> Self {
        // The session id is optional for the server, so an error here is ignored.
        let session = node::nonce().unwrap_or_default();
        Self { node, name, session, path, turn: Mutex::default() }
    }

    /// Asks the server which release the node may install next, and stores the offer before
    /// returning. `current` is the running release.
    ///
    /// Only pings the server if no update is wanted or the node may not start one yet, because the
    /// server may count each offer as an update in progress.
    pub async fn ask(
        &self,
        server: &Server,
        current: Option<&Version>,
        update: Update,
        when: When,
    ) -> Result<Paced, PacerError> {
        let _turn = self.turn.lock().await;
        let (with, wants) = (&server.with, update == Update::Wanted);
        let mut course = self.recall(with);
        // An earlier offer that is still open continues even outside the maintenance window.
        let too_early = when != When::Now && !course.as_ref().is_some_and(Course::is_open);
        // Report a completed update whose event could not be delivered, or that needed no update
        // cycle.
        let reached = course.as_mut().filter(|course| course.is_reached(current));
        let events: Vec<Event> =
            reached.and_then(|course| course.tell(News::Healthy)).into_iter().collect();
        let what = if wants && !too_early { About::Updates } else { About::Itself };
        let response = self.send(server, current, &events, what).await?;
        if let Some(course) = course.as_ref().filter(|_| !events.is_empty() && response.heard > 0) {
            self.remember(course)?;
        }
        if !wants || too_early {
            let why = too_early.then(|| "the server is queried only when this node may start an update".to_owned());
            return Ok(Paced { by: server.url.to_string(), why, ..Paced::default() });
        }
        let offer = response.offer().map_err(|error| PacerError::server(&server.url, error))?;
        let Decision { versions, why, course, tell } =
            decide(offer, course.as_ref(), with, current);
        if let Some(course) = course {
            self.remember(&course)?;
        }
        if let Some(event) = tell {
            self.send(server, current, &[event], About::Events).await?;
        }
        let wait = response.check.and_then(|check| check.wait);
        Ok(Paced { by: server.url.to_string(), versions, why, wait })
    }

    /// Reports an update's progress to the server. The event is sent only once, even if delivery
    /// fails.
    pub async fn tell(&self, server: &Server, news: News) -> Result<(), PacerError> {
        let _turn = self.turn.lock().await;
        match self.recall(&server.with) {
            Some(course) => self.go_on(server, course, Some(news)).await,
            None => Ok(()),
        }
    }

    /// Reports the server's offer as abandoned if a channel check chose a different release.
    /// `current` is the running release, and `target` is the release chosen next.
    pub async fn looked(
        &self,
        server: &Server,
        current: Option<&Version>,
        target: Option<&Version>,
    ) -> Result<(), PacerError> {
        let _turn = self.turn.lock().await;
        let Some(mut course) = self.recall(&server.with) else { return Ok(()) };
        let before = course.clone();
        let news = course.look(current, target);
        if course != before {
            self.remember(&course)?;
        }
        self.go_on(server, course, news).await
    }

    async fn go_on(
        &self,
        server: &Server,
        mut course: Course,
        news: Option<News>,
    ) -> Result<(), PacerError> {
        let before = course.stage;
        let Some(event) = news.and_then(|news| course.tell(news)) else { return Ok(()) };
        if course.stage != before {
            self.remember(&course)?;
        }
        self.send(server, course.from.as_ref(), &[event], About::Events).await.map(drop)
    }

    /// Reports a successful update if the node now runs the offered release, which is not the case
    /// after a partial installation. The offer is closed only once the server acknowledges the
    /// event.
    pub async fn healthy(
        &self,
        server: &Server,
        current: Option<&Version>,
    ) -> Result<(), PacerError> {
        let _turn = self.turn.lock().await;
        let course = self.recall(&server.with).filter(|course| course.is_reached(current));
        let Some(mut course) = course else { return Ok(()) };
        let Some(event) = course.tell(News::Healthy) else { return Ok(()) };
        if self.send(server, current, &[event], About::Events).await?.heard == 0 {
            return Err(PacerError::server(&server.url, ServerProblem::EventIgnored));
        }
        self.remember(&course)
    }

    async fn send(
        &self,
        server: &Server,
        version: Option<&Version>,
        events: &[Event],
        about: About,
    ) -> Result<Response, PacerError> {
        let id = node::nonce()?;
        let boot = boot_id()?;
        let system = this_distribution();
        let request = Request {
            node: Node {
                id: &self.node,
                name: &self.name,
                boot: &boot,
                session: &self.session,
                system: (&system.id, &system.codename),
                arch: std::env::consts::ARCH,
            },
            app: &server.with.app,
            track: &server.with.track,
            version,
            id: &id,
            about,
            events,
        };
        let answer =
            post(server, &request).await.map_err(|error| PacerError::server(&server.url, error))?;
        Response::parse(&answer, &server.with.app)
            .map_err(|error| PacerError::server(&server.url, error))
    }

    /// Loads the stored offer if it came from `source`. An unreadable file is ignored, and is
    /// replaced at the next offer.
    fn recall(&self, with: &With) -> Option<Course> {
        let course = state_file::read::<Course>(&self.path, SCHEMA).unwrap_or_else(|error| {
            warn!("ignoring the stored offer of the Omaha server, which cannot be read: {}", chain(&error));
            None
        });
        course.filter(|course| course.with == *with)
    }

    fn remember(&self, course: &Course) -> Result<(), PacerError> {
        let folder = self.path.parent().unwrap_or(&self.path);
        fs::create_dir_all(folder)
            .map_err(|error| PacerError::Directory(folder.to_owned(), error))?;
        Ok(state_file::write(&self.path, course)?)
    }
}

/// Sends one Omaha request. Redirects are not followed, because a redirected POST becomes a GET.
async fn post(server: &Server, request: &Request<'_>) -> Result<Vec<u8>, ServerProblem> {
    let patience = if request.about == About::Events { HEARING } else { PATIENCE };
    let builder = http::builder(server.ca_file.as_deref())?;
    let client = builder
        .redirect(redirect::Policy::none())
        .timeout(patience)
        .build()
        .map_err(HttpError::Request)?;
    let post = client.post(server.url.clone()).header(header::CONTENT_TYPE, "text/xml");
    let answer = post.body(request.to_xml()).send().await.map_err(HttpError::Request)?;
    match answer.status() {
        StatusCode::OK => Ok(http::body(answer, LONGEST).await?),
        other => Err(ServerProblem::Status(other)),
    }
}
