//! `doctor` findings about the local machine: its configuration, agent, clock and competing
//! updaters.

use super::{
    facts::{MachineFacts, StrategyKind},
    finding::{DoctorFinding, healthy, note, trouble, warning},
    restart_exemptions, updater_conflicts, verdicts,
};
use crate::cycle::failure_reason;

/// Returns the findings about this machine. `store_examined` is true if `doctor` also reads the
/// lock store, which then reports the halts.
pub(super) fn diagnose(machine: &MachineFacts, store_examined: bool) -> Vec<DoctorFinding> {
    let agent_facts = machine.agent.as_ref().ok();
    let explained = agent_facts.map(|agent| agent.verdicts.as_slice()).unwrap_or_default();
    let halts = agent_facts.filter(|_| !store_examined).map(|agent| agent.halts.as_slice());
    let is_enabled = matches!(machine.mode, Ok(StrategyKind::Standalone | StrategyKind::Fleet));
    let file_findings = [
        unrunnable_checks_finding(machine),
        unrunnable_hooks_finding(machine),
        check_executor_dir(machine),
        check_volatile_root(machine),
        check_kernel_origin(machine),
    ];
    let findings: Vec<DoctorFinding> = [
        check_strategy(machine),
        check_agent(machine),
        check_clock(machine),
        check_never_rebooted(machine),
    ]
    .into_iter()
    .chain(file_findings)
    .flatten()
    .chain(machine.credential_denied.as_deref().map(credential_denied_finding))
    .chain(machine.unusable_files.iter().map(unusable_file_finding))
    .chain(verdicts::diagnose(explained))
    .chain(verdicts::outage_finding(explained))
    .chain(verdicts::halt_findings(halts.unwrap_or_default()))
    .chain(updater_conflicts::diagnose(machine))
    .chain(restart_exemptions::diagnose(&machine.restart_exemptions, is_enabled))
    .chain(check_rollback_coverage(machine))
    .chain(machine.failing_checks.iter().map(failing_check_finding))
    .chain(machine.workloads_at_risk.iter().map(workload_at_risk_finding))
    .collect();
    if findings.is_empty() {
        let version = machine.agent.as_ref().map_or("", |agent| &agent.version);
        return vec![healthy(
            "machine-well",
            format!("the agent (version {version}) runs and this machine's clock is synchronised"),
        )];
    }
    findings
}

fn check_strategy(machine: &MachineFacts) -> Option<DoctorFinding> {
    match &machine.mode {
        Err(why) => Some(
            trouble("configuration-bad", format!("the configuration has errors: {why}"))
                .with_commands(["rebootctl config check".to_owned()]),
        ),
        Ok(StrategyKind::Off) => Some(note(
            "strategy-off",
            "strategy is \"off\": lockkeeper checks and stages, and never touches this machine",
        )),
        Ok(StrategyKind::Standalone) => Some(note(
            "no-fleet",
            "strategy is \"reboot\": this machine reboots on its own and does not take turns with other machines",
        )),
        Ok(StrategyKind::Fleet) => None,
    }
}

fn check_agent(machine: &MachineFacts) -> Option<DoctorFinding> {
    match &machine.agent {
        Err(why) => Some(
            trouble(
                "agent-silent",
                format!(
                    "lockkeeperd does not respond: {why}; this machine is not updated, and any slot that it holds is not released"
                ),
            )
            .with_commands([
                "systemctl status lockkeeperd".to_owned(),
                "journalctl -u lockkeeperd -n 50".to_owned(),
                "systemctl enable --now lockkeeperd".to_owned(),
            ]),
        ),
        Ok(_) => None,
    }
}

fn check_clock(machine: &MachineFacts) -> Option<DoctorFinding> {
    match &machine.clock_synchronised {
        Ok(true) => None,
        Ok(false) => Some(
            warning(
                "clock-unsynchronised",
                "this machine's clock is not synchronised: the lock does not depend on it, but \
                 maintenance windows, freeze dates and certificates do",
            )
            .with_commands([
                "timedatectl set-ntp true".to_owned(),
                "timedatectl timesync-status".to_owned(),
            ]),
        ),
        Err(why) => Some(note(
            "clock-unknown",
            format!("cannot determine whether this machine's clock is synchronised: {why}"),
        )),
    }
}

/// Suggests a rehearsal if lockkeeper has never rebooted this machine. Services that do not survive
/// a reboot should be found by day, not during the first update that needs one.
fn check_never_rebooted(machine: &MachineFacts) -> Option<DoctorFinding> {
    let is_enabled = matches!(machine.mode, Ok(StrategyKind::Standalone | StrategyKind::Fleet));
    let never = machine.agent.as_ref().is_ok_and(|agent| agent.never_rebooted);
    let text = "lockkeeper has never rebooted this machine, so it is not known yet whether everything comes back by itself";
    let rehearse = "rebootctl rehearse  # a reboot in its turn, without an update".to_owned();
    (is_enabled && never).then(|| note("never-rebooted", text).with_commands([rehearse]))
}

fn unrunnable_checks_finding(machine: &MachineFacts) -> Option<DoctorFinding> {
    let sentences = machine.unrunnable_checks.join("; ");
    let text = format!("{sentences}; no update starts here until that is fixed");
    let inspect = "ls -la /etc/lockkeeper/health.d /usr/lib/lockkeeper/health.d".to_owned();
    (!machine.unrunnable_checks.is_empty())
        .then(|| trouble("check-cannot-run", text).with_commands([inspect]))
}

fn unrunnable_hooks_finding(machine: &MachineFacts) -> Option<DoctorFinding> {
    let sentences = machine.unrunnable_hooks.join("; ");
    let text = format!("{sentences}; a hook that cannot be run counts as failed");
    let inspect = "rebootctl hooks    # lists all hooks".to_owned();
    (!machine.unrunnable_hooks.is_empty())
        .then(|| trouble("hook-cannot-run", text).with_commands([inspect]))
}

fn check_executor_dir(machine: &MachineFacts) -> Option<DoctorFinding> {
    let text = machine.executor_dir_symlink.as_ref()?;
    let commands = [
        "systemctl stop lockkeeper-executor",
        "folder=$(readlink -f /var/lib/lockkeeper-executor)",
        "rm /var/lib/lockkeeper-executor && mkdir /var/lib/lockkeeper-executor",
        "echo \"$folder /var/lib/lockkeeper-executor none bind 0 0\" >> /etc/fstab",
        "mount /var/lib/lockkeeper-executor",
    ];
    Some(trouble("folder-moved", text).with_commands(commands.map(str::to_owned)))
}

fn check_volatile_root(machine: &MachineFacts) -> Option<DoctorFinding> {
    let text = machine.volatile_root.as_ref()?;
    let inspect = "findmnt -T /usr; findmnt -T /var/lib/dpkg".to_owned();
    Some(trouble("root-forgets", text).with_commands([inspect]))
}

fn unusable_file_finding(sentence: &String) -> DoctorFinding {
    trouble("file-unusable", sentence).with_commands(["rebootctl config check".to_owned()])
}

fn credential_denied_finding(file: &str) -> DoctorFinding {
    let text =
        format!("you may not read {file}, so only the agent's view of the lock was examined");
    note("etcd-not-examined", text).with_commands(["sudo rebootctl doctor".to_owned()])
}

fn check_kernel_origin(machine: &MachineFacts) -> Option<DoctorFinding> {
    let text = machine.kernel_origin_excluded.as_ref()?;
    let line = text.split_once("packages.origins = ").map(|(_, line)| line);
    let line = line.map(|line| format!("# in [packages]: origins = {line}"));
    Some(warning("kernel-left-out", text).with_commands(line))
}

fn check_rollback_coverage(machine: &MachineFacts) -> Option<DoctorFinding> {
    let packages =
        failure_reason::join_sentences(&machine.without_rollback, failure_reason::MAX_BYTES);
    let text =
        format!("if the staged update fails, these packages cannot be rolled back: {packages}");
    let inspect = "rebootctl plan    # lists all of them".to_owned();
    (!packages.is_empty()).then(|| warning("no-rollback", text).with_commands([inspect]))
}

fn failing_check_finding(sentence: &String) -> DoctorFinding {
    let text =
        format!("{sentence}; because it already fails, it is ignored when an update is verified");
    let inspect = "rebootctl config check  # is the check configured as intended?".to_owned();
    warning("check-fails", text).with_commands([inspect])
}

fn workload_at_risk_finding(sentence: &String) -> DoctorFinding {
    let inspect = "rebootctl workloads    # shows what a reboot does to each workload".to_owned();
    warning("workload-at-risk", sentence).with_commands([inspect])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        cycle::verdict::{Verdict, VerdictCode},
        doctor::{
            facts::{AgedVerdict, AgentFacts},
            finding::Severity,
            testing::healthy_machine,
        },
        lock::semaphore::Halt,
    };

    fn single_finding(machine: &MachineFacts) -> DoctorFinding {
        let mut found = diagnose(machine, false);
        assert_eq!(found.len(), 1, "{found:?}");
        found.remove(0)
    }

    #[test]
    fn each_machine_problem_yields_its_finding() {
        let broken = || Err("no such thing".to_owned());
        let with_verdict = |word, long| {
            let explained =
                vec![AgedVerdict { verdict: Verdict::new(word, "it is so"), persistent: long }];
            MachineFacts {
                agent: Ok(AgentFacts { verdicts: explained, ..AgentFacts::default() }),
                ..healthy_machine()
            }
        };
        let halted = |release: Option<&str>| {
            let halt = Halt {
                reason: "web.service failed".to_owned(),
                by: "web-1".to_owned(),
                since: jiff::Timestamp::UNIX_EPOCH,
                release: release.map(str::to_owned),
                expires: None,
            };
            let halts = vec![("default".to_owned(), halt)];
            MachineFacts {
                agent: Ok(AgentFacts { halts, ..AgentFacts::default() }),
                ..healthy_machine()
            }
        };
        let never_rebooted = AgentFacts { never_rebooted: true, ..AgentFacts::default() };
        let table = [
            (healthy_machine(), "machine-well", Severity::Ok),
            (
                MachineFacts { mode: broken(), ..healthy_machine() },
                "configuration-bad",
                Severity::Trouble,
            ),
            (
                MachineFacts { mode: Ok(StrategyKind::Off), ..healthy_machine() },
                "strategy-off",
                Severity::Note,
            ),
            (
                MachineFacts { agent: Ok(never_rebooted.clone()), ..healthy_machine() },
                "never-rebooted",
                Severity::Note,
            ),
            (
                MachineFacts {
                    agent: Ok(never_rebooted),
                    mode: Ok(StrategyKind::Off),
                    ..healthy_machine()
                },
                "strategy-off",
                Severity::Note,
            ),
            (
                MachineFacts { mode: Ok(StrategyKind::Standalone), ..healthy_machine() },
                "no-fleet",
                Severity::Note,
            ),
            (
                MachineFacts { agent: Err("no such name".to_owned()), ..healthy_machine() },
                "agent-silent",
                Severity::Trouble,
            ),
            (halted(Some("p")), "halted", Severity::Trouble),
            (halted(None), "halted", Severity::Warning),
            (
                MachineFacts {
                    unrunnable_checks: vec!["check a cannot be run".to_owned()],
                    ..healthy_machine()
                },
                "check-cannot-run",
                Severity::Trouble,
            ),
            (
                MachineFacts {
                    unrunnable_hooks: vec!["hook a cannot be run".to_owned()],
                    ..healthy_machine()
                },
                "hook-cannot-run",
                Severity::Trouble,
            ),
            (
                MachineFacts {
                    unusable_files: vec!["notify.ca_file: no access".to_owned()],
                    ..healthy_machine()
                },
                "file-unusable",
                Severity::Trouble,
            ),
            (
                MachineFacts {
                    executor_dir_symlink: Some("it is a link".to_owned()),
                    ..healthy_machine()
                },
                "folder-moved",
                Severity::Trouble,
            ),
            (
                MachineFacts {
                    kernel_origin_excluded: Some("packages.origins = []".to_owned()),
                    ..healthy_machine()
                },
                "kernel-left-out",
                Severity::Warning,
            ),
            (
                MachineFacts {
                    failing_checks: vec!["probe shop: 404".to_owned()],
                    ..healthy_machine()
                },
                "check-fails",
                Severity::Warning,
            ),
            (
                MachineFacts {
                    workloads_at_risk: vec!["run-u7.service is lost".to_owned()],
                    ..healthy_machine()
                },
                "workload-at-risk",
                Severity::Warning,
            ),
            (
                MachineFacts {
                    without_rollback: vec!["web 1: it is half installed".to_owned()],
                    ..healthy_machine()
                },
                "no-rollback",
                Severity::Warning,
            ),
            (
                with_verdict(VerdictCode::PackagesBroken, false),
                "packages-broken",
                Severity::Warning,
            ),
            (with_verdict(VerdictCode::PackagesBroken, true), "packages-broken", Severity::Trouble),
            (with_verdict(VerdictCode::DiskFull, false), "disk-full", Severity::Trouble),
            (with_verdict(VerdictCode::CheckFailed, false), "machine-well", Severity::Ok),
            (with_verdict(VerdictCode::CheckFailed, true), "no-updates", Severity::Trouble),
            (with_verdict(VerdictCode::WindowClosed, true), "machine-well", Severity::Ok),
            (
                MachineFacts { clock_synchronised: Ok(false), ..healthy_machine() },
                "clock-unsynchronised",
                Severity::Warning,
            ),
            (
                MachineFacts {
                    clock_synchronised: Err("no such name".to_owned()),
                    ..healthy_machine()
                },
                "clock-unknown",
                Severity::Note,
            ),
        ];
        for (machine, code, severity) in table {
            let found = single_finding(&machine);
            assert_eq!((found.code.as_str(), found.severity), (code, severity));
            let has_fix = severity >= Severity::Warning || code == "never-rebooted";
            assert_eq!(!found.commands.is_empty(), has_fix, "{code}");
        }
    }
}
