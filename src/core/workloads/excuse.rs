//! Lets an administrator accept that a workload or check stays down after an update, so that it no
//! longer makes the node unhealthy.

use super::record::Record;

impl Record {
    /// Removes the workload or check `name` from the record and allows it to fail from now on.
    /// `name` is the full display name, such as `web.service`, `container web (docker)`, `check
    /// 10-disk.sh` or `alice: web.service`.
    #[must_use]
    pub fn excusing(mut self, name: &str) -> Self {
        if let Some((user, own)) = name.split_once(": ")
            && let Some(record) = self.users.remove(user)
        {
            self.users.insert(user.to_owned(), record.excusing(own));
            return self;
        }
        self.units.retain(|unit| unit.name != name);
        self.containers.retain(|container| container.to_string() != name);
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
#[error("\"{typed}\" is not missing here{}", alternatives(missing))]
pub struct NotMissing {
    typed: String,
    missing: Vec<String>,
}

fn alternatives(missing: &[String]) -> String {
    match missing {
        [] => ", and no other workload or check is missing or failing".to_owned(),
        all => format!("; missing or failing: {}", all.join(", ")),
    }
}

/// Returns the entries of `missing` that match the user input `typed`. Besides the full display
/// name, it accepts a service name without `.service`, and the bare name of a container or check.
///
/// # Errors
/// Fails if no entry matches.
pub fn meant<'a>(missing: &'a [String], typed: &str) -> Result<Vec<&'a str>, NotMissing> {
    let is_meant = |name: &&String| {
        let own = name.split_once(": ").map_or(name.as_str(), |(_, own)| own);
        let container = own.strip_prefix("container ").and_then(|own| own.rsplit_once(" ("));
        typed == name.as_str()
            || typed == own
            || own.strip_suffix(".service") == Some(typed)
            || container.is_some_and(|(name, _)| name == typed)
            || own.strip_prefix("check ") == Some(typed)
    };
    let meant: Vec<&str> = missing.iter().filter(is_meant).map(String::as_str).collect();
    if !meant.is_empty() {
        return Ok(meant);
    }
    Err(NotMissing { typed: typed.to_owned(), missing: missing.to_vec() })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use jiff::Timestamp;

    use super::*;
    use crate::workloads::{
        container::testing::running, record::Units, unit::testing::service,
        workload_state::Observed,
    };

    fn record() -> Record {
        let web = service("web.service");
        let units: Units = [(web.name.clone(), web)].into();
        Record::of("boot".to_owned(), Timestamp::UNIX_EPOCH, &units, &[running("db")])
    }

    #[test]
    fn what_is_excused_is_missing_no_more() {
        let alice = record();
        let record = record().with_user("alice".to_owned(), alice);
        let nothing = Observed::default();
        assert_eq!(nothing.missing(&record), ["web.service", "container db (docker)"]);
        let excused = record.excusing("web.service").excusing("container db (docker)");
        assert_eq!(nothing.missing(&excused), [""; 0]);
        assert_eq!(nothing.failing(&excused), [""; 0]);
        assert_eq!(nothing.missing(&excused.users["alice"]).len(), 2, "alice's workloads are not affected");
        let excused = excused.excusing("alice: web.service");
        assert_eq!(nothing.missing(&excused.users["alice"]), ["container db (docker)"]);
        assert_eq!(excused.clone().excusing("web.service"), excused, "excusing is idempotent");
    }

    #[test]
    fn a_check_that_is_excused_may_fail() {
        let checks = record().excusing("check 10-disk.sh").checks;
        assert_eq!(checks, ["check 10-disk.sh"]);
        assert_eq!(record().users, BTreeMap::new());
    }

    #[test]
    fn people_say_web_for_each_kind_of_web() {
        let missing =
            ["web.service", "container web (docker)", "check 10-disk.sh", "alice: web.timer"]
                .map(str::to_owned);
        assert_eq!(meant(&missing, "web").unwrap(), ["web.service", "container web (docker)"]);
        assert_eq!(meant(&missing, "web.timer").unwrap(), ["alice: web.timer"]);
        assert_eq!(meant(&missing, "10-disk.sh").unwrap(), ["check 10-disk.sh"]);
        assert_eq!(meant(&missing, "container web (docker)").unwrap().len(), 1);
        let refused = meant(&missing, "we").unwrap_err().to_string();
        assert!(refused.contains("missing or failing: web.service, container web"), "{refused}");
        assert!(meant(&[], "web").unwrap_err().to_string().contains("no other workload or check"));
    }
}
