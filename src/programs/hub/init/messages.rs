//! Adds the destinations of `--mail` and `--webhook` to the hub's configuration.

use std::{fs, path::Path};

use lockkeeper_config::hub::parse_hub_settings;
use lockkeeper_fleet::messages::mail::is_well_formed_mail_address;
use serde_json::json;
use url::Url;

use super::{
    error::InitError,
    files::PreparedHub,
    writer::{FileWriter, SECRET_FILE_MODE, read_text},
};

// Where the hub sends its messages. Not a doc comment, which clap would take for a help text.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct MessageOptions {
    /// Send the fleet's messages to this mail address (repeatable).
    #[arg(long, value_name = "ADDRESS")]
    pub mail: Vec<String>,
    /// Send the fleet's messages to this webhook: its URL, or the absolute path of a file with the URL.
    #[arg(long, value_name = "URL|FILE")]
    pub webhook: Option<String>,
    /// The webhook's format: json, slack, mattermost, teams, discord or ntfy.
    #[arg(long, value_name = "FORMAT")]
    pub webhook_format: Option<String>,
}

/// Appends a section `[notify]`, unless the configuration has these settings already. One with other
/// settings is the administrator's to change.
pub fn add_message_settings(
    config: &Path,
    hub: &mut PreparedHub,
    options: &MessageOptions,
    gid: u32,
) -> Result<(), InitError> {
    let MessageOptions { mail, webhook, webhook_format } = options;
    if let Some(text) = mail.iter().find(|text| !is_well_formed_mail_address(text)) {
        return Err(InitError::Refused(format!("{text:?} is not a mail address")));
    }
    let (url, url_file) =
        (webhook.as_deref().map(read_webhook_url).transpose()?, config.with_file_name("webhook"));
    let lines = [
        (!mail.is_empty()).then(|| format!("mail_to = {}\n", json!(mail))),
        url.as_ref().map(|_| format!("webhook_url_file = {}\n", json!(url_file))),
        webhook_format.as_ref().map(|format| format!("webhook_format = {}\n", json!(format))),
    ];
    let mut text = read_text(config)?;
    let new: String = lines.into_iter().flatten().filter(|line| !text.contains(line)).collect();
    if !new.is_empty() {
        parse_hub_settings(Path::new("--mail or --webhook"), &format!("[notify]\n{new}"))?;
        // A section that an earlier run has appended is still the last one.
        let last_header = text.lines().rfind(|line| line.starts_with('['));
        let header = if last_header == Some("[notify]") { "" } else { "\n[notify]\n" };
        text = format!("{}\n{header}{new}", text.trim_end());
        hub.settings = parse_hub_settings(config, &text).map_err(|_| {
            InitError::OtherMessageSettings { config: config.to_owned(), lines: new.clone() }
        })?;
    }
    let mut writer = FileWriter::new(gid);
    if let Some(url) = url.filter(|url| fs::read_to_string(&url_file).ok().as_ref() != Some(url)) {
        writer.write(&url_file, url, SECRET_FILE_MODE)?;
    }
    if !new.is_empty() {
        writer.write(config, text, 0o644)?;
    }
    hub.written.retain(|path| !writer.written.contains(path));
    hub.written.extend(writer.written);
    Ok(())
}

/// The URL is a secret, so no error quotes it.
fn read_webhook_url(url_or_path: &str) -> Result<String, InitError> {
    let path = Path::new(url_or_path);
    let text = if path.is_absolute() { read_text(path)? } else { url_or_path.to_owned() };
    let is_http =
        Url::parse(text.trim()).is_ok_and(|url| ["http", "https"].contains(&url.scheme()));
    let is_valid = is_http && !text.trim().contains(char::is_whitespace);
    is_valid.then(|| format!("{}\n", text.trim())).ok_or(InitError::InvalidWebhook)
}
