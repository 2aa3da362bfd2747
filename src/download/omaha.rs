//! A server of the Omaha protocol, asked what a node may be updated to next, and told what comes of it.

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

/// How long a server may take to answer a question.
const PATIENCE: Duration = Duration::from_secs(30);
/// How long it may take to hear of something.
const HEARING: Duration = Duration::from_secs(10);
/// Bytes of an answer, at most: one is about one application.
const LONGEST: usize = 1024 * 1024;

/// A server, as a channel names it.
#[derive(Clone, Debug)]
pub struct Server {
    url: Url,
    ca_file: Option<PathBuf>,
    with: With,
}

impl Server {
    /// The one that paces this channel, if it is one of this protocol.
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
    /// The server is asked for it.
    Wanted,
    /// The node only reports that it exists.
    NotWanted,
}

/// A node's side of it: who speaks, and what is remembered of what was said. A server is spoken to once at a
/// time.
#[derive(Debug)]
pub struct Client {
    node: String,
    name: String,
    /// Tells this process from others.
    session: String,
    /// Where the course is remembered.
    path: PathBuf,
    /// Held from reading that until it is written.
    turn: Mutex<()>,
}

impl Client {
    /// One of the node with this id and this name; `path`: where the course is remembered.
    #[must_use]
    pub fn new(node: String, name: String, path: PathBuf) -> Self {
        // A server does without it.
        let session = node::nonce().unwrap_or_default();
        Self { node, name, session, path, turn: Mutex::default() }
    }

    /// Asks what may come next, if an `update` is wanted: a server may count whom it lets
    /// go. `current`: the release that runs; `when`: whether the node may begin with it. What is offered is
    /// remembered before it is answered.
    ///
    /// # Errors
    /// Why that is not known.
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
        // What it has offered before goes on, whatever the hour.
        let too_early = when != When::Now && !course.as_ref().is_some_and(Course::is_open);
        // It does not know of an end that it could not be told of, or that needed no cycle.
        let reached = course.as_mut().filter(|course| course.is_reached(current));
        let events: Vec<Event> =
            reached.and_then(|course| course.tell(News::Healthy)).into_iter().collect();
        let what = if wants && !too_early { About::Updates } else { About::Itself };
        let response = self.send(server, current, &events, what).await?;
        if let Some(course) = course.as_ref().filter(|_| !events.is_empty() && response.heard > 0) {
            self.remember(course)?;
        }
        if !wants || too_early {
            let why = too_early.then(|| "it is asked when this node may be updated".to_owned());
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

    /// Tells of news, once, whether they are heard or not.
    ///
    /// # Errors
    /// When they are not.
    pub async fn tell(&self, server: &Server, news: News) -> Result<(), PacerError> {
        let _turn = self.turn.lock().await;
        match self.recall(&server.with) {
            Some(course) => self.go_on(server, course, Some(news)).await,
            None => Ok(()),
        }
    }

    /// Tells what a look at the channel has come to, if that is not what was offered. `current`: the release
    /// that runs; `target`: the one to be next.
    ///
    /// # Errors
    /// When that is not heard.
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

    /// Tells that the node is healthy with what was offered, if that is what runs now: it may be only a part
    /// of it. That this is over is remembered when it is heard.
    ///
    /// # Errors
    /// When it is not heard.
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

    /// What is remembered of this server. What cannot be read is recreated with the next offer.
    fn recall(&self, with: &With) -> Option<Course> {
        let course = state_file::read::<Course>(&self.path, SCHEMA).unwrap_or_else(|error| {
            warn!("what the server that paces has offered is forgotten: {}", chain(&error));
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

/// One request, which is not followed to another address: a redirected POST becomes a GET.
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
