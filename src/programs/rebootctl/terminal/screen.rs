//! Collects the lines for a terminal. Any text may come from another machine, so all of it is cleaned
//! before it is styled.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    io::{self, Write as _},
    path::Path,
};

use anstyle::{AnsiColor, Style};
use jiff::{Timestamp, tz::TimeZone};
use lockkeeper_config::system_time_zone;
use lockkeeper_core::{
    reason::Reason,
    text::{localize_timestamps, sanitize_to_one_line},
};
use lockkeeper_fleet::{
    incidents::Incident,
    wording::{Tone, name_time},
};
use lockkeeper_host::clock;
use textwrap::{Options, WordSplitter, core::display_width};

use super::args::is_read_by_person;
use crate::{error::CliError, output::is_captured};

pub(super) const PLAIN: Style = Style::new();
pub(super) const BOLD: Style = Style::new().bold();
pub(super) const DIM: Style = Style::new().dimmed();
const COMMAND: Style = AnsiColor::Cyan.on_default();
/// Longer lines are hard to read.
const MAX_WIDTH: usize = 100;
const MIN_WIDTH: usize = 40;
const INDENT: &str = "  ";
const COLUMN_GAP: usize = 2;
const MIN_COLUMN_WIDTH: usize = 8;
const MAX_LISTED: usize = 5;
const SHORTEST_REPEATED_REASON: usize = 30;

pub(super) type Cell = (Style, String);

/// The text for a terminal, as it is being laid out.
#[derive(Debug)]
pub struct Screen {
    pub(super) now: Timestamp,
    pub(super) zone: TimeZone,
    width: usize,
    text: String,
    /// Reasons that several sentences may quote, each with whether it has been shown.
    repeated: BTreeMap<String, bool>,
}

pub(super) const fn style_of(tone: Tone) -> Style {
    match tone {
        Tone::Good => AnsiColor::Green.on_default(),
        Tone::Plain => PLAIN,
        Tone::Warning => AnsiColor::Yellow.on_default(),
        Tone::Bad => AnsiColor::Red.on_default(),
    }
}

/// Returns `text` behind the symbol of `tone`.
pub(super) fn marked(tone: Tone, text: &str) -> Cell {
    let symbol = match tone {
        Tone::Good => '✓',
        Tone::Plain => '●',
        Tone::Warning => '!',
        Tone::Bad => '✗',
    };
    (style_of(tone), format!("{symbol} {text}"))
}

pub(super) fn plain(text: impl Into<String>) -> Cell {
    (PLAIN, text.into())
}

pub(super) fn terminal_width() -> usize {
    let columns = terminal_size::terminal_size().map(|(width, _)| usize::from(width.0));
    columns.unwrap_or(80).clamp(MIN_WIDTH, MAX_WIDTH)
}

/// This respects `TZ`, for a reader in another zone than the machine.
pub(crate) fn readers_time_zone() -> TimeZone {
    TimeZone::try_system().unwrap_or_else(|_| system_time_zone(Path::new("/")).zone)
}

impl Screen {
    #[must_use]
    pub const fn new(now: Timestamp, zone: TimeZone, width: usize) -> Self {
        Self { now, zone, width, text: String::new(), repeated: BTreeMap::new() }
    }

    /// Returns `None` if a script reads the output, or `--details` was given.
    pub(crate) fn for_stdout() -> Option<Self> {
        (is_read_by_person(&io::stdout()) && !is_captured())
            .then(|| Self::new(clock::wall_clock_now(), readers_time_zone(), terminal_width()))
    }

    #[must_use]
    pub fn without_colour(&self) -> String {
        anstream::adapter::strip_str(&self.text).to_string()
    }

    /// Prints the lines, with or without their colours. Returns exit code 0.
    pub(crate) fn print(self) -> Result<u8, CliError> {
        anstream::stdout().write_all(self.text.as_bytes())?;
        Ok(0)
    }

    pub(crate) fn into_text(self) -> String {
        if anstream::AutoStream::choice(&io::stdout()) == anstream::ColorChoice::Never {
            return self.without_colour();
        }
        self.text
    }

    pub(super) fn time(&self, at: Timestamp) -> String {
        name_time(at, self.now, &self.zone)
    }

    fn clean(&self, text: &str) -> String {
        localize_timestamps(&sanitize_to_one_line(text), &self.zone)
    }

    fn wrap(&self, text: &str, width: usize) -> Vec<String> {
        // A hyphen is mostly part of a name or of a version.
        let options = Options::new(width).word_splitter(WordSplitter::NoHyphenation);
        textwrap::wrap(&self.clean(text), options).into_iter().map(Into::into).collect()
    }

    /// Writes `text` to the right of `margin`, which only the first line has unless it `repeats`.
    fn beside(
        &mut self,
        (margin_style, margin): (Style, &str),
        repeats: bool,
        (style, text): (Style, &str),
    ) {
        let indent = display_width(margin);
        for (index, line) in self
            .wrap(text, self.width.saturating_sub(indent).max(MIN_COLUMN_WIDTH))
            .iter()
            .enumerate()
        {
            let margin = if index == 0 || repeats { margin.to_owned() } else { " ".repeat(indent) };
            let _ =
                writeln!(self.text, "{margin_style}{margin}{margin_style:#}{style}{line}{style:#}");
        }
    }

    /// Leaves an empty line, unless there is one or nothing came before.
    pub(super) fn gap(&mut self) {
        if !self.text.is_empty() && !self.text.ends_with("\n\n") {
            self.text.push('\n');
        }
    }

    /// Begins a block. `subject` comes before the symbol, and may be empty.
    pub(super) fn headline(&mut self, subject: &str, tone: Tone, text: &str) {
        self.gap();
        let (style, symbol) = marked(tone, "");
        let subject =
            if subject.is_empty() { String::new() } else { format!("{}  ", self.clean(subject)) };
        self.beside(
            (PLAIN, &format!("{BOLD}{subject}{BOLD:#}{style}{symbol}{style:#}")),
            false,
            (style.bold(), text),
        );
    }

    pub(super) fn paragraph(&mut self, style: Style, text: &str) {
        if !text.is_empty() {
            self.beside((PLAIN, INDENT), true, (style, text));
        }
    }

    pub(super) fn indented(&mut self, style: Style, text: &str) {
        self.beside((PLAIN, &INDENT.repeat(2)), true, (style, text));
    }

    pub(super) fn bullet(&mut self, reason: &Reason) {
        self.beside((DIM, "  - "), false, (PLAIN, &reason.summary()));
        self.quote(reason);
    }

    pub(super) fn field(&mut self, label: &str, tone: Tone, text: &str) {
        self.beside((DIM, &format!("{INDENT}{label:<9}")), false, (style_of(tone), text));
    }

    /// A command is not wrapped, so that it can be copied.
    pub(super) fn command(&mut self, command: &str) {
        let line = sanitize_to_one_line(command);
        let (command, comment) = line.split_at(line.find("  # ").unwrap_or(line.len()));
        let fits = display_width(&format!("{INDENT}$ {line}")) <= self.width;
        let beside = if fits { comment } else { "" };
        let _ = writeln!(
            self.text,
            "{INDENT}{DIM}${DIM:#} {COMMAND}{command}{COMMAND:#}{DIM}{beside}{DIM:#}"
        );
        if !fits && !comment.is_empty() {
            self.indented(DIM, comment.trim_start());
        }
    }

    /// Of the sentences that contain one of these `reasons`, only the first shows it.
    pub(crate) fn tell_once<'a>(&mut self, reasons: impl Iterator<Item = &'a Reason>) {
        let long = reasons.filter(|reason| reason.len() > SHORTEST_REPEATED_REASON);
        self.repeated.extend(long.map(|reason| (reason.to_string(), false)));
    }

    /// Writes a sentence, and below it the output that it quotes.
    pub(super) fn sentence(&mut self, sentence: &Reason) {
        let mut sentence = sentence.clone();
        for (reason, was_shown) in &mut self.repeated {
            if sentence.contains(&**reason) && std::mem::replace(was_shown, true) {
                sentence = sentence.fitted(|line| line.replace(&**reason, "see above"));
            }
        }
        self.paragraph(PLAIN, &sentence.summary());
        self.quote(&sentence);
    }

    pub(super) fn quote(&mut self, reason: &Reason) {
        for line in reason.output() {
            self.beside((DIM, "    │ "), true, (PLAIN, &line));
        }
        if let Some(log) = reason.log() {
            self.paragraph(DIM, &format!("Log: {log}"));
        }
    }

    pub(super) fn incident(&mut self, incident: &Incident<'_>) {
        let since = incident.since().map_or_default(|at| format!(" ({})", self.time(at)));
        self.headline("", incident.urgency().0, &format!("{}{since}", incident.headline));
        for reason in incident.describe(MAX_LISTED) {
            self.sentence(&reason);
        }
        self.paragraph(PLAIN, &incident.effects.join(" "));
        if incident.step.needs_person() {
            self.paragraph(PLAIN, &format!("{}:", incident.step.advice));
            self.command(&incident.step.command);
        } else {
            self.paragraph(PLAIN, &incident.step.to_string());
        }
    }

    /// Writes a table. The widest columns are wrapped until it fits, and empty ones are left out.
    pub(super) fn table(&mut self, headings: &[&str], mut rows: Vec<Vec<Cell>>) {
        if rows.is_empty() {
            return;
        }
        let is_used = |column: &usize| rows.iter().any(|row| !row[*column].1.is_empty());
        let columns: Vec<usize> = (0..headings.len()).filter(is_used).collect();
        rows.insert(0, headings.iter().map(|heading| (DIM, heading.to_uppercase())).collect());
        let widest = |column: &usize| {
            rows.iter().map(|row| display_width(&self.clean(&row[*column].1))).max()
        };
        let mut widths: Vec<usize> = columns.iter().filter_map(widest).collect();
        for _ in self.width..widths.iter().map(|width| width + COLUMN_GAP).sum() {
            if let Some(width) = widths.iter_mut().filter(|width| **width > MIN_COLUMN_WIDTH).max()
            {
                *width -= 1;
            }
        }
        self.gap();
        for row in &rows {
            let wrap = |(column, width): (&usize, &usize)| {
                (row[*column].0, self.wrap(&row[*column].1, *width), *width)
            };
            let cells: Vec<_> = columns.iter().zip(&widths).map(wrap).collect();
            for index in 0..cells.iter().map(|(_, lines, _)| lines.len()).max().unwrap_or(0) {
                let mut padding = COLUMN_GAP;
                for (style, lines, width) in &cells {
                    let line = lines.get(index).map_or("", String::as_str);
                    if !line.is_empty() {
                        let _ = write!(self.text, "{:padding$}{style}{line}{style:#}", "");
                        padding = 0;
                    }
                    padding += width.saturating_sub(display_width(line)) + COLUMN_GAP;
                }
                self.text.push('\n');
            }
        }
    }

    /// Ends the output with a hint on how to see more.
    pub(super) fn hint(&mut self, text: &str) {
        self.gap();
        self.paragraph(DIM, text);
    }

    /// Appends text that is laid out already.
    pub(super) fn verbatim(&mut self, text: &str) {
        self.gap();
        self.text.push_str(&crate::output::format_for_terminal(text));
    }
}
