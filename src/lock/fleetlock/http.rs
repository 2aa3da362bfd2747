//! One request to a FleetLock server, and what its answer means. Servers differ; see
//! `docs/fleet-lock.md`.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use lockkeeper_core::{
    error::chain,
    lock::{change::Change, history::Entry, semaphore::SlotsView},
    text::{Replacement, head},
};
use lockkeeper_http::{self as http, Peer};
use reqwest::{
    Client, StatusCode,
    header::{CONTENT_TYPE, HeaderMap, HeaderValue, LOCATION, RETRY_AFTER},
};
use serde::{Serialize, de::DeserializeOwned};

use super::wire::{
    BUSY, ClientParams, DUPLICATE, GROUP, GroupAnswer, GroupRequest, HEADER, HEADER_VALUE,
    HUB_HEADER, NAME_HEADER, NONCE_HEADER, PRE_REBOOT, Problem, Request, STEADY_STATE,
    TOKEN_HEADER,
};
use crate::{error::StoreError, stored::Token};

/// More of an error's body than this is not read.
const LONGEST_BODY: usize = 64 * 1024;
/// More of a group or a fleet than this is not read: some ten thousand machines.
const LONGEST_ANSWER: usize = 32 * 1024 * 1024;
/// More of it than this is not shown.
const LONGEST_TEXT: usize = 300;

/// What is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    /// A slot.
    Lock,
    /// To take it back.
    Unlock,
}

/// Who asks. Servers that do not tell installations apart know the id alone.
#[derive(Clone, Debug, Default)]
pub(super) struct Caller {
    pub(super) id: String,
    /// As in [`lockkeeper_core::lock::semaphore::Holder::nonce`].
    pub(super) nonce: String,
    /// Host name, where it matters.
    pub(super) name: String,
}

/// Why a request was not granted.
#[derive(Debug)]
pub(super) enum Refused {
    /// Not now: ask again.
    Busy {
        /// What the server said.
        problem: Box<Problem>,
        /// When it wants to be asked again.
        retry_after: Option<Duration>,
    },
    /// Somebody else uses our id: the server's words, and with our hub the group.
    Duplicate(Box<Problem>),
    /// It cannot be determined, or asking again is vain.
    Failed(StoreError),
}

/// The way to a server. Clones share it.
#[derive(Clone, Debug)]
pub(super) struct Http {
    server: Arc<Server>,
    client: Arc<Mutex<Option<Client>>>,
    /// Held while a request is under way. Requests of one client must not overtake each other: a
    /// late lock after an unlock would take a slot that nobody gives back.
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Http {
    pub(super) fn new(server: &Server) -> Self {
        Self { server: Arc::new(server.clone()), client: Arc::default(), turn: Arc::default() }
    }

    pub(super) fn url(&self) -> &str {
        &self.server.url
    }

    /// Asks once. A request that has begun is ended even when this is dropped, and the next one
    /// waits for that.
    pub(super) async fn post(
        &self,
        verb: Verb,
        group: &str,
        caller: Caller,
    ) -> Result<Token, Refused> {
        let turn = Arc::clone(&self.turn).lock_owned().await;
        let (http, group) = (self.clone(), group.to_owned());
        let asked = tokio::spawn(async move {
            let answer = http.ask(verb, group, &caller).await;
            drop(turn);
            answer
        });
        asked.await.unwrap_or_else(|error| Err(self.unreachable(&chain(&error))))
    }

    async fn ask(&self, verb: Verb, group: String, caller: &Caller) -> Result<Token, Refused> {
        let path = match verb {
            Verb::Lock => PRE_REBOOT,
            Verb::Unlock => STEADY_STATE,
        };
        let client_params = ClientParams { id: caller.id.clone(), group };
        let answer = self.send(path, &Request { client_params }, caller).await?;
        self.understand(answer).await
    }

    /// The group as our hub shows it, after a change if there is one; `None` where the server is
    /// another, and knows nothing of groups.
    pub(super) async fn group(
        &self,
        group: &str,
        change: Option<Change>,
    ) -> Result<Option<SlotsView>, StoreError> {
        Ok(self.ask_group(group, change, false).await?.map(|said| said.view))
    }

    /// What happened to the group; `None` as above.
    pub(super) async fn history(&self, group: &str) -> Result<Option<Vec<Entry>>, StoreError> {
        Ok(self.ask_group(group, None, true).await?.map(|said| said.history))
    }

    async fn ask_group(
        &self,
        group: &str,
        change: Option<Change>,
        history: bool,
    ) -> Result<Option<GroupAnswer>, StoreError> {
        // No machine is meant, and other servers want some id.
        let client_params = ClientParams { id: "-".to_owned(), group: group.to_owned() };
        let request = GroupRequest { client_params, change, history };
        self.ask_hub(GROUP, &request).await
    }

    /// A request that only our hub knows; `None` from another server, or from a hub that is too old.
    pub(super) async fn ask_hub<T: DeserializeOwned>(
        &self,
        path: &str,
        request: &impl Serialize,
    ) -> Result<Option<T>, StoreError> {
        self.answer_of_hub(path, request).await.map_err(|refused| match refused {
            Refused::Failed(error) => error,
            Refused::Busy { problem, .. } | Refused::Duplicate(problem) => self.unwilling(&problem),
        })
    }

    async fn answer_of_hub<T: DeserializeOwned>(
        &self,
        path: &str,
        request: &impl Serialize,
    ) -> Result<Option<T>, Refused> {
        let mut answer = self.send(path, request, &Caller::default()).await?;
        let (status, ours) = (answer.status(), answer.headers().contains_key(HUB_HEADER));
        if status == StatusCode::NOT_FOUND && path != GROUP {
            return Ok(None);
        }
        let between = [
            StatusCode::REQUEST_TIMEOUT,
            StatusCode::TOO_MANY_REQUESTS,
            StatusCode::BAD_GATEWAY,
            StatusCode::SERVICE_UNAVAILABLE,
            StatusCode::GATEWAY_TIMEOUT,
        ];
        if !status.is_success() && (ours || between.contains(&status)) {
            return self.understand(answer).await.map(|_| None);
        }
        if !ours {
            return Ok(None);
        }
        let body = read(&mut answer, LONGEST_ANSWER).await;
        let said = serde_json::from_slice(&body)
            .map_err(|error| self.unreachable(&format!("the answer cannot be read: {error}")))?;
        Ok(Some(said))
    }

    async fn send(
        &self,
        path: &str,
        request: &impl Serialize,
        caller: &Caller,
    ) -> Result<reqwest::Response, Refused> {
        let url = format!("{}{path}", self.server.url.trim_end_matches('/'));
        let body = serde_json::to_vec(request).map_err(|error| self.unusable(&chain(&error)))?;
        let mut request = self
            .client()
            .map_err(|why| self.unusable(&why.to_string()))?
            .post(url)
            .header(HEADER, HEADER_VALUE)
            .header(CONTENT_TYPE, "application/json")
            .body(body);
        for (name, value) in [(NONCE_HEADER, &caller.nonce), (NAME_HEADER, &caller.name)] {
            if let Some(value) = HeaderValue::from_str(value).ok().filter(|v| !v.is_empty()) {
                request = request.header(name, value);
            }
        }
        if let Some(path) = &self.server.token_file {
            request = request
                .bearer_auth(http::token(path).map_err(|why| self.unusable(&why.to_string()))?);
        }
        request.send().await.map_err(|error| {
            // Certificates may have been renewed: read them again next time.
            *self.client.lock().unwrap_or_else(PoisonError::into_inner) = None;
            self.unreachable(&http::cause(&error))
        })
    }

    async fn understand(&self, mut answer: reqwest::Response) -> Result<Token, Refused> {
        let status = answer.status();
        if status.is_success() {
            let token = header(answer.headers(), TOKEN_HEADER).and_then(|text| text.parse().ok());
            if token.is_none() && is_web_page(&read(&mut answer, LONGEST_BODY).await) {
                return Err(self.unusable("it answers with a web page, so it is no FleetLock server: correct fleet_lock.url"));
            }
            return Ok(token.unwrap_or_default());
        }
        let retry_after = header(answer.headers(), RETRY_AFTER.as_str())
            .and_then(|text| text.parse().ok())
            .map(Duration::from_secs);
        let location = header(answer.headers(), LOCATION.as_str()).map(str::to_owned);
        let body = read(&mut answer, LONGEST_BODY).await;
        let problem = serde_json::from_slice(&body)
            .unwrap_or_else(|_| synthetic(status, location.as_deref(), &body));
        Err(self.sort(status, problem, retry_after))
    }

    /// What a refusal means, whatever server it is of.
    fn sort(&self, status: StatusCode, problem: Problem, retry_after: Option<Duration>) -> Refused {
        let text = format!("{} {}", status.as_u16(), said(&problem));
        if problem.kind == DUPLICATE {
            Refused::Duplicate(Box::new(problem))
        } else if BUSY.contains(&problem.kind.as_str())
            || [StatusCode::LOCKED, StatusCode::CONFLICT].contains(&status)
        {
            Refused::Busy { problem: Box::new(problem), retry_after }
        } else if status.is_server_error()
            || [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS].contains(&status)
        {
            self.unreachable(&text)
        } else {
            self.unusable(&text)
        }
    }

    /// The server does not take a slot back.
    pub(super) fn unwilling(&self, problem: &Problem) -> StoreError {
        StoreError::Unreachable { what: format!("{}: {}", self.server.url, said(problem)) }
    }

    fn unreachable(&self, what: &str) -> Refused {
        Refused::Failed(StoreError::Unreachable { what: format!("{}: {what}", self.server.url) })
    }

    fn unusable(&self, what: &str) -> Refused {
        Refused::Failed(StoreError::Unusable { what: format!("{}: {what}", self.server.url) })
    }

    fn client(&self) -> Result<Client, http::HttpError> {
        let mut known = self.client.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(client) = known.as_ref() {
            return Ok(client.clone());
        }
        let Server { ca_file, identity, timeout, .. } = &*self.server;
        let client = http::client(&Peer {
            ca_file: ca_file.as_deref(),
            identity: identity.as_ref().map(|(cert, key)| (cert.as_path(), key.as_path())),
            timeout: *timeout,
        })?;
        *known = Some(client.clone());
        Ok(client)
    }
}

/// A refusal in one line.
pub(super) fn said(problem: &Problem) -> String {
    format!("{}: {}", printable(&problem.kind), printable(&problem.value))
}

/// A body, or as much of it as is wanted.
async fn read(answer: &mut reqwest::Response, longest: usize) -> Vec<u8> {
    let mut body = Vec::new();
    while let Ok(Some(bytes)) = answer.chunk().await {
        body.extend_from_slice(&bytes);
        if body.len() > longest {
            break;
        }
    }
    body
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// A portal or a catch-all site says 200 to everything. The content type does not tell: small lock servers
/// send `text/html` by default.
fn is_web_page(body: &[u8]) -> bool {
    let text = String::from_utf8_lossy(body).to_lowercase();
    text.contains("<!doctype html") || text.contains("<html")
}

/// What is said of an answer that is not the protocol's.
fn synthetic(status: StatusCode, location: Option<&str>, body: &[u8]) -> Problem {
    let text = String::from_utf8_lossy(body);
    let value = match location {
        Some(location) => format!("redirected to {location}; write that into the URL"),
        None if text.trim().is_empty() => status.canonical_reason().unwrap_or("no text").to_owned(),
        None => text.trim().to_owned(),
    };
    Problem { kind: format!("generic_http_{}", status.as_u16()), value, view: None }
}

/// A text from outside, on one line and not too long.
fn printable(text: &str) -> String {
    head(text, Replacement::Space, LONGEST_TEXT)
}

/// Where a server is, and how it is spoken to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// Base URL, `http://` or `https://`; the protocol's paths come after it.
    pub url: String,
    /// A file with a token that is sent along, read again for each request.
    pub token_file: Option<PathBuf>,
    /// PEM file with the authorities that the server's certificate may be of; otherwise the system's.
    pub ca_file: Option<PathBuf>,
    /// PEM files with our own certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// How long one request may take.
    pub timeout: Duration,
    /// Time between two polls, where the server does not say when to ask again.
    pub interval: Duration,
}
