//! Metrics of one machine and of a fleet, in Prometheus's text format.

use std::{
    collections::BTreeMap,
    fmt::{Display, Write as _},
    time::Duration,
};

use jiff::Timestamp;
use lockkeeper_core::{
    cycle::{
        state::{SERVICE_STATUS_DOWN, SERVICE_STATUS_IN_SERVICE},
        verdict::VerdictCode,
    },
    lock::semaphore::GroupHalt,
};

use super::{
    overview::{Fleet, NOT_REPORTING_LABEL, UNKNOWN_VERDICT},
    problems::{Problem, find_problems},
    record::NodeUpdateStatus,
};

/// The prefix of the names of all Prometheus alerts that lockkeeper ships.
pub const PROMETHEUS_ALERT_PREFIX: &str = "Lockkeeper";

/// Renders the Prometheus metrics of the one machine in `own`.
#[must_use]
pub fn render_machine_metrics(
    own: &Fleet,
    now: Timestamp,
    unchecked_after: Option<Duration>,
) -> String {
    let Some(record) = own.machines.values().next().map(|machine| &machine.record) else {
        return String::new();
    };
    let Some(report) = &record.report else { return String::new() };
    let has_verdict = |word: VerdictCode| {
        report.verdict == word.code()
            || report.other_verdicts.iter().any(|also| also.code == word.code())
    };
    let cycle = report.last_cycle.as_ref();
    let mut out = PrometheusGaugeWriter::default();
    out.write_series(
        "build_info",
        "The agent's version.",
        [([("version", &*report.versions.agent)], 1)],
    );
    out.write_series(
        "verdict",
        "The current verdict of rebootctl explain.",
        [([("code", &*report.verdict)], 1)],
    );
    out.write_flag(
        "in_service",
        "Whether no cycle has taken the machine out of service. A crash between cycles leaves it \
         at 1.",
        record.service == SERVICE_STATUS_IN_SERVICE,
    );
    out.write_value("staged_packages", "Packages that are ready to install.", report.staged.all);
    out.write_value(
        "staged_security_packages",
        "Security updates that are ready to install.",
        report.staged.security,
    );
    out.write_value(
        "kept_back_packages",
        "Updates that will not be installed.",
        report.kept_back.all,
    );
    out.write_value(
        "kept_back_security_packages",
        "Security updates that will not be installed.",
        report.kept_back.security,
    );
    out.write_flag("reboot_required", "Whether a reboot is pending.", !report.reboot.is_empty());
    out.write_flag(
        "reboot_unknown",
        "Whether the need for a reboot cannot be determined.",
        has_verdict(VerdictCode::RebootUnknown),
    );
    out.write_flag("window_open", "Whether the schedule lets an update begin.", report.window_open);
    let down = has_verdict(VerdictCode::LockStoreUnreachable)
        || has_verdict(VerdictCode::LockStoreUnusable);
    out.write_flag("store_up", "Whether the last request to the lock store succeeded.", !down);
    out.write_flag(
        "config_in_force",
        "Whether the configuration on disk is in effect.",
        !has_verdict(VerdictCode::ConfigurationPending),
    );
    out.write_flag(
        "last_cycle_rolled_back",
        "Whether the last update was rolled back.",
        cycle.is_some_and(|cycle| cycle.rolled_back),
    );
    out.write_value(
        "cycle_duration_seconds",
        "Median duration of the last cycles; 0 for none.",
        report.timings.median_cycle_secs.unwrap_or(0),
    );
    out.write_timestamp("last_cycle", "End of the last cycle", cycle.map(|cycle| cycle.at));
    out.write_timestamp("last_check_success", "The last successful check", report.last_check);
    out.write_timestamp("window_next", "The next opening of a closed window", report.next_opening);
    out.write_timestamp(
        "reboot_pending",
        "Since when a reboot has been pending",
        report.reboot_since,
    );
    out.write_timestamp(
        "cycle_wanted",
        "Since when an update or reboot has been pending",
        report.pending_work.as_ref().map(|wanted| wanted.since),
    );
    out.write_timestamp(
        "security_pending",
        "Since when a security update has been waiting",
        report.security_wait().map(|wait| wait.since),
    );
    write_problems(&mut out, &find_problems(own, now, unchecked_after));
    out.0
}

fn write_problems(out: &mut PrometheusGaugeWriter, problems: &[Problem<'_>]) {
    fn labels<'a>(problem: &'a Problem<'_>) -> [(&'a str, &'a str); 6] {
        let only = problem.machines.first().filter(|_| problem.kind.is_outage());
        [
            ("id", &problem.id),
            ("kind", problem.kind.code()),
            ("severity", problem.severity.name()),
            ("alarm", if problem.alarm { "true" } else { "false" }),
            ("group", problem.group.unwrap_or_default()),
            ("name", only.map_or("", |machine| machine.name)),
        ]
    }
    out.write_value("problems", "Open problems.", problems.len());
    out.write_series(
        "problem_machines",
        "Machines that have this open problem.",
        problems.iter().map(|problem| (labels(problem), problem.machines.len())),
    );
    out.write_series(
        "problem_since_timestamp_seconds",
        "When the problem began; 0 if unknown.",
        problems
            .iter()
            .map(|problem| (labels(problem), problem.since.map_or(0, Timestamp::as_second))),
    );
}

/// Renders the Prometheus metrics of a fleet. `fleet` is `None` if the lock store cannot be read.
#[must_use]
pub fn render_fleet_metrics(
    fleet: Option<&Fleet>,
    message_problems: &[String],
    now: Timestamp,
    unchecked_after: Option<Duration>,
) -> String {
    let mut out = PrometheusGaugeWriter::default();
    out.write_flag("hub_store_up", "Whether the hub can read the lock store.", fleet.is_some());
    if let Some(fleet) = fleet {
        out.write_flag(
            "notify_failing",
            "Whether messages cannot be delivered.",
            !message_problems.is_empty(),
        );
        write_group_metrics(&mut out, fleet);
        write_machine_counts(&mut out, fleet);
        write_problems(&mut out, &find_problems(fleet, now, unchecked_after));
    }
    out.0
}

fn write_group_metrics(out: &mut PrometheusGaugeWriter, fleet: &Fleet) {
    let groups = || fleet.groups.iter().map(|(group, view)| (("group", group.as_str()), view));
    out.write_series(
        "group_slots",
        "Slots of the group.",
        groups().map(|(group, view)| ([group], view.slots.max)),
    );
    out.write_series(
        "group_slots_held",
        "Slots that are taken.",
        groups().map(|(group, view)| ([group], view.slots.holders.len())),
    );
    out.write_series(
        "group_waiting",
        "Machines in the queue.",
        groups().map(|(group, view)| ([group], view.queue.len())),
    );
    out.write_series(
        "group_settling",
        "Whether the group is in its settle time after an unlock.",
        groups().map(|(group, view)| ([group], u8::from(view.settling))),
    );
    let halts = groups().flat_map(|(group, view)| {
        let deliberate = view.slots.halt.as_ref().map(GroupHalt::is_by_administrator);
        [("admin", true), ("update", false)]
            .map(|(cause, is)| ([group, ("cause", cause)], u8::from(deliberate == Some(is))))
    });
    out.write_series(
        "group_halted",
        "Whether the group is halted, by an `update` or an `admin`.",
        halts,
    );
    let holders = || {
        groups().flat_map(|(group, view)| {
            view.slots.holders.iter().map(move |holder| {
                ([group, ("name", &*holder.name), ("node", &*holder.node)], holder)
            })
        })
    };
    out.write_series(
        "slot_since_timestamp_seconds",
        "When the slot was taken.",
        holders().map(|(labels, holder)| (labels, holder.since.as_second())),
    );
    out.write_series(
        "slot_overdue",
        "Whether the holder is overdue.",
        holders().map(|(labels, holder)| (labels, u8::from(holder.overdue))),
    );
}

fn write_machine_counts(out: &mut PrometheusGaugeWriter, fleet: &Fleet) {
    let all = || fleet.machines.values();
    let states = [SERVICE_STATUS_IN_SERVICE, "draining", SERVICE_STATUS_DOWN, NOT_REPORTING_LABEL]
        .map(|state| {
            ([("state", state)], all().filter(|machine| machine.service() == state).count())
        });
    out.write_series(
        "nodes",
        "Machines that are `in-service`, `draining`, `down` or `not-heard`. One with a crash \
         between cycles stays `in-service`.",
        states,
    );
    // Only known verdict codes become labels, so that no client can create new time series.
    let codes = VerdictCode::ALL
        .iter()
        .map(|word| word.code())
        .chain([NOT_REPORTING_LABEL, UNKNOWN_VERDICT]);
    let mut verdicts: BTreeMap<&str, usize> = codes.map(|code| (code, 0)).collect();
    for (code, count) in fleet.verdict_counts() {
        let code = if verdicts.contains_key(code) { code } else { UNKNOWN_VERDICT };
        *verdicts.entry(code).or_default() += count;
    }
    out.write_series(
        "nodes_by_verdict",
        "Machines by verdict.",
        verdicts.into_iter().map(|(code, count)| ([("code", code)], count)),
    );
    let count = |is: fn(&NodeUpdateStatus) -> bool| {
        all().filter(|machine| machine.report().is_some_and(is)).count()
    };
    out.write_value(
        "nodes_reboot_required",
        "Machines with a pending reboot.",
        count(|report| !report.reboot.is_empty()),
    );
    let insecure = count(|report| {
        report.security.is_some() || report.staged.security > 0 || report.kept_back.security > 0
    });
    out.write_value(
        "nodes_security_pending",
        "Machines with security updates that are not installed, or whose old code still runs.",
        insecure,
    );
}

#[derive(Default)]
struct PrometheusGaugeWriter(String);

impl PrometheusGaugeWriter {
    fn write_series<'a, const N: usize, V: Display>(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = ([(&'a str, &'a str); N], V)>,
    ) {
        let _ = writeln!(self.0, "# HELP lockkeeper_{name} {help}\n# TYPE lockkeeper_{name} gauge");
        for (labels, value) in series {
            let escaped =
                |text: &str| text.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
            let labels =
                labels.map(|(label, text)| format!("{label}=\"{}\"", escaped(text))).join(",");
            let labels = if N == 0 { labels } else { format!("{{{labels}}}") };
            let _ = writeln!(self.0, "lockkeeper_{name}{labels} {value}");
        }
    }

    fn write_value(&mut self, name: &str, help: &str, value: impl Display) {
        self.write_series(name, help, [([], value)]);
    }

    fn write_flag(&mut self, name: &str, help: &str, value: bool) {
        self.write_value(name, help, u8::from(value));
    }

    fn write_timestamp(&mut self, name: &str, help: &str, at: Option<Timestamp>) {
        self.write_value(
            &format!("{name}_timestamp_seconds"),
            &format!("{help}; 0 for none."),
            at.map_or(0, Timestamp::as_second),
        );
    }
}
