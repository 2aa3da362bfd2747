//! Renders a notification as the JSON body of a webhook request.
//!
//! A template is a JSON document with `{{name}}` placeholders in its strings. They are substituted
//! after parsing, so no text can change the document's structure.

use serde_json::Value;

use super::message::Message;
use crate::text::cut;

/// The generic webhook template, for programs that process notifications.
pub const JSON: &str = r#"{"schema": 1, "id": "{{id}}", "event": "{{event}}", "severity": "{{severity}}",
    "at": "{{at}}", "subject": "{{subject}}", "body": "{{body}}", "text": "{{chat}}"}"#;
/// The template for Slack's incoming webhooks.
pub const SLACK: &str = r#"{"text": "{{slack}}", "mrkdwn": false, "unfurl_links": false}"#;
/// The template for Mattermost's incoming webhooks.
pub const MATTERMOST: &str = r#"{"text": "{{chat}}"}"#;
/// The template for Discord's webhooks.
pub const DISCORD: &str = r#"{"content": "{{chat}}", "allowed_mentions": {"parse": []}}"#;
/// The template for Microsoft Teams workflows. A `TextRun`, unlike a `TextBlock`, is not parsed as
/// Markdown.
pub const TEAMS: &str = r#"{"type": "message", "attachments": [{
    "contentType": "application/vnd.microsoft.card.adaptive",
    "content": {"type": "AdaptiveCard", "version": "1.2", "body": [
        {"type": "RichTextBlock", "inlines": [{"type": "TextRun", "weight": "Bolder", "text": "{{subject}}"}]},
        {"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": "{{body}}"}]}]}}]}"#;
/// The template for ntfy, which must be posted to the server's root URL.
pub const NTFY: &str = r#"{"topic": "{{topic}}", "title": "{{subject}}", "message": "{{body}}", "tags": ["{{severity}}"]}"#;

/// Size limits for the text of a webhook: ntfy accepts 4096 bytes, Discord 2000 characters.
const BODY: usize = 3500;
const CHAT: usize = 1900;

/// An error in a webhook template.
#[derive(Debug, thiserror::Error)]
pub enum TemplateError {
    #[error("the template is not JSON: {0}")]
    NotJson(#[from] serde_json::Error),
    /// A `{{` placeholder has no closing `}}`.
    #[error("the template has {{{{ without }}}}")]
    Unclosed,
    /// The template uses a placeholder name that does not exist.
    #[error("the template has the unknown placeholder {name:?}; use one of: {}", known.join(", "))]
    UnknownName {
        name: String,
        /// The valid placeholder names.
        known: Vec<&'static str>,
    },
}

/// Renders the webhook body for `message`. `topic` is the last path segment of the webhook's URL.
/// Fails if the template is not JSON or has an invalid placeholder.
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
