//! The `[notify]` section, which configures notifications for both the agent and the hub.

use std::path::PathBuf;

use jiff::civil::Time;

pub use super::{choices::WebhookFormat, webhooks::WebhookSettings};
use lockkeeper_fleet::messages::{
    mail::is_safe_mail_address,
    outbox::{Destination, NotificationPolicy, NotifyTransport},
    webhook,
};

use super::{
    address,
    reader::{ConfigFileReader, TomlNode},
    times,
    value::{ValueProblem, read_and_parse_string},
};

/// `[notify]`: which notifications are sent, and where to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotifySettings {
    pub webhooks: Vec<WebhookSettings>,
    /// The URL of an HTTP proxy; `none` for none, or empty to follow the environment.
    pub proxy: String,
    /// The start of each subject; may be empty.
    pub fleet_name: String,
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
    /// Returns the webhooks, the mail and the ping that are configured.
    #[must_use]
    pub fn destinations(&self) -> Vec<Destination> {
        let webhooks = self.webhooks.iter().map(|webhook| Destination {
            transport: NotifyTransport::Webhook,
            name: webhook.name.clone(),
            min_severity: webhook.min_severity,
        });
        let mail = (!self.mail_to.is_empty()).then_some(NotifyTransport::Mail);
        let ping = self.ping_url_file.is_some().then_some(NotifyTransport::Ping);
        webhooks.chain(mail.into_iter().chain(ping).map(Destination::only)).collect()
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

pub(super) fn read_proxy(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<String> {
    if node.get_ref().as_str() == Some("none") {
        return Some("none".to_owned());
    }
    address::full_url_reader("http://proxy.example.com:3128")(reader, key, node)
}

pub(super) fn read_clock_time(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<Time> {
    read_and_parse_string(reader, key, node, times::parse_clock_time)
}
