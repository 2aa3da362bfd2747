//! `[notify]`, which is the same for the agent and the hub.

use std::path::PathBuf;

use jiff::civil::Time;

pub use super::choices::WebhookFormat;
use lockkeeper_core::fleet::messages::{
    mail::is_address,
    outbox::{Way, Wishes},
    webhook,
};

use super::{
    reader::{Node, Reader},
    times,
    value::{Complaint, parsed},
};

/// Which messages are sent, and where to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notify {
    /// A file with the webhook's URL, which is a secret.
    pub webhook_url_file: Option<PathBuf>,
    /// The built-in template.
    pub webhook_format: WebhookFormat,
    /// A template to use instead.
    pub webhook_template_file: Option<PathBuf>,
    /// A file with a bearer token for the webhook.
    pub webhook_token_file: Option<PathBuf>,
    /// A file with the URL of a dead man's switch.
    pub ping_url_file: Option<PathBuf>,
    /// The CAs of both servers, instead of the system's.
    pub ca_file: Option<PathBuf>,
    /// Recipients of mail.
    pub mail_to: Vec<String>,
    /// Its sender.
    pub mail_from: Option<String>,
    /// A link at the end of each message; may be empty.
    pub page_url: String,
    /// `unchecked_after` and the digest's keys.
    pub wishes: Wishes,
}

impl Notify {
    /// The ways that are set up.
    #[must_use]
    pub fn ways(&self) -> Vec<Way> {
        let all = [
            (Way::Webhook, self.webhook_url_file.is_some()),
            (Way::Mail, !self.mail_to.is_empty()),
            (Way::Ping, self.ping_url_file.is_some()),
        ];
        all.into_iter().filter_map(|(way, set)| set.then_some(way)).collect()
    }
}

impl WebhookFormat {
    /// Its template.
    #[must_use]
    pub const fn template(self) -> &'static str {
        match self {
            Self::Json => webhook::JSON,
            Self::Slack => webhook::SLACK,
            Self::Mattermost => webhook::MATTERMOST,
            Self::Teams => webhook::TEAMS,
            Self::Discord => webhook::DISCORD,
            Self::Ntfy => webhook::NTFY,
        }
    }
}

pub(super) fn address(text: &str) -> Result<(), Complaint> {
    if is_address(text) {
        return Ok(());
    }
    let help = "write one address in ASCII, such as \"root\" or \"ops@example.com\"";
    Err((format!("{text:?} is not a mail address"), Some(help.to_owned())))
}

/// Empty for none.
pub(super) fn sender(reader: &mut Reader<'_>, key: &str, node: &Node<'_>) -> Option<String> {
    parsed(reader, key, node, |text| {
        if text.is_empty() { Ok(String::new()) } else { address(text).map(|()| text.to_owned()) }
    })
}

pub(super) fn time(reader: &mut Reader<'_>, key: &str, node: &Node<'_>) -> Option<Time> {
    parsed(reader, key, node, times::clock_time)
}
