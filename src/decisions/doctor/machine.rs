//! `doctor` findings about the local machine: its configuration, agent, clock and competing
//! updaters.

use lockkeeper_conditions::findings::FindingCode;
use lockkeeper_core::{
    cycle::verdict::VerdictCode,
    packages::memory::HeaviestStep,
    text::{abbreviated_list, sanitize_to_one_line, shell_quote},
};

use super::{
    drains::{HalfLinkedDrain, missing_cluster_hook_finding},
    facts::{DoctorMachineFacts, UpdateStrategyKind},
    finding::{DoctorFinding, finding},
    problems, updater_conflicts,
};

/// What a point release of a small server takes at its peak.
const ROOM_FOR_UPDATES_BYTES: u64 = 300_000_000;
const SWAP_FILE_BYTES: u64 = 300 << 20;
/// btrfs swaps only to a file without copy-on-write.
const ADD_SWAP_FILE: &str = "f=/swap.lockkeeper; touch $f; chmod 600 $f; chattr +C $f 2> /dev/null; \
    dd if=/dev/zero of=$f bs=1M count=300 && mkswap $f && swapon $f && \
    echo \"$f none swap sw,nofail 0 0\" >> /etc/fstab";
const LIST_MEMORY_USERS: &str =
    "ps -eo rss,unit,comm --sort=-rss | head  # the disk has no room for a swap file";

pub(super) fn diagnose_local_machine(machine: &DoctorMachineFacts) -> Vec<DoctorFinding> {
    let agent_facts = machine.agent.as_ref().ok();
    let explained = agent_facts.map_or_default(|agent| agent.verdicts.as_slice());

    let file_findings = [
        unrunnable_health_checks_finding(machine),
        unrunnable_hooks_finding(machine),
        executor_dir_symlink_finding(machine),
        volatile_root_finding(machine),
        passphrase_finding(machine),
        little_memory_finding(machine),
        new_defaults_finding(machine),
        kept_by_mistake_finding(machine),
        kernel_origin_excluded_finding(machine),
    ];
    let findings: Vec<DoctorFinding> = [
        diagnose_update_strategy(machine),
        diagnose_agent(machine),
        diagnose_system_clock(machine),
        never_rebooted_finding(machine),
        machine.ignores_outages.then(ignored_outages_finding),
    ]
    .into_iter()
    .chain(file_findings)
    .flatten()
    .chain(machine.spare_disk_space.iter().filter_map(little_disk_finding))
    .chain(machine.credential_denied.as_deref().map(credential_denied_finding))
    .chain(machine.half_linked_drains.iter().map(HalfLinkedDrain::diagnose))
    .chain(machine.missing_cluster_hooks.iter().map(|name| missing_cluster_hook_finding(name)))
    .chain(machine.hook_warnings.iter().map(|text| finding(FindingCode::HookWarns, text.clone())))
    .chain(machine.unusable_files.iter().map(unusable_file_finding))
    .chain(explained.iter().filter_map(problems::note_finding))
    .chain(updater_conflicts::diagnose_updater_conflicts(machine))
    .chain(machine.failing_checks.iter().map(failing_health_check_finding))
    .chain(machine.workloads_at_risk.iter().map(workload_at_risk_finding))
    .collect();
    if findings.is_empty() {
        let version = agent_facts.map_or("", |agent| &agent.version);
        return vec![finding(
            FindingCode::MachineWell,
            format!("the agent (version {version}) runs and this machine's clock is synchronised"),
        )];
    }
    findings
}

fn diagnose_update_strategy(machine: &DoctorMachineFacts) -> Option<DoctorFinding> {
    match &machine.mode {
        Err(why) => Some(
            finding(FindingCode::ConfigurationBad, format!("the configuration has errors: {why}"))
                .with_commands(["rebootctl config check"]),
        ),
        Ok(UpdateStrategyKind::Off) => Some(finding(
            FindingCode::StrategyOff,
            "strategy is \"off\": lockkeeper checks and stages, and never touches this machine",
        )),
        Ok(UpdateStrategyKind::Left) => Some(
            finding(
                FindingCode::StrategyOff,
                "this machine has left its fleet, and installs no updates",
            )
            .with_commands(["rebootctl join STRING  # or --endpoint URL"]),
        ),
        Ok(UpdateStrategyKind::Standalone) => Some(finding(
            FindingCode::NoFleet,
            "strategy is \"reboot\": this machine updates on its own and does not take turns with other machines",
        )),
        Ok(UpdateStrategyKind::Fleet) => None,
    }
}

fn diagnose_agent(machine: &DoctorMachineFacts) -> Option<DoctorFinding> {
    let why =
        machine.agent.as_ref().err().filter(|_| machine.mode != Ok(UpdateStrategyKind::Left))?;
    let text = format!(
        "lockkeeperd does not respond: {why}; this machine is not updated, and a cycle that it has begun does not end"
    );
    Some(finding(FindingCode::AgentSilent, text).with_commands([
        "systemctl status lockkeeperd",
        "journalctl -u lockkeeperd -n 50",
        "systemctl enable --now lockkeeperd",
    ]))
}

fn diagnose_system_clock(machine: &DoctorMachineFacts) -> Option<DoctorFinding> {
    match &machine.clock_synchronised {
        Ok(true) => None,
        Ok(false) => Some(
            finding(
                FindingCode::ClockUnsynchronised,
                "this machine's clock is not synchronised: the lock does not depend on it, but \
                 maintenance windows, freeze dates and certificates do",
            )
            .with_commands([
                "timedatectl set-ntp true  # needs chrony or systemd-timesyncd",
                "timedatectl status",
            ]),
        ),
        Err(why) => Some(finding(
            FindingCode::ClockUnknown,
            format!("cannot determine whether this machine's clock is synchronised: {why}"),
        )),
    }
}

/// Suggests a rehearsal if lockkeeper has never rebooted this machine. Services that do not survive
/// a reboot should be found by day, not during the first update that needs one.
fn never_rebooted_finding(machine: &DoctorMachineFacts) -> Option<DoctorFinding> {
    let never = machine.agent.as_ref().is_ok_and(|agent| agent.never_rebooted);
    let text = "lockkeeper has never rebooted this machine, so it is not known yet whether everything comes back by itself";
    let rehearse = "rebootctl rehearse  # a reboot in its turn, without an update";
    (machine.is_enabled() && never)
        .then(|| finding(FindingCode::NeverRebooted, text).with_commands([rehearse]))
}

fn unrunnable_health_checks_finding(machine: &DoctorMachineFacts) -> Option<DoctorFinding> {
    let sentences = machine.unrunnable_checks.join("; ");
    let text = format!("{sentences}; no update starts here until that is fixed");
    let inspect = "ls -la /etc/lockkeeper/health.d /usr/lib/lockkeeper/health.d";
    (!machine.unrunnable_checks.is_empty())
        .then(|| finding(FindingCode::CheckCannotRun, text).with_commands([inspect]))
}

fn unrunnable_hooks_finding(machine: &DoctorMachineFacts) -> Option<DoctorFinding> {
    let sentences = machine.unrunnable_hooks.join("; ");
    let text = format!("{sentences}; a hook that cannot be run counts as failed");
    let inspect = "rebootctl hooks    # lists all hooks";
    (!machine.unrunnable_hooks.is_empty())
        .then(|| finding(FindingCode::HookCannotRun, text).with_commands([inspect]))
}

fn executor_dir_symlink_finding(machine: &DoctorMachineFacts) -> Option<DoctorFinding> {
    let text = machine.executor_dir_symlink.as_ref()?;
    let commands = [
        "systemctl stop lockkeeper-executor",
        "folder=$(readlink -f /var/lib/lockkeeper-executor)",
        "rm /var/lib/lockkeeper-executor && mkdir /var/lib/lockkeeper-executor",
        "echo \"$folder /var/lib/lockkeeper-executor none bind 0 0\" >> /etc/fstab",
        "mount /var/lib/lockkeeper-executor",
    ];
    Some(finding(FindingCode::FolderMoved, text).with_commands(commands))
}

fn volatile_root_finding(machine: &DoctorMachineFacts) -> Option<DoctorFinding> {
    let text = machine.volatile_root.as_ref()?;
    let inspect = "findmnt -T /usr; findmnt -T /var/lib/dpkg";
    Some(finding(FindingCode::RootForgets, text).with_commands([inspect]))
}

#[must_use]
pub fn describe_passphrase(volume: &str) -> String {
    format!(
        "the boot may wait for the passphrase of {}, so the machine would stay down after a reboot until somebody types it",
        sanitize_to_one_line(volume)
    )
}

fn passphrase_finding(machine: &DoctorMachineFacts) -> Option<DoctorFinding> {
    let text = describe_passphrase(machine.passphrase.as_ref()?);
    Some(
        finding(FindingCode::BootPassphrase, text).with_commands(["rebootctl init --reboot never"]),
    )
}

fn little_memory_finding(machine: &DoctorMachineFacts) -> Option<DoctorFinding> {
    let agent = machine.agent.as_ref().ok();
    let waits = agent
        .is_some_and(|agent| agent.verdicts.iter().any(|why| why.has_code(VerdictCode::LowMemory)));
    let available = machine.available_memory?;
    let lack = HeaviestStep::Locales
        .describe_lack(available)
        .or_else(|| HeaviestStep::KernelModules.describe_lack(available).filter(|_| waits))?;
    let text = format!("some updates will wait for memory: {lack}");
    let has_room = machine.spare_disk_space.get("/").is_none_or(|spare| *spare > SWAP_FILE_BYTES);
    let command = if has_room { ADD_SWAP_FILE } else { LIST_MEMORY_USERS };
    Some(finding(FindingCode::SmallMachine, text).with_commands([command]))
}

fn little_disk_finding((mount, spare): (&String, &u64)) -> Option<DoctorFinding> {
    let text = format!(
        "{mount} has {} MB free beyond the services' reserve, so large updates will come in batches, or wait",
        spare / 1_000_000
    );
    let commands = [
        "apt-get clean".to_owned(),
        format!("du -xh --max-depth=2 {} | sort -h | tail", shell_quote(mount)),
    ];
    (*spare < ROOM_FOR_UPDATES_BYTES)
        .then(|| finding(FindingCode::SmallMachine, text).with_commands(commands))
}

fn ignored_outages_finding() -> DoctorFinding {
    let text = "this machine takes its turn even if it is the last of its group that works; to prevent that, \
    set `keep_majority = true` under `[fleet]` in /etc/lockkeeper/lockkeeper.toml on each machine";
    finding(FindingCode::IgnoresOutages, text)
}

fn new_defaults_finding(machine: &DoctorMachineFacts) -> Option<DoctorFinding> {
    let is_mistake = |file: &&String| {
        file.strip_suffix(".ucf-dist")
            .is_some_and(|kept| machine.kept_by_mistake.iter().any(|other| other == kept))
    };
    let files: Vec<&str> =
        machine.new_defaults.iter().filter(|file| !is_mistake(file)).map(String::as_str).collect();
    let doubt = if files.iter().any(|file| file.ends_with(".ucf-dist")) {
        ". lockkeeper 0.4 has also kept unedited files of ucf: if you have not edited one, copy its .ucf-dist over it"
    } else {
        ""
    };
    let text = format!(
        "updates have kept your files, and left the new defaults beside them: {}; merge what you need, and delete these{doubt}",
        sanitize_to_one_line(&abbreviated_list(files.iter().copied(), 8))
    );
    (!files.is_empty()).then(|| finding(FindingCode::NewDefaults, text))
}

fn kept_by_mistake_finding(machine: &DoctorMachineFacts) -> Option<DoctorFinding> {
    let files = sanitize_to_one_line(&abbreviated_list(
        machine.kept_by_mistake.iter().map(String::as_str),
        8,
    ));
    let text = format!(
        "these files were never edited, but an update has kept them, and now they miss all updates: {files}; take the new defaults, and restart their services"
    );
    // Unlike mv, cp keeps the owner and the mode.
    let mend = |file: &String| {
        format!(
            "cp {new} {} && rm {new}",
            shell_quote(file),
            new = shell_quote(&format!("{file}.ucf-dist"))
        )
    };
    (!files.is_empty()).then(|| {
        finding(FindingCode::KeptByMistake, text)
            .with_commands(machine.kept_by_mistake.iter().map(mend))
    })
}

fn unusable_file_finding(sentence: &String) -> DoctorFinding {
    finding(FindingCode::FileUnusable, sentence).with_commands(["rebootctl config check"])
}

fn credential_denied_finding(file: &str) -> DoctorFinding {
    let text =
        format!("you may not read {file}, so only the agent's view of the lock was examined");
    finding(FindingCode::EtcdNotExamined, text).with_commands(["sudo rebootctl doctor"])
}

fn kernel_origin_excluded_finding(machine: &DoctorMachineFacts) -> Option<DoctorFinding> {
    let text = machine.kernel_origin_excluded.as_ref()?;
    let line = text.split_once("packages.origins = ").map(|(_, line)| line);
    let line = line.map(|line| format!("# in [packages]: origins = {line}"));
    Some(finding(FindingCode::KernelLeftOut, text).with_commands(line))
}

fn failing_health_check_finding(sentence: &String) -> DoctorFinding {
    let text =
        format!("{sentence}; because it already fails, it is ignored when an update is verified");
    let inspect = "rebootctl config check  # is the check configured as intended?";
    finding(FindingCode::CheckFails, text).with_commands([inspect])
}

fn workload_at_risk_finding(sentence: &String) -> DoctorFinding {
    let inspect = "rebootctl workloads    # shows what a reboot does to each workload";
    finding(FindingCode::WorkloadAtRisk, sentence).with_commands([inspect])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FindingSeverity, facts::DoctorAgentFacts, testing::healthy_machine_facts};

    /// Asserts that the `change` to a healthy machine yields only this finding.
    #[track_caller]
    fn assert_finding(
        code: &str,
        severity: FindingSeverity,
        change: impl FnOnce(&mut DoctorMachineFacts),
    ) {
        let mut machine = healthy_machine_facts();
        change(&mut machine);
        let found = diagnose_local_machine(&machine);
        assert_eq!(found.len(), 1, "{found:?}");
        assert_eq!((found[0].code.as_str(), found[0].severity), (code, severity));
        let has_fix = severity >= FindingSeverity::Warning || code == "never-rebooted";
        assert_eq!(!found[0].commands.is_empty(), has_fix, "{code}");
    }

    #[test]
    fn each_machine_problem_yields_its_finding() {
        use FindingSeverity::{Note, Trouble, Warning};
        use UpdateStrategyKind::{Off, Standalone};
        assert_finding("machine-well", FindingSeverity::Ok, |_| {});
        assert_finding("configuration-bad", Trouble, |facts| {
            facts.mode = Err("no such thing".into());
        });
        assert_finding("strategy-off", Note, |facts| facts.mode = Ok(Off));
        let never_rebooted =
            || Ok(DoctorAgentFacts { never_rebooted: true, ..DoctorAgentFacts::default() });
        assert_finding("never-rebooted", Note, |facts| facts.agent = never_rebooted());
        assert_finding("strategy-off", Note, |facts| {
            facts.agent = never_rebooted();
            facts.mode = Ok(Off);
        });
        assert_finding("no-fleet", Note, |facts| facts.mode = Ok(Standalone));
        assert_finding("agent-silent", Trouble, |facts| facts.agent = Err("no such name".into()));
        assert_finding("check-cannot-run", Trouble, |facts| {
            facts.unrunnable_checks.push("check a cannot be run".into());
        });
        assert_finding("hook-cannot-run", Trouble, |facts| {
            facts.unrunnable_hooks.push("hook a cannot be run".into());
        });
        assert_finding("file-unusable", Trouble, |facts| {
            facts.unusable_files.push("notify.ca_file: no access".into());
        });
        assert_finding("folder-moved", Trouble, |facts| {
            facts.executor_dir_symlink = Some("it is a link".into());
        });
        assert_finding("kernel-left-out", Warning, |facts| {
            facts.kernel_origin_excluded = Some("packages.origins = []".into());
        });
        assert_finding("check-fails", Warning, |facts| {
            facts.failing_checks.push("probe shop: 404".into());
        });
        assert_finding("workload-at-risk", Warning, |facts| {
            facts.workloads_at_risk.push("run-u7.service is lost".into());
        });
        assert_finding("clock-unsynchronised", Warning, |facts| {
            facts.clock_synchronised = Ok(false);
        });
        assert_finding("machine-well", FindingSeverity::Ok, |facts| {
            facts.available_memory = Some(200_000_000);
            facts.spare_disk_space.insert("/".into(), 300_000_000);
        });
        assert_finding("small-machine", Warning, |facts| {
            facts.available_memory = Some(150_000_000);
        });
        assert_finding("small-machine", Warning, |facts| {
            facts.spare_disk_space.insert("/var".into(), 0);
        });
        assert_finding("clock-unknown", Note, |facts| {
            facts.clock_synchronised = Err("no such name".into());
        });
    }
}
