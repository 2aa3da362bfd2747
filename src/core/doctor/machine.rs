//! `doctor` findings about the local machine: its configuration, agent, clock and competing
//! updaters.

use super::{
    facts::{Machine, Mode},
    finding::{Finding, note, trouble, warning, well},
    kept, neighbours,
};
use crate::cycle::reason;

/// Returns the findings about this machine. `store_examined` is true if `doctor` also reads the
/// lock store, which then reports the halts.
pub(super) fn examine(machine: &Machine, lock_is_seen: bool) -> Vec<Finding> {
    let agent_says = machine.agent.as_ref().ok();
    let explained = agent_says.map(|agent| agent.explained.as_slice()).unwrap_or_default();
    let halts = agent_says.filter(|_| !lock_is_seen).map(|agent| agent.halts.as_slice());
    let of_files =
        [checks(machine), hooks(machine), folder(machine), memory(machine), kernel(machine)];
    let findings: Vec<Finding> = [mode(machine), agent(machine), clock(machine), untried(machine)]
        .into_iter()
        .chain(of_files)
        .flatten()
        .chain(machine.credential_denied.as_deref().map(not_examined))
        .chain(machine.unusable_files.iter().map(unusable_file))
        .chain(kept::examine(explained))
        .chain(kept::outage(explained))
        .chain(kept::halts(halts.unwrap_or_default()))
        .chain(neighbours::examine(machine))
        .chain(no_rollback(machine))
        .chain(machine.failing.iter().map(failing))
        .chain(machine.at_risk.iter().map(at_risk))
        .collect();
    if findings.is_empty() {
        let version = machine.agent.as_ref().map_or("", |agent| &agent.version);
        return vec![well(
            "machine-well",
            format!("the agent (version {version}) runs and this machine's clock is synchronised"),
        )];
    }
    findings
}

fn mode(machine: &Machine) -> Option<Finding> {
    match &machine.mode {
        Err(why) => Some(
            trouble("configuration-bad", format!("the configuration has errors: {why}"))
                .fix(["rebootctl config check".to_owned()]),
        ),
        Ok(Mode::Off) => Some(note(
            "strategy-off",
            "strategy is \"off\": lockkeeper checks and stages, and never touches this machine",
        )),
        Ok(Mode::Alone) => Some(note(
            "no-fleet",
            "strategy is \"reboot\": this machine reboots on its own and does not take turns with other machines",
        )),
        Ok(Mode::Fleet) => None,
    }
}

fn agent(machine: &Machine) -> Option<Finding> {
    match &machine.agent {
        Err(why) => Some(
            trouble(
                "agent-silent",
                format!(
                    "lockkeeperd does not respond: {why}; this machine is not updated, and any slot that it holds is not released"
                ),
            )
            .fix([
                "systemctl status lockkeeperd".to_owned(),
                "journalctl -u lockkeeperd -n 50".to_owned(),
                "systemctl enable --now lockkeeperd".to_owned(),
            ]),
        ),
        Ok(_) => None,
    }
}

fn clock(machine: &Machine) -> Option<Finding> {
    match &machine.clock {
        Ok(true) => None,
        Ok(false) => Some(
            warning(
                "clock-unsynchronised",
                "this machine's clock is not synchronised: the lock does not depend on it, but \
                 maintenance windows, freeze dates and certificates do",
            )
            .fix(["timedatectl set-ntp true".to_owned(), "timedatectl timesync-status".to_owned()]),
        ),
        Err(why) => Some(note(
            "clock-unknown",
            format!("cannot determine whether this machine's clock is synchronised: {why}"),
        )),
    }
}

/// Suggests a rehearsal if lockkeeper has never rebooted this machine. Services that do not survive
/// a reboot should be found by day, not during the first update that needs one.
fn untried(machine: &Machine) -> Option<Finding> {
    let acts = matches!(machine.mode, Ok(Mode::Alone | Mode::Fleet));
    let never = machine.agent.as_ref().is_ok_and(|agent| agent.never_rebooted);
    let text = "lockkeeper has never rebooted this machine, so it is not known yet whether everything comes back by itself";
    let try_it = "rebootctl rehearse  # a reboot in its turn, without an update".to_owned();
    (acts && never).then(|| note("never-rebooted", text).fix([try_it]))
}

fn checks(machine: &Machine) -> Option<Finding> {
    let sentences = machine.checks.join("; ");
    let text = format!("{sentences}; no update starts here until that is fixed");
    let look = "ls -la /etc/lockkeeper/health.d /usr/lib/lockkeeper/health.d".to_owned();
    (!machine.checks.is_empty()).then(|| trouble("check-cannot-run", text).fix([look]))
}

fn hooks(machine: &Machine) -> Option<Finding> {
    let sentences = machine.hooks.join("; ");
    let text = format!("{sentences}; a hook that cannot be run counts as failed");
    let look = "rebootctl hooks    # lists all hooks".to_owned();
    (!machine.hooks.is_empty()).then(|| trouble("hook-cannot-run", text).fix([look]))
}

fn folder(machine: &Machine) -> Option<Finding> {
    let text = machine.folder_moved.as_ref()?;
    let commands = [
        "systemctl stop lockkeeper-executor",
        "folder=$(readlink -f /var/lib/lockkeeper-executor)",
        "rm /var/lib/lockkeeper-executor && mkdir /var/lib/lockkeeper-executor",
        "echo \"$folder /var/lib/lockkeeper-executor none bind 0 0\" >> /etc/fstab",
        "mount /var/lib/lockkeeper-executor",
    ];
    Some(trouble("folder-moved", text).fix(commands.map(str::to_owned)))
}

fn memory(machine: &Machine) -> Option<Finding> {
    let text = machine.root_forgets.as_ref()?;
    let look = "findmnt -T /usr; findmnt -T /var/lib/dpkg".to_owned();
    Some(trouble("root-forgets", text).fix([look]))
}

fn unusable_file(sentence: &String) -> Finding {
    trouble("file-unusable", sentence).fix(["rebootctl config check".to_owned()])
}

fn not_examined(file: &str) -> Finding {
    let text =
        format!("you may not read {file}, so only the agent's view of the lock was examined");
    note("etcd-not-examined", text).fix(["sudo rebootctl doctor".to_owned()])
}

fn kernel(machine: &Machine) -> Option<Finding> {
    let text = machine.kernel_left_out.as_ref()?;
    let line = text.split_once("packages.origins = ").map(|(_, line)| line);
    let line = line.map(|line| format!("# in [packages]: origins = {line}"));
    Some(warning("kernel-left-out", text).fix(line))
}

fn no_rollback(machine: &Machine) -> Option<Finding> {
    let packages = reason::list(&machine.without_rollback, reason::MAX_BYTES);
    let text =
        format!("if the staged update fails, these packages cannot be rolled back: {packages}");
    let look = "rebootctl plan    # lists all of them".to_owned();
    (!packages.is_empty()).then(|| warning("no-rollback", text).fix([look]))
}

fn failing(sentence: &String) -> Finding {
    let text = format!("{sentence}; because it already fails, it is ignored when an update is verified");
    let look = "rebootctl config check  # is the check configured as intended?".to_owned();
    warning("check-fails", text).fix([look])
}

fn at_risk(sentence: &String) -> Finding {
    let look = "rebootctl workloads    # shows what a reboot does to each workload".to_owned();
    warning("workload-at-risk", sentence).fix([look])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        cycle::verdict::{Verdict, Word},
        doctor::{
            facts::{Agent, Waits},
            finding::Severity,
            testing::good,
        },
        lock::semaphore::Halt,
    };

    fn only(machine: &Machine) -> Finding {
        let mut found = examine(machine, false);
        assert_eq!(found.len(), 1, "{found:?}");
        found.remove(0)
    }

    #[test]
    fn each_part_of_this_machine_has_its_finding() {
        let broken = || Err("no such thing".to_owned());
        let waits = |word, long| {
            let explained = vec![Waits { verdict: Verdict::new(word, "it is so"), long }];
            Machine { agent: Ok(Agent { explained, ..Agent::default() }), ..good() }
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
            Machine { agent: Ok(Agent { halts, ..Agent::default() }), ..good() }
        };
        let untried = Agent { never_rebooted: true, ..Agent::default() };
        let table = [
            (good(), "machine-well", Severity::Ok),
            (Machine { mode: broken(), ..good() }, "configuration-bad", Severity::Trouble),
            (Machine { mode: Ok(Mode::Off), ..good() }, "strategy-off", Severity::Note),
            (Machine { agent: Ok(untried.clone()), ..good() }, "never-rebooted", Severity::Note),
            (
                Machine { agent: Ok(untried), mode: Ok(Mode::Off), ..good() },
                "strategy-off",
                Severity::Note,
            ),
            (Machine { mode: Ok(Mode::Alone), ..good() }, "no-fleet", Severity::Note),
            (
                Machine { agent: Err("no such name".to_owned()), ..good() },
                "agent-silent",
                Severity::Trouble,
            ),
            (halted(Some("p")), "halted", Severity::Trouble),
            (halted(None), "halted", Severity::Warning),
            (
                Machine { checks: vec!["check a cannot be run".to_owned()], ..good() },
                "check-cannot-run",
                Severity::Trouble,
            ),
            (
                Machine { hooks: vec!["hook a cannot be run".to_owned()], ..good() },
                "hook-cannot-run",
                Severity::Trouble,
            ),
            (
                Machine { unusable_files: vec!["notify.ca_file: no access".to_owned()], ..good() },
                "file-unusable",
                Severity::Trouble,
            ),
            (
                Machine { folder_moved: Some("it is a link".to_owned()), ..good() },
                "folder-moved",
                Severity::Trouble,
            ),
            (
                Machine { kernel_left_out: Some("packages.origins = []".to_owned()), ..good() },
                "kernel-left-out",
                Severity::Warning,
            ),
            (
                Machine { failing: vec!["probe shop: 404".to_owned()], ..good() },
                "check-fails",
                Severity::Warning,
            ),
            (
                Machine { at_risk: vec!["run-u7.service is lost".to_owned()], ..good() },
                "workload-at-risk",
                Severity::Warning,
            ),
            (
                Machine {
                    without_rollback: vec!["web 1: it is half installed".to_owned()],
                    ..good()
                },
                "no-rollback",
                Severity::Warning,
            ),
            (waits(Word::PackagesBroken, false), "packages-broken", Severity::Warning),
            (waits(Word::PackagesBroken, true), "packages-broken", Severity::Trouble),
            (waits(Word::DiskFull, false), "disk-full", Severity::Trouble),
            (waits(Word::CheckFailed, false), "machine-well", Severity::Ok),
            (waits(Word::CheckFailed, true), "no-updates", Severity::Trouble),
            (waits(Word::WindowClosed, true), "machine-well", Severity::Ok),
            (Machine { clock: Ok(false), ..good() }, "clock-unsynchronised", Severity::Warning),
            (
                Machine { clock: Err("no such name".to_owned()), ..good() },
                "clock-unknown",
                Severity::Note,
            ),
        ];
        for (machine, code, severity) in table {
            let found = only(&machine);
            assert_eq!((found.code.as_str(), found.severity), (code, severity));
            let mendable = severity >= Severity::Warning || code == "never-rebooted";
            assert_eq!(!found.commands.is_empty(), mendable, "{code}");
        }
    }
}
