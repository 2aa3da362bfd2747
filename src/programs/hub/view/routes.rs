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
use lockkeeper_fleet::{metrics, update_log::PublishedLog};
use lockkeeper_host::clock;
use lockkeeper_lock::LockStoreError;

use super::{
    clock::PageClock,
    exports::{EXPORT_PATHS, render_export},
    pages::{ErrorPage, FleetPage, MachinePage},
    query::PageQuery,
    viewer::CachedFleetReader,
};
use crate::{connections::Connection, refusals::log_refusal, secrets::ListenerSecrets};

const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src 'self'; \
    form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
/// The patch report is one self-contained file, without scripts.
const REPORT_SECURITY_POLICY: &str =
    "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'";
const TEXT_CONTENT_TYPE: &str = "text/plain; charset=utf-8";
/// The URL path, content type and content of each static file.
const STATIC_FILES: [(&str, &str, &str); 3] = [
    ("/style.css", "text/css; charset=utf-8", include_str!("../templates/style.css")),
    ("/refresh.js", "text/javascript; charset=utf-8", include_str!("../templates/refresh.js")),
    ("/icon.svg", "image/svg+xml", include_str!("../templates/icon.svg")),
];

type PageResponse = Response<Full<Bytes>>;
/// The HTTP status, title and text of an error page.
type PageError = (StatusCode, &'static str, String);

/// Handles one HTTP request for the web page or the metrics.
pub(crate) async fn serve_page_or_metrics(
    viewer: &CachedFleetReader,
    secrets: &ListenerSecrets,
    connection: &Connection,
    request: Parts,
) -> PageResponse {
    if !secrets.is_browser_authorized(request.headers.get(AUTHORIZATION).map(HeaderValue::as_bytes))
    {
        // A browser first asks without a password.
        if request.headers.contains_key(AUTHORIZATION) {
            log_refusal(connection.peer, None, request.uri.path(), "the page's password is wrong");
        }
        let mut response = build_page_response(
            StatusCode::UNAUTHORIZED,
            TEXT_CONTENT_TYPE,
            "Log in with any name, and a viewer's token as the password.\n",
        );
        response
            .headers_mut()
            .insert(WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"lockkeeper\""));
        return response;
    }
    let _busy = connection.keep_open();
    if ![Method::GET, Method::HEAD].contains(&request.method) {
        let mut response = build_page_response(
            StatusCode::METHOD_NOT_ALLOWED,
            TEXT_CONTENT_TYPE,
            "This page is read-only.\n",
        );
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return response;
    }
    let path = request.uri.path();
    if let Some((_, content_type, content)) =
        STATIC_FILES.into_iter().find(|(known, ..)| *known == path)
    {
        return build_page_response(StatusCode::OK, content_type, content);
    }
    if path == "/metrics" {
        let snapshot = viewer.snapshot().await.ok();
        let problems = snapshot.as_ref().map(|seen| seen.problems.as_slice()).unwrap_or_default();
        let (fleet, unchecked_after) =
            snapshot.as_ref().map(|seen| (&seen.fleet, seen.unchecked_after)).unzip();
        let text = metrics::render_fleet_metrics(
            fleet,
            problems,
            clock::wall_clock_now(),
            unchecked_after.flatten(),
        );
        return build_page_response(
            StatusCode::OK,
            "text/plain; version=0.0.4; charset=utf-8",
            text,
        );
    }
    let clock = PageClock {
        now: clock::wall_clock_now(),
        zone: config::system_time_zone(Path::new("/")).zone,
    };
    let page = render_page(viewer, path, request.uri.query().unwrap_or_default(), &clock).await;
    page.unwrap_or_else(|(status, title, text)| {
        html_response(status, &ErrorPage { clock: &clock, title, text: &text })
    })
}

async fn render_page(
    viewer: &CachedFleetReader,
    path: &str,
    query: &str,
    clock: &PageClock,
) -> Result<PageResponse, PageError> {
    let not_found = |text: &str| (StatusCode::NOT_FOUND, "Not found", text.to_owned());
    let unavailable =
        |why: String| (StatusCode::SERVICE_UNAVAILABLE, "The lock store cannot be read", why);
    let store_failed = |error: LockStoreError| unavailable(error.to_string());
    let no_machine = || not_found("No machine has this id. It may have left the fleet.");
    if !["/", "/machine"].contains(&path) && !EXPORT_PATHS.contains(&path) {
        return Err(not_found("There is no such page."));
    }
    let address = PageQuery::parse(query)
        .map_err(|error| (StatusCode::BAD_REQUEST, "Bad address", error.to_string()))?;
    let snapshot = viewer.snapshot().await.map_err(|error| unavailable(error.to_string()))?;
    if path == "/" {
        let selected =
            viewer.select_machines(&snapshot.fleet, &address).await.map_err(store_failed)?;
        return Ok(html_response(
            StatusCode::OK,
            &FleetPage::new(&snapshot, &address, selected, clock),
        ));
    }
    if path != "/machine" {
        let body = Box::pin(render_export(viewer, &snapshot, path, &address, clock)).await;
        return Ok(export_response(path, body.map_err(store_failed)?.ok_or_else(no_machine)?));
    }
    let history = viewer
        .lock_history_of_node(&snapshot.fleet, address.get("id"))
        .await
        .map_err(store_failed)?;
    let machine = snapshot.fleet.machines.get(address.get("id"));
    let (log_id, mut log) = (machine.and_then(|machine| machine.report()?.documents.log), None);
    viewer
        .store()
        .visit_documents(log_id, |_, text| log = PublishedLog::parse(text))
        .await
        .map_err(store_failed)?;
    let page = MachinePage::new(&snapshot, &address, &history, log, clock);
    Ok(html_response(StatusCode::OK, &page.ok_or_else(no_machine)?))
}

fn export_response(path: &str, body: String) -> PageResponse {
    match path.rsplit_once('.') {
        Some((_, "json")) => build_page_response(StatusCode::OK, "application/json", body),
        Some(_) => build_page_response(StatusCode::OK, "text/csv; charset=utf-8", body),
        None => {
            let mut response =
                build_page_response(StatusCode::OK, "text/html; charset=utf-8", body);
            response.headers_mut().insert(
                "content-security-policy",
                HeaderValue::from_static(REPORT_SECURITY_POLICY),
            );
            response
        }
    }
}

fn html_response(status: StatusCode, page: &impl Template) -> PageResponse {
    match page.render() {
        Ok(text) => build_page_response(status, "text/html; charset=utf-8", text),
        Err(error) => build_page_response(
            StatusCode::INTERNAL_SERVER_ERROR,
            TEXT_CONTENT_TYPE,
            error.to_string(),
        ),
    }
}

fn build_page_response(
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
