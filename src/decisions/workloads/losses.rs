//! Remembers what a cycle has lost. The next cycle's record has only what works then, and would forget it.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use lockkeeper_core::cycle::service::ServiceFault;
use serde::{Deserialize, Serialize};

use crate::{baseline::BaselineFact, mount_points::is_mount};

pub const LOSSES_SCHEMA: u32 = 1;
/// Limits the facts that are kept although they are not lost.
const MAX_FACTS: usize = 500;

/// Workloads, checks and facts of the baseline are named as in health reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Losses {
    pub schema: u32,
    /// What a cycle has ended without, and when, until it is back or a person accepts it.
    lost: BTreeMap<String, Timestamp>,
    /// What has failed at the current job's last health check.
    failing: BTreeSet<String>,
    /// What a person has accepted during the current job.
    accepted: BTreeSet<String>,
    /// The failures that a person has accepted during the previous job, or since its end.
    accepted_before: BTreeSet<String>,
    /// The facts that have failed in any job, oldest first, so that they can be measured again.
    facts: Vec<BaselineFact>,
}

impl Losses {
    pub fn begin_job(&mut self) {
        self.failing.clear();
        self.accepted_before = std::mem::take(&mut self.accepted);
    }

    pub fn note_health_check(&mut self, failing: &[String], violated: Vec<BaselineFact>) {
        self.failing = failing.iter().cloned().collect();
        self.facts.retain(|old| !self.failing.contains(&old.name()));
        self.facts.extend(violated);
        while self.facts.len() > MAX_FACTS
            && let Some(oldest) =
                self.facts.iter().position(|fact| !self.lost.contains_key(&fact.name()))
        {
            self.facts.remove(oldest);
        }
    }

    pub fn end_job(&mut self, now: Timestamp) {
        for name in &std::mem::take(&mut self.failing) - &self.accepted {
            self.lost.entry(name).or_insert(now);
        }
    }

    pub fn accept(&mut self, names: &[&str]) {
        self.lost.retain(|name, _| !names.contains(&name.as_str()));
        self.accepted.extend(names.iter().map(|name| (*name).to_owned()));
    }

    /// Counts the guests as lost again whose loss was accepted just before this job. The person may be rolling
    /// back to repair them, but may also have started them on another host, so lockkeeper does not start them.
    pub fn expect_accepted_guests(&mut self, now: Timestamp) {
        let guests =
            self.facts.iter().filter(|fact| fact.guest().is_some()).map(BaselineFact::name);
        self.lost.extend(
            guests.filter(|name| self.accepted_before.contains(name)).map(|name| (name, now)),
        );
    }

    /// Returns the losses that [`Self::expect_accepted_guests`] has brought back.
    #[must_use]
    pub fn expected_again(&self) -> BTreeSet<String> {
        &(&self.names() & &self.accepted_before) - &self.accepted
    }

    /// Forgets what is back, which is all but the `down`.
    pub fn keep_only(&mut self, down: &BTreeSet<String>) {
        self.lost.retain(|name, _| down.contains(name));
    }

    #[must_use]
    pub fn names(&self) -> BTreeSet<String> {
        self.lost.keys().cloned().collect()
    }

    #[must_use]
    pub fn fact(&self, name: &str) -> Option<&BaselineFact> {
        self.facts.iter().find(|fact| fact.name() == name)
    }

    /// Describes the losses, except for those that are `reported` as faults already.
    #[must_use]
    pub fn faults(&self, reported: &BTreeSet<String>) -> Vec<ServiceFault> {
        let describe = |(name, since): (&String, &Timestamp)| {
            let owner = self.fact(name).and_then(BaselineFact::owning_workload);
            let owner = owner.map_or_default(|owner| format!(" of {owner}"));
            let text = match self.fact(name) {
                Some(BaselineFact::Program(_) | BaselineFact::Firewall { .. }) => {
                    format!("{name} is gone")
                }
                Some(BaselineFact::Guest(guest)) if !guest.mounts.is_empty() => {
                    format!("{name} no longer runs with {} mounted", guest.mounts[0])
                }
                Some(BaselineFact::Guest(_)) => format!("{name} no longer runs"),
                _ if is_mount(name) => format!("{name} is no longer mounted"),
                _ => format!("{name}{owner} has not worked since an update"),
            };
            ServiceFault { text, since: *since, has_failed: true }
        };
        self.lost.iter().filter(|(name, _)| !reported.contains(*name)).map(describe).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_lasts_until_it_is_back_or_accepted() {
        // A job begins with `[` and ends with `]`. Its health check fails or passes. The loss is accepted, or is back.
        for (history, is_lost) in [
            ("[f]", true),
            ("[f][p]", true),
            ("[fp]", false),
            ("[f[p]", false),
            ("[f]b", false),
            ("[f]a", false),
            ("[faf]", false),
            ("[f]a[f]", true),
        ] {
            let mut losses = Losses::default();
            for step in history.chars() {
                match step {
                    '[' => losses.begin_job(),
                    ']' => losses.end_job(Timestamp::UNIX_EPOCH),
                    'f' => losses.note_health_check(&["shop".to_owned()], Vec::new()),
                    'p' => losses.note_health_check(&[], Vec::new()),
                    'a' => losses.accept(&["shop"]),
                    _ => losses.keep_only(&BTreeSet::new()),
                }
            }
            assert_eq!(losses.faults(&BTreeSet::new()).len(), usize::from(is_lost), "{history}");
        }
    }
}
