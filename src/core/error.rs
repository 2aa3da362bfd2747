//! Turns an error and its causes into one line of text.

use std::error::Error;

/// Formats an error and all its sources as one line, outermost first: `a: b: c`. A source is
/// skipped if the text so far already ends with its message.
#[must_use]
pub fn chain(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let more = error.to_string();
        if !text.ends_with(&more) {
            text.push_str(": ");
            text.push_str(&more);
        }
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_chain_names_every_cause_once() {
        #[derive(Debug, thiserror::Error)]
        #[error("cannot record")]
        struct Outer(#[source] Middle);
        #[derive(Debug, thiserror::Error)]
        #[error("engine: {0}")]
        struct Middle(#[source] RootCause);
        #[derive(Debug, thiserror::Error)]
        #[error("refused")]
        struct RootCause;
        let error = Outer(Middle(RootCause));
        assert_eq!(chain(&error), "cannot record: engine: refused");
    }
}
