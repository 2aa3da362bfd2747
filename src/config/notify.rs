//! The `[notify]` section, which configures notifications for both the agent and the hub.

use std::path::PathBuf;

use jiff::civil::Time;

pub use super::choices::WebhookFormat;
use lockkeeper_core::fleet::messages::{
    mail::is_safe_mail_address,
    outbox::{NotificationPolicy, NotifyTransport},
    webhook,
};

use super::{
    reader::{ConfigFileReader, TomlNode},
    times,
    value::{ValueProblem, read_and_parse_string},
};

/// `[notify]`: which notifications are sent, and where to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotifySettings {
    /// A file with the webhook's URL, which is a secret.
    pub webhook_url_file: Option<PathBuf>,
    /// Selects the built-in template for the webhook's body.
    pub webhook_format: WebhookFormat,
    /// A file with a custom template for the webhook's body, which overrides `webhook_format`.
    pub webhook_template_file: Option<PathBuf>,
    /// A file with a bearer token for the webhook.
    pub webhook_token_file: Option<PathBuf>,
    /// A file with the URL of a dead man's switch.
    pub ping_url_file: Option<PathBuf>,
    /// CA certificates for the webhook and ping servers, used instead of the system's.
    pub ca_file: Option<PathBuf>,
    /// The recipients of notification mail.
    pub mail_to: Vec<String>,
    /// The sender address of notification mail.
    pub mail_from: Option<String>,
    /// A link that is appended to each notification; may be empty.
    pub page_url: String,
    /// When to send digests, and when to report a machine that has had no successful update check.
    pub policy: NotificationPolicy,
}

impl NotifySettings {
    /// Returns the notification transports (webhook, mail, ping) that are configured.
    #[must_use]
    pub fn transports(&self) -> Vec<NotifyTransport> {
        let all = [
            (NotifyTransport::Webhook, self.webhook_url_file.is_some()),
            (NotifyTransport::Mail, !self.mail_to.is_empty()),
            (NotifyTransport::Ping, self.ping_url_file.is_some()),
        ];
        all.into_iter().filter_map(|(transport, set)| set.then_some(transport)).collect()
    }
}

impl WebhookFormat {
    /// Returns the built-in body template for this format.
    #[must_use]
    pub const fn template(self) -> &'static str {
        match self {
            Self::Json => webhook::JSON_WEBHOOK_TEMPLATE,
            Self::Slack => webhook::SLACK_WEBHOOK_TEMPLATE,
            Self::Mattermost => webhook::MATTERMOST_WEBHOOK_TEMPLATE,
            Self::Teams => webhook::TEAMS_WEBHOOK_TEMPLATE,
            Self::Discord => webhook::DISCORD_WEBHOOK_TEMPLATE,
            Self::Ntfy => webhook::NTFY_WEBHOOK_TEMPLATE,
        }
    }
}

pub(super) fn validate_mail_address(text: &str) -> Result<(), ValueProblem> {
    if is_safe_mail_address(text) {
        return Ok(());
    }
    let help = "write one address in ASCII, such as \"root\" or \"ops@example.com\"";
    Err((format!("{text:?} is not a mail address"), Some(help.to_owned())))
}

/// Reads `notify.mail_from`. An empty string means unset.
pub(super) fn read_mail_from(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<String> {
    read_and_parse_string(reader, key, node, |text| {
        if text.is_empty() {
            Ok(String::new())
        } else {
            validate_mail_address(text).map(|()| text.to_owned())
        }
    })
}

pub(super) fn read_clock_time(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<Time> {
    read_and_parse_string(reader, key, node, times::parse_clock_time)
}
