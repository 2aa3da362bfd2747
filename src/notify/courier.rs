//! Makes single attempts to deliver a notification. Webhook and ping URLs are secrets, so they
//! never appear in errors.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_config::{
    self as config,
    notify::{Notify, WebhookFormat},
};
use lockkeeper_core::{
    fleet::messages::{
        mail::mail,
        message::Message,
        outbox::{Tested, Way},
        webhook,
    },
    text,
};
use lockkeeper_host::clock;
use lockkeeper_http::{self as http, HttpError, Peer};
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
const TIMEOUT: Duration = Duration::from_secs(15);

/// Why a delivery attempt failed.
#[derive(Debug, Default)]
pub(super) struct Failure {
    pub why: String,
    pub retry_after: Duration,
    status: Option<StatusCode>,
    /// The server's response body. It may repeat the secret URL, so it is shown only in an
    /// administrator's test.
    answer: String,
}

impl From<String> for Failure {
    fn from(why: String) -> Self {
        Self { why: text::line(&why, 300), ..Self::default() }
    }
}

impl From<HttpError> for Failure {
    fn from(error: HttpError) -> Self {
        error.to_string().into()
    }
}

impl From<FileError> for Failure {
    fn from(error: FileError) -> Self {
        error.to_string().into()
    }
}

/// A file that the notification settings name is unreadable or invalid.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error(transparent)]
    Read(#[from] HttpError),
    /// The file does not contain exactly one HTTP or HTTPS URL.
    #[error("{} must hold one http:// or https:// URL", .0.display())]
    NoUrl(PathBuf),
    /// The file does not contain a valid webhook template.
    #[error("{}: {}", .0.display(), .1)]
    Template(PathBuf, #[source] webhook::TemplateError),
}

/// A test notification was requested, but no transport is configured.
#[derive(Debug, thiserror::Error)]
#[error(
    "no notification target is configured: set notify.webhook_url_file, notify.mail_to or notify.ping_url_file"
)]
pub struct NotConfigured;

/// Delivers notifications through the configured transports. It reads the URL and token files at
/// each attempt, so changing them needs no reload.
#[derive(Clone, Debug)]
pub struct Courier {
    /// The `[notify]` settings.
    pub notify: Notify,
    /// The socket on which systemd runs `sendmail` for this service, outside its sandbox.
    pub mail_socket: &'static str,
}

impl Courier {
    /// Sends a test notification from `host` through every configured transport.
    pub async fn test(&self, host: &str) -> Result<Vec<Tested>, NotConfigured> {
        let message = Message::test(host, clock::wall());
        let mut tested = Vec::new();
        for way in self.notify.ways() {
            let failure = self.deliver(way, &message).await.err();
            let error = failure
                .map(|failure| format!("{} {}", failure.why, failure.answer).trim_end().to_owned());
            tested.push(Tested { way, error });
        }
        if tested.is_empty() {
            return Err(NotConfigured);
        }
        Ok(tested)
    }

    pub(super) async fn deliver(&self, way: Way, message: &Message) -> Result<(), Failure> {
        let zone = config::system_zone(Path::new("/")).zone;
        let lines = message.lines.iter().map(|line| text::localize(line, &zone));
        let link = Some(self.notify.page_url.clone()).filter(|url| !url.is_empty());
        let message = Message { lines: lines.chain(link).collect(), ..message.clone() };
        match way {
            Way::Webhook => self.webhook(&message).await,
            Way::Mail => Ok(self.mail(&message).await?),
            Way::Ping => self.ping("").await,
        }
    }

    /// Pings the dead man's switch. If `alarm` is not empty, posts it to the switch's `/fail` URL
    /// instead.
    pub(super) async fn ping(&self, alarm: &str) -> Result<(), Failure> {
        let Some(file) = &self.notify.ping_url_file else { return Ok(()) };
        let mut url = read_url(file)?;
        if alarm.is_empty() {
            return send(self.client()?.get(url)).await;
        }
        url.set_path(&format!("{}/fail", url.path().trim_end_matches('/')));
        match send(self.client()?.post(url).body(alarm.to_owned())).await {
            // A switch without a `/fail` URL still triggers, because the regular pings have
            // stopped.
            Err(Failure { status: Some(StatusCode::NOT_FOUND), .. }) => Ok(()),
            sent => sent,
        }
    }

    async fn webhook(&self, message: &Message) -> Result<(), Failure> {
        let Some(file) = &self.notify.webhook_url_file else { return Ok(()) };
        let mut url = read_url(file)?;
        let path = url.path().trim_end_matches('/').to_owned();
        let (root, topic) = path.rsplit_once('/').unwrap_or_default();
        if self.notify.webhook_format == WebhookFormat::Ntfy {
            url.set_path(&format!("{root}/"));
        }
        let template = match &self.notify.webhook_template_file {
            Some(file) => String::from_utf8_lossy(&http::read(file)?).into_owned(),
            None => self.notify.webhook_format.template().to_owned(),
        };
        let body = webhook::body(&template, message, topic).map_err(|error| error.to_string())?;
        let mut request =
            self.client()?.post(url).header(CONTENT_TYPE, "application/json").body(body);
        if let Some(file) = &self.notify.webhook_token_file {
            request = request.bearer_auth(http::token(file)?);
        }
        send(request).await
    }

    async fn mail(&self, message: &Message) -> Result<(), String> {
        let text = mail(message, &self.notify.mail_to, self.notify.mail_from.as_deref());
        let exchange = async {
            let mut stream = UnixStream::connect(self.mail_socket).await?;
            stream.write_all(text.as_bytes()).await?;
            stream.shutdown().await?;
            let mut said = Vec::new();
            stream.take(64 * 1024).read_to_end(&mut said).await.map(|_| said)
        };
        let said =
            timeout(TIMEOUT, exchange).await.map_err(|_| "sendmail did not finish in time")?;
        let said =
            said.map_err(|error| format!("{}: {}", self.mail_socket, http::plain(&error)))?;
        match String::from_utf8_lossy(&said).trim() {
            said if said.ends_with("exit status 0") => Ok(()),
            said if said.ends_with("exit status 127") => {
                Err("/usr/sbin/sendmail is missing: install a mail transport agent".to_owned())
            }
            said => Err(format!("sendmail failed: {said}")),
        }
    }

    fn client(&self) -> Result<reqwest::Client, HttpError> {
        http::client(&Peer {
            ca_file: self.notify.ca_file.as_deref(),
            identity: None,
            timeout: TIMEOUT,
        })
    }
}

/// Validates the webhook template in `file` by rendering a test notification with it.
pub fn validate_template(file: &Path) -> Result<(), FileError> {
    let template = String::from_utf8_lossy(&http::read(file)?).into_owned();
    let body = webhook::body(&template, &Message::test("", clock::wall()), "");
    body.map(drop).map_err(|error| FileError::Template(file.to_owned(), error))
}

/// Reads the single HTTP or HTTPS URL that `file` must contain.
pub fn read_url(file: &Path) -> Result<Url, FileError> {
    let text = String::from_utf8_lossy(&http::read(file)?).trim().to_owned();
    let good = |url: &Url| {
        ["http", "https"].contains(&url.scheme()) && !text.contains(char::is_whitespace)
    };
    Url::parse(&text).ok().filter(good).ok_or_else(|| FileError::NoUrl(file.to_owned()))
}

async fn send(request: RequestBuilder) -> Result<(), Failure> {
    let answer = request.send().await.map_err(|error| http::cause(&error.without_url()))?;
    let status = answer.status();
    if status.is_success() {
        return Ok(());
    }
    let secs = answer
        .headers()
        .get(RETRY_AFTER)
        .and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
    let body = http::body(answer, 64 * 1024).await.unwrap_or_default();
    Err(Failure {
        why: format!("the server answered {status}"),
        retry_after: Duration::from_secs(secs.unwrap_or(0).min(3600)),
        status: Some(status),
        answer: text::line(&String::from_utf8_lossy(&body), 300),
    })
}
