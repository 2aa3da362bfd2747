//! The settings of a webhook, and the `[[notify.webhooks]]` entries that add more of them.

use std::path::PathBuf;

use lockkeeper_core::lock::semaphore::is_valid_lock_group_name;
use lockkeeper_fleet::problems::Severity;
use serde_json::{Value, json};
use toml::de::DeTable;

use super::{
    choices::{KeywordSetting, WebhookFormat},
    entries::{check_entry_keys_known, read_optional_key, read_required_key},
    error::ConfigErrorKind,
    origin::ValueWithOrigin,
    reader::{ConfigFileReader, TomlNode},
    show::ToConfigValue,
    value::{read_and_parse_string, read_keyword, read_optional_path},
};

const ENTRY_KEYS: &[&str] = &[
    "webhooks.name",
    "webhooks.url_file",
    "webhooks.format",
    "webhooks.template_file",
    "webhooks.token_file",
    "webhooks.headers_file",
    "webhooks.min_severity",
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebhookSettings {
    /// `None` for the webhook of the `notify.webhook_…` keys.
    pub name: Option<String>,
    /// A file with the URL, which is a secret.
    pub url_file: PathBuf,
    /// Selects the built-in template for the body.
    pub format: WebhookFormat,
    /// A file with a custom template for the body, which overrides `format`.
    pub template_file: Option<PathBuf>,
    /// A file with a bearer token.
    pub token_file: Option<PathBuf>,
    /// A file with lines `Name: value`.
    pub headers_file: Option<PathBuf>,
    pub min_severity: Severity,
}

impl KeywordSetting for Severity {
    const NAME_IN_ERRORS: &'static str = "severity";
    const VARIANTS: &'static [Self] = &[Self::Info, Self::Warning, Self::Critical];

    fn keyword(self) -> &'static str {
        self.name()
    }
}

impl ToConfigValue for Vec<WebhookSettings> {
    fn to_config_value(&self) -> Value {
        let entry = |webhook: &WebhookSettings| {
            json!({
                "name": webhook.name,
                "url_file": webhook.url_file.to_string_lossy(),
                "format": webhook.format.name(),
                "template_file": webhook.template_file.to_config_value(),
                "token_file": webhook.token_file.to_config_value(),
                "headers_file": webhook.headers_file.to_config_value(),
                "min_severity": webhook.min_severity.name(),
            })
        };
        self.iter().map(entry).collect()
    }
}

pub(super) fn read_webhooks(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<Vec<WebhookSettings>> {
    let all = reader.read_table_list(key, node, read_webhook)?.value;
    let is_repeated =
        |one: &WebhookSettings| all.iter().filter(|other| other.name == one.name).count() > 1;
    if all.iter().any(is_repeated) {
        let help = "give each its own name".to_owned();
        reader.report_error(
            ConfigErrorKind::Conflict,
            key,
            node,
            "has two entries with the same name",
            help,
        );
        return None;
    }
    Some(all)
}

fn read_webhook(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
    table: &DeTable<'_>,
) -> Option<WebhookSettings> {
    let all_known = check_entry_keys_known(reader, key, table, ENTRY_KEYS);
    let name = read_required_key(reader, key, node, table, "name", read_name);
    let url_file = read_required_key(reader, key, node, table, "url_file", read_url_file);
    let format = read_optional_key(reader, key, table, "format", read_keyword, |_| {
        ValueWithOrigin::built_in_default(WebhookFormat::Json)
    });
    let min_severity = read_optional_key(reader, key, table, "min_severity", read_keyword, |_| {
        ValueWithOrigin::built_in_default(Severity::Info)
    });
    let [template_file, token_file, headers_file] = ["template_file", "token_file", "headers_file"]
        .map(|name| {
            read_optional_key(reader, key, table, name, read_optional_path, |_| {
                ValueWithOrigin::built_in_default(None)
            })
        });
    let webhook = WebhookSettings {
        name: Some(name?.value),
        url_file: url_file?.value,
        format: format?.value,
        template_file: template_file?.value,
        token_file: token_file?.value,
        headers_file: headers_file?.value,
        min_severity: min_severity?.value,
    };
    all_known.then_some(webhook)
}

fn read_name(reader: &mut ConfigFileReader<'_>, key: &str, node: &TomlNode<'_>) -> Option<String> {
    read_and_parse_string(reader, key, node, |text| {
        let help = "use only letters, digits, \".\" and \"-\"".to_owned();
        is_valid_lock_group_name(text)
            .then(|| text.to_owned())
            .ok_or((format!("{text:?} is not a valid name"), Some(help)))
    })
}

fn read_url_file(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<PathBuf> {
    let path = read_optional_path(reader, key, node)?;
    if path.is_none() {
        reader.report_error(
            ConfigErrorKind::BadValue,
            key,
            node,
            "is empty",
            "name the file that has the URL".to_owned(),
        );
    }
    path
}
