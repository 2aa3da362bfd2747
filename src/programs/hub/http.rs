//! Routes and validates the HTTP requests of the FleetLock API. It is strict where the protocol is
//! specific, and lenient elsewhere: it accepts any content type, and unknown fields in the body.

use std::{sync::Arc, time::Duration};

use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode,
    body::{Body as _, Bytes, Incoming},
    header::{AUTHORIZATION, CONNECTION, HeaderValue},
    http::request::Parts,
};
use lockkeeper_core::{
    quarantine::MAX_QUARANTINE_BYTES,
    text::{DurationPrecision, format_duration},
};
use lockkeeper_fleet::{documents::MAX_DOCUMENT_BYTES, record::HubContact};
use lockkeeper_lock::fleetlock::{
    access::{Access, AccessRequest, HubAddress},
    reminder::{StoreStamp, memorable_part},
    wire::{self, QueryOrChangeGroupRequest, WaitRequest},
};
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use tracing::debug;

use super::{
    canaries::MAX_CANARY_REQUEST_BYTES,
    connections::Connection,
    handler::{FleetLockClientIdentity, FleetLockRequestHandler},
    limits::take_permit,
    recent::RECENT,
    recovery::SOLE_WITNESS_REASON,
    refusals::log_refusal,
    response::HubResponse,
    rights::{Caller, ClientRole},
    secrets::{ListenerSecrets, claimed_machine},
    signatures::Signed,
};

/// Maximum size of a request body. A FleetLock request has about a hundred bytes.
const MAX_REQUEST_BODY_BYTES: usize = 16 * 1024;
/// Shorter than the time after which proxies give up on a request.
const LONGEST_WAIT: Duration = Duration::from_secs(25);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Route {
    Lock,
    Unlock,
    Wait,
    Group,
    Record,
    Fleet,
    Documents,
    Canary,
    Quarantine,
    Turn,
    Messages,
    Settings,
    Access,
    Reminder,
}

/// Each route with its path and the size limit of its body.
const ROUTES: [(Route, &str, usize); 14] = [
    (Route::Lock, wire::PRE_REBOOT_LOCK_URL_PATH, MAX_REQUEST_BODY_BYTES),
    (Route::Unlock, wire::STEADY_STATE_UNLOCK_URL_PATH, MAX_REQUEST_BODY_BYTES),
    (Route::Wait, wire::HUB_WAIT_URL_PATH, MAX_REQUEST_BODY_BYTES),
    (Route::Group, wire::HUB_GROUP_URL_PATH, MAX_REQUEST_BODY_BYTES),
    (Route::Record, wire::HUB_NODE_RECORD_URL_PATH, MAX_REQUEST_BODY_BYTES),
    (Route::Fleet, wire::HUB_FLEET_URL_PATH, MAX_REQUEST_BODY_BYTES),
    // Leaves room for the escapes of a document in a JSON string.
    (Route::Documents, wire::HUB_DOCUMENTS_URL_PATH, 2 * MAX_DOCUMENT_BYTES),
    (Route::Canary, wire::HUB_CANARY_URL_PATH, MAX_CANARY_REQUEST_BYTES),
    (Route::Quarantine, wire::HUB_QUARANTINE_URL_PATH, MAX_QUARANTINE_BYTES),
    (Route::Turn, wire::HUB_TURN_URL_PATH, MAX_QUARANTINE_BYTES),
    (Route::Messages, wire::NOTIFICATION_PROBLEMS_URL_PATH, MAX_REQUEST_BODY_BYTES),
    (Route::Settings, wire::HUB_SETTINGS_URL_PATH, MAX_REQUEST_BODY_BYTES),
    (Route::Access, wire::HUB_ACCESS_URL_PATH, MAX_REQUEST_BODY_BYTES),
    (Route::Reminder, wire::HUB_REMINDER_URL_PATH, 2 * MAX_QUARANTINE_BYTES),
];

/// Returns the paths that need a client's token, so that a test can check the rights on all of them.
#[must_use]
pub fn client_paths() -> [&'static str; ROUTES.len()] {
    ROUTES.map(|(_, path, _)| path)
}

/// One request to the FleetLock API, and what serves it.
struct Exchange<'a> {
    handler: &'a Arc<FleetLockRequestHandler>,
    secrets: &'a ListenerSecrets,
    connection: &'a Connection,
    head: Parts,
}

/// Handles one HTTP request. `read_timeout` limits the time for receiving its body.
pub(super) async fn serve_fleetlock_request(
    handler: &Arc<FleetLockRequestHandler>,
    secrets: &ListenerSecrets,
    (connection, read_timeout): (&Connection, Duration),
    request: Request<Incoming>,
) -> Response<Full<Bytes>> {
    let (head, body) = request.into_parts();
    let (exchange, mut headers) =
        (Exchange { handler, secrets, connection, head }, HeaderMap::new());
    let answer =
        exchange.answer(body, read_timeout, &mut headers).await.unwrap_or_else(|refusal| refusal);
    let (method, path) = (&exchange.head.method, exchange.head.uri.path());
    debug!(%method, path, kind = answer.kind_for_log(), "handled a request");
    let why = answer.problem_text().map(str::to_owned);
    let mut response = answer.into_response();
    if let (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN, Some(why)) = (response.status(), why)
    {
        log_refusal(connection.peer, claimed_machine(exchange.authorization()), path, &why);
    }
    let asks_again =
        path == wire::HUB_WAIT_URL_PATH || response.headers().contains_key(wire::WAIT_HEADER);
    if !asks_again && connection.is_crowded() {
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response.headers_mut().extend(headers);
    response
}

impl Exchange<'_> {
    /// Adds to `headers` what only a client with a token may learn.
    async fn answer(
        &self,
        body: Incoming,
        read_timeout: Duration,
        headers: &mut HeaderMap,
    ) -> Result<HubResponse, HubResponse> {
        let (path, losses) = (self.head.uri.path(), &self.handler.losses);
        if path == "/healthz" {
            let is_read = [Method::GET, Method::HEAD].contains(&self.head.method);
            return Ok(if is_read {
                self.handler.handle_healthz().await
            } else {
                HubResponse::method_not_allowed("GET")
            });
        }
        let (route, _, limit) =
            ROUTES.into_iter().find(|(_, known, _)| *known == path).ok_or_else(|| {
                let (lock, unlock) =
                    (wire::PRE_REBOOT_LOCK_URL_PATH, wire::STEADY_STATE_UNLOCK_URL_PATH);
                let value = format!("no such path; the FleetLock paths are {lock} and {unlock}");
                HubResponse::error_with_status(StatusCode::NOT_FOUND, "not_found", value)
            })?;
        let caller = self.validate_method_and_headers()?;
        let body = read_request_body(read_timeout, body, limit).await?;
        let _busy = self.connection.keep_open();
        let is_agent = self.header(wire::STORE_STAMP_HEADER).is_some();
        if !is_agent || caller.role == ClientRole::Administrator {
            self.handler.token_users.note(&caller, self.connection.peer);
        }
        let mut add_header = |name, text: Option<String>| {
            headers.extend(
                text.and_then(|text| HeaderValue::try_from(text).ok())
                    .map(|value| (hyper::header::HeaderName::from_static(name), value)),
            );
        };
        add_header(
            wire::NEXT_ADDRESS_HEADER,
            self.secrets.next_address.as_ref().map(HubAddress::digest),
        );
        add_header(wire::ALARM_HEADER, self.handler.alarms.borrow().clone());
        // No slot is granted on an old reading. The hub's next address must be learnt without the store.
        let max_age = if route == Route::Lock { Duration::ZERO } else { RECENT };
        let mut fits = true;
        if let Some(stamp) = self.stamp().filter(|_| route != Route::Access) {
            let signature = self.header(wire::STAMP_SIGNATURE_HEADER);
            let is_signed = || self.secrets.has_signed(Signed::Stamp(&stamp), signature.as_deref());
            fits = losses.check_stamp(&stamp, max_age, (&caller, is_signed)).await?;
            if !fits && route != Route::Reminder {
                let why = "the hub has lost data, and needs this machine's reminder first";
                return Err(HubResponse::error_with_status(
                    StatusCode::PRECONDITION_REQUIRED,
                    "reminder_needed",
                    why,
                ));
            }
        }
        let answer = match route {
            // The hub has not asked for it.
            Route::Reminder if fits => Ok(HubResponse::Ok),
            Route::Lock if losses.is_sole_witness(&caller) => {
                let kind = wire::ERROR_KIND_GROUP_HALTED;
                Err(HubResponse::error_with_status(StatusCode::CONFLICT, kind, SOLE_WITNESS_REASON))
            }
            _ => self.dispatch(route, &body, caller).await,
        };
        if is_agent && !answer.as_ref().is_err_and(HubResponse::is_store_failure) {
            let stamp = losses.stamp().await.ok();
            let signature =
                stamp.as_ref().and_then(|stamp| self.secrets.sign(Signed::Stamp(stamp)));
            add_header(wire::STORE_STAMP_HEADER, stamp.map(|stamp| stamp.to_string()));
            add_header(wire::STAMP_SIGNATURE_HEADER, signature);
        }
        answer
    }

    /// Releases, halts and the quarantine are never refused for load.
    async fn dispatch(
        &self,
        route: Route,
        body: &[u8],
        caller: Caller,
    ) -> Result<HubResponse, HubResponse> {
        let handler = self.handler;
        let may_be_refused =
            [Route::Record, Route::Documents, Route::Canary, Route::Messages].contains(&route);
        let _permit =
            may_be_refused.then(|| take_permit(&handler.limits.other_requests)).transpose()?;
        match route {
            Route::Lock | Route::Unlock | Route::Group => {
                self.serve_lock_request(route, body, caller).await
            }
            Route::Wait => {
                let WaitRequest { group, seen, millis } = parse(body)?;
                let limit = Duration::from_millis(millis).min(LONGEST_WAIT);
                let _permit =
                    self.connection.may_wait().ok_or_else(|| HubResponse::overloaded(limit))?;
                let has_changed =
                    timeout(limit, handler.room.wait_for_change(&group, seen)).await.is_ok();
                Ok(HubResponse::ok_with_json(&has_changed))
            }
            Route::Record => {
                let next_address = self.header(wire::NEXT_ADDRESS_HEADER);
                let contact = HubContact {
                    store: self.stamp().map(|stamp| stamp.id),
                    token: caller.token.clone(),
                    next_address,
                };
                Box::pin(handler.store_or_delete_node_record(parse(body)?, &caller, contact)).await
            }
            Route::Fleet => Box::pin(handler.respond_with_fleet(&caller)).await,
            Route::Documents => {
                Box::pin(handler.handle_documents_request(parse(body)?, &caller.role)).await
            }
            Route::Canary => {
                Box::pin(handler.handle_canary_request(parse(body)?, &caller.role)).await
            }
            Route::Quarantine => {
                Box::pin(handler.handle_quarantine_request(parse(body)?, &caller, self.secrets))
                    .await
            }
            Route::Turn => Box::pin(handler.handle_turn_request(parse(body)?, &caller.role)).await,
            Route::Messages => Box::pin(handler.handle_notification_problems()).await,
            Route::Settings => {
                Box::pin(handler.read_or_change_settings(parse(body)?, &caller)).await
            }
            Route::Reminder => {
                Box::pin(handler.handle_reminder(parse(body)?, &caller, self.secrets)).await
            }
            Route::Access => {
                let AccessRequest { token_for } = parse(body)?;
                let is_administrator = caller.role == ClientRole::Administrator;
                let node = token_for.filter(|_| is_administrator);
                let machine_token = node.and_then(|node| self.secrets.ordinary_token_of(&node));
                let next = self.secrets.announcement_for(caller.node.as_deref());
                let certificates = handler.certificates.borrow().clone();
                Ok(HubResponse::ok_with_json(&Access {
                    is_administrator,
                    machine_token,
                    next,
                    certificates,
                }))
            }
        }
    }

    async fn serve_lock_request(
        &self,
        route: Route,
        body: &[u8],
        caller: Caller,
    ) -> Result<HubResponse, HubResponse> {
        let request: QueryOrChangeGroupRequest = serde_json::from_slice(body).map_err(|error| {
            HubResponse::invalid_body(format!(
                "the body is not {{\"client_params\":{{\"id\",\"group\"}}}}: {error}"
            ))
        })?;
        if let Some(mistake) = request.client_params.validation_error() {
            return Err(bad_request("invalid_client_params", mistake.to_string()));
        }
        let [nonce, name] = [wire::CLIENT_NONCE_HEADER, wire::CLIENT_HOST_NAME_HEADER]
            .map(|name| self.header(name).unwrap_or_default());
        let client = FleetLockClientIdentity {
            params: request.client_params.clone(),
            role: caller.role.clone(),
            nonce,
            name,
            asks_for_turn: self.header(wire::ASKS_FOR_TURN_HEADER).is_some(),
        };
        let (handler, group) = (Arc::clone(self.handler), client.params.group.clone());
        // Run in a separate task, so that a client that disconnects cannot interrupt a change to the
        // store.
        let served = tokio::spawn(Box::pin(async move {
            match route {
                Route::Lock => Box::pin(handler.acquire_slot_or_queue(client)).await,
                Route::Unlock => Box::pin(handler.release_client_slot(client)).await,
                _ => Box::pin(handler.query_or_change_group(request, &caller)).await,
            }
        }));
        let mut response = served.await.unwrap_or_else(|error| {
            let (status, kind) = (StatusCode::INTERNAL_SERVER_ERROR, "internal_error");
            Err(HubResponse::error_with_status(status, kind, error.to_string()))
        })?;
        if let HubResponse::Group(seen) = &mut response {
            let settings = seen.settings.as_ref().filter(|settings| settings.changed.is_some());
            seen.signature =
                settings.and_then(|settings| self.secrets.sign(Signed::Settings(&group, settings)));
            let slots = memorable_part(&seen.view.slots);
            seen.slots_signature = self.secrets.sign(Signed::Slots(&group, &slots));
        }
        Ok(response)
    }

    /// Checks the request's method, bearer token and FleetLock header, and returns the client.
    fn validate_method_and_headers(&self) -> Result<Caller, HubResponse> {
        if self.head.method != Method::POST {
            return Err(HubResponse::method_not_allowed("POST"));
        }
        let caller = self.secrets.authenticate_client(self.authorization()).map_err(|why| {
            HubResponse::error_with_status(StatusCode::UNAUTHORIZED, "unauthorized", why)
        })?;
        let (name, value) = (wire::PROTOCOL_HEADER, wire::PROTOCOL_HEADER_VALUE);
        if self.header(name).as_deref() != Some(value) {
            return Err(bad_request(
                "missing_header",
                format!("this is not a FleetLock request: header {name}: {value} is missing"),
            ));
        }
        Ok(caller)
    }

    fn authorization(&self) -> Option<&[u8]> {
        self.head.headers.get(AUTHORIZATION).map(HeaderValue::as_bytes)
    }

    fn stamp(&self) -> Option<StoreStamp> {
        self.header(wire::STORE_STAMP_HEADER)?.parse().ok()
    }

    fn header(&self, name: &str) -> Option<String> {
        let value = self.head.headers.get(name)?.to_str().ok()?;
        Some(value.chars().take(wire::MAX_CLIENT_ID_BYTES).collect())
    }
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, HubResponse> {
    serde_json::from_slice(body).map_err(|error| HubResponse::invalid_body(error.to_string()))
}

fn bad_request(kind: &str, value: String) -> HubResponse {
    HubResponse::error_with_status(StatusCode::BAD_REQUEST, kind, value)
}

pub(super) async fn read_request_body(
    read_timeout: Duration,
    body: Incoming,
    limit: usize,
) -> Result<Bytes, HubResponse> {
    let too_large = || {
        let value = format!("the body has more than {limit} bytes");
        HubResponse::error_with_status(StatusCode::PAYLOAD_TOO_LARGE, "body_too_large", value)
    };
    if body.size_hint().lower() > limit as u64 {
        return Err(too_large());
    }
    match timeout(read_timeout, Limited::new(body, limit).collect()).await {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large()),
        Ok(Err(error)) => {
            Err(HubResponse::invalid_body(format!("the body cannot be read: {error}")))
        }
        Err(_) => {
            let limit = format_duration(read_timeout, DurationPrecision::Exact);
            let value = format!("the body did not arrive within {limit}");
            Err(HubResponse::error_with_status(StatusCode::REQUEST_TIMEOUT, "slow_body", value))
        }
    }
}
