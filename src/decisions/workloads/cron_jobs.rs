//! Finds the running jobs of cron, anacron, at, CI runners and configuration management, which an update waits for like those of timers.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use lockkeeper_core::{digest::encode_hex, glob::matches_glob};
use sha2::{Digest as _, Sha256};

use crate::{
    baseline::guest::Guest,
    process::{Process, process_tree},
    running_jobs::RunningJob,
    unit::MAX_WAIT_FOR_JOB,
};

const SCHEDULERS: [&str; 4] = ["anacron", "atd", "cron", "crond"];
/// cron forks for its `@reboot` lines at once, and they need not end. It begins a timed job one second after a
/// full minute, and so never sooner than this after its own start.
const FIRST_TIMED_JOB: SignedDuration = SignedDuration::from_secs(2);
/// The kernel's boot time, from which the start of a process is computed, varies by a second.
const SAME_START: SignedDuration = SignedDuration::from_secs(3);
/// A run that begins sooner after another is not waited for: the runs may overlap for ever, and it is soon repeated.
const SHORTEST_INTERVAL: SignedDuration = SignedDuration::from_mins(15);

/// The files in which the daemons of Puppet and Chef note the process of a run, while it lasts.
pub const RUN_LOCK_FILES: [(&str, &str); 3] = [
    ("Puppet", "var/cache/puppet/state/agent_catalog_run.lock"),
    ("Puppet", "opt/puppetlabs/puppet/cache/state/agent_catalog_run.lock"),
    ("Chef", "var/chef/cache/chef-client-running.pid"),
];

/// Returns the run of `tool` whose lock file has the text `pid`. A file may be left from an earlier boot.
#[must_use]
pub fn find_locked_run(processes: &[Process], tool: &str, pid: &str) -> Option<RunningJob> {
    let first = processes.iter().find(|one| one.is_root && pid.trim().parse() == Ok(one.pid))?;
    let is_run = first.command.join(" ").contains(&tool.to_lowercase())
        && !process_tree(first, processes).iter().any(|process| process.is_rebootctl());
    is_run.then(|| RunningJob { name: format!("a run of {tool}"), started: first.started })
}

/// The units of CI runners, and a word in the command of the process that runs a job.
const RUNNERS: [(&str, &str); 4] = [
    ("actions.runner.*", "Runner.Worker"),
    ("vsts.agent.*", "Agent.Worker"),
    ("buildkite-agent*", "bootstrap"),
    ("gitlab-runner.service", "su"),
];

/// Returns the jobs of CI runners, which a stop of the runner would cancel. Each comes with its process.
pub fn find_runner_jobs(processes: &[Process]) -> impl Iterator<Item = (&Process, RunningJob)> {
    processes.iter().filter_map(|process| {
        let unit = process.unit.as_deref()?;
        let (_, word) = RUNNERS.iter().find(|(glob, _)| matches_glob(glob, unit))?;
        let is_job = process.command.iter().take(2).any(|own| own.rsplit('/').next() == Some(word))
            && !process_tree(process, processes).iter().any(|process| process.is_rebootctl());
        is_job.then(|| {
            (process, RunningJob { name: format!("a job of {unit}"), started: process.started })
        })
    })
}

/// Returns the runs of dpkg in system containers, which a reboot would leave half installed.
pub fn find_installations_in_guests(
    processes: &[Process],
) -> impl Iterator<Item = (&Process, RunningJob)> {
    processes.iter().filter_map(|monitor| {
        let guest = Guest::monitored_by(monitor)?;
        let dpkg = process_tree(monitor, processes).into_iter().find(|one| one.name == "dpkg")?;
        Some((dpkg, RunningJob { name: format!("dpkg in {guest}"), started: dpkg.started }))
    })
}

/// When each job was seen to start, by a digest of its user and its command line, which may hold secrets.
pub type JobStarts = BTreeMap<String, Vec<Timestamp>>;

pub(crate) fn is_scheduler(process: &Process) -> bool {
    SCHEDULERS.contains(&process.tool())
}

/// Returns the processes of each running job, parents first.
pub(crate) fn job_trees(processes: &[Process]) -> Vec<Vec<&Process>> {
    // atd gives up root's rights.
    let is_trusted =
        |process: &Process| process.is_root || process.unit.as_deref() == Some("atd.service");
    let schedulers =
        processes.iter().filter(|process| is_scheduler(process) && is_trusted(process));
    let schedulers: BTreeMap<u32, &Process> =
        schedulers.map(|process| (process.pid, process)).collect();
    let is_job = |first: &&Process| {
        let Some(parent) = schedulers.get(&first.parent).filter(|_| !is_scheduler(first)) else {
            return false;
        };
        let is_reboot_line = match schedulers.get(&parent.parent) {
            Some(daemon) => parent.started.duration_since(daemon.started) < FIRST_TIMED_JOB,
            // The daemon has been restarted since.
            None => first.has_started_with_boot(processes),
        };
        !(is_reboot_line && parent.tool().starts_with("cron"))
    };
    processes.iter().filter(is_job).map(|first| process_tree(first, processes)).collect()
}

/// Returns the jobs to wait for, each with its first process, and notes their `starts`.
pub fn find_cron_jobs<'a>(
    processes: &'a [Process],
    starts: &mut JobStarts,
    now: Timestamp,
) -> Vec<(&'a Process, RunningJob)> {
    let mut found = Vec::new();
    for tree in job_trees(processes) {
        // It may be waiting for this very cycle.
        if tree.iter().any(|process| process.is_rebootctl()) {
            continue;
        }
        let first = tree[0];
        let key = encode_hex(&Sha256::digest(format!("{} {:?}", first.user, first.command)));
        let seen = starts.entry(key.clone()).or_default();
        if seen.iter().all(|at| at.duration_since(first.started).abs() > SAME_START) {
            seen.push(first.started);
        }
        let program = tree.iter().find(|process| !process.is_wrapper()).unwrap_or(&first);
        let name = format!("the cron job {} of {}", program.program_path(), first.user);
        found.push((key, first, RunningJob { name, started: first.started }));
    }
    found.retain(|(key, first, _)| {
        let mut pauses = starts[key].iter().map(|at| first.started.duration_since(*at));
        !pauses.any(|pause| SAME_START < pause && pause < SHORTEST_INTERVAL)
    });
    starts.retain(|_, seen| {
        seen.retain(|at| now.duration_since(*at) < MAX_WAIT_FOR_JOB);
        !seen.is_empty()
    });
    found.into_iter().map(|(_, first, job)| (first, job)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{processes_from_table, timestamp_at_second};

    #[test]
    fn only_a_busy_runner_has_a_job() {
        let processes = crate::testing::processes_from_table(
            "10 1 10 5 - ci actions.runner.a.service /Runner.Listener
             11 10 10 6 - ci actions.runner.a.service /Runner.Worker /Runner.Worker spawnclient
             20 1 20 5 - ci actions.runner.b.service /Runner.Listener
             30 1 30 5 - root gitlab-runner.service /usr/bin/gitlab-runner
             31 30 31 6 - root gitlab-runner.service /bin/su su -s /bin/bash gitlab-runner
             40 1 40 5 - anna session-1.scope /tmp/Runner.Worker",
        );
        assert_eq!(
            Vec::from_iter(find_runner_jobs(&processes).map(|(first, _)| first.pid)),
            [11, 31]
        );
    }

    #[test]
    fn a_lock_file_counts_only_for_a_run_of_root_that_does_not_wait_for_the_cycle() {
        let processes = processes_from_table(
            "10 1 10 5 - root puppet.service /usr/bin/puppet
             20 1 20 5 - root web.service /usr/sbin/nginx
             30 1 30 5 - anna session-1.scope /usr/bin/puppet
             40 1 40 5 - root puppet.service /usr/bin/puppet
             41 40 40 6 - root puppet.service /usr/bin/rebootctl",
        );
        let running = ["10\n", "20", "30", "40", "50", ""]
            .map(|pid| find_locked_run(&processes, "Puppet", pid).is_some());
        assert_eq!(running, [true, false, false, false, false, false]);
    }

    fn jobs_at(second: i64, command: &str, starts: &mut JobStarts) -> Vec<String> {
        let processes = processes_from_table(&format!(
            "10 1 10 5 - root cron.service /usr/sbin/cron
             11 10 10 {second} fork root cron.service /usr/sbin/cron
             12 11 12 {second} - ann cron.service /usr/bin/dash sh -c {command}
             13 12 12 {second} - ann cron.service {command} --password secret"
        ));
        let found = find_cron_jobs(&processes, starts, timestamp_at_second(second + 20).unwrap());
        found.into_iter().map(|(_, job)| job.name).collect()
    }

    #[test]
    fn a_job_of_at_counts_although_atd_is_not_root() {
        for (unit, count) in [("atd.service", 1), ("session-1.scope", 0)] {
            let processes = processes_from_table(&format!(
                "10 1 10 5 - daemon {unit} /usr/sbin/atd
                 11 10 10 900 fork daemon {unit} /usr/sbin/atd
                 12 11 10 900 - ann {unit} /opt/copy"
            ));
            let now = timestamp_at_second(950).unwrap();
            assert_eq!(find_cron_jobs(&processes, &mut JobStarts::new(), now).len(), count);
        }
    }

    #[test]
    fn a_restart_of_cron_does_not_make_an_application_a_job() {
        for (second, count) in [(6, 0), (3600, 1)] {
            let processes = processes_from_table(&format!(
                "10 1 10 3700 - root cron.service /usr/sbin/cron
                 11 1 9 {second} fork root cron.service /usr/sbin/cron
                 12 11 12 {second} - ann cron.service /opt/app"
            ));
            let now = timestamp_at_second(3800).unwrap();
            assert_eq!(find_cron_jobs(&processes, &mut JobStarts::new(), now).len(), count);
        }
    }

    #[test]
    fn a_job_counts_unless_it_is_frequent_or_an_application_or_a_caller() {
        for (seconds, command, counts) in [
            (&[3600, 3601][..], "/opt/backup", true),
            (&[3600, 7200], "/opt/backup", true),
            (&[3600, 3660], "/opt/queue", false),
            (&[3600, 3660, 3600], "/opt/copy", true),
            (&[6], "/opt/app", false),
            (&[7], "/opt/backup", true),
            (&[3600], "/usr/bin/rebootctl", false),
        ] {
            let mut starts = JobStarts::new();
            let mut looks: Vec<_> =
                seconds.iter().map(|at| jobs_at(*at, command, &mut starts)).collect();
            let expected = Vec::from_iter(counts.then(|| format!("the cron job {command} of ann")));
            assert_eq!(looks.pop().unwrap(), expected, "{seconds:?} {command}");
        }
    }
}
