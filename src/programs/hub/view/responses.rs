//! Builds the page's HTTP responses, with the headers that confine what a browser does with them.

use askama::Template;
use http_body_util::Full;
use hyper::{
    Response, StatusCode,
    body::Bytes,
    header::{HeaderName, HeaderValue, LOCATION},
};
use lockkeeper_lock::LockStoreError;

use super::viewer::FleetReadError;

const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src 'self'; \
    form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
pub(super) const TEXT_CONTENT_TYPE: &str = "text/plain; charset=utf-8";

pub(super) type PageResponse = Response<Full<Bytes>>;

/// The content of an error page.
pub(super) struct PageError {
    pub status: StatusCode,
    pub title: &'static str,
    pub text: String,
}

impl PageError {
    pub(super) fn new(status: StatusCode, title: &'static str, text: impl Into<String>) -> Self {
        Self { status, title, text: text.into() }
    }

    pub(super) fn not_found(text: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, "Not found", text)
    }

    pub(super) fn forbidden(text: &str) -> Self {
        Self::new(StatusCode::FORBIDDEN, "Not allowed", text)
    }
}

impl From<FleetReadError> for PageError {
    fn from(error: FleetReadError) -> Self {
        Self::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "The lock store cannot be read",
            error.to_string(),
        )
    }
}

impl From<LockStoreError> for PageError {
    fn from(error: LockStoreError) -> Self {
        FleetReadError::Store(error.into()).into()
    }
}

pub(super) fn html(status: StatusCode, page: &impl Template) -> PageResponse {
    match page.render() {
        Ok(text) => respond(status, "text/html; charset=utf-8", text),
        Err(error) => {
            respond(StatusCode::INTERNAL_SERVER_ERROR, TEXT_CONTENT_TYPE, error.to_string())
        }
    }
}

/// Sends the browser to a relative address, after a form.
pub(super) fn redirect(address: &str) -> PageResponse {
    with_header(respond(StatusCode::SEE_OTHER, TEXT_CONTENT_TYPE, ""), LOCATION, address)
}

pub(super) fn with_header(
    mut response: PageResponse,
    name: HeaderName,
    value: &str,
) -> PageResponse {
    response.headers_mut().extend(HeaderValue::try_from(value).ok().map(|value| (name, value)));
    response
}

pub(super) fn respond(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<Bytes>,
) -> PageResponse {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    for (name, value) in [
        ("content-type", content_type),
        ("content-security-policy", CONTENT_SECURITY_POLICY),
        ("x-content-type-options", "nosniff"),
        ("referrer-policy", "no-referrer"),
        ("cache-control", "no-store"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
