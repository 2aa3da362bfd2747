//! Routes the HTTP requests for the web page, its forms, its static files and the metrics.

use std::{path::Path, sync::Arc, time::Duration};

use hyper::{
    Method, Request, StatusCode,
    body::Incoming,
    header::{ALLOW, AUTHORIZATION, HeaderValue, SET_COOKIE, WWW_AUTHENTICATE},
    http::request::Parts,
};
use jiff::tz::TimeZone;
use lockkeeper_config as config;
use lockkeeper_fleet::metrics;
use lockkeeper_host::clock;

use super::{
    actions::{Fields, Proposal},
    exports::{EXPORT_PATHS, render_export},
    fleet_page::FleetPage,
    frame::Frame,
    pages::{ActionPage, ErrorPage, HistoryPage, LoginPage, MachinePage, ReportPage, UpdatesPage},
    query::PageQuery,
    responses::{PageError, PageResponse, TEXT_CONTENT_TYPE, html, redirect, respond, with_header},
    sessions::{
        FORM_COOKIE, Login, SESSION_COOKIE, cookie, new_login_directory, session_cookies,
        strip_login_directory,
    },
    viewer::CachedFleetReader,
};
use crate::{
    connections::Connection, http::read_request_body, refusals::log_refusal,
    secrets::ListenerSecrets,
};

/// The URL path, content type and content of each static file.
const STATIC_FILES: [(&str, &str, &str); 4] = [
    ("/session.js", "text/javascript; charset=utf-8", include_str!("../templates/session.js")),
    ("/style.css", "text/css; charset=utf-8", include_str!("../templates/style.css")),
    ("/refresh.js", "text/javascript; charset=utf-8", include_str!("../templates/refresh.js")),
    ("/icon.svg", "image/svg+xml", include_str!("../templates/icon.svg")),
];
const PAGE_PATHS: [&str; 5] = ["/", "/machine", "/updates", "/history", "/report"];
const FORM_PATHS: [&str; 3] = ["/login", "/logout", "/action"];
const MAX_FORM_BYTES: usize = 16 * 1024;
/// The page's script sets this cookie to the browser's time zone.
const ZONE_COOKIE: &str = "lockkeeper-zone";

/// One request for the page, and what serves it.
struct Visit<'a> {
    viewer: &'a Arc<CachedFleetReader>,
    secrets: &'a ListenerSecrets,
    connection: &'a Connection,
    head: &'a Parts,
    /// The value of the session's cookie, valid or not.
    session: Option<&'a str>,
    frame: Frame,
}

/// Handles one HTTP request. `read_timeout` limits the time for receiving a form.
pub(crate) async fn serve_page_or_metrics(
    viewer: &Arc<CachedFleetReader>,
    secrets: &ListenerSecrets,
    (connection, read_timeout): (&Connection, Duration),
    request: Request<Incoming>,
) -> PageResponse {
    let (head, body) = request.into_parts();
    let session = cookie(&head.headers, SESSION_COOKIE);
    let hub_zone = config::system_time_zone(Path::new("/")).zone;
    let zone = cookie(&head.headers, ZONE_COOKIE).and_then(|name| TimeZone::get(name).ok());
    let now = clock::wall_clock_now();
    let path = strip_login_directory(head.uri.path());
    let shows_notice = path == "/";
    let frame = Frame {
        path: path.to_owned(),
        now,
        zone: zone.unwrap_or_else(|| hub_zone.clone()),
        hub_zone,
        login: session.and_then(|id| viewer.sessions.find(id, secrets, now)),
        has_administrators: secrets.has_administrators(),
        notice: session
            .filter(|_| shows_notice)
            .and_then(|id| viewer.sessions.replace_notice(id, None)),
    };
    let visit = Visit { viewer, secrets, connection, head: &head, session, frame };
    Box::pin(visit.answer(body, read_timeout)).await.unwrap_or_else(
        |PageError { status, title, text }| {
            if status == StatusCode::FORBIDDEN {
                log_refusal(connection.peer, None, path, &text);
            }
            html(status, &ErrorPage { frame: &visit.frame, status, title, text: &text })
        },
    )
}

impl Visit<'_> {
    async fn answer(
        &self,
        body: Incoming,
        read_timeout: Duration,
    ) -> Result<PageResponse, PageError> {
        let (path, frame) = (&*self.frame.path, &self.frame);
        let is_read = [Method::GET, Method::HEAD].contains(&self.head.method);
        let is_form = self.head.method == Method::POST && FORM_PATHS.contains(&path);
        if let Some((_, kind, content)) =
            STATIC_FILES.into_iter().find(|(known, ..)| is_read && *known == path)
        {
            return Ok(respond(StatusCode::OK, kind, content));
        }
        let site = self.head.headers.get("sec-fetch-site");
        if is_form && site.is_some_and(|site| site != "same-origin") {
            return Err(PageError::forbidden(
                "The form was sent by another site. Nothing was changed.",
            ));
        }
        if is_read && path == "/login" {
            return self.login_form(StatusCode::OK, "");
        }
        if is_form && path == "/login" {
            return self.log_in(&self.read_form(body, read_timeout).await?);
        }
        let authorization = self.head.headers.get(AUTHORIZATION).map(HeaderValue::as_bytes);
        if frame.login.is_none() && !self.secrets.is_browser_authorized(authorization) {
            if authorization.is_some() {
                log_refusal(self.connection.peer, None, path, "the page's password is wrong");
            }
            return self.ask_to_log_in("");
        }
        let _busy = self.connection.keep_open();
        let query = self.head.uri.query().unwrap_or_default();
        match path {
            _ if is_form => {
                Box::pin(self.handle_form(self.read_form(body, read_timeout).await?)).await
            }
            _ if !is_read => {
                let refusal = respond(
                    StatusCode::METHOD_NOT_ALLOWED,
                    TEXT_CONTENT_TYPE,
                    "This address is read-only.\n",
                );
                Ok(with_header(refusal, ALLOW, "GET, HEAD"))
            }
            "/metrics" => Ok(self.metrics().await),
            "/action" => {
                Box::pin(self.ask_for_confirmation(&Fields::parse(query.as_bytes()), "")).await
            }
            _ => Box::pin(self.show(path, query)).await,
        }
    }

    /// Programs, and browsers that have a password in the address, need the challenge of HTTP Basic. It
    /// would open a dialog above the form, so a browser that has used the form before does not get it.
    fn ask_to_log_in(&self, problem: &str) -> Result<PageResponse, PageError> {
        let is_known = self.session.or(cookie(&self.head.headers, FORM_COOKIE)).is_some();
        let scheme = if is_known || !problem.is_empty() { "Bearer" } else { "Basic" };
        let form = self.login_form(StatusCode::UNAUTHORIZED, problem)?;
        Ok(with_header(form, WWW_AUTHENTICATE, &format!("{scheme} realm=\"lockkeeper\"")))
    }

    /// Each form leads to a new directory, because another application may have chosen the present one.
    fn login_form(&self, status: StatusCode, problem: &str) -> Result<PageResponse, PageError> {
        let up = if self.frame.path == self.head.uri.path() { "" } else { "../" };
        let action = &format!("{up}{}/login", new_login_directory().map_err(cannot_log_in)?);
        Ok(html(status, &LoginPage { frame: &self.frame, problem, action }))
    }

    async fn read_form(&self, body: Incoming, read_timeout: Duration) -> Result<Fields, PageError> {
        let body =
            read_request_body(read_timeout, body, MAX_FORM_BYTES).await.map_err(|refusal| {
                PageError::new(
                    StatusCode::BAD_REQUEST,
                    "Bad form",
                    refusal.problem_text().unwrap_or_default(),
                )
            })?;
        Ok(Fields::parse(&body))
    }

    fn log_in(&self, form: &Fields) -> Result<PageResponse, PageError> {
        let (sessions, password) = (&self.viewer.sessions, form.get("password"));
        let Some(caller) = self.secrets.page_user(password.as_bytes()) else {
            log_refusal(self.connection.peer, None, "/login", "the page's password is wrong");
            return self.ask_to_log_in("The password is wrong.");
        };
        sessions.end(self.session.unwrap_or_default());
        let id = sessions.begin(caller, form.get("name"), self.frame.now).map_err(cannot_log_in)?;
        let is_secure = self.secrets.tls.is_some()
            || self.head.headers.get("x-forwarded-proto").is_some_and(|scheme| scheme == "https");
        let [session, marker] = session_cookies(&id, is_secure);
        Ok(with_header(with_header(redirect("./"), SET_COOKIE, &session), SET_COOKIE, &marker))
    }

    fn administrator(&self) -> Result<&Login, PageError> {
        let login = self.frame.login.as_ref().filter(|login| login.is_administrator());
        login.ok_or_else(|| {
            PageError::forbidden("Only an administrator who has logged in can do this.")
        })
    }

    async fn handle_form(&self, form: Fields) -> Result<PageResponse, PageError> {
        let session = self.session.unwrap_or_default();
        if !self.frame.login.as_ref().is_some_and(|login| login.has_sent(form.get("token"))) {
            return Err(PageError::forbidden(
                "The form does not belong to your login. Nothing was changed.",
            ));
        }
        if self.frame.path == "/logout" {
            self.viewer.sessions.end(session);
            return Ok(redirect("login"));
        }
        let (login, viewer) = (self.administrator()?.clone(), Arc::clone(self.viewer));
        viewer.forget_snapshot().await;
        let snapshot = viewer.snapshot().await?;
        let proposal =
            Proposal::new(&snapshot, &form, &login, self.frame.now).map_err(not_possible)?;
        if proposal.digest() != form.get("seen") {
            return self
                .ask_for_confirmation(
                    &form,
                    "The fleet has changed meanwhile. Please read this again.",
                )
                .await;
        }
        let (notice, changes) =
            (proposal.notice, proposal.into_changes(&form).map_err(not_possible)?);
        // In a task of its own, so that a browser that goes away cannot leave the changes half made.
        let changing = tokio::spawn(async move {
            let result = changes.make(&viewer.lock, &login).await;
            viewer.forget_snapshot().await;
            result
        });
        match changing.await.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(()) => {
                self.viewer.sessions.replace_notice(session, Some(notice.to_owned()));
                Ok(redirect("./"))
            }
            Err(why) => Err(not_possible(why)),
        }
    }

    async fn ask_for_confirmation(
        &self,
        fields: &Fields,
        problem: &str,
    ) -> Result<PageResponse, PageError> {
        let (login, snapshot) = (self.administrator()?, self.viewer.snapshot().await?);
        let proposal =
            Proposal::new(&snapshot, fields, login, self.frame.now).map_err(not_possible)?;
        let status = if problem.is_empty() { StatusCode::OK } else { StatusCode::CONFLICT };
        let mut problem = problem;
        if fields.get("do") == "quarantine" {
            let machines = Vec::from_iter(&snapshot.fleet.machines);
            let (sources, _) = self.viewer.read_backlog(&snapshot.fleet, &machines).await?;
            if !sources
                .iter()
                .any(|source| source.is_named(fields.get("package"), fields.get("version")))
            {
                problem = "No machine is offered this version. Check the spelling.";
            }
        }
        Ok(html(status, &ActionPage { frame: &self.frame, login, fields, proposal, problem }))
    }

    async fn metrics(&self) -> PageResponse {
        let snapshot = self.viewer.snapshot().await.ok();
        let problems = snapshot.as_ref().map_or_default(|seen| seen.problems.as_slice());
        let (fleet, unchecked_after) =
            snapshot.as_ref().map(|seen| (&seen.fleet, seen.unchecked_after)).unzip();
        let text = metrics::render_fleet_metrics(
            fleet,
            problems,
            clock::wall_clock_now(),
            unchecked_after.flatten(),
        );
        respond(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", text)
    }

    async fn show(&self, path: &str, query: &str) -> Result<PageResponse, PageError> {
        let no_machine =
            || PageError::not_found("No machine has this id. It may have left the fleet.");
        if !PAGE_PATHS.contains(&path) && !EXPORT_PATHS.contains(&path) {
            return Err(PageError::not_found("There is no such page."));
        }
        let address = &PageQuery::parse(query).map_err(|error| {
            PageError::new(StatusCode::BAD_REQUEST, "Bad address", error.to_string())
        })?;
        let (viewer, frame, ok) = (&**self.viewer, &self.frame, StatusCode::OK);
        let snapshot = &viewer.snapshot().await?;
        Ok(match path {
            "/" => html(ok, &FleetPage::read(viewer, snapshot, address, frame).await?),
            "/updates" => html(ok, &UpdatesPage::read(viewer, snapshot, address, frame).await?),
            "/history" => html(ok, &HistoryPage::read(viewer, snapshot, address, frame).await?),
            "/report" => html(ok, &ReportPage::read(viewer, snapshot, address, frame).await?),
            "/machine" => html(
                ok,
                &MachinePage::read(viewer, snapshot, address, frame)
                    .await?
                    .ok_or_else(no_machine)?,
            ),
            _ => {
                let body = render_export(viewer, snapshot, path, address, frame)
                    .await?
                    .ok_or_else(no_machine)?;
                let is_json = path.rsplit('.').next() == Some("json");
                respond(
                    ok,
                    if is_json { "application/json" } else { "text/csv; charset=utf-8" },
                    body,
                )
            }
        })
    }
}

fn not_possible(why: String) -> PageError {
    PageError::new(StatusCode::CONFLICT, "Not possible", why)
}

fn cannot_log_in(error: impl std::fmt::Display) -> PageError {
    PageError::new(StatusCode::INTERNAL_SERVER_ERROR, "Cannot log in", error.to_string())
}
