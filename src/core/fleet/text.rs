//! Short, single-line forms of text that comes from other machines.

/// Whether `letter` moves the cursor, starts an escape sequence, or reorders the text around it.
#[must_use]
pub fn steers_terminal(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// `text` on one line, without characters that steer a terminal.
#[must_use]
pub fn one_line(text: &str) -> String {
    text.replace(steers_terminal, " ")
}

/// The same, at most `most` bytes long.
#[must_use]
pub fn line(text: &str, most: usize) -> String {
    cut(&one_line(text), most)
}

/// At most `most` bytes of `text`, with an ellipsis if there was more.
#[must_use]
pub fn cut(text: &str, most: usize) -> String {
    if text.len() <= most {
        return text.to_owned();
    }
    let start = (0..=most.saturating_sub('…'.len_utf8())).rev().find_map(|end| text.get(..end));
    format!("{}…", start.unwrap_or_default())
}

/// `a, b, c and 7 more`.
pub fn some<'a>(names: impl IntoIterator<Item = &'a str>, most: usize) -> String {
    let mut names = names.into_iter();
    let first: Vec<String> = names.by_ref().take(most).map(|name| line(name, 80)).collect();
    match names.count() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

/// `1 machine`, `2 machines`.
#[must_use]
pub fn machines(count: usize) -> String {
    format!("{count} machine{}", if count == 1 { "" } else { "s" })
}

/// `45 s`, `7 min`, `5 h`, `3 days`.
#[must_use]
pub fn span(secs: i64) -> String {
    match secs {
        ..120 => format!("{} s", secs.max(0)),
        120..7200 => format!("{} min", secs / 60),
        7200..172_800 => format!("{} h", secs / 3600),
        _ => format!("{} days", secs / 86_400),
    }
}

/// `word` as one argument of a command that somebody pastes into a shell.
#[must_use]
pub fn argument(word: &str) -> String {
    if word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte)) {
        return word.to_owned();
    }
    format!("'{}'", line(word, 256).replace('\'', r"'\''"))
}
