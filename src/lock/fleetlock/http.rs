//! Sends HTTP requests to a FleetLock server and interprets the responses. `docs/fleet-lock.md`
//! describes how the servers differ.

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

/// The number of bytes that are read from the response to a lock or unlock request, or from any
/// error response.
const LONGEST_BODY: usize = 64 * 1024;
/// The size limit for the hub's description of a group or fleet; enough for tens of thousands of
/// machines.
const LONGEST_ANSWER: usize = 32 * 1024 * 1024;
/// Text from the server is truncated to this length in messages.
const LONGEST_TEXT: usize = 300;

/// The two operations of the FleetLock protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Lock,
    Unlock,
}

/// Identifies the client in a FleetLock request. Servers that do not distinguish installations use
/// only the id.
#[derive(Clone, Debug, Default)]
pub(super) struct Caller {
    pub(super) id: String,
    /// Distinguishes machines that share an id; see
    /// [`lockkeeper_core::lock::semaphore::Holder::nonce`].
    pub(super) nonce: String,
    /// The client's host name; empty in requests that do not need it.
    pub(super) name: String,
}

/// Why a FleetLock request was not granted.
#[derive(Debug)]
pub(super) enum Refused {
    /// No slot is available now; the client should retry later.
    Busy {
        /// The error body that the server sent.
        problem: Box<Problem>,
        /// The delay from the server's `Retry-After` header.
        retry_after: Option<Duration>,
    },
    /// Another machine uses our id. Holds the server's error body, which includes the group's state
    /// if the server is lockkeeper-hub.
    Duplicate(Box<Problem>),
    /// The request's outcome is unknown, or retrying would not help.
    Failed(StoreError),
}

/// The HTTP client for one FleetLock server. Clones share its connections.
#[derive(Clone, Debug)]
pub(super) struct Http {
    server: Arc<Server>,
    client: Arc<Mutex<Option<Client>>>,
    /// Held while a lock or unlock request is in flight, to keep them in order. A lock request that
    /// arrived after an unlock would take a slot that is never released.
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Http {
    pub(super) fn new(server: &Server) -> Self {
        Self { server: Arc::new(server.clone()), client: Arc::default(), turn: Arc::default() }
    }

    pub(super) fn url(&self) -> &str {
        &self.server.url
    }

    /// Sends one lock or unlock request. Once started, the request runs to completion even if this
    /// future is dropped, and the next request waits for it.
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

    /// Applies `change`, if any, and returns the group's state from lockkeeper-hub. Returns `None`
    /// for other servers, which do not support group queries.
    pub(super) async fn group(
        &self,
        group: &str,
        change: Option<Change>,
    ) -> Result<Option<SlotsView>, StoreError> {
        Ok(self.ask_group(group, change, false).await?.map(|said| said.view))
    }

    /// Returns the group's lock history, or `None` if the server is not lockkeeper-hub.
    pub(super) async fn history(&self, group: &str) -> Result<Option<Vec<Entry>>, StoreError> {
        Ok(self.ask_group(group, None, true).await?.map(|said| said.history))
    }

    async fn ask_group(
        &self,
        group: &str,
        change: Option<Change>,
        history: bool,
    ) -> Result<Option<GroupAnswer>, StoreError> {
        // The request concerns no particular machine, but other servers require an id.
        let client_params = ClientParams { id: "-".to_owned(), group: group.to_owned() };
        let request = GroupRequest { client_params, change, history };
        self.ask_hub(GROUP, &request).await
    }

    /// Sends a request that only lockkeeper-hub supports. Returns `None` if the server is another
    /// product or a hub that is too old.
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
            // The certificates may have been renewed, so rebuild the client for the next request.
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

    /// Classifies an error response from any FleetLock server as busy, duplicate id, unreachable or
    /// unusable.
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

    /// Converts an unexpected refusal, such as that of an unlock, into a retryable store error.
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

/// Formats the server's error body as one line.
pub(super) fn said(problem: &Problem) -> String {
    format!("{}: {}", printable(&problem.kind), printable(&problem.value))
}

/// Reads a response body, and stops once it exceeds `limit` bytes.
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

/// Detects the HTML page that a captive portal or catch-all site returns with status 200. The
/// content type is no help, because small lock servers send `text/html` by default.
fn is_web_page(body: &[u8]) -> bool {
    let text = String::from_utf8_lossy(body).to_lowercase();
    text.contains("<!doctype html") || text.contains("<html")
}

/// Builds an error body for an HTTP response that does not follow the FleetLock protocol.
fn synthetic(status: StatusCode, location: Option<&str>, body: &[u8]) -> Problem {
    let text = String::from_utf8_lossy(body);
    let value = match location {
        Some(location) => format!("redirected to {location}; use that address in fleet_lock.url"),
        None if text.trim().is_empty() => status.canonical_reason().unwrap_or("no text").to_owned(),
        None => text.trim().to_owned(),
    };
    Problem { kind: format!("generic_http_{}", status.as_u16()), value, view: None }
}

/// Reduces untrusted text from the server to one line of limited length.
fn printable(text: &str) -> String {
    head(text, Replacement::Space, LONGEST_TEXT)
}

/// The URL of a FleetLock server, and the credentials and timing for requests to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// The server's base URL (`http://` or `https://`), to which the protocol's paths are appended.
    pub url: String,
    /// A file with a bearer token. It is read again for each request.
    pub token_file: Option<PathBuf>,
    /// PEM file with the CAs to trust for the server's certificate. Defaults to the system's CAs.
    pub ca_file: Option<PathBuf>,
    /// PEM files with the client certificate and its private key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// The timeout for one request to the FleetLock server.
    pub timeout: Duration,
    /// The delay between polls for a slot, unless the server sends `Retry-After`.
    pub interval: Duration,
}
