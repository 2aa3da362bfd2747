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
pub fn health_check_failure_messages(
    results: &[HealthCheckResult],
    failed_before: &[String],
) -> Vec<String> {
    counted_health_check_failures(results, failed_before).map(|(_, text)| text.clone()).collect()
}

/// Returns the names of the checks that [`health_check_failure_messages`] reports.
#[must_use]
pub fn failed_health_check_names(
    results: &[HealthCheckResult],
    failed_before: &[String],
) -> Vec<String> {
    counted_health_check_failures(results, failed_before).map(|(name, _)| name.clone()).collect()
}

fn counted_health_check_failures<'a>(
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
pub fn optional_health_check_failures(results: &[HealthCheckResult]) -> Vec<&str> {
    let reported = results.iter().filter(|finding| !finding.required);
    reported.filter_map(|finding| finding.outcome.message()).collect()
}

/// Returns the name and message of each required check that already fails before the update.
///
/// # Errors
/// Returns the messages of required checks that cannot be run. Such a check would keep the node
/// unhealthy forever, and skipping it would update the node unchecked.
pub fn health_failures_before_update(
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

    fn health_check_result(
        name: &str,
        required: bool,
        outcome: HealthCheckOutcome,
    ) -> HealthCheckResult {
        HealthCheckResult { name: name.to_owned(), required, outcome }
    }

    fn failed_health_outcome(text: &str) -> HealthCheckOutcome {
        HealthCheckOutcome::Failed(text.to_owned())
    }

    fn cannot_run_health_outcome(text: &str) -> HealthCheckOutcome {
        HealthCheckOutcome::CannotRun(text.to_owned())
    }

    #[test]
    fn earlier_failure_is_ignored_unless_the_check_cannot_run() {
        let findings = [
            health_check_result("a", true, HealthCheckOutcome::Passed),
            health_check_result("b", true, failed_health_outcome("b fails")),
            health_check_result("c", true, failed_health_outcome("c fails")),
            health_check_result("d", true, cannot_run_health_outcome("d cannot be made")),
            health_check_result("e", false, failed_health_outcome("e fails")),
        ];
        let known = ["b".to_owned(), "d".to_owned()];
        assert_eq!(
            health_check_failure_messages(&findings, &known),
            ["c fails", "d cannot be made"]
        );
        assert_eq!(optional_health_check_failures(&findings), ["e fails"]);
    }

    #[test]
    fn required_check_that_cannot_run_blocks_the_update() {
        let mut findings = vec![
            health_check_result("a", true, failed_health_outcome("a fails")),
            health_check_result("b", true, HealthCheckOutcome::Passed),
            health_check_result("c", false, cannot_run_health_outcome("c cannot be made")),
        ];
        assert_eq!(health_failures_before_update(&findings), Ok(vec![("a", "a fails")]));
        findings.push(health_check_result(
            "d",
            true,
            cannot_run_health_outcome("d cannot be made"),
        ));
        assert_eq!(health_failures_before_update(&findings), Err(vec!["d cannot be made"]));
    }
}
