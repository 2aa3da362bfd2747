//! The keys of `[notify]`, which configures notifications for both the agent and the hub.

use std::{path::PathBuf, time::Duration};

use jiff::civil::Time;
use lockkeeper_core::{
    lock::semaphore::is_valid_lock_group_name, text::sanitize_and_truncate_line,
};
use lockkeeper_fleet::{
    messages::{
        digest::DigestSchedule,
        mail::is_safe_mail_address,
        outbox::{Destination, NotificationPolicy, NotifyTransport},
        webhook,
    },
    problems::{DEFAULT_UNCHECKED_AFTER, Severity},
};
use serde_json::Value;

use super::{
    address::{base_url, parse_full_url},
    choices::choices,
    entries::{Entry, read_tables},
    keys::{Section, keys},
    names::GROUP_NAME_HINT,
    reader::{Input, ValueProblem},
    show::ToConfigValue,
    times::parse_clock_time,
    value::{
        DAY, ValueType, ZERO, absolute_path, accept_if, any_text, boolean, duration, keyword, list,
        optional, optional_path, text, text_or_empty,
    },
};

keys! {
    /// [Messages](messages.md) when an administrator must act. Try them with
    /// `rebootctl notify --test`.
    struct NotifySettings {
        webhook as "webhook_": WebhookSettings;
        /// [More webhooks](messages.md#several-webhooks), such as
        /// `[{ name = "pager", url_file = "/etc/lockkeeper/pager", min_severity = "critical" }]`.
        webhooks: Vec<NamedWebhook> = Vec::new(), ValueType::new("list of tables", read_webhooks);
        /// The HTTP [proxy](messages.md#proxies-and-certificates) for webhooks and pings. If it is
        /// empty, `https_proxy` and `http_proxy` of the environment count.
        proxy: String = String::new(), text_or_empty("URL, \"none\"", proxy);
        /// The fleet's name, for the start of each subject.
        fleet_name: String = String::new(),
            any_text().map(|name| sanitize_and_truncate_line(&name, 60));
        /// A file with the URL of a dead man's switch, which is pinged every four minutes.
        ping_url_file: Option<PathBuf> = None, optional_path();
        /// The CAs or self-signed certificates of these servers, instead of the system's CAs.
        ca_file: Option<PathBuf> = None, optional_path();
        /// Recipients of [mail](messages.md#mail), such as `["root"]`.
        mail_to: Vec<String> = Vec::new(), list("addresses", mail_address);
        /// The mail's sender; by default sendmail decides.
        mail_from: Option<String> = None, optional("address", mail_address);
        /// A link for the end of each message: the address of the hub's page.
        page_url: String = String::new(), base_url();
        /// Report a machine that has had no successful check for this long. `"0s"`: never.
        unchecked_after: Duration = DEFAULT_UNCHECKED_AFTER, duration(ZERO, 365 * DAY);
        /// How often a digest is sent; the weekly one on Mondays.
        digest: DigestInterval = DigestInterval::Daily, keyword();
        /// The digest's time, in the sender's zone.
        digest_at: Time = jiff::civil::time(8, 0, 0, 0), text("clock time", parse_clock_time);
        /// Whether to send the digest even when there is nothing to report.
        digest_always: bool = false, boolean();
    }

    struct WebhookSettings {
        /// A file with the URL of a [webhook](messages.md#a-webhook).
        url_file: PathBuf = PathBuf::new(), text_or_empty("absolute path", absolute_path);
        /// The format of the webhook's body.
        format: WebhookFormat = WebhookFormat::Json, keyword();
        /// Your own JSON template for the webhook's body, instead of a format.
        template_file: Option<PathBuf> = None, optional_path();
        /// A file with a bearer token for the webhook.
        token_file: Option<PathBuf> = None, optional_path();
        /// A file with lines `Name: value`, which are sent to the webhook as headers.
        headers_file: Option<PathBuf> = None, optional_path();
        /// The lowest severity that the webhook gets.
        min_severity: Severity = Severity::Info, keyword();
    }

    /// An entry of `notify.webhooks`.
    struct NamedWebhook {
        name: String = String::new(), text("name", webhook_name);
        webhook as "": WebhookSettings;
    }
}

choices! {
    WebhookFormat, "webhook format": {
        Json = "json", Slack = "slack", Mattermost = "mattermost", Teams = "teams",
        Discord = "discord", Ntfy = "ntfy"
    }
    DigestInterval, "digest interval": { Daily = "daily", Weekly = "weekly", Off = "off" }
}

impl NotifySettings {
    /// Returns the webhooks with their names. That of the `webhook_…` keys has none.
    pub fn all_webhooks(&self) -> impl Iterator<Item = (Option<&str>, &WebhookSettings)> {
        let first =
            (!self.webhook.url_file.as_os_str().is_empty()).then_some((None, &self.webhook));
        first.into_iter().chain(self.webhooks.iter().map(|one| (Some(&*one.name), &one.webhook)))
    }

    /// Returns the webhooks, the mail and the ping that are configured.
    #[must_use]
    pub fn destinations(&self) -> Vec<Destination> {
        let webhooks = self.all_webhooks().map(|(name, webhook)| Destination {
            transport: NotifyTransport::Webhook,
            name: name.map(str::to_owned),
            min_severity: webhook.min_severity,
        });
        let mail = (!self.mail_to.is_empty()).then_some(NotifyTransport::Mail);
        let ping = self.ping_url_file.is_some().then_some(NotifyTransport::Ping);
        webhooks.chain(mail.into_iter().chain(ping).map(Destination::only)).collect()
    }

    /// Returns when to send digests, and when to report a machine that has had no successful check.
    #[must_use]
    pub fn policy(&self) -> NotificationPolicy {
        let weekly = self.digest == DigestInterval::Weekly;
        let digest = DigestSchedule { weekly, at: self.digest_at, always: self.digest_always };
        NotificationPolicy {
            unchecked_after: Some(self.unchecked_after).filter(|time| !time.is_zero()),
            digest: (self.digest != DigestInterval::Off).then_some(digest),
        }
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

fn mail_address(text: &str) -> Result<String, ValueProblem> {
    let help = "write one address in ASCII, such as \"root\" or \"ops@example.com\"";
    accept_if(is_safe_mail_address(text), text, "is not a mail address", help)
}

fn proxy(text: &str) -> Result<String, ValueProblem> {
    if text == "none" {
        Ok(text.to_owned())
    } else {
        parse_full_url("http://proxy.example.com:3128", text)
    }
}

fn webhook_name(text: &str) -> Result<String, ValueProblem> {
    accept_if(is_valid_lock_group_name(text), text, "is not a valid name", GROUP_NAME_HINT)
}

fn read_webhooks(input: &Input<'_>) -> Option<Vec<NamedWebhook>> {
    let all = read_tables(input, &mut Vec::new(), check_webhook)?;
    if all.iter().any(|one| all.iter().filter(|other| other.name == one.name).count() > 1) {
        return input.conflict("has two entries with the same name", "give each its own name");
    }
    Some(all)
}

fn check_webhook(named: NamedWebhook, entry: &mut Entry<'_>) -> Option<NamedWebhook> {
    entry.require("name", "add name = \"shop\"");
    entry.require("url_file", "add url_file = \"/etc/lockkeeper/webhook\"");
    let url_file = entry.valid("url_file")?;
    if named.webhook.url_file.as_os_str().is_empty() {
        return url_file.bad_value("is empty", "name the file that has the URL");
    }
    Some(named)
}

impl ToConfigValue for NamedWebhook {
    fn to_config_value(&self) -> Value {
        let mut copy = self.clone();
        copy.keys::<false>("")
            .into_iter()
            .map(|key| (key.effective.key, key.effective.value))
            .collect()
    }
}
