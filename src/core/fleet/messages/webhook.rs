//! A message as the JSON body of a webhook.
//!
//! A template is a JSON document with `{{names}}` in its strings. They are filled in after parsing, so no text
//! can change the document's structure.

use serde_json::Value;

use super::message::Message;
use crate::text::cut;

/// For programs.
pub const JSON: &str = r#"{"schema": 1, "id": "{{id}}", "event": "{{event}}", "severity": "{{severity}}",
    "at": "{{at}}", "subject": "{{subject}}", "body": "{{body}}", "text": "{{chat}}"}"#;
/// Slack's incoming webhooks.
pub const SLACK: &str = r#"{"text": "{{slack}}", "mrkdwn": false, "unfurl_links": false}"#;
/// Mattermost's incoming webhooks.
pub const MATTERMOST: &str = r#"{"text": "{{chat}}"}"#;
/// Discord's webhooks.
pub const DISCORD: &str = r#"{"content": "{{chat}}", "allowed_mentions": {"parse": []}}"#;
/// Workflows in Teams. A `TextRun`, unlike a `TextBlock`, is not read as Markdown.
pub const TEAMS: &str = r#"{"type": "message", "attachments": [{
    "contentType": "application/vnd.microsoft.card.adaptive",
    "content": {"type": "AdaptiveCard", "version": "1.2", "body": [
        {"type": "RichTextBlock", "inlines": [{"type": "TextRun", "weight": "Bolder", "text": "{{subject}}"}]},
        {"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": "{{body}}"}]}]}}]}"#;
/// ntfy, at the root of its server.
pub const NTFY: &str = r#"{"topic": "{{topic}}", "title": "{{subject}}", "message": "{{body}}", "tags": ["{{severity}}"]}"#;

/// Bytes of text: ntfy takes 4096, Discord 2000 characters.
const BODY: usize = 3500;
const CHAT: usize = 1900;

/// A mistake in a webhook's template.
#[derive(Debug, thiserror::Error)]
pub enum TemplateError {
    /// It cannot be parsed.
    #[error("the template is not JSON: {0}")]
    NotJson(#[from] serde_json::Error),
    /// A placeholder has no end.
    #[error("the template has {{{{ without }}}}")]
    Unclosed,
    /// A placeholder does not exist.
    #[error("the template names {name:?}; use one of: {}", known.join(", "))]
    UnknownName {
        /// The placeholder.
        name: String,
        /// Those that exist.
        known: Vec<&'static str>,
    },
}

/// The body for `message`. `topic` is the last part of the webhook's URL.
///
/// # Errors
/// When the template is not JSON, or has an unknown name.
pub fn body(template: &str, message: &Message, topic: &str) -> Result<String, TemplateError> {
    let mut document: Value = serde_json::from_str(template)?;
    let body = cut(&message.lines.join("\n"), BODY);
    let whole = format!("{}\n{body}", message.subject);
    // A code block keeps Markdown and @mentions inert, but not <!channel> and <url|label>.
    let inert = whole.replace('`', "ˋ").replace('<', "‹");
    let values = [
        ("id", message.id()),
        ("event", message.event.clone()),
        ("severity", message.severity().to_owned()),
        ("at", message.at.to_string()),
        ("subject", message.subject.clone()),
        ("body", body),
        ("chat", format!("```\n{}\n```", cut(&inert, CHAT))),
        ("slack", whole.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")),
        ("topic", topic.to_owned()),
    ];
    fill(&mut document, &values)?;
    Ok(document.to_string())
}

fn fill(document: &mut Value, values: &[(&'static str, String)]) -> Result<(), TemplateError> {
    match document {
        Value::Array(items) => items.iter_mut().try_for_each(|item| fill(item, values)),
        Value::Object(fields) => fields.values_mut().try_for_each(|field| fill(field, values)),
        Value::String(text) => {
            let mut parts = text.split("{{");
            let mut filled = parts.next().unwrap_or_default().to_owned();
            for part in parts {
                let (name, rest) = part.split_once("}}").ok_or(TemplateError::Unclosed)?;
                let Some((_, value)) = values.iter().find(|(known, _)| *known == name.trim())
                else {
                    let known = values.iter().map(|(name, _)| *name).collect();
                    return Err(TemplateError::UnknownName { name: name.to_owned(), known });
                };
                filled.extend([value.as_str(), rest]);
            }
            *text = filled;
            Ok(())
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => Ok(()),
    }
}
