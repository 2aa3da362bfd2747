//! Builds the request to a webhook from the files that its settings name. They are read at each
//! attempt, so changing them needs no reload.

use std::path::{Path, PathBuf};

use lockkeeper_config::notify::{WebhookFormat, WebhookSettings};
use lockkeeper_fleet::messages::{
    message::Notification,
    webhook::{WebhookTemplateError, render_webhook_body},
};
use lockkeeper_host::clock;
use lockkeeper_http::{self as http, HttpError};
use reqwest::{
    Url,
    header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue},
};

/// A file that the notification settings name is unreadable or invalid.
#[derive(Debug, thiserror::Error)]
pub enum NotifyFileError {
    #[error(transparent)]
    Read(#[from] HttpError),
    /// The file does not contain exactly one HTTP or HTTPS URL.
    #[error("{} must hold one http:// or https:// URL", .0.display())]
    InvalidUrl(PathBuf),
    /// The line is not quoted, because it may have a secret.
    #[error("{}: line {} is not \"Name: value\"", .0.display(), .1)]
    InvalidHeader(PathBuf, usize),
    /// The file does not contain a valid webhook template.
    #[error("{}: {}", .0.display(), .1)]
    Template(PathBuf, #[source] WebhookTemplateError),
}

pub(super) struct WebhookRequest {
    pub url: Url,
    pub headers: HeaderMap,
    pub body: String,
}

impl WebhookRequest {
    pub(super) fn new(
        webhook: &WebhookSettings,
        message: &Notification,
        link: &str,
    ) -> Result<Self, NotifyFileError> {
        let mut url = read_url_from_file(&webhook.url_file)?;
        let path = url.path().trim_end_matches('/').to_owned();
        let (root, topic) = path.rsplit_once('/').unwrap_or_default();
        if webhook.format == WebhookFormat::Ntfy {
            url.set_path(&format!("{root}/"));
        }
        let template = match &webhook.template_file {
            Some(file) => read_text(file)?,
            None => webhook.format.template().to_owned(),
        };
        let body = render_webhook_body(&template, message, link, topic).map_err(|error| {
            NotifyFileError::Template(webhook.template_file.clone().unwrap_or_default(), error)
        })?;
        let mut headers =
            HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
        if let Some(file) = &webhook.token_file {
            let bearer = format!("Bearer {}", http::read_newest_bearer_token(file)?);
            headers.insert(
                AUTHORIZATION,
                bearer.parse().map_err(|_| HttpError::NoToken(file.clone()))?,
            );
        }
        if let Some(file) = &webhook.headers_file {
            headers.extend(read_headers_from_file(file)?);
        }
        Ok(Self { url, headers, body })
    }
}

fn read_text(file: &Path) -> Result<String, HttpError> {
    Ok(String::from_utf8_lossy(&http::read_file(file)?).trim_start_matches('\u{feff}').to_owned())
}

/// Validates the webhook template in `file` by rendering a test notification with it.
pub fn validate_webhook_template(file: &Path) -> Result<(), NotifyFileError> {
    let message = Notification::new_test_message("", clock::wall_clock_now());
    let body = render_webhook_body(&read_text(file)?, &message, "", "");
    body.map(drop).map_err(|error| NotifyFileError::Template(file.to_owned(), error))
}

/// Reads the single HTTP or HTTPS URL that `file` must contain.
pub fn read_url_from_file(file: &Path) -> Result<Url, NotifyFileError> {
    let text = read_text(file)?.trim().to_owned();
    let is_valid = |url: &Url| {
        ["http", "https"].contains(&url.scheme()) && !text.contains(char::is_whitespace)
    };
    Url::parse(&text)
        .ok()
        .filter(is_valid)
        .ok_or_else(|| NotifyFileError::InvalidUrl(file.to_owned()))
}

/// Reads one or more lines `Name: value`. Empty lines and comments are skipped.
pub fn read_headers_from_file(file: &Path) -> Result<HeaderMap, NotifyFileError> {
    let parse = |line: &str| {
        let (name, value) = line.split_once(':')?;
        Some((name.trim().parse::<HeaderName>().ok()?, value.trim().parse::<HeaderValue>().ok()?))
    };
    let text = read_text(file)?;
    let lines = text
        .lines()
        .map(str::trim)
        .zip(1..)
        .filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    let invalid = |number| NotifyFileError::InvalidHeader(file.to_owned(), number);
    let headers = lines.map(|(line, number)| parse(line).ok_or_else(|| invalid(number)));
    let headers: HeaderMap = headers.collect::<Result<_, _>>()?;
    if headers.is_empty() { Err(invalid(1)) } else { Ok(headers) }
}
