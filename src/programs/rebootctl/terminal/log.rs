//! `rebootctl log` and `rebootctl history` on a terminal.

use std::time::Duration;

use lockkeeper_core::text::{DurationPrecision, abbreviated_list, format_duration};
use lockkeeper_fleet::{audit_trail::AuditEvent, update_log::UpdateLogEntry, wording::Tone};

use super::screen::{DIM, PLAIN, Screen, marked, plain, style_of};

const MAX_EVENTS: usize = 20;
const MAX_CVES: usize = 6;

fn time_out_of_service(entry: &UpdateLogEntry) -> Option<String> {
    Some(format_duration(
        Duration::from_secs(entry.out_of_service_secs?),
        DurationPrecision::OneUnit,
    ))
}

impl Screen {
    /// Writes one line for each of the numbered `entries`, newest first.
    pub fn update_log(&mut self, entries: &[(usize, UpdateLogEntry)]) {
        let Some((newest, _)) = entries.last() else {
            return self.headline("", Tone::Plain, "There is no update to list");
        };
        let rows = entries.iter().rev().map(|(number, entry)| {
            let (tone, outcome) = entry.label();
            let down = (DIM, time_out_of_service(entry).unwrap_or_default());
            vec![
                plain(number.to_string()),
                plain(self.time(entry.began)),
                marked(tone, outcome),
                plain(entry.headline()),
                down,
            ]
        });
        self.table(&["#", "when", "result", "what", "down"], rows.collect());
        self.hint(&format!("`rebootctl log {newest}` shows the details of an entry."));
    }

    /// Writes the details of `entries`, newest first.
    pub(crate) fn update_log_entries(&mut self, entries: &[UpdateLogEntry]) {
        entries.iter().rev().for_each(|entry| self.update_log_entry(entry));
        self.hint("--details lists each package with all its CVEs.");
    }

    fn update_log_entry(&mut self, entry: &UpdateLogEntry) {
        let (tone, outcome) = entry.label();
        self.headline(&self.time(entry.began), tone, &format!("{}, {outcome}", entry.headline()));
        self.sentence(&entry.reason);
        if let Some(loss) = entry.describe_loss() {
            self.paragraph(PLAIN, &loss);
        }
        if let Some(down) = time_out_of_service(entry) {
            self.paragraph(DIM, &format!("Out of service for {down}."));
        }
        self.gap();
        for changes in entry.packages_by_change() {
            self.paragraph(PLAIN, &changes.names());
            self.indented(DIM, &changes.versions());
            if changes.first.security {
                let cves =
                    abbreviated_list(changes.first.cves.iter().rev().map(String::as_str), MAX_CVES);
                self.indented(
                    style_of(Tone::Warning),
                    format!("security: {cves}").trim_end_matches([':', ' ']),
                );
            }
        }
    }

    /// `events` are newest first.
    pub(crate) fn history(&mut self, events: &[AuditEvent]) {
        if events.is_empty() {
            return self.headline("", Tone::Plain, "Nothing has happened yet");
        }
        let rows = events.iter().take(MAX_EVENTS).map(|event| {
            let style = if event.is_routine { DIM } else { PLAIN };
            let why = if event.why.is_empty() { String::new() } else { format!(": {}", event.why) };
            [self.time(event.at), event.by.clone(), format!("{}{why}", event.what)]
                .map(|text| (style, text))
                .into()
        });
        self.table(&["when", "who", "what"], rows.collect());
        if events.len() > MAX_EVENTS {
            self.hint("--details lists the earlier entries, too.");
        }
    }
}
