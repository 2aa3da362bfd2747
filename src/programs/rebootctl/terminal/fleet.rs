//! `rebootctl nodes` and `rebootctl report` on a terminal.

use lockkeeper_core::text::counted;
use lockkeeper_fleet::{
    incidents::find_incidents,
    overview::{Fleet, FleetMachine},
    patch_state::PatchState,
    problems::DEFAULT_UNCHECKED_AFTER,
    report::PatchReport,
    search::SearchResult,
    wording::{Tone, name_next_window},
};

use super::screen::{BOLD, Cell, DIM, Screen, marked, plain, style_of};

const MAX_INCIDENTS: usize = 5;

fn state_cell(machine: &FleetMachine) -> Cell {
    let (tone, label) = machine.label();
    marked(tone, &label)
}

impl Screen {
    /// Writes the totals of `machines`, a row for each, and the incidents that concern them.
    pub(crate) fn machines(&mut self, fleet: &Fleet, machines: &[(&String, &FleetMachine)]) {
        let mut totals =
            Vec::from(PatchState::totals(machines.iter().map(|(_, machine)| *machine), self.now));
        totals.retain(|(_, count)| *count > 0);
        let has = |tone| totals.iter().any(|(state, _)| state.tone() == tone);
        let tone =
            [Tone::Bad, Tone::Warning, Tone::Plain, Tone::Good].into_iter().find(|tone| has(*tone));
        let counts: Vec<_> =
            totals.iter().map(|(state, count)| format!("{count} {}", state.label())).collect();
        let headline = format!("{}: {}", counted(machines.len(), "machine"), counts.join(", "));
        self.headline("", tone.unwrap_or(Tone::Plain), headline.trim_end_matches([':', ' ']));
        let shows_groups = machines.windows(2).any(|pair| pair[0].1.groups() != pair[1].1.groups());
        let rows =
            machines.iter().map(|(_, machine)| self.machine_row(machine, shows_groups)).collect();
        self.table(
            &["machine", "group", "state", "security", "other", "reboot", "window", "release"],
            rows,
        );
        let mut incidents = find_incidents(fleet, self.now, Some(DEFAULT_UNCHECKED_AFTER));
        incidents.retain(|incident| {
            machines.len() == fleet.machines.len()
                || machines.iter().any(|(id, machine)| incident.concerns(id, machine.groups()))
        });
        incidents.iter().take(MAX_INCIDENTS).for_each(|incident| self.incident(incident));
        if incidents.len() > MAX_INCIDENTS {
            self.hint(&format!(
                "`rebootctl doctor` lists the other {}.",
                incidents.len() - MAX_INCIDENTS
            ));
        }
    }

    fn machine_row(&self, machine: &FleetMachine, shows_groups: bool) -> Vec<Cell> {
        let count = |count, style| match count {
            0 if machine.are_checks_working() => (DIM, "0".to_owned()),
            0 => (DIM, "?".to_owned()),
            count => (style, count.to_string()),
        };
        let report = machine.report();
        let reboot =
            if report.is_some_and(|report| !report.reboot.is_empty()) { "pending" } else { "" };
        let waiting =
            report.filter(|report| report.pending_work.is_some() && machine.silent_secs.is_none());
        vec![
            (BOLD, machine.record.name.clone()),
            plain(if shows_groups { machine.groups().join(",") } else { String::new() }),
            state_cell(machine),
            count(machine.security_updates(), style_of(Tone::Warning)),
            count(machine.other_updates(), style_of(Tone::Plain)),
            (style_of(Tone::Warning), reboot.to_owned()),
            plain(waiting.map_or_default(|report| name_next_window(report, self.now, &self.zone))),
            plain(machine.channel_and_release().unwrap_or_default()),
        ]
    }

    pub(crate) fn search_result(
        &mut self,
        machines: &[(&String, &FleetMachine)],
        result: &SearchResult<'_>,
    ) {
        let headline = format!(
            "{} found, {} unknown",
            counted(machines.len(), "machine"),
            result.unknown.len()
        );
        self.headline(
            "",
            if result.unknown.is_empty() { Tone::Plain } else { Tone::Warning },
            &headline,
        );
        let rows = machines.iter().map(|(id, machine)| {
            let found = result.found.get(id.as_str()).cloned().unwrap_or_default();
            vec![(BOLD, machine.record.name.clone()), plain(found), state_cell(machine)]
        });
        self.table(&["machine", "found", "state"], rows.collect());
    }

    pub(crate) fn report(&mut self, report: &PatchReport<'_>) {
        let ([totals, _], table) = (report.summary(&self.zone), report.to_narrow_table(&self.zone));
        let (period, totals) = totals.rsplit_once(": ").unwrap_or_default();
        self.headline("", Tone::Plain, totals.trim_end_matches('.'));
        self.paragraph(DIM, period);
        self.table(
            &table.columns,
            table.rows.into_iter().map(|row| row.into_iter().map(plain).collect()).collect(),
        );
        let partly = match report.partly_covered() {
            0 => String::new(),
            count => {
                format!(" On {}, the log begins later than the period.", counted(count, "machine"))
            }
        };
        self.hint(&format!(
            "In brackets: security updates, and the longest time.{partly} --details has more."
        ));
    }
}
