//! Evaluates the results of the administrator's health checks and probes, and decides which
//! failures count against an update.

/// The result of running one health check or probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The display name of the check, such as `check 10-disk.sh` or `probe shop`.
    pub name: String,
    /// Whether a failure of this check makes the node unhealthy. Failures of optional checks are
    /// only reported.
    pub required: bool,
    pub answer: Answer,
}

/// The outcome of a health check. Each message is a sentence that names the check, without a final
/// full stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Good,
    /// The check reported a problem or timed out.
    Bad(String),
    /// The check was not allowed to run or could not be run, so it says nothing about the node's
    /// health.
    Unable(String),
}

/// Returns the messages of the required checks that make the node unhealthy. Checks in
/// `failed_before` already failed before the update and are ignored, unless they cannot be run at
/// all.
#[must_use]
pub fn failing(findings: &[Finding], known: &[String]) -> Vec<String> {
    wrong(findings, known).map(|(_, text)| text.clone()).collect()
}

/// Returns the names of the checks that [`failure_messages`] reports.
#[must_use]
pub fn failing_names(findings: &[Finding], known: &[String]) -> Vec<String> {
    wrong(findings, known).map(|(name, _)| name.clone()).collect()
}

fn wrong<'a>(
    findings: &'a [Finding],
    known: &'a [String],
) -> impl Iterator<Item = (&'a String, &'a String)> {
    findings.iter().filter(|finding| finding.required).filter_map(|finding| match &finding.answer {
        Answer::Bad(text) if !known.contains(&finding.name) => Some((&finding.name, text)),
        Answer::Unable(text) => Some((&finding.name, text)),
        Answer::Good | Answer::Bad(_) => None,
    })
}

/// Returns the failure messages of optional checks, which are reported but do not affect the node's
/// health.
#[must_use]
pub fn remarks(findings: &[Finding]) -> Vec<&str> {
    let reported = findings.iter().filter(|finding| !finding.required);
    reported.filter_map(|finding| finding.answer.sentence()).collect()
}

/// Returns the name and message of each required check that already fails before the update.
///
/// # Errors
/// Returns the messages of required checks that cannot be run. Such a check would keep the node
/// unhealthy forever, and skipping it would update the node unchecked.
pub fn beforehand(findings: &[Finding]) -> Result<Vec<(&str, &str)>, Vec<&str>> {
    let (mut failing, mut unable) = (Vec::new(), Vec::new());
    for finding in findings.iter().filter(|finding| finding.required) {
        match &finding.answer {
            Answer::Good => {}
            Answer::Bad(text) => failing.push((finding.name.as_str(), text.as_str())),
            Answer::Unable(text) => unable.push(text.as_str()),
        }
    }
    if unable.is_empty() { Ok(failing) } else { Err(unable) }
}

impl Answer {
    fn sentence(&self) -> Option<&str> {
        match self {
            Self::Good => None,
            Self::Bad(text) | Self::Unable(text) => Some(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(name: &str, required: bool, answer: Answer) -> Finding {
        Finding { name: name.to_owned(), required, answer }
    }

    fn bad(text: &str) -> Answer {
        Answer::Bad(text.to_owned())
    }

    fn unable(text: &str) -> Answer {
        Answer::Unable(text.to_owned())
    }

    #[test]
    fn what_failed_before_is_excused_and_what_cannot_be_made_is_not() {
        let findings = [
            found("a", true, Answer::Good),
            found("b", true, bad("b fails")),
            found("c", true, bad("c fails")),
            found("d", true, unable("d cannot be made")),
            found("e", false, bad("e fails")),
        ];
        let known = ["b".to_owned(), "d".to_owned()];
        assert_eq!(failing(&findings, &known), ["c fails", "d cannot be made"]);
        assert_eq!(remarks(&findings), ["e fails"]);
    }

    #[test]
    fn nothing_is_begun_while_a_check_cannot_be_made() {
        let mut findings = vec![
            found("a", true, bad("a fails")),
            found("b", true, Answer::Good),
            found("c", false, unable("c cannot be made")),
        ];
        assert_eq!(beforehand(&findings), Ok(vec![("a", "a fails")]));
        findings.push(found("d", true, unable("d cannot be made")));
        assert_eq!(beforehand(&findings), Err(vec!["d cannot be made"]));
    }
}
