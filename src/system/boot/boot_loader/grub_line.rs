//! Tokenizes single lines of GRUB's script language (GRUB manual, "Writing full configuration files
//! directly"), as far as parsing menus requires.

/// One word of a GRUB script line, with its quotes removed.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct GrubToken {
    pub text: String,
    quoted: bool,
}

impl GrubToken {
    /// Returns whether this token is exactly `text` and unquoted, as a keyword or operator must be.
    pub fn is_keyword(&self, text: &str) -> bool {
        !self.quoted && self.text == text
    }
}

/// Splits a line into tokens and drops its comment; a semicolon is a separate token. Returns `None`
/// for an unterminated quote or escape.
pub(super) fn tokenize_grub_line(line: &str) -> Option<Vec<GrubToken>> {
    let mut words = Vec::new();
    let mut word: Option<GrubToken> = None;
    let mut quote = None;
    let mut chars = line.chars();
    while let Some(ch) = chars.next() {
        if quote == Some(ch) {
            quote = None;
            continue;
        }
        let escapes = ch == '\\' && quote != Some('\'');
        let ends = quote.is_none() && (ch.is_whitespace() || ch == ';');
        if ends {
            words.extend(word.take());
            if ch == ';' {
                words.push(GrubToken { text: ";".to_owned(), quoted: false });
            }
            continue;
        }
        if quote.is_none() && ch == '#' && word.is_none() {
            break;
        }
        let word = word.get_or_insert_with(|| GrubToken { text: String::new(), quoted: false });
        if quote.is_none() && matches!(ch, '\'' | '"') {
            quote = Some(ch);
            word.quoted = true;
        } else if escapes {
            word.quoted = true;
            word.text.push(chars.next()?);
        } else {
            word.text.push(ch);
        }
    }
    words.extend(word);
    quote.is_none().then_some(words)
}

/// Returns how many `if` blocks a line opens and how many it closes.
pub(super) fn count_opened_and_closed_ifs(words: &[GrubToken]) -> (u32, u32) {
    let (mut opened, mut closed) = (0, 0);
    let mut at_command_start = true;
    for word in words {
        let is = |text| word.is_keyword(text);
        opened += u32::from(at_command_start && is("if"));
        closed += u32::from(at_command_start && is("fi"));
        at_command_start = is(";") || at_command_start && ["then", "else"].into_iter().any(is);
    }
    (opened, closed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grub_token_texts(line: &str) -> Option<Vec<String>> {
        Some(tokenize_grub_line(line)?.into_iter().map(|word| word.text).collect())
    }

    #[test]
    fn quotes_group_words_and_comments_are_dropped() {
        for (line, expected) in [
            ("", Some(&[][..])),
            ("  # it's one", Some(&[])),
            ("set default=\"0\"  # x", Some(&["set", "default=0"])),
            ("menuentry 'a b; c' {", Some(&["menuentry", "a b; c", "{"])),
            ("echo 'd'\\''e' \"\\\"x\\\" '\"", Some(&["echo", "d'e", "\"x\" '"])),
            ("a;b#c ;fi", Some(&["a", ";", "b#c", ";", "fi"])),
            ("echo ''", Some(&["echo", ""])),
            ("echo 'a", None),
            ("echo \"a'", None),
            ("echo \\", None),
        ] {
            let expected = expected.map(|words| words.iter().map(|w| (*w).to_owned()).collect());
            assert_eq!(grub_token_texts(line), expected, "{line}");
        }
    }

    #[test]
    fn if_and_fi_count_only_in_command_position() {
        for (line, expected) in [
            ("if [ -n \"${have_grubenv}\" ]; then if [ -n \"${partuuid}\" ]; then", (2, 0)),
            ("fi; fi", (0, 2)),
            ("if [ a ]; then if [ b ]; then save_env recordfail; fi; fi", (2, 2)),
            ("elif [ a ]; then", (0, 0)),
            ("else if [ a ]; then", (1, 0)),
            ("echo if fi; echo 'x; fi'", (0, 0)),
            ("'if'; \"fi\"", (0, 0)),
        ] {
            assert_eq!(
                count_opened_and_closed_ifs(&tokenize_grub_line(line).unwrap()),
                expected,
                "{line}"
            );
        }
    }
}
