//! What was running, what runs now, and whether that is good enough to let the next node go.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// Evidence from a probe. *Unknown* never counts as a go.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "answer")]
pub enum Evidence {
    /// The probe found what it looks for.
    Yes {
        /// What it found, one sentence each, never empty.
        reasons: Vec<String>,
    },
    /// The probe looked and found nothing.
    No,
    /// The probe could not look.
    Unknown {
        /// Why not.
        why: String,
    },
}

/// What several probes say together: one good reason is enough; without one, all must have been able to look.
#[must_use]
pub fn combine(answers: impl IntoIterator<Item = Evidence>) -> Evidence {
    let (mut found, mut unknown) = (Vec::new(), None);
    for answer in answers {
        match answer {
            Evidence::Yes { reasons } => found.extend(reasons),
            Evidence::No => {}
            Evidence::Unknown { why } => unknown = unknown.or(Some(why)),
        }
    }
    match (found.is_empty(), unknown) {
        (false, _) => Evidence::Yes { reasons: found },
        (true, Some(why)) => Evidence::Unknown { why },
        (true, None) => Evidence::No,
    }
}

/// One look at the node's health.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HealthReport {
    /// What is wrong now, one sentence each (`web.service is failed: exit-code`).
    pub failing: Vec<String>,
    /// The names of what these sentences are about, where they have one (`web.service`).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
    /// What ties it to the update: a sentence each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ties: Vec<String>,
    /// What has not failed and is not there yet: systemd or a container engine still waits for it.
    #[serde(default)]
    pub awaited: Vec<Awaited>,
}

/// Something that systemd or a container engine still waits for. Nothing of ours interrupts it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Awaited {
    /// `db.service is activating (start)`
    pub text: String,
    /// Since when, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
    /// The node is not healthy without it.
    pub missed: bool,
}

impl HealthReport {
    /// The system's units among `missing`. Names of containers, checks and users' units contain a space.
    pub fn missing_units(&self) -> impl Iterator<Item = &String> {
        self.missing.iter().filter(|name| !name.contains(' '))
    }

    /// Nothing is wrong, and nothing is missing any more.
    #[must_use]
    pub fn healthy(&self) -> bool {
        self.failing.is_empty() && !self.awaited.iter().any(|awaited| awaited.missed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn yes(reasons: &[&str]) -> Evidence {
        Evidence::Yes { reasons: reasons.iter().map(|r| (*r).to_owned()).collect() }
    }

    #[test]
    fn a_reason_outweighs_what_is_unknown_and_unknown_outweighs_no() {
        let unknown = || Evidence::Unknown { why: "x".into() };
        assert_eq!(combine([unknown(), yes(&["a"])]), yes(&["a"]));
        assert_eq!(combine([yes(&["a"]), yes(&["b"])]), yes(&["a", "b"]));
        assert_eq!(combine([Evidence::No, unknown()]), unknown());
        assert_eq!(combine([Evidence::No, Evidence::No]), Evidence::No);
    }
}
