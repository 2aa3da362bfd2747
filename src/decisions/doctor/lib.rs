//! Diagnoses problems with the lock, its etcd cluster and this machine, and suggests commands that
//! fix them.
//!
//! `rebootctl doctor` gathers the facts and prints the findings; this crate only derives the
//! findings from the facts.

pub use lockkeeper_conditions::findings::FindingSeverity;

pub use self::{
    etcdctl::{Etcdctl, shell_word},
    facts::{
        DoctorAgentFacts, DoctorFacts, DoctorLockStoreFacts, DoctorMachineFacts, DoctorNodeFacts,
        UpdateStrategyKind,
    },
    finding::{DoctorFinding, has_trouble},
    machine::describe_passphrase,
    updaters::{
        ContainerUpdaters, CronAptActivity, OtherUpdaters, PackageKitActivity,
        UnattendedUpgradesActivity,
    },
};

pub mod drains;
pub mod duplicates;
mod etcd;
mod etcd_endpoints;
mod etcdctl;
mod facts;
mod finding;
mod lock;
mod machine;
pub mod messages;
pub mod problems;
mod updater_conflicts;
pub(crate) mod updaters;

/// Derives the findings from `facts`, most severe first.
#[must_use]
pub fn diagnose_machine_and_lock_store(facts: &DoctorFacts) -> Vec<DoctorFinding> {
    let mut findings = Vec::new();
    if let Some(store) = &facts.store {
        findings.extend(etcd::diagnose_etcd_cluster(store, facts.machine.is_some()));
        findings.extend(lock::diagnose_lock_store(store));
    }
    if let Some(machine) = &facts.machine {
        findings.extend(machine::diagnose_local_machine(machine));
    }
    // The sort is stable, so related findings stay together.
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    findings
}

/// Test fixtures.
#[cfg(test)]
mod testing {
    use lockkeeper_core::lock::semaphore::GroupHalt;

    use super::{
        OtherUpdaters,
        facts::{DoctorAgentFacts, DoctorMachineFacts, UpdateStrategyKind},
    };

    /// Returns a halt after the failure of `release`, or a deliberate one.
    pub fn sample_halt(release: Option<&str>) -> GroupHalt {
        GroupHalt {
            reason: "web.service failed".into(),
            by: "web-1".into(),
            since: jiff::Timestamp::UNIX_EPOCH,
            release: release.map(str::to_owned),
            expires: None,
            node: None,
        }
    }

    /// Returns the facts of a machine without any problem.
    pub fn healthy_machine_facts() -> DoctorMachineFacts {
        DoctorMachineFacts {
            mode: Ok(UpdateStrategyKind::Fleet),
            agent: Ok(DoctorAgentFacts {
                version: "0.1.0".to_owned(),
                ..DoctorAgentFacts::default()
            }),
            clock_synchronised: Ok(true),
            other_updaters: Ok(OtherUpdaters::default()),
            unrunnable_checks: Vec::new(),
            unrunnable_hooks: Vec::new(),
            half_linked_drains: Vec::new(),
            missing_cluster_hooks: Vec::new(),
            hook_warnings: Vec::new(),
            failing_checks: Vec::new(),
            executor_dir_symlink: None,
            volatile_root: None,
            passphrase: None,
            available_memory: None,
            spare_disk_space: std::collections::BTreeMap::new(),
            new_defaults: Vec::new(),
            kept_by_mistake: Vec::new(),
            ignores_outages: false,
            credential_denied: None,
            unusable_files: Vec::new(),
            kernel_origin_excluded: None,

            workloads_at_risk: Vec::new(),
        }
    }
}
