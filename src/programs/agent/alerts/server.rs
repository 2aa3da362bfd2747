//! Requests to the server in `blockers.alerts_url`.

use std::time::Duration;

use jiff::{Timestamp, fmt::rfc2822::DateTimeParser};
use lockkeeper_config::settings::AlertSettings;
use lockkeeper_http::{self as http, HttpClientOptions};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: usize = 4 * 1024 * 1024;

pub(super) struct ApiResponse {
    /// The HTTP status, unless it means success.
    failure: Option<String>,
    /// The server's time, from the header `Date`.
    pub date: Option<Timestamp>,
    pub body: Vec<u8>,
}

impl ApiResponse {
    pub fn check_status(&self) -> Result<(), String> {
        self.failure
            .as_ref()
            .map_or(Ok(()), |status| Err(format!("the server responded with {status}")))
    }
}

/// Requests `path` below `/api/`. A response with any status is `Ok`.
pub(super) async fn get(server: &AlertSettings, path: &str) -> Result<ApiResponse, String> {
    let peer = HttpClientOptions {
        ca_file: server.ca_file.as_deref(),
        identity: None,
        timeout: REQUEST_TIMEOUT,
    };
    let url = format!("{}/api/{path}", server.url.trim_end_matches('/'));
    let mut request =
        http::build_single_server_client(&peer).map_err(|error| error.to_string())?.get(url);
    if let Some(path) = &server.token_file {
        let token = http::read_newest_bearer_token(path).map_err(|error| error.to_string())?;
        request = request.bearer_auth(token);
    }
    let response = request.send().await.map_err(|error| http::describe_request_error(&error))?;
    let status = response.status();
    let date = response
        .headers()
        .get("date")
        .and_then(|date| DateTimeParser::new().parse_timestamp(date.as_bytes()).ok());
    let body = http::read_size_limited_body(response, MAX_RESPONSE_BYTES)
        .await
        .map_err(|error| error.to_string())?;
    Ok(ApiResponse { failure: (!status.is_success()).then(|| status.to_string()), date, body })
}
