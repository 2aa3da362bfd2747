//! Turns an error and its causes into one line of text.

use std::error::Error;

/// Formats an error and all its sources as one line, outermost first: `a: b: c`. A source is
/// skipped if the text so far already ends with its message.
#[must_use]
pub fn format_error_chain(error: &(dyn Error + 'static)) -> String {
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
        struct OuterTestError(#[source] MiddleTestError);
        #[derive(Debug, thiserror::Error)]
        #[error("engine: {0}")]
        struct MiddleTestError(#[source] RootCauseTestError);
        #[derive(Debug, thiserror::Error)]
        #[error("refused")]
        struct RootCauseTestError;
        let error = OuterTestError(MiddleTestError(RootCauseTestError));
        assert_eq!(format_error_chain(&error), "cannot record: engine: refused");
    }
}
