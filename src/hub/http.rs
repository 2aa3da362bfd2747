//! Routes and validates the HTTP requests of the FleetLock API. It is strict where the protocol is
//! specific, and lenient elsewhere: it accepts any content type, and unknown fields in the body.

use std::{sync::Arc, time::Duration};

use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::{
    Method, Request, Response, StatusCode,
    body::{Body as _, Bytes, Incoming},
    header::AUTHORIZATION,
};
use lockkeeper_core::text::{Precision, duration};
use lockkeeper_lock::fleetlock::wire::{
    FLEET, GROUP, GroupRequest, HEADER, HEADER_VALUE, LONGEST_ID, MESSAGES, NAME_HEADER, NODE,
    NONCE_HEADER, PRE_REBOOT, STEADY_STATE,
};
use tokio::time::timeout;
use tracing::debug;

use super::{
    answer::Answer,
    handler::{Client, Handler},
    secrets::Secrets,
};

/// Maximum size of a request body. A FleetLock request has about a hundred bytes.
const LONGEST_BODY: usize = 16 * 1024;

/// The lock operation that a request's path selects.
#[derive(Clone, Copy, Debug)]
enum Verb {
    Lock,
    Unlock,
    Group,
}

/// Handles one HTTP request. `read_timeout` limits the time for receiving its body.
pub(super) async fn serve(
    handler: Arc<Handler>,
    secrets: Arc<Secrets>,
    patience: Duration,
    request: Request<Incoming>,
) -> Response<Full<Bytes>> {
    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
    let answer = answer(handler, &secrets, patience, request).await;
    debug!(%method, path, kind = answer.kind(), "handled a request");
    answer.into_response()
}

async fn answer(
    handler: Arc<Handler>,
    secrets: &Secrets,
    patience: Duration,
    request: Request<Incoming>,
) -> Answer {
    let verb = match request.uri().path() {
        PRE_REBOOT => Verb::Lock,
        STEADY_STATE => Verb::Unlock,
        GROUP => Verb::Group,
        NODE | FLEET | MESSAGES => {
            return records(&handler, secrets, patience, request)
                .await
                .unwrap_or_else(|refusal| refusal);
        }
        "/healthz" if [Method::GET, Method::HEAD].contains(request.method()) => {
            return handler.health().await;
        }
        "/healthz" => return Answer::method("GET"),
        _ => {
            let value = format!("no such path; the FleetLock paths are {PRE_REBOOT} and {STEADY_STATE}");
            return Answer::problem(StatusCode::NOT_FOUND, "not_found", value);
        }
    };
    let (client, asked) = match read(secrets, patience, request).await {
        Ok(asked) => asked,
        Err(refusal) => return refusal,
    };
    // Run in a separate task, so that a client that disconnects cannot interrupt a change to the
    // store.
    let served = tokio::spawn(async move {
        match verb {
            Verb::Lock => handler.lock(client).await,
            Verb::Unlock => handler.unlock(client).await,
            Verb::Group => handler.group(asked).await,
        }
    });
    served.await.unwrap_or_else(|error| {
        let (status, kind) = (StatusCode::INTERNAL_SERVER_ERROR, "internal_error");
        Answer::problem(status, kind, error.to_string())
    })
}

/// Handles the requests for node records, the fleet and notification problems, which do not involve
/// a lock slot.
async fn records(
    handler: &Handler,
    secrets: &Secrets,
    patience: Duration,
    request: Request<Incoming>,
) -> Result<Answer, Answer> {
    admit(secrets, &request)?;
    let (head, rest) = request.into_parts();
    let body = body(patience, rest).await?;
    Ok(match head.uri.path() {
        NODE => handler.node(&body).await,
        FLEET => handler.fleet(secrets).await,
        _ => handler.messages().await,
    })
}

fn bad(kind: &str, value: String) -> Answer {
    Answer::problem(StatusCode::BAD_REQUEST, kind, value)
}

/// Checks the request's method, bearer token and FleetLock header.
fn admit(secrets: &Secrets, request: &Request<Incoming>) -> Result<(), Answer> {
    if request.method() != Method::POST {
        return Err(Answer::method("POST"));
    }
    let authorization =
        request.headers().get(AUTHORIZATION).map(hyper::header::HeaderValue::as_bytes);
    if !secrets.admit(authorization) {
        let value = "this server requires a token: Authorization: Bearer …";
        return Err(Answer::problem(StatusCode::UNAUTHORIZED, "unauthorized", value));
    }
    let header = request.headers().get(HEADER);
    if header.is_none_or(|value| value.as_bytes() != HEADER_VALUE.as_bytes()) {
        let value =
            format!("this is not a FleetLock request: header {HEADER}: {HEADER_VALUE} is missing");
        return Err(bad("missing_header", value));
    }
    Ok(())
}

/// Validates and parses a lock request, and returns the client's identity and the request body.
async fn read(
    secrets: &Secrets,
    patience: Duration,
    request: Request<Incoming>,
) -> Result<(Client, GroupRequest), Answer> {
    admit(secrets, &request)?;
    let more = |name: &str| {
        let value = request.headers().get(name).and_then(|value| value.to_str().ok());
        value.unwrap_or_default().chars().take(LONGEST_ID).collect::<String>()
    };
    let (nonce, name) = (more(NONCE_HEADER), more(NAME_HEADER));
    let body = body(patience, request.into_body()).await?;
    let request: GroupRequest = serde_json::from_slice(&body).map_err(|error| {
        bad(
            "invalid_body",
            format!("the body is not {{\"client_params\":{{\"id\",\"group\"}}}}: {error}"),
        )
    })?;
    match request.client_params.mistake() {
        Some(mistake) => Err(bad("invalid_client_params", mistake.to_string())),
        None => Ok((Client { params: request.client_params.clone(), nonce, name }, request)),
    }
}

async fn body(patience: Duration, body: Incoming) -> Result<Bytes, Answer> {
    let too_large = || {
        let value = format!("the body has more than {LONGEST_BODY} bytes");
        Answer::problem(StatusCode::PAYLOAD_TOO_LARGE, "body_too_large", value)
    };
    if body.size_hint().lower() > LONGEST_BODY as u64 {
        return Err(too_large());
    }
    match timeout(patience, Limited::new(body, LONGEST_BODY).collect()).await {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large()),
        Ok(Err(error)) => {
            let value = format!("the body cannot be read: {error}");
            Err(Answer::problem(StatusCode::BAD_REQUEST, "invalid_body", value))
        }
        Err(_) => {
            let limit = duration(patience, Precision::Exact);
            let value = format!("the body did not arrive within {limit}");
            Err(Answer::problem(StatusCode::REQUEST_TIMEOUT, "slow_body", value))
        }
    }
}
