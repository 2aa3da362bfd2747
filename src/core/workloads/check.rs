//! Evaluates the results of the administrator's health checks and probes, and decides which
//! failures count against an update.

/// The result of running one health check or probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthCheckResult {
    /// The display name of the check, such as `check 10-disk.sh` or `probe shop`.
    pub name: String,
    /// Whether a failure of this check makes the node unhealthy. Failures of optional checks are
    /// only reported.
    pub required: bool,
    pub outcome: HealthCheckOutcome,
}

/// The outcome of a health check. Each message is a sentence that names the check, without a final
/// full stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HealthCheckOutcome {
    Passed,
    /// The check reported a problem or timed out.
    Failed(String),
    /// The check was not allowed to run or could not be run, so it says nothing about the node's
    /// health.
    CannotRun(String),
}

/// Returns the messages of the required checks that make the node unhealthy. Checks in
/// `failed_before` already failed before the update and are ignored, unless they cannot be run at
/// all.
#[must_use]
pub fn failure_messages(results: &[HealthCheckResult], failed_before: &[String]) -> Vec<String> {
    counted_failures(results, failed_before).map(|(_, text)| text.clone()).collect()
}

/// Returns the names of the checks that [`failure_messages`] reports.
#[must_use]
pub fn failed_check_names(results: &[HealthCheckResult], failed_before: &[String]) -> Vec<String> {
    counted_failures(results, failed_before).map(|(name, _)| name.clone()).collect()
}

fn counted_failures<'a>(
    results: &'a [HealthCheckResult],
    failed_before: &'a [String],
) -> impl Iterator<Item = (&'a String, &'a String)> {
    results.iter().filter(|finding| finding.required).filter_map(|finding| match &finding.outcome {
        HealthCheckOutcome::Failed(text) if !failed_before.contains(&finding.name) => {
            Some((&finding.name, text))
        }
        HealthCheckOutcome::CannotRun(text) => Some((&finding.name, text)),
        HealthCheckOutcome::Passed | HealthCheckOutcome::Failed(_) => None,
    })
}

/// Returns the failure messages of optional checks, which are reported but do not affect the node's
/// health.
#[must_use]
pub fn optional_failure_messages(results: &[HealthCheckResult]) -> Vec<&str> {
    let reported = results.iter().filter(|finding| !finding.required);
    reported.filter_map(|finding| finding.outcome.message()).collect()
}

/// Returns the name and message of each required check that already fails before the update.
///
/// # Errors
/// Returns the messages of required checks that cannot be run. Such a check would keep the node
/// unhealthy forever, and skipping it would update the node unchecked.
pub fn failures_before_update(
    results: &[HealthCheckResult],
) -> Result<Vec<(&str, &str)>, Vec<&str>> {
    let (mut failing, mut unable) = (Vec::new(), Vec::new());
    for finding in results.iter().filter(|finding| finding.required) {
        match &finding.outcome {
            HealthCheckOutcome::Passed => {}
            HealthCheckOutcome::Failed(text) => {
                failing.push((finding.name.as_str(), text.as_str()));
            }
            HealthCheckOutcome::CannotRun(text) => unable.push(text.as_str()),
        }
    }
    if unable.is_empty() { Ok(failing) } else { Err(unable) }
}

impl HealthCheckOutcome {
    fn message(&self) -> Option<&str> {
        match self {
            Self::Passed => None,
            Self::Failed(text) | Self::CannotRun(text) => Some(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn result(name: &str, required: bool, outcome: HealthCheckOutcome) -> HealthCheckResult {
        HealthCheckResult { name: name.to_owned(), required, outcome }
    }

    fn failed(text: &str) -> HealthCheckOutcome {
        HealthCheckOutcome::Failed(text.to_owned())
    }

    fn cannot_run(text: &str) -> HealthCheckOutcome {
        HealthCheckOutcome::CannotRun(text.to_owned())
    }

    #[test]
    fn earlier_failure_is_ignored_unless_the_check_cannot_run() {
        let findings = [
            result("a", true, HealthCheckOutcome::Passed),
            result("b", true, failed("b fails")),
            result("c", true, failed("c fails")),
            result("d", true, cannot_run("d cannot be made")),
            result("e", false, failed("e fails")),
        ];
        let known = ["b".to_owned(), "d".to_owned()];
        assert_eq!(failure_messages(&findings, &known), ["c fails", "d cannot be made"]);
        assert_eq!(optional_failure_messages(&findings), ["e fails"]);
    }

    #[test]
    fn required_check_that_cannot_run_blocks_the_update() {
        let mut findings = vec![
            result("a", true, failed("a fails")),
            result("b", true, HealthCheckOutcome::Passed),
            result("c", false, cannot_run("c cannot be made")),
        ];
        assert_eq!(failures_before_update(&findings), Ok(vec![("a", "a fails")]));
        findings.push(result("d", true, cannot_run("d cannot be made")));
        assert_eq!(failures_before_update(&findings), Err(vec!["d cannot be made"]));
    }
}
