//! Lets an administrator accept that a workload or check stays down after an update, so that it no
//! longer makes the node unhealthy.

use super::record::WorkloadRecord;

impl WorkloadRecord {
    /// Removes the workload or check `name` from the record and allows it to fail from now on.
    /// `name` is the full display name, such as `web.service`, `container web (docker)`, `check
    /// 10-disk.sh` or `alice: web.service`.
    #[must_use]
    pub fn with_excused(mut self, name: &str) -> Self {
        if let Some((user, local_name)) = name.split_once(": ")
            && let Some(record) = self.users.remove(user)
        {
            self.users.insert(user.to_owned(), record.with_excused(local_name));
            return self;
        }
        self.units.retain(|unit| unit.name != name);
        self.containers.retain(|container| container.to_string() != name);
        self.baseline.retain(|fact| {
            !fact.is_exempted_by(|exempted| exempted == name)
                && fact.owning_workload() != Some(name)
        });
        for known in [&mut self.failing, &mut self.checks] {
            if !known.iter().any(|known| known == name) {
                known.push(name.to_owned());
            }
        }
        self
    }
}

/// The error for a name that matches no missing workload and no failing check.
#[derive(Debug, thiserror::Error)]
#[error("\"{typed}\" is not missing here{}", format_missing_workloads_hint(missing))]
pub struct WorkloadNotMissingError {
    typed: String,
    missing: Vec<String>,
}

fn format_missing_workloads_hint(missing: &[String]) -> String {
    match missing {
        [] => ", and no other workload or check is missing or failing".to_owned(),
        all => format!("; missing or failing: {}", all.join(", ")),
    }
}

/// Returns the entries of `missing` that match the user input `typed`. Besides the full display
/// name, it accepts a service name without `.service`, and the bare name of a container, check or probe.
///
/// # Errors
/// Fails if no entry matches.
pub fn find_missing_by_user_input<'a>(
    missing: &'a [String],
    typed: &str,
) -> Result<Vec<&'a str>, WorkloadNotMissingError> {
    let is_match = |name: &&String| {
        let local_name = name.split_once(": ").map_or(name.as_str(), |(_, unprefixed)| unprefixed);
        let container =
            local_name.strip_prefix("container ").and_then(|rest| rest.rsplit_once(" ("));
        typed == name.as_str()
            || typed == local_name
            || local_name.strip_suffix(".service") == Some(typed)
            || container.is_some_and(|(name, _)| name == typed)
            || ["check ", "probe "].iter().any(|kind| local_name.strip_prefix(kind) == Some(typed))
    };
    let matching: Vec<&str> = missing.iter().filter(is_match).map(String::as_str).collect();
    if !matching.is_empty() {
        return Ok(matching);
    }
    Err(WorkloadNotMissingError { typed: typed.to_owned(), missing: missing.to_vec() })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{
        testing::{record_of, running_container, running_service},
        workload_state::ObservedWorkloads,
    };

    fn sample_workload_record() -> WorkloadRecord {
        record_of(&[running_service("web.service")], &[running_container("db")])
    }

    #[test]
    fn excused_workload_is_no_longer_missing() {
        let alice = sample_workload_record();
        let record = sample_workload_record().with_user("alice".to_owned(), alice);
        let nothing = ObservedWorkloads::default();
        assert_eq!(
            nothing.missing_workload_names(&record),
            ["web.service", "container db (docker)"]
        );
        let excused = record.with_excused("web.service").with_excused("container db (docker)");
        assert_eq!(nothing.missing_workload_names(&excused), [""; 0]);
        assert_eq!(nothing.failure_messages(&excused), [""; 0]);
        assert_eq!(
            nothing.missing_workload_names(&excused.users["alice"]).len(),
            2,
            "alice's workloads are not affected"
        );
        let excused = excused.with_excused("alice: web.service");
        assert_eq!(
            nothing.missing_workload_names(&excused.users["alice"]),
            ["container db (docker)"]
        );
        assert_eq!(excused.clone().with_excused("web.service"), excused, "excusing is idempotent");
    }

    #[test]
    fn excused_check_may_fail() {
        let checks = sample_workload_record().with_excused("check 10-disk.sh").checks;
        assert_eq!(checks, ["check 10-disk.sh"]);
        assert_eq!(sample_workload_record().users, BTreeMap::new());
    }

    #[test]
    fn short_name_matches_services_containers_and_checks() {
        let missing =
            ["web.service", "container web (docker)", "check 10-disk.sh", "alice: web.timer"]
                .map(str::to_owned);
        let probes = ["probe shop".to_owned()];
        assert_eq!(find_missing_by_user_input(&probes, "shop").unwrap(), probes);
        for (typed, expected) in [
            ("web", &["web.service", "container web (docker)"][..]),
            ("web.timer", &["alice: web.timer"]),
            ("10-disk.sh", &["check 10-disk.sh"]),
            ("container web (docker)", &["container web (docker)"]),
        ] {
            assert_eq!(find_missing_by_user_input(&missing, typed).unwrap(), expected);
        }
        let refused = find_missing_by_user_input(&missing, "we").unwrap_err().to_string();
        assert!(refused.contains("missing or failing: web.service, container web"), "{refused}");
        assert!(
            find_missing_by_user_input(&[], "web")
                .unwrap_err()
                .to_string()
                .contains("no other workload or check")
        );
    }
}
