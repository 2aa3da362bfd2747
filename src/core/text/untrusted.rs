//! Text from outside (other machines, servers, programs, files), made safe for a terminal.

/// What replaces a character that steers a terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replacement {
    /// A space, so that words stay apart.
    Space,
    /// Nothing.
    Nothing,
    /// U+FFFD, so that the reader sees that something was there.
    Mark,
}

impl Replacement {
    const fn text(self) -> &'static str {
        match self {
            Self::Space => " ",
            Self::Nothing => "",
            Self::Mark => "\u{fffd}",
        }
    }
}

/// Whether `letter` moves the cursor, starts an escape sequence, or reorders the text around it.
#[must_use]
pub fn steers_terminal(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// `text` without characters that steer a terminal, except for those in `keep`.
#[must_use]
pub fn printable(text: &str, replacement: Replacement, keep: &[char]) -> String {
    text.replace(|letter| steers_terminal(letter) && !keep.contains(&letter), replacement.text())
}

/// `text` on one line, with a space for each character that steers a terminal.
#[must_use]
pub fn one_line(text: &str) -> String {
    printable(text, Replacement::Space, &[])
}

/// [`one_line`], at most `most` bytes long.
#[must_use]
pub fn line(text: &str, most: usize) -> String {
    cut(&one_line(text), most)
}

/// The first `most` characters of `text` on one line, without an ellipsis.
#[must_use]
pub fn head(text: &str, replacement: Replacement, most: usize) -> String {
    printable(text, replacement, &[]).chars().take(most).collect()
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

/// `word` as one argument of a command that somebody pastes into a shell.
#[must_use]
pub fn argument(word: &str) -> String {
    if word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte)) {
        return word.to_owned();
    }
    format!("'{}'", line(word, 256).replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steering_characters_are_replaced_unless_they_are_kept() {
        let text = "a\x1b[2J\u{202e}ü\n\tb";
        assert_eq!(one_line(text), "a [2J ü  b");
        assert_eq!(printable(text, Replacement::Mark, &['\n']), "a\u{fffd}[2J\u{fffd}ü\n\u{fffd}b");
        assert_eq!(head(text, Replacement::Nothing, 5), "a[2Jü");
    }
}
