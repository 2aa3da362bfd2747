//! Sanitises and truncates untrusted text from other machines, servers, programs and files, so that
//! it is safe to print on a terminal.

/// The text that is substituted for a terminal control character.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ControlCharReplacement {
    /// Replace control characters with a space, so that words stay apart.
    Space,
    /// Remove control characters.
    Nothing,
    /// Replace control characters with U+FFFD, so that the reader sees that something was removed.
    Mark,
}

impl ControlCharReplacement {
    const fn text(self) -> &'static str {
        match self {
            Self::Space => " ",
            Self::Nothing => "",
            Self::Mark => "\u{fffd}",
        }
    }
}

/// Returns whether `character` can move the cursor, start an escape sequence, or reorder the text
/// around it.
#[must_use]
pub fn is_terminal_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Replaces the terminal control characters in `text`, except for those in `keep`.
#[must_use]
pub fn replace_control_chars(
    text: &str,
    replacement: ControlCharReplacement,
    keep: &[char],
) -> String {
    text.replace(
        |letter| is_terminal_control(letter) && !keep.contains(&letter),
        replacement.text(),
    )
}

/// Returns `text` as a single line, with each terminal control character replaced by a space.
#[must_use]
pub fn sanitize_to_one_line(text: &str) -> String {
    replace_control_chars(text, ControlCharReplacement::Space, &[])
}

/// Sanitises `text` like [`sanitize_to_one_line`], and truncates it to at most `max_bytes`.
#[must_use]
pub fn sanitize_and_truncate_line(text: &str, max_bytes: usize) -> String {
    truncate_with_ellipsis(&sanitize_to_one_line(text), max_bytes)
}

/// Returns the first `max_chars` characters of `text` as a sanitised single line, without an
/// ellipsis.
#[must_use]
pub fn sanitized_prefix(
    text: &str,
    replacement: ControlCharReplacement,
    max_chars: usize,
) -> String {
    replace_control_chars(text, replacement, &[]).chars().take(max_chars).collect()
}

/// Truncates `text` to at most `max_bytes`, ending with an ellipsis if anything was removed.
#[must_use]
pub fn truncate_with_ellipsis(text: &str, max_bytes: usize) -> String {
    if text.len() <= max_bytes {
        return text.to_owned();
    }
    let start =
        (0..=max_bytes.saturating_sub('…'.len_utf8())).rev().find_map(|end| text.get(..end));
    format!("{}…", start.unwrap_or_default())
}

/// Lists the first `max_names` names and counts the rest, as in `a, b, c and 7 more`.
pub fn abbreviated_list<'a>(names: impl IntoIterator<Item = &'a str>, max_names: usize) -> String {
    let mut names = names.into_iter();
    let first: Vec<String> =
        names.by_ref().take(max_names).map(|name| sanitize_and_truncate_line(name, 80)).collect();
    match names.count() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

/// Quotes `word` as a single argument of a command that a user will paste into a shell.
#[must_use]
pub fn shell_quote(word: &str) -> String {
    if word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte)) {
        return word.to_owned();
    }
    format!("'{}'", sanitize_and_truncate_line(word, 256).replace('\'', r"'\''"))
}

/// Like [`shell_quote`], for a last argument that must not be taken for an option.
#[must_use]
pub fn shell_operand(word: &str) -> String {
    let end_of_options = if word.starts_with('-') { "-- " } else { "" };
    format!("{end_of_options}{}", shell_quote(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operand_is_never_an_option() {
        assert_eq!(
            ["web-1", "--all", "-a b"].map(shell_operand),
            ["web-1", "-- --all", "-- '-a b'"]
        );
    }

    #[test]
    fn control_characters_are_replaced_unless_kept() {
        let text = "a\x1b[2J\u{202e}ü\n\tb";
        assert_eq!(sanitize_to_one_line(text), "a [2J ü  b");
        assert_eq!(
            replace_control_chars(text, ControlCharReplacement::Mark, &['\n']),
            "a\u{fffd}[2J\u{fffd}ü\n\u{fffd}b"
        );
        assert_eq!(sanitized_prefix(text, ControlCharReplacement::Nothing, 5), "a[2Jü");
    }
}
