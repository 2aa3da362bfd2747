//! Delivers a request to a FleetLock server. With lockkeeper-hub, that includes following it to the
//! address that it has announced, and reminding it of what its store has lost.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use lockkeeper_fleet::certificates::CertificateDates;
use lockkeeper_http::{self as http, HttpClientOptions, HttpProxy};
use reqwest::{
    Client, Response, StatusCode,
    header::{CONTENT_TYPE, HeaderMap, HeaderValue},
};
use tokio::time::timeout;
use tracing::{info, warn};

use super::{
    HUB_MEMORY_FILE,
    access::{Access, HubAddress, short_digest},
    addresses::{AddressFile, Addresses},
    memory::HubMemory,
    reminder::{ClientIdentity, NO_STAMP},
    wire::{
        ALARM_HEADER, ASKS_FOR_TURN_HEADER, CLIENT_HOST_NAME_HEADER, CLIENT_NONCE_HEADER,
        HUB_ACCESS_URL_PATH, HUB_MARKER_HEADER, HUB_REMINDER_URL_PATH, MAX_LOCK_RESPONSE_BYTES,
        NEXT_ADDRESS_HEADER, PRE_REBOOT_LOCK_URL_PATH, PROTOCOL_HEADER, PROTOCOL_HEADER_VALUE,
        STAMP_SIGNATURE_HEADER, STORE_STAMP_HEADER,
    },
};
use crate::{
    error::LockStoreError,
    expiry::{dates_of_chain, dates_of_file},
};

/// Short, because each request for a slot waits this long while the next address is silent.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(2);

/// The URL of a FleetLock server, and the credentials and timing for requests to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FleetLockServer {
    /// The server's base URL (`http://` or `https://`), to which the protocol's paths are appended.
    pub url: String,
    /// The URL of an HTTP proxy; empty for none.
    pub proxy: String,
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

/// An HTTP client, with the announced address that it was built for.
type CachedClient = Option<(Option<HubAddress>, Client)>;

/// Clones share their connections.
#[derive(Clone, Debug)]
pub(super) struct Transport {
    server: Arc<FleetLockServer>,
    client: Arc<Mutex<CachedClient>>,
    /// The [`ALARM_HEADER`] of the last response.
    alarms: Arc<Mutex<Option<String>>>,
    pub addresses: Option<AddressFile>,
    /// Only the agent has one.
    pub memory: Option<Arc<HubMemory>>,
}

#[derive(Clone, Copy)]
struct Request<'a> {
    path: &'a str,
    body: &'a [u8],
    caller: &'a ClientIdentity,
}

impl Transport {
    pub(super) fn new(server: &FleetLockServer) -> Self {
        Self {
            server: Arc::new(server.clone()),
            client: Arc::default(),
            alarms: Arc::default(),
            addresses: None,
            memory: None,
        }
    }

    /// Returns the URL that is in use.
    pub(super) fn url(&self) -> String {
        self.load_addresses().current().map_or(&self.server.url, |moved| &moved.url).clone()
    }

    /// Identifies the fleet by this machine's token, which stays the same when the hub moves.
    pub(super) fn fleet_key(&self) -> String {
        short_digest(&self.read_token().ok().flatten().unwrap_or_else(|| self.server.url.clone()))
    }

    pub(super) async fn post(
        &self,
        path: &str,
        body: Vec<u8>,
        caller: &ClientIdentity,
    ) -> Result<Response, LockStoreError> {
        let request = Request { path, body: &body, caller };
        if path == PRE_REBOOT_LOCK_URL_PATH {
            Box::pin(self.move_if_successor_answers()).await;
        }
        let mut response = self.send(request).await?;
        if let Some(memory) = &self.memory
            && response.status() == StatusCode::PRECONDITION_REQUIRED
            && is_from_hub(&response)
        {
            warn!("the hub has lost data: telling it what this machine knows");
            let body = serde_json::to_vec(&memory.reminder()).unwrap_or_default();
            response =
                self.send(Request { path: HUB_REMINDER_URL_PATH, body: &body, caller }).await?;
            if response.status().is_success() {
                response = self.send(request).await?;
            }
        }
        *self.alarms.lock().unwrap_or_else(PoisonError::into_inner) =
            header_text(response.headers(), ALARM_HEADER).map(str::to_owned);
        if let Some(digest) = header_text(response.headers(), NEXT_ADDRESS_HEADER) {
            Box::pin(self.learn_next_address(digest)).await;
        }
        Ok(response)
    }

    pub(super) fn alarms(&self) -> Option<String> {
        self.alarms.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Stores the address that the hub announces, unless it is known. A failure is not reported,
    /// because the next response announces it again.
    async fn learn_next_address(&self, digest: &str) -> Option<()> {
        let file = self.addresses.as_ref().filter(|file| file.is_writable())?;
        if self.load_addresses().latest().as_deref() == Some(digest) {
            return None;
        }
        let caller = &ClientIdentity::default();
        let response = self.send(Request { path: HUB_ACCESS_URL_PATH, body: b"{}", caller }).await;
        let body =
            http::read_size_limited_body(response.ok()?, MAX_LOCK_RESPONSE_BYTES).await.ok()?;
        let next = serde_json::from_slice::<Access>(&body).ok()?.next;
        let next = next.filter(|next| next.address.url.starts_with("https://"))?;
        info!(url = next.address.url, "the hub has announced its next address and certificate");
        let mut addresses = self.load_addresses();
        addresses.next = Some(next);
        self.memory.as_ref().filter(|_| file.save(&addresses))?.record_stale.notify_one();
        Some(())
    }

    /// Keeps a hub that has been replaced, and then started again, from granting this machine a slot.
    async fn move_if_successor_answers(&self) -> Option<()> {
        let (file, mut addresses) = (self.addresses.as_ref()?, self.load_addresses());
        let next = addresses.next.take().filter(|next| next.address.url != self.url())?;
        let caller = &ClientIdentity::default();
        let request = Request { path: HUB_ACCESS_URL_PATH, body: b"{}", caller };
        let response = timeout(SUCCESSOR_TIMEOUT, self.send_to(Some(&next.address), None, request));
        response.await.ok()?.ok().filter(is_from_hub)?;
        file.switch_to(next, addresses).then_some(())
    }

    /// Tries the current address, and then the next one.
    async fn send(&self, request: Request<'_>) -> Result<Response, LockStoreError> {
        let mut addresses = self.load_addresses();
        let latest = addresses.latest();
        let first = self.send_to(addresses.current(), latest.as_deref(), request).await;
        let (Some(file), Some(next)) = (&self.addresses, addresses.next.take()) else {
            return first;
        };
        if first.as_ref().is_ok_and(is_from_hub) {
            return first;
        }
        match self.send_to(Some(&next.address), latest.as_deref(), request).await {
            Ok(response) if is_from_hub(&response) => {
                file.switch_to(next, addresses);
                Ok(response)
            }
            _ => first,
        }
    }

    async fn send_to(
        &self,
        moved: Option<&HubAddress>,
        latest_address: Option<&str>,
        Request { path, body, caller }: Request<'_>,
    ) -> Result<Response, LockStoreError> {
        let url = moved.map_or(&self.server.url, |moved| &moved.url);
        let unusable = |why| LockStoreError::Unusable { message: format!("{url}: {why}") };
        let mut request = (self.http_client(moved).map_err(unusable)?)
            .post(format!("{}{path}", url.trim_end_matches('/')))
            .header(PROTOCOL_HEADER, PROTOCOL_HEADER_VALUE)
            .header(CONTENT_TYPE, "application/json")
            .body(body.to_vec());
        if let Some(token) = self.read_token().map_err(unusable)? {
            request = request.bearer_auth(token);
        }
        let (stamp, signature) =
            self.memory.as_ref().map(|memory| memory.stamp(&self.fleet_key())).unzip();
        let stamp = stamp.map(|stamp| stamp.map_or(NO_STAMP.to_owned(), |stamp| stamp.to_string()));
        for (name, value) in [
            (CLIENT_NONCE_HEADER, caller.nonce.as_str()),
            (CLIENT_HOST_NAME_HEADER, &caller.name),
            (ASKS_FOR_TURN_HEADER, if self.memory.is_some() { "true" } else { "" }),
            (STORE_STAMP_HEADER, stamp.as_deref().unwrap_or_default()),
            (STAMP_SIGNATURE_HEADER, &signature.flatten().unwrap_or_default()),
            (NEXT_ADDRESS_HEADER, latest_address.unwrap_or_default()),
        ] {
            if let Some(value) = HeaderValue::from_str(value).ok().filter(|v| !v.is_empty()) {
                request = request.header(name, value);
            }
        }
        let response = request.send().await.map_err(|error| {
            // The certificates may have been renewed, so rebuild the client for the next request.
            *self.client.lock().unwrap_or_else(PoisonError::into_inner) = None;
            let why = http::describe_request_error(&error);
            LockStoreError::Unreachable { message: format!("{url}: {why}") }
        })?;
        let stamp =
            header_text(response.headers(), STORE_STAMP_HEADER).and_then(|text| text.parse().ok());
        if let (Some(memory), Some(stamp)) = (&self.memory, stamp) {
            let signature =
                header_text(response.headers(), STAMP_SIGNATURE_HEADER).map(str::to_owned);
            let was_reminded = path == HUB_REMINDER_URL_PATH && response.status().is_success();
            memory.note_stamp(stamp, signature, was_reminded);
        }
        // Taken for another FleetLock server, a proxy would switch the quarantine and the freezes off.
        let is_hub = is_from_hub(&response);
        if let Some(memory) = &self.memory
            && memory.note_server(&self.server.url, is_hub)
            && !is_hub
        {
            let message = format!(
                "{url}: {} is not an answer of the hub, but probably of a proxy. If another FleetLock \
                 server has replaced the hub, delete /var/lib/lockkeeper/{HUB_MEMORY_FILE} and restart lockkeeperd",
                response.status()
            );
            return Err(LockStoreError::Unreachable { message });
        }
        Ok(response)
    }

    /// Returns the certificates of the server and of this client, or `None` without TLS.
    pub(super) async fn certificates(&self) -> Option<Vec<CertificateDates>> {
        let url = Some(self.url()).filter(|url| url.starts_with("https://"))?;
        let (options, proxy) = self.client_options();
        let served = http::fetch_unverified_certificate(&url, &options, proxy).await;
        let served = Vec::from_iter(served.ok().map(Into::into));
        let mut found =
            dates_of_chain(&format!("the certificate of {url}"), &served, options.ca_file);
        found.extend(
            options.identity.into_iter().flat_map(|(file, _)| {
                dates_of_file("the client certificate", file, options.ca_file)
            }),
        );
        Some(found)
    }

    fn client_options(&self) -> (HttpClientOptions<'_>, HttpProxy<'_>) {
        let FleetLockServer { ca_file, identity, timeout, proxy, .. } = &*self.server;
        let options = HttpClientOptions {
            ca_file: ca_file.as_deref(),
            identity: identity.as_ref().map(|(cert, key)| (cert.as_path(), key.as_path())),
            timeout: *timeout,
        };
        (options, if proxy.is_empty() { HttpProxy::Direct } else { HttpProxy::Url(proxy) })
    }

    fn read_token(&self) -> Result<Option<String>, http::HttpError> {
        self.server.token_file.as_deref().map(http::read_newest_bearer_token).transpose()
    }

    fn load_addresses(&self) -> Addresses {
        let Some(file) = &self.addresses else { return Addresses::default() };
        file.load(&self.server.url, &self.read_token().ok().flatten().unwrap_or_default())
    }

    fn http_client(&self, moved: Option<&HubAddress>) -> Result<Client, http::HttpError> {
        let mut cached = self.client.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, client)) = cached.as_ref().filter(|(address, _)| address.as_ref() == moved)
        {
            return Ok(client.clone());
        }
        let (options, proxy) = self.client_options();
        let client = match moved {
            Some(moved) => http::build_client_trusting(moved.trusted.as_deref(), &options, proxy)?,
            None => http::build_client_with_proxy(&options, proxy)?,
        };
        *cached = Some((moved.cloned(), client.clone()));
        Ok(client)
    }
}

fn is_from_hub(response: &Response) -> bool {
    response.headers().contains_key(HUB_MARKER_HEADER)
}

pub(super) fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}
