//! Formats a notification as a mail for `sendmail -t`.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use lockkeeper_core::text;

use super::message::Notification;

/// Returns whether `text` is safe to use in a `To` or `From` header, such as `root`,
/// `ops@example.com` or `Ops <ops@example.com>`.
#[must_use]
pub fn is_safe_mail_address(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b" @.+-_=%'<>()\"".contains(&byte);
    !text.trim().is_empty()
        && text.len() <= 254
        && text.bytes().all(is_allowed)
        && !text.starts_with('-')
}

/// Returns whether `text` is safe, and its address is one word with at most one `@` inside it. This is
/// for new input: a configuration that is in use must stay valid.
#[must_use]
pub fn is_well_formed_mail_address(text: &str) -> bool {
    let address = text.rsplit_once('<').map_or(text, |(_, rest)| rest);
    let address = address.split_once(['>', '(']).map_or(address, |(start, _)| start).trim();
    is_safe_mail_address(text)
        && address.splitn(2, '@').all(|part| !part.is_empty() && !part.contains([' ', '@']))
}

/// Formats `message` as a mail with headers. If `from` is `None`, sendmail fills in the sender.
/// Otherwise the first line has the envelope sender, which `lockkeeper-mail@.service` passes on.
#[must_use]
pub fn format_mail(message: &Notification, to: &[String], from: Option<&str>) -> String {
    let from = from.map(|from| {
        let address = from.rsplit_once('<').map_or(from, |(_, address)| address);
        format!("Return-Path: {}\nFrom: {from}\n", address.trim_matches([' ', '>']))
    });
    let from = from.unwrap_or_default();
    format!(
        "{from}To: {}\nSubject: [lockkeeper] {}\nAuto-Submitted: auto-generated\nMIME-Version: 1.0\n\
         Content-Type: text/plain; charset=utf-8\nContent-Transfer-Encoding: 8bit\n\n{}\n",
        to.join(",\n "),
        encode_mail_header(&text::sanitize_and_truncate_line(&message.subject, 200)),
        message.lines.join("\n")
    )
}

/// Encodes a header value as RFC 2047 encoded words if it is not ASCII or already looks encoded.
fn encode_mail_header(text: &str) -> String {
    if text.is_ascii() && !text.contains("=?") {
        return text.to_owned();
    }
    let letters: Vec<char> = text.chars().collect();
    let word =
        |chunk: &[char]| format!("=?utf-8?B?{}?=", STANDARD.encode(String::from_iter(chunk)));
    letters.chunks(7).map(word).collect::<Vec<_>>().join("\n ")
}
