//! Routes the HTTP requests for the web page, its static files and the metrics.

use std::path::Path;

use askama::Template;
use http_body_util::Full;
use hyper::{
    Method, Response, StatusCode,
    body::Bytes,
    header::{ALLOW, AUTHORIZATION, HeaderValue, WWW_AUTHENTICATE},
    http::request::Parts,
};
use lockkeeper_config as config;
use lockkeeper_core::fleet::metrics;
use lockkeeper_host::clock;

use super::{
    address::Address,
    clock::Clock,
    pages::{ErrorPage, FleetPage, MachinePage},
    viewer::Viewer,
};
use crate::secrets::Secrets;

const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src 'self'; \
    form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
const TEXT: &str = "text/plain; charset=utf-8";
/// The URL path, content type and content of each static file.
const FILES: [(&str, &str, &str); 3] = [
    ("/style.css", "text/css; charset=utf-8", include_str!("../templates/style.css")),
    ("/refresh.js", "text/javascript; charset=utf-8", include_str!("../templates/refresh.js")),
    ("/icon.svg", "image/svg+xml", include_str!("../templates/icon.svg")),
];

type Answer = Response<Full<Bytes>>;
/// The HTTP status, title and text of an error page.
type Refusal = (StatusCode, &'static str, String);

/// Handles one HTTP request for the web page or the metrics.
pub(crate) async fn serve(viewer: &Viewer, secrets: &Secrets, request: Parts) -> Answer {
    if !secrets.admit_browser(request.headers.get(AUTHORIZATION).map(HeaderValue::as_bytes)) {
        let mut answer = answer(
            StatusCode::UNAUTHORIZED,
            TEXT,
            "Log in with any name, and a viewer's token as the password.\n",
        );
        answer
            .headers_mut()
            .insert(WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"lockkeeper\""));
        return answer;
    }
    if ![Method::GET, Method::HEAD].contains(&request.method) {
        let mut answer = answer(StatusCode::METHOD_NOT_ALLOWED, TEXT, "This page is read-only.\n");
        answer.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return answer;
    }
    let path = request.uri.path();
    if let Some((_, kind, content)) = FILES.into_iter().find(|(known, ..)| *known == path) {
        return answer(StatusCode::OK, kind, content);
    }
    if path == "/metrics" {
        let seen = viewer.seen().await.ok();
        let problems = seen.as_ref().map(|seen| seen.problems.as_slice()).unwrap_or_default();
        let text = metrics::of_fleet(seen.as_ref().map(|seen| &seen.fleet), problems);
        return answer(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", text);
    }
    let clock = Clock { now: clock::wall(), zone: config::system_zone(Path::new("/")).zone };
    let page = page(viewer, path, request.uri.query().unwrap_or_default(), &clock).await;
    page.unwrap_or_else(|(status, title, text)| {
        html(status, &ErrorPage { clock: &clock, title, text: &text })
    })
}

async fn page(viewer: &Viewer, path: &str, query: &str, clock: &Clock) -> Result<Answer, Refusal> {
    let missing = |text: &str| (StatusCode::NOT_FOUND, "Not found", text.to_owned());
    let down =
        |why: String| (StatusCode::SERVICE_UNAVAILABLE, "The lock store cannot be read", why);
    if !["/", "/machine"].contains(&path) {
        return Err(missing("There is no such page."));
    }
    let address = Address::parse(query)
        .map_err(|error| (StatusCode::BAD_REQUEST, "Bad address", error.to_string()))?;
    let seen = viewer.seen().await.map_err(|error| down(error.to_string()))?;
    if path == "/" {
        return Ok(html(StatusCode::OK, &FleetPage::new(&seen, &address, clock)));
    }
    let id = address.get("id");
    let history = viewer.history(&seen.fleet, id).await.map_err(|error| down(error.to_string()))?;
    let page = MachinePage::new(&seen.fleet, id, &history, clock);
    Ok(html(
        StatusCode::OK,
        &page.ok_or_else(|| missing("No machine has this id. It may have left the fleet."))?,
    ))
}

fn html(status: StatusCode, page: &impl Template) -> Answer {
    match page.render() {
        Ok(text) => answer(status, "text/html; charset=utf-8", text),
        Err(error) => answer(StatusCode::INTERNAL_SERVER_ERROR, TEXT, error.to_string()),
    }
}

fn answer(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Answer {
    let mut answer = Response::new(Full::new(body.into()));
    *answer.status_mut() = status;
    for (name, value) in [
        ("content-type", kind),
        ("content-security-policy", POLICY),
        ("x-content-type-options", "nosniff"),
        ("referrer-policy", "no-referrer"),
        ("cache-control", "no-store"),
    ] {
        answer.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    answer
}
