//! Tokenizes single lines of GRUB's script language (GRUB manual, "Writing full configuration files
//! directly"), as far as parsing menus requires.

/// One word of a GRUB script line, with its quotes removed.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Word {
    pub text: String,
    quoted: bool,
}

impl Word {
    /// Returns whether this token is exactly `text` and unquoted, as a keyword or operator must be.
    pub fn is(&self, text: &str) -> bool {
        !self.quoted && self.text == text
    }
}

/// Splits a line into tokens and drops its comment; a semicolon is a separate token. Returns `None`
/// for an unterminated quote or escape.
pub(super) fn words(line: &str) -> Option<Vec<Word>> {
    let mut words = Vec::new();
    let mut word: Option<Word> = None;
    let mut quote = None;
    let mut letters = line.chars();
    while let Some(letter) = letters.next() {
        if quote == Some(letter) {
            quote = None;
            continue;
        }
        let escapes = letter == '\\' && quote != Some('\'');
        let ends = quote.is_none() && (letter.is_whitespace() || letter == ';');
        if ends {
            words.extend(word.take());
            if letter == ';' {
                words.push(Word { text: ";".to_owned(), quoted: false });
            }
            continue;
        }
        if quote.is_none() && letter == '#' && word.is_none() {
            break;
        }
        let word = word.get_or_insert_with(|| Word { text: String::new(), quoted: false });
        if quote.is_none() && matches!(letter, '\'' | '"') {
            quote = Some(letter);
            word.quoted = true;
        } else if escapes {
            word.quoted = true;
            word.text.push(letters.next()?);
        } else {
            word.text.push(letter);
        }
    }
    words.extend(word);
    quote.is_none().then_some(words)
}

/// Returns how many `if` blocks a line opens and how many it closes.
pub(super) fn conditions(words: &[Word]) -> (u32, u32) {
    let (mut opened, mut closed) = (0, 0);
    let mut begins = true;
    for word in words {
        let is = |text| word.is(text);
        opened += u32::from(begins && is("if"));
        closed += u32::from(begins && is("fi"));
        begins = is(";") || begins && ["then", "else"].into_iter().any(is);
    }
    (opened, closed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(line: &str) -> Option<Vec<String>> {
        Some(words(line)?.into_iter().map(|word| word.text).collect())
    }

    #[test]
    fn quotes_hold_words_together_and_comments_are_left_out() {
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
            assert_eq!(texts(line), expected, "{line}");
        }
    }

    #[test]
    fn only_commands_open_and_close_conditions() {
        for (line, expected) in [
            ("if [ -n \"${have_grubenv}\" ]; then if [ -n \"${partuuid}\" ]; then", (2, 0)),
            ("fi; fi", (0, 2)),
            ("if [ a ]; then if [ b ]; then save_env recordfail; fi; fi", (2, 2)),
            ("elif [ a ]; then", (0, 0)),
            ("else if [ a ]; then", (1, 0)),
            ("echo if fi; echo 'x; fi'", (0, 0)),
            ("'if'; \"fi\"", (0, 0)),
        ] {
            assert_eq!(conditions(&words(line).unwrap()), expected, "{line}");
        }
    }
}
