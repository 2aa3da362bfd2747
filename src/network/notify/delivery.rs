//! Makes single attempts to deliver a notification. Webhook and ping URLs are secrets, so they
//! never appear in errors.

use std::{path::Path, time::Duration};

use lockkeeper_config::{
    self as config,
    notify::{NotifySettings, WebhookFormat, WebhookSettings},
};
use lockkeeper_core::text;
use lockkeeper_fleet::messages::{
    mail::format_mail,
    message::Notification,
    outbox::{DeliveryFault, Destination, NotifyTransport, TransportTestResult},
};
use lockkeeper_host::clock;
use lockkeeper_http::{self as http, HttpClientOptions, HttpError, HttpProxy};
use reqwest::{RequestBuilder, StatusCode, Url, header::RETRY_AFTER};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixStream,
    time::timeout,
};

use super::webhook::{NotifyFileError, WebhookRequest, read_url_from_file};

/// The timeout for one delivery attempt. It is well below the lease time of an elected sender.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);

/// Why a delivery attempt failed.
#[derive(Debug, Default)]
pub(super) struct DeliveryFailure {
    pub message: String,
    pub fault: DeliveryFault,
    retry_after: Duration,
    status: Option<StatusCode>,
    /// The server's response body. It may repeat the secret URL, so it is shown only in an
    /// administrator's test.
    response_body: String,
}

impl DeliveryFailure {
    /// Returns how long the receiver has asked to be left alone.
    pub(super) fn retry_after(&self) -> Duration {
        self.retry_after.min(MAX_RETRY_AFTER)
    }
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

/// A test notification was requested, but no transport is configured.
#[derive(Debug, thiserror::Error)]
#[error(
    "no notification target is configured: set notify.webhook_url_file, notify.mail_to or notify.ping_url_file"
)]
pub struct NoTransportConfigured;

/// Delivers notifications to the configured destinations.
#[derive(Clone, Debug)]
pub struct DeliveryClient {
    /// The `[notify]` settings.
    pub notify: NotifySettings,
    /// The socket on which systemd runs `sendmail` for this service, outside its sandbox.
    pub mail_socket: &'static str,
}

impl DeliveryClient {
    /// Sends a test notification from `host` to every destination. The dead man's switch gets the
    /// current `alarm`, so that a test cannot call off a real one; `Err` says why that is not known.
    pub async fn send_test_notification(
        &self,
        host: &str,
        alarm: Result<&str, &str>,
    ) -> Result<Vec<TransportTestResult>, NoTransportConfigured> {
        let message = Notification::new_test_message(host, clock::wall_clock_now());
        let mut results = Vec::new();
        for destination in self.notify.destinations() {
            let sent = match (destination.transport, alarm) {
                (NotifyTransport::Ping, Ok(alarm)) => self.ping_dead_mans_switch(alarm).await,
                (NotifyTransport::Ping, Err(why)) => {
                    Err(format!("not sent, because the fleet's state is unknown: {why}").into())
                }
                _ => self.deliver(&destination, &message).await,
            };
            let error = sent.err().map(|failure| {
                format!("{} {}", failure.message, failure.response_body).trim_end().to_owned()
            });
            results.push(TransportTestResult {
                transport: destination.transport,
                name: destination.name,
                error,
            });
        }
        if results.is_empty() {
            return Err(NoTransportConfigured);
        }
        Ok(results)
    }

    /// Delivers `message` to a webhook or by mail.
    pub(super) async fn deliver(
        &self,
        destination: &Destination,
        message: &Notification,
    ) -> Result<(), DeliveryFailure> {
        let zone = config::system_time_zone(Path::new("/")).zone;
        let lines = message.lines.iter().map(|line| text::localize_timestamps(line, &zone));
        let mut message = Notification { lines: lines.collect(), ..message.clone() };
        if !self.notify.fleet_name.is_empty() {
            message.subject = format!("{}: {}", self.notify.fleet_name, message.subject);
        }
        let is_target = |(name, _): &(Option<&str>, _)| {
            destination.transport == NotifyTransport::Webhook
                && *name == destination.name.as_deref()
        };
        if let Some((_, webhook)) = self.notify.all_webhooks().find(is_target) {
            return self.send_webhook(webhook, &message).await;
        }
        message.lines.extend(Some(self.notify.page_url.clone()).filter(|url| !url.is_empty()));
        self.send_mail(&message).await
    }

    /// Pings the dead man's switch. If `alarm` is not empty, posts it to the switch's `/fail` URL
    /// instead.
    pub(super) async fn ping_dead_mans_switch(&self, alarm: &str) -> Result<(), DeliveryFailure> {
        let Some(file) = &self.notify.ping_url_file else { return Ok(()) };
        let mut url = read_url_from_file(file)?;
        let client = self.http_client(&url)?;
        if alarm.is_empty() {
            return send_http_request(client.get(url)).await;
        }
        url.set_path(&format!("{}/fail", url.path().trim_end_matches('/')));
        match send_http_request(client.post(url).body(alarm.to_owned())).await {
            // A switch without a `/fail` URL still triggers, because the regular pings have
            // stopped.
            Err(DeliveryFailure { status: Some(StatusCode::NOT_FOUND), .. }) => Ok(()),
            sent => sent,
        }
    }

    async fn send_webhook(
        &self,
        webhook: &WebhookSettings,
        message: &Notification,
    ) -> Result<(), DeliveryFailure> {
        let WebhookRequest { url, headers, body } =
            WebhookRequest::new(webhook, message, &self.notify.page_url)?;
        // Discord's API counts in milliseconds unless the URL names a newer version of it.
        let is_in_millis =
            webhook.format == WebhookFormat::Discord && !url.path().starts_with("/api/v");
        let sent =
            send_http_request(self.http_client(&url)?.post(url).headers(headers).body(body)).await;
        sent.map_err(|failure| DeliveryFailure {
            retry_after: failure.retry_after / if is_in_millis { 1000 } else { 1 },
            ..failure
        })
    }

    async fn send_mail(&self, message: &Notification) -> Result<(), DeliveryFailure> {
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
            .map_err(|_| "sendmail did not finish in time".to_owned())?;
        let output = output.map_err(|error| {
            format!("{}: {}", self.mail_socket, http::error_as_sentence_fragment(&error))
        })?;
        match String::from_utf8_lossy(&output).trim() {
            output if output.ends_with("exit status 0") => Ok(()),
            output if output.ends_with("exit status 127") => {
                Err("/usr/sbin/sendmail is missing: install a mail transport agent"
                    .to_owned()
                    .into())
            }
            output => {
                let has_timed_out = output.ends_with("exit status 124");
                let fault =
                    if has_timed_out { DeliveryFault::Unavailable } else { DeliveryFault::Refused };
                Err(DeliveryFailure { fault, ..format!("sendmail failed: {output}").into() })
            }
        }
    }

    fn http_client(&self, url: &Url) -> Result<reqwest::Client, HttpError> {
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let is_loopback = host == "localhost"
            || host.parse().is_ok_and(|address: std::net::IpAddr| address.is_loopback());
        let proxy = match self.notify.proxy.as_str() {
            "none" => HttpProxy::Direct,
            "" if is_loopback => HttpProxy::Direct,
            "" => HttpProxy::FromEnvironment,
            url => HttpProxy::Url(url),
        };
        let options = HttpClientOptions {
            ca_file: self.notify.ca_file.as_deref(),
            identity: None,
            timeout: DELIVERY_TIMEOUT,
        };
        http::build_client_with_proxy(&options, proxy)
    }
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
        fault: match status.as_u16() {
            400 | 413 | 422 => DeliveryFault::BadContent,
            408 | 429 | 502..=504 => DeliveryFault::Unavailable,
            _ => DeliveryFault::Refused,
        },
        retry_after: Duration::from_secs(secs.unwrap_or(0)),
        status: Some(status),
        response_body: text::sanitize_and_truncate_line(&String::from_utf8_lossy(&body), 300),
    })
}
