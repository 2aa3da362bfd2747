//! Renders a notification as the JSON body of a webhook request.
//!
//! A template is a JSON document with `{{name}}` placeholders in its strings. They are substituted
//! after parsing, so no text can change the document's structure.

use lockkeeper_core::text::truncate_with_ellipsis;
use serde_json::Value;

use super::message::Notification;
use crate::problems::Severity;

/// The generic webhook template, for programs that process notifications.
pub const JSON_WEBHOOK_TEMPLATE: &str = r#"{"schema": 1, "id": "{{id}}", "event": "{{event}}", "severity": "{{severity}}",
    "problem_id": "{{problem_id}}", "status": "{{status}}",
    "at": "{{at}}", "subject": "{{subject}}", "body": "{{body}}", "text": "{{chat}}"}"#;
/// The template for Slack's incoming webhooks.
pub const SLACK_WEBHOOK_TEMPLATE: &str =
    r#"{"text": "{{slack}}", "mrkdwn": false, "unfurl_links": false}"#;
/// The template for Mattermost's incoming webhooks.
pub const MATTERMOST_WEBHOOK_TEMPLATE: &str = r#"{"text": "{{chat}}"}"#;
/// The template for Discord's webhooks.
pub const DISCORD_WEBHOOK_TEMPLATE: &str =
    r#"{"content": "{{chat}}", "allowed_mentions": {"parse": []}}"#;
/// The template for Microsoft Teams workflows. A `TextRun`, unlike a `TextBlock`, is not parsed as
/// Markdown.
pub const TEAMS_WEBHOOK_TEMPLATE: &str = r#"{"type": "message", "attachments": [{
    "contentType": "application/vnd.microsoft.card.adaptive",
    "content": {"type": "AdaptiveCard", "version": "1.2", "body": [
        {"type": "RichTextBlock", "inlines": [{"type": "TextRun", "weight": "Bolder", "text": "{{subject}}"}]},
        {"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": "{{body}}"}]}]}}]}"#;
/// The template for ntfy, which must be posted to the server's root URL.
pub const NTFY_WEBHOOK_TEMPLATE: &str = r#"{"topic": "{{topic}}", "title": "{{subject}}", "message": "{{body}}",
    "priority": "{{priority}}", "tags": ["{{severity}}"]}"#;

/// Size limits for the text of a webhook: ntfy accepts 4096 bytes, Discord 2000 characters.
const MAX_WEBHOOK_BODY_BYTES: usize = 3500;
const MAX_CHAT_MESSAGE_BYTES: usize = 1900;

/// An error in a webhook template.
#[derive(Debug, thiserror::Error)]
pub enum WebhookTemplateError {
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

/// Renders the webhook body for `message`. `link` ends the text even if that is cut, and may be empty.
/// `topic` is the last path segment of the webhook's URL. Fails if the template is not JSON or has an invalid placeholder.
pub fn render_webhook_body(
    template: &str,
    message: &Notification,
    link: &str,
    topic: &str,
) -> Result<String, WebhookTemplateError> {
    let mut document: Value = serde_json::from_str(template)?;
    let link = if link.is_empty() { String::new() } else { format!("\n{link}") };
    let cut = |text: &str, limit: usize| {
        truncate_with_ellipsis(text, limit.saturating_sub(link.len()).max(200))
    };
    let lines = message.lines.join("\n");
    let body = cut(&lines, MAX_WEBHOOK_BODY_BYTES) + &link;
    let full_text = format!("{}\n{body}", message.subject);
    // A code block keeps Markdown and @mentions inert, but not <!channel> and <url|label>.
    let inert = format!("{}\n{lines}", message.subject).replace('`', "ˋ").replace('<', "‹");
    let (status, action) = match message.problem {
        None => ("", "trigger"),
        Some(_) if message.is_closing() => ("closed", "resolve"),
        Some(_) => ("open", "trigger"),
    };
    let priority = match message.severity() {
        Severity::Critical => "5",
        Severity::Warning => "4",
        Severity::Info => "3",
    };
    let values = [
        ("id", message.deduplication_id()),
        ("event", message.event.clone()),
        ("severity", message.severity().name().to_owned()),
        ("priority", priority.to_owned()),
        (
            "problem_id",
            message
                .problem
                .as_ref()
                .map_or_else(|| message.deduplication_id(), |problem| problem.id.clone()),
        ),
        ("status", status.to_owned()),
        ("action", action.to_owned()),
        ("at", message.at.to_string()),
        ("subject", message.subject.clone()),
        ("body", body),
        ("chat", format!("```\n{}\n```{link}", cut(&inert, MAX_CHAT_MESSAGE_BYTES))),
        ("slack", full_text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")),
        ("topic", topic.to_owned()),
    ];
    fill_webhook_placeholders(&mut document, &values)?;
    Ok(document.to_string())
}

fn fill_webhook_placeholders(
    document: &mut Value,
    values: &[(&'static str, String)],
) -> Result<(), WebhookTemplateError> {
    match document {
        Value::Array(items) => {
            items.iter_mut().try_for_each(|item| fill_webhook_placeholders(item, values))
        }
        Value::Object(fields) => {
            fields.values_mut().try_for_each(|field| fill_webhook_placeholders(field, values))
        }
        Value::String(text) => {
            let mut parts = text.split("{{");
            let mut filled = parts.next().unwrap_or_default().to_owned();
            for part in parts {
                let (name, rest) = part.split_once("}}").ok_or(WebhookTemplateError::Unclosed)?;
                let Some((_, value)) = values.iter().find(|(known, _)| *known == name.trim())
                else {
                    let known = values.iter().map(|(name, _)| *name).collect();
                    return Err(WebhookTemplateError::UnknownName { name: name.to_owned(), known });
                };
                filled.extend([value.as_str(), rest]);
            }
            // ntfy wants a number.
            let number = filled.parse::<u8>().ok().filter(|_| text == "{{priority}}");
            *document = number.map_or(Value::String(filled), Value::from);
            Ok(())
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => Ok(()),
    }
}
