//! Diagnoses problems with the lock, its etcd cluster and this machine, and suggests commands that
//! fix them.
//!
//! `rebootctl doctor` gathers the facts and prints the findings; this module only derives the
//! findings from the facts. docs/doctor.md lists every finding.

pub use self::{
    facts::{Agent, Facts, Machine, Mode, Node, Store, Waits},
    finding::{Finding, Severity, in_trouble},
    updaters::{CronApt, Neighbours, PackageKit, Unattended},
};

pub mod duplicates;
mod etcd;
mod facts;
mod finding;
mod kept;
mod lock;
mod machine;
pub mod messages;
mod neighbours;
pub(crate) mod updaters;

/// Derives the findings from `facts`, most severe first.
#[must_use]
pub fn examine(facts: &Facts) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(store) = &facts.store {
        findings.extend(etcd::examine(store, facts.machine.is_some()));
        findings.extend(lock::examine(store));
    }
    if let Some(machine) = &facts.machine {
        findings.extend(machine::examine(machine, facts.store.is_some()));
    }
    // The sort is stable, so related findings stay together.
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    findings
}

/// Test fixtures.
#[cfg(test)]
mod testing {
    use super::{
        Neighbours,
        facts::{Agent, Machine, Mode},
    };

    /// Returns the facts of a machine without any problem.
    pub fn good() -> Machine {
        Machine {
            mode: Ok(Mode::Fleet),
            agent: Ok(Agent { version: "0.1.0".to_owned(), ..Agent::default() }),
            clock: Ok(true),
            neighbours: Ok(Neighbours::default()),
            checks: Vec::new(),
            hooks: Vec::new(),
            failing: Vec::new(),
            folder_moved: None,
            root_forgets: None,
            credential_denied: None,
            unusable_files: Vec::new(),
            kernel_left_out: None,
            without_rollback: Vec::new(),
            at_risk: Vec::new(),
        }
    }
}
