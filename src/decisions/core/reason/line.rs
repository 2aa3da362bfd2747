//! The stored form of a [`Reason`]: one line, in which marks set off the quoted output and the log. All
//! versions of lockkeeper store and send that line, and only this module reads and writes its marks.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Part, Reason};
use crate::text::{mask_secrets, sanitize_and_truncate_line};

const QUOTE_START: &str = ": “";
const QUOTE_END: &str = "”";
const LOG_START: &str = "; log: ";
/// In a longer sentence, a log's name ends at the first of these separators.
const LOG_ENDS: [&str; 4] = [";", ", ", " (", ")"];

impl Reason {
    /// Appends a program's `output`, whose lines are joined by semicolons, if there is any. Its secrets are masked.
    #[must_use]
    pub fn quoting(self, output: &str) -> Self {
        if output.is_empty() {
            return self;
        }
        let output = mask_secrets(output).replace(['“', '”'], "\"");
        self.with_part(&format!("{QUOTE_START}{output}{QUOTE_END}"), output_part(&output))
    }

    /// Appends the file that has the whole output, or the command that shows it.
    #[must_use]
    pub fn with_log(self, log: impl std::fmt::Display) -> Self {
        self.with_part(&format!("{LOG_START}{log}"), Part::Log(log.to_string()))
    }

    /// Returns the reason that is left if `fit` cuts or cleans its line for a store.
    #[must_use]
    pub fn fitted(&self, fit: impl FnOnce(&str) -> String) -> Self {
        Self::from_stored_line(&fit(self))
    }

    /// Returns the reason without control characters, and with at most `max_bytes` in its line.
    #[must_use]
    pub fn truncated(&self, max_bytes: usize) -> Self {
        self.fitted(|line| sanitize_and_truncate_line(line, max_bytes))
    }

    /// Keeps `line` whole. A line without marks, as from version 0.2, is all summary.
    #[must_use]
    pub fn from_stored_line(line: &str) -> Self {
        let (mut reason, mut rest) = (Self::default(), line);
        while let Some(start) =
            [QUOTE_START, LOG_START].iter().filter_map(|mark| rest.find(mark)).min()
        {
            let (words, marked) = rest.split_at(start);
            let (length, part) = read_part(marked);
            let (spelling, after) = marked.split_at(length);
            (reason, rest) = (reason.and(words).with_part(spelling, part), after);
        }
        reason.and(rest)
    }

    fn with_part(mut self, spelling: &str, part: Part) -> Self {
        self.parts.push((self.line.len()..self.line.len() + spelling.len(), part));
        self.and(spelling)
    }
}

fn output_part(output: &str) -> Part {
    Part::Output(output.split("; ").map(str::to_owned).collect())
}

/// Returns the part with whose mark `text` begins, and its length.
fn read_part(text: &str) -> (usize, Part) {
    if let Some(quoted) = text.strip_prefix(QUOTE_START) {
        // Shortening may have removed the closing mark.
        let (output, after) = quoted.split_once(QUOTE_END).unwrap_or((quoted, ""));
        return (text.len() - after.len(), output_part(output));
    }
    let rest = text.strip_prefix(LOG_START).unwrap_or(text);
    let end = LOG_ENDS.iter().filter_map(|end| rest.find(end)).min().unwrap_or(rest.len());
    let (log, after) = rest.split_at(end);
    (text.len() - after.len(), Part::Log(log.to_owned()))
}

impl Serialize for Reason {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self)
    }
}

impl<'de> Deserialize<'de> for Reason {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(|line| Self::from_stored_line(&line))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::text::sanitize_to_one_line;

    const TEXT_WITH_MARKS: &str = "(: “|”|; log: /x|; |[a-zé\n]){1,30}";

    #[test]
    fn a_reason_keeps_its_parts_inside_a_longer_sentence_and_in_a_store() {
        let reason = Reason::from("web is down").quoting("bad “port”; exiting").with_log("/log");
        let reason = reason.after("the update failed: ").and("; the slot is kept");
        let stored = serde_json::to_value(&reason).unwrap();
        assert_eq!(
            stored,
            "the update failed: web is down: “bad \"port\"; exiting”; log: /log; the slot is kept"
        );
        for reason in [reason, serde_json::from_value(stored).unwrap()] {
            assert_eq!(reason.summary(), "the update failed: web is down; the slot is kept");
            assert_eq!(reason.output(), ["bad \"port\"", "exiting"]);
            assert_eq!(reason.log().as_deref(), Some("/log"));
        }
        assert_eq!(Reason::default().quoting("token=abc").output(), ["token=***"]);
        let old = "web is down: bad port";
        assert_eq!(Reason::from_stored_line(old).summary(), old);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(71),
            ..ProptestConfig::default()
        })]

        #[test]
        fn output_cannot_leave_its_quote(output in TEXT_WITH_MARKS) {
            let read = Reason::from_stored_line(&Reason::from("it failed").quoting(&output));
            prop_assert_eq!((read.summary(), read.log()), ("it failed".to_owned(), None));
            prop_assert_eq!(read.output().join("; "), sanitize_to_one_line(&output).replace(['“', '”'], "\""));
        }

        #[test]
        fn a_stored_line_is_kept_whole(line in TEXT_WITH_MARKS) {
            let read = Reason::from_stored_line(&line);
            prop_assert_eq!(&*read, &line);
            prop_assert!(read.summary().len() <= line.len());
        }
    }
}
