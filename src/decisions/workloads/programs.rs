//! Finds the programs that run for long without a unit of their own: under pm2, Supervisor, cron, tmux or nohup.
//!
//! Whatever starts such a program gives it a process group of its own, and executes it. The workers of a pool stay
//! in their master's group, or are only forks of it. So no manager has to be known.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use lockkeeper_core::{glob::matches_any_glob, reboot::stale::hosts_other_workloads};

use crate::{
    baseline::program::{Comeback, Program},
    cron_jobs,
    process::Process,
    record::WorkloadRecord,
    restore_policy::RestoreMode,
    unit::MAX_WAIT_FOR_JOB,
};

/// A program that begins this soon after its service belongs to the service's start.
const SERVICE_START: SignedDuration = SignedDuration::from_secs(10);
const MAX_PROGRAMS_PER_USER: usize = 50;

/// Logins start these when they need them.
const AGENTS: [&str; 7] =
    ["catatonit", "dbus-daemon", "dbus-launch", "dirmngr", "gpg-agent", "keyboxd", "ssh-agent"];
/// In a terminal, these only wait for a person.
const INTERACTIVE: [&str; 24] = [
    "btop",
    "emacs",
    "htop",
    "journalctl",
    "less",
    "man",
    "mariadb",
    "mc",
    "more",
    "mysql",
    "nano",
    "node",
    "nvim",
    "psql",
    "python",
    "screen",
    "ssh",
    "tail",
    "tmux",
    "top",
    "vim",
    "vim.basic",
    "vim.tiny",
    "watch",
];
/// Packages keep the helpers of their services here, and start them on demand.
const HELPER_DIRS: [&str; 4] = ["/lib/", "/snap/", "/usr/lib/", "/usr/libexec/"];

/// These start only programs that are meant to last.
const MANAGERS: [&str; 2] = ["supervisor.service", "pm2-*.service"];

/// Returns the programs that were started before `cutoff`, and those that a manager has started, at its own start,
/// before `managed_cutoff`. `record` needs the main processes of its services. `returned` has the names of the
/// programs that have come back in earlier cycles.
#[must_use]
pub fn find_programs(
    processes: &[Process],
    record: &WorkloadRecord,
    returned: &BTreeSet<String>,
    (cutoff, managed_cutoff): (Timestamp, Timestamp),
) -> Vec<Program> {
    let by_pid: BTreeMap<u32, &Process> =
        processes.iter().map(|process| (process.pid, process)).collect();
    let mut groups: BTreeMap<u32, Vec<&Process>> = BTreeMap::new();
    let passing = find_passing_processes(processes, &by_pid, record.taken);
    let managers = MANAGERS.map(str::to_owned);
    let is_managed = |process: &Process| {
        process.unit.as_ref().is_some_and(|unit| matches_any_glob(&managers, unit))
            && matches!(find_home(process, record, &by_pid), Some((_, Comeback::Required)))
    };
    let is_lasting = |process: &&Process| {
        (process.started <= cutoff || (process.started <= managed_cutoff && is_managed(process)))
            && !passing.contains(&process.pid)
            && !process.executable.is_empty()
    };
    for process in processes.iter().filter(is_lasting) {
        groups.entry(process.group).or_default().push(process);
    }
    let (mut found, logins) = (BTreeMap::<String, Program>::new(), Logins::new(&by_pid));
    for first in groups.values().flat_map(|members| programs_of_group(members, &by_pid)) {
        let home = find_home(first, record, &by_pid).filter(|_| !logins.serve_person(first));
        let Some((service, comeback)) = home else { continue };
        let (user, path) = (first.user.clone(), first.program_path());
        let mut program = Program { user, path, service, started: first.started, comeback };
        if returned.contains(&program.name()) {
            program.comeback = comeback.max(Comeback::Likely);
        }
        let has_room = found.values().filter(|other| other.user == program.user).count()
            < MAX_PROGRAMS_PER_USER;
        if found.get(&program.name()).map_or(has_room, |same| same.comeback < program.comeback) {
            found.insert(program.name(), program);
        }
    }
    found.into_values().collect()
}

/// Returns the ids of the jobs of cron that are still waited for, and of the scripts that wait for a cycle.
fn find_passing_processes(
    processes: &[Process],
    by_pid: &BTreeMap<u32, &Process>,
    now: Timestamp,
) -> BTreeSet<u32> {
    let mut jobs = cron_jobs::job_trees(processes);
    jobs.retain(|tree| now.duration_since(tree[0].started) < MAX_WAIT_FOR_JOB);
    let callers = processes
        .iter()
        .filter(|process| process.waits_for_cycle())
        .flat_map(|process| ancestors(process, by_pid));
    jobs.into_iter().flatten().chain(callers).map(|process| process.pid).collect()
}

/// Begins with `process` itself. The scan is not atomic, so reused ids could form a loop.
fn ancestors<'a>(
    process: &'a Process,
    by_pid: &'a BTreeMap<u32, &Process>,
) -> impl Iterator<Item = &'a Process> {
    std::iter::successors(Some(process), |child| by_pid.get(&child.parent).copied())
        .take(by_pid.len())
}

/// Returns the process that stands for a group, and any others that are no workers of it: those that a script has
/// started or left behind with `&`, and other scripts that its interpreter runs, as pm2 does in cluster mode.
fn programs_of_group<'a>(
    members: &[&'a Process],
    by_pid: &BTreeMap<u32, &Process>,
) -> Vec<&'a Process> {
    let is_worker = |process: &Process| {
        by_pid.get(&process.parent).is_some_and(|parent| {
            let is_pause =
                process.tool() == "sleep" && parent.is_shell() && parent.group == process.group;
            is_pause || (process.is_fork && parent.executable == process.executable)
        })
    };
    let candidates =
        members.iter().copied().filter(|process| !process.is_wrapper() && !is_worker(process));
    let Some(first) = candidates.clone().min_by_key(|process| (process.started, process.pid))
    else {
        return Vec::new();
    };
    candidates
        .filter(|process| process.pid == first.pid || is_independent(process, first))
        .collect()
}

fn is_independent(process: &Process, first: &Process) -> bool {
    let runs_other_script = process.parent == first.pid
        && process.executable == first.executable
        && process.script().is_some_and(|script| Some(script) != first.script());
    runs_other_script
        || (process.pid != first.pid
            && (process.parent == 1 || (process.parent == first.pid && first.is_shell())))
}

/// Returns the service that `process` runs in, and its prospects. Returns `None` if it is no program of its own.
fn find_home(
    process: &Process,
    record: &WorkloadRecord,
    by_pid: &BTreeMap<u32, &Process>,
) -> Option<(Option<String>, Comeback)> {
    let name = process.unit.as_deref()?;
    // Newer versions of tmux have the user's service manager make a scope for each pane.
    if name.starts_with("session-")
        || (name.starts_with("user@") && process.cgroup.starts_with("tmux-spawn-"))
    {
        return Some((None, Comeback::Unlikely));
    }
    let unit = record
        .unit(name)
        .filter(|unit| unit.restore != RestoreMode::No && !hosts_other_workloads(name))?;
    if process.script().is_none()
        && HELPER_DIRS.iter().any(|dir| process.executable.starts_with(dir))
    {
        return None;
    }
    // An init script or rc.local has no main process, and only a name tells its own daemon from others.
    let Some(main) = unit.main_pid.and_then(|pid| by_pid.get(&pid)) else {
        let is_daemon = unit.restore == RestoreMode::Required
            && name.strip_suffix(".service") == Some(process.tool());
        return Some((
            Some(name.to_owned()),
            if is_daemon { Comeback::Required } else { Comeback::Likely },
        ));
    };
    if (process.group == main.group && !is_independent(process, main))
        || (process.is_fork && process.executable == main.executable)
    {
        return None;
    }
    let delay = process.started.duration_since(main.started);
    // It may have outlived a restart of its service.
    let is_part_of_start = if delay < -SERVICE_START {
        process.has_started_with_boot(by_pid.values().copied())
    } else {
        delay <= SERVICE_START
    };
    let may_fail_update = unit.restore == RestoreMode::Required
        && (process.is_root || !cron_jobs::is_scheduler(main));
    let comeback = match (is_part_of_start, may_fail_update) {
        // A loop in a script has started it again.
        (false, _)
            if by_pid.get(&process.parent).is_some_and(|parent| {
                parent.is_shell() && parent.started.duration_since(main.started) <= SERVICE_START
            }) =>
        {
            Comeback::Likely
        }
        (false, _) => Comeback::Unlikely,
        (true, false) => Comeback::Likely,
        (true, true) => Comeback::Required,
    };
    Some((Some(name.to_owned()), comeback))
}

/// The processes through which people use the machine.
struct Logins<'a> {
    by_pid: &'a BTreeMap<u32, &'a Process>,
    /// The parents of processes that have a terminal, such as tmux and screen. Their panes are judged one by one.
    multiplexers: BTreeSet<u32>,
    /// The sessions whose first process is the child of a display manager.
    desktops: BTreeSet<&'a str>,
}

impl<'a> Logins<'a> {
    fn new(by_pid: &'a BTreeMap<u32, &'a Process>) -> Self {
        let (mut multiplexers, mut desktops) = (BTreeSet::new(), BTreeSet::new());
        for (child, parent) in
            by_pid.values().filter_map(|child| Some((child, by_pid.get(&child.parent)?)))
        {
            if child.foreground.is_some()
                && parent.foreground.is_none()
                && parent.script().is_none()
            {
                multiplexers.insert(parent.pid);
            }
            let is_first = child.cgroup.starts_with("session-")
                && parent.unit != child.unit
                && parent.pid != 1;
            // `su` in a service or a crontab opens a session too.
            if is_first && !child.is_wrapper() && !is_login(child) && !is_login(parent) {
                desktops.insert(child.cgroup.as_str());
            }
        }
        Self { by_pid, multiplexers, desktops }
    }

    /// Returns whether `process` is part of a login or a desktop, and not something that a person has left running.
    fn serve_person(&self, process: &Process) -> bool {
        let is_interactive = process.foreground.is_some()
            && process.script().is_none()
            && INTERACTIVE.contains(&process.tool());
        let is_attached = ancestors(process, self.by_pid).any(is_login);
        let is_in_background = process.foreground.is_some_and(|group| group != process.group);
        is_interactive
            || AGENTS.contains(&process.tool())
            || (is_attached && !is_in_background)
            || self.multiplexers.contains(&process.pid)
            || self.desktops.contains(process.cgroup.as_str())
    }
}

fn is_login(process: &Process) -> bool {
    process.is_sshd() || process.name == "dropbear" || process.name == "login"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{
        processes_from_table, record_taken_at, running_service, timestamp_at_second,
    };

    /// Each service's main process is the first one of the `table`, unless that is a fork.
    fn programs_of(table: &str, returned: &[&str]) -> Vec<String> {
        let processes = processes_from_table(table);
        let service = processes[1].unit.as_deref().unwrap();
        let mut record = record_taken_at(9000, &[running_service(service)], &[]);
        record.units[0].main_pid = (!processes[1].is_fork).then_some(processes[1].pid);
        let returned = returned.iter().map(|name| (*name).to_owned()).collect();
        let cutoff = timestamp_at_second(8000).unwrap();
        let found = find_programs(&processes, &record, &returned, (cutoff, cutoff));
        found.iter().map(|program| format!("{} {:?}", program.path, program.comeback)).collect()
    }

    #[test]
    fn pools_and_logins_have_no_programs() {
        for table in [
            "10 1 10 5 - root php.service /usr/sbin/php-fpm8.2
             11 10 10 6 fork www php.service /usr/sbin/php-fpm8.2
             12 10 10 70 - www php.service /usr/bin/php-cgi",
            "10 1 10 5 - www app.service /usr/bin/node node /app.js
             11 10 10 70 - www app.service /usr/bin/node node /app.js",
            "10 1 10 5 - root cron.service /usr/sbin/cron
             11 10 10 7000 fork root cron.service /usr/sbin/cron
             12 11 12 7000 - root cron.service /opt/backup
             20 1 20 70 - root session-1.scope /opt/patch-all
             21 20 20 70 - root session-1.scope /usr/bin/rebootctl rebootctl wait",
            "10 1 10 5 - pg pg.service /opt/pg/postgres
             11 10 11 70 fork pg pg.service /opt/pg/postgres",
            "10 1 10 5 - root mail.service /usr/sbin/mail
             11 10 11 70 - root mail.service /usr/lib/mail/tlsmgr",
            "10 1 10 5 - root containerd.service /usr/bin/containerd
             11 1 11 70 - root containerd.service /usr/bin/containerd-shim",
            "10 1 10 5 - root ssh.service /usr/sbin/sshd
             11 10 11 70 - root session-1.scope /usr/sbin/sshd
             12 11 12 70 tty13 ann session-1.scope /usr/bin/bash
             13 12 13 80 tty13 ann session-1.scope /usr/bin/rsync
             20 1 20 80 fork ann session-1.scope /usr/bin/ssh-agent
             21 1 21 80 fork ann session-1.scope /usr/bin/tmux
             22 21 22 80 tty23 ann session-1.scope /usr/bin/bash
             23 22 23 90 tty23 ann session-1.scope /usr/bin/vim.basic
             24 1 24 8500 - ann session-1.scope /usr/bin/make",
            "10 1 10 5 - root lightdm.service /usr/sbin/lightdm
             11 10 10 70 - root session-1.scope /usr/sbin/lightdm
             12 1 12 70 - ann session-1.scope /usr/bin/xfce4-panel",
        ] {
            assert_eq!(programs_of(table, &[]), [""; 0], "{table}");
        }
    }

    #[test]
    fn a_program_is_expected_back_if_it_began_with_its_service() {
        let pm2 = "10 1 10 500 - ann pm2.service /usr/bin/node PM2
                   11 10 11 502 - ann pm2.service /usr/bin/node node /saved.js
                   12 11 11 502 - ann pm2.service /usr/bin/esbuild
                   13 10 13 900 - ann pm2.service /usr/bin/node node /new.js
                   14 10 10 502 - ann pm2.service /usr/bin/node node /www.js";
        assert_eq!(
            programs_of(pm2, &[]),
            ["/new.js Unlikely", "/saved.js Required", "/www.js Required"]
        );
        assert_eq!(programs_of(pm2, &["program ann /new.js"])[0], "/new.js Likely");
        let restarted_cron = "10 1 10 5000 - root cron.service /usr/sbin/cron
                              11 1 11 20 - root cron.service /usr/bin/dash sh -c app
                              12 11 11 20 - root cron.service /opt/app
                              15 1 9 4000 fork root cron.service /usr/sbin/cron
                              13 1 13 20 - ann cron.service /opt/bot
                              14 1 14 4000 - root cron.service /opt/backup";
        assert_eq!(
            programs_of(restarted_cron, &[]),
            ["/opt/bot Likely", "/opt/app Required", "/opt/backup Unlikely"]
        );
        let login = "10 1 10 5 - root ssh.service /usr/sbin/sshd
                     11 10 11 70 - root session-1.scope /usr/sbin/sshd
                     12 11 12 70 tty12 ann session-1.scope /usr/bin/bash
                     13 12 13 80 tty12 ann session-1.scope /opt/background
                     14 1 9 80 - ann session-1.scope /opt/first
                     15 1 9 80 - ann session-1.scope /opt/nohup
                     16 1 9 80 - ann session-1.scope /usr/bin/tee
                     21 1 21 80 fork ann session-1.scope /usr/bin/tmux
                     22 21 22 80 tty22 ann session-1.scope /usr/bin/python3.11 python3 /pane.py";
        assert_eq!(
            programs_of(login, &["program ann /opt/nohup"]),
            [
                "/opt/background Unlikely",
                "/opt/first Unlikely",
                "/opt/nohup Likely",
                "/pane.py Unlikely"
            ]
        );
        let at = "10 1 10 5 - root atd.service /usr/sbin/atd
                  11 1 10 900 - ann atd.service /opt/app";
        assert_eq!(programs_of(at, &[]), ["/opt/app Unlikely"]);
        let su = "10 1 10 5 - root run.service /usr/bin/dash sh /run.sh
                  11 10 10 5 - root session-1.scope /usr/bin/su
                  12 11 12 5 - ann session-1.scope /opt/app";
        assert_eq!(programs_of(su, &[]), ["/opt/app Unlikely"]);
        let script = "10 1 10 5 - root run.service /usr/bin/dash sh /run.sh
                      11 10 10 5 - root run.service /opt/app
                      12 10 10 900 - root run.service /opt/restarted
                      13 10 10 900 - root run.service /usr/bin/sleep";
        assert_eq!(programs_of(script, &[]), ["/opt/app Required", "/opt/restarted Likely"]);
        let init_script = "11 1 11 5 fork root monit.service /usr/bin/monit
                           12 1 12 5 - root monit.service /usr/bin/memcached";
        assert_eq!(
            programs_of(init_script, &[]),
            ["/usr/bin/memcached Likely", "/usr/bin/monit Required"]
        );
    }
}
