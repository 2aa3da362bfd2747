//! Makes single attempts to deliver a notification. Webhook and ping URLs are secrets, so they
//! never appear in errors.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_config::{
    self as config,
    notify::{NotifySettings, WebhookFormat},
};
use lockkeeper_core::{
    fleet::messages::{
        mail::format_mail,
        message::Notification,
        outbox::{NotifyTransport, TransportTestResult},
        webhook,
    },
    text,
};
use lockkeeper_host::clock;
use lockkeeper_http::{self as http, HttpClientOptions, HttpError};
use reqwest::{
    RequestBuilder, StatusCode, Url,
    header::{CONTENT_TYPE, RETRY_AFTER},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixStream,
    time::timeout,
};

/// The timeout for one delivery attempt. It is well below the lease time of an elected sender.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(15);

/// Why a delivery attempt failed.
#[derive(Debug, Default)]
pub(super) struct DeliveryFailure {
    pub message: String,
    pub retry_after: Duration,
    status: Option<StatusCode>,
    /// The server's response body. It may repeat the secret URL, so it is shown only in an
    /// administrator's test.
    response_body: String,
}

impl From<String> for DeliveryFailure {
    fn from(why: String) -> Self {
        Self { message: text::sanitize_and_truncate_line(&why, 300), ..Self::default() }
    }
}

impl From<HttpError> for DeliveryFailure {
    fn from(error: HttpError) -> Self {
        error.to_string().into()
    }
}

impl From<NotifyFileError> for DeliveryFailure {
    fn from(error: NotifyFileError) -> Self {
        error.to_string().into()
    }
}

/// A file that the notification settings name is unreadable or invalid.
#[derive(Debug, thiserror::Error)]
pub enum NotifyFileError {
    #[error(transparent)]
    Read(#[from] HttpError),
    /// The file does not contain exactly one HTTP or HTTPS URL.
    #[error("{} must hold one http:// or https:// URL", .0.display())]
    InvalidUrl(PathBuf),
    /// The file does not contain a valid webhook template.
    #[error("{}: {}", .0.display(), .1)]
    Template(PathBuf, #[source] webhook::WebhookTemplateError),
}

/// A test notification was requested, but no transport is configured.
#[derive(Debug, thiserror::Error)]
#[error(
    "no notification target is configured: set notify.webhook_url_file, notify.mail_to or notify.ping_url_file"
)]
pub struct NoTransportConfigured;

/// Delivers notifications through the configured transports. It reads the URL and token files at
/// each attempt, so changing them needs no reload.
#[derive(Clone, Debug)]
pub struct DeliveryClient {
    /// The `[notify]` settings.
    pub notify: NotifySettings,
    /// The socket on which systemd runs `sendmail` for this service, outside its sandbox.
    pub mail_socket: &'static str,
}

impl DeliveryClient {
    /// Sends a test notification from `host` through every configured transport.
    pub async fn send_test_notification(
        &self,
        host: &str,
    ) -> Result<Vec<TransportTestResult>, NoTransportConfigured> {
        let message = Notification::new_test_message(host, clock::wall_clock_now());
        let mut results = Vec::new();
        for transport in self.notify.transports() {
            let failure = self.deliver(transport, &message).await.err();
            let error = failure.map(|failure| {
                format!("{} {}", failure.message, failure.response_body).trim_end().to_owned()
            });
            results.push(TransportTestResult { transport, error });
        }
        if results.is_empty() {
            return Err(NoTransportConfigured);
        }
        Ok(results)
    }

    pub(super) async fn deliver(
        &self,
        transport: NotifyTransport,
        message: &Notification,
    ) -> Result<(), DeliveryFailure> {
        let zone = config::system_time_zone(Path::new("/")).zone;
        let lines = message.lines.iter().map(|line| text::localize_timestamps(line, &zone));
        let link = Some(self.notify.page_url.clone()).filter(|url| !url.is_empty());
        let message = Notification { lines: lines.chain(link).collect(), ..message.clone() };
        match transport {
            NotifyTransport::Webhook => self.send_webhook(&message).await,
            NotifyTransport::Mail => Ok(self.send_mail(&message).await?),
            NotifyTransport::Ping => self.ping_dead_mans_switch("").await,
        }
    }

    /// Pings the dead man's switch. If `alarm` is not empty, posts it to the switch's `/fail` URL
    /// instead.
    pub(super) async fn ping_dead_mans_switch(&self, alarm: &str) -> Result<(), DeliveryFailure> {
        let Some(file) = &self.notify.ping_url_file else { return Ok(()) };
        let mut url = read_url_from_file(file)?;
        if alarm.is_empty() {
            return send_http_request(self.http_client()?.get(url)).await;
        }
        url.set_path(&format!("{}/fail", url.path().trim_end_matches('/')));
        match send_http_request(self.http_client()?.post(url).body(alarm.to_owned())).await {
            // A switch without a `/fail` URL still triggers, because the regular pings have
            // stopped.
            Err(DeliveryFailure { status: Some(StatusCode::NOT_FOUND), .. }) => Ok(()),
            sent => sent,
        }
    }

    async fn send_webhook(&self, message: &Notification) -> Result<(), DeliveryFailure> {
        let Some(file) = &self.notify.webhook_url_file else { return Ok(()) };
        let mut url = read_url_from_file(file)?;
        let path = url.path().trim_end_matches('/').to_owned();
        let (root, topic) = path.rsplit_once('/').unwrap_or_default();
        if self.notify.webhook_format == WebhookFormat::Ntfy {
            url.set_path(&format!("{root}/"));
        }
        let template = match &self.notify.webhook_template_file {
            Some(file) => String::from_utf8_lossy(&http::read_file(file)?).into_owned(),
            None => self.notify.webhook_format.template().to_owned(),
        };
        let body = webhook::render_webhook_body(&template, message, topic)
            .map_err(|error| error.to_string())?;
        let mut request =
            self.http_client()?.post(url).header(CONTENT_TYPE, "application/json").body(body);
        if let Some(file) = &self.notify.webhook_token_file {
            request = request.bearer_auth(http::read_newest_bearer_token(file)?);
        }
        send_http_request(request).await
    }

    async fn send_mail(&self, message: &Notification) -> Result<(), String> {
        let text = format_mail(message, &self.notify.mail_to, self.notify.mail_from.as_deref());
        let exchange = async {
            let mut stream = UnixStream::connect(self.mail_socket).await?;
            stream.write_all(text.as_bytes()).await?;
            stream.shutdown().await?;
            let mut output = Vec::new();
            stream.take(64 * 1024).read_to_end(&mut output).await.map(|_| output)
        };
        let output = timeout(DELIVERY_TIMEOUT, exchange)
            .await
            .map_err(|_| "sendmail did not finish in time")?;
        let output = output.map_err(|error| {
            format!("{}: {}", self.mail_socket, http::error_as_sentence_fragment(&error))
        })?;
        match String::from_utf8_lossy(&output).trim() {
            output if output.ends_with("exit status 0") => Ok(()),
            output if output.ends_with("exit status 127") => {
                Err("/usr/sbin/sendmail is missing: install a mail transport agent".to_owned())
            }
            output => Err(format!("sendmail failed: {output}")),
        }
    }

    fn http_client(&self) -> Result<reqwest::Client, HttpError> {
        http::build_single_server_client(&HttpClientOptions {
            ca_file: self.notify.ca_file.as_deref(),
            identity: None,
            timeout: DELIVERY_TIMEOUT,
        })
    }
}

/// Validates the webhook template in `file` by rendering a test notification with it.
pub fn validate_webhook_template(file: &Path) -> Result<(), NotifyFileError> {
    let template = String::from_utf8_lossy(&http::read_file(file)?).into_owned();
    let body = webhook::render_webhook_body(
        &template,
        &Notification::new_test_message("", clock::wall_clock_now()),
        "",
    );
    body.map(drop).map_err(|error| NotifyFileError::Template(file.to_owned(), error))
}

/// Reads the single HTTP or HTTPS URL that `file` must contain.
pub fn read_url_from_file(file: &Path) -> Result<Url, NotifyFileError> {
    let text = String::from_utf8_lossy(&http::read_file(file)?).trim().to_owned();
    let is_valid = |url: &Url| {
        ["http", "https"].contains(&url.scheme()) && !text.contains(char::is_whitespace)
    };
    Url::parse(&text)
        .ok()
        .filter(is_valid)
        .ok_or_else(|| NotifyFileError::InvalidUrl(file.to_owned()))
}

async fn send_http_request(request: RequestBuilder) -> Result<(), DeliveryFailure> {
    let response =
        request.send().await.map_err(|error| http::describe_request_error(&error.without_url()))?;
    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    let secs = response
        .headers()
        .get(RETRY_AFTER)
        .and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
    let body = http::read_size_limited_body(response, 64 * 1024).await.unwrap_or_default();
    Err(DeliveryFailure {
        message: format!("the server answered {status}"),
        retry_after: Duration::from_secs(secs.unwrap_or(0).min(3600)),
        status: Some(status),
        response_body: text::sanitize_and_truncate_line(&String::from_utf8_lossy(&body), 300),
    })
}
