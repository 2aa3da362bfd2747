//! Builds the reason text for a failure. The text is short enough for `rebootctl status` or a
//! notification, and quotes the failing program's own error.

use std::borrow::Borrow;

use crate::{
    disturbance::{Disturbance, DisturbanceKind},
    reason::Reason,
    text::{
        ControlCharReplacement, replace_control_chars, sanitize_to_one_line, truncate_with_ellipsis,
    },
};

/// The maximum length of a failure reason: five lines of 100 characters.
pub const MAX_FAILURE_REASON_BYTES: usize = 500;
/// When two failure reasons are joined, the first is never shortened below this length.
const MIN_FIRST_REASON_BYTES: usize = 300;
/// The space reserved for the last clause of a failure reason, which names the log.
const RESERVED_LOG_HINT_BYTES: usize = 80;
/// The maximum length of a quote from a program's output.
const MAX_OUTPUT_QUOTE_BYTES: usize = 240;
const MAX_QUOTED_LINE_BYTES: usize = 200;
const MAX_QUOTED_LINES: usize = 4;
/// Only this many lines at the end of a program's output are searched for its error.
pub const ERROR_SEARCH_TAIL_LINES: usize = 40;

/// An output line that contains one of these markers is the fatal error, and is quoted without
/// context.
const FATAL_LINE_MARKERS: [&str; 5] = ["[emerg]", "[crit]", "fatal:", "panic:", "panicked at"];
const ERROR_LINE_MARKERS: [&str; 6] = ["error", "fatal", "cannot", "can't", "could not", "invalid"];
/// Prefixes of the lines in which init tools merely report that another program has failed.
const INIT_TOOL_PREFIXES: [&str; 4] =
    ["Job for ", "See \"systemctl status", "invoke-rc.d: ", "Could not execute systemctl"];

/// Puts the first `disturbances` before the `reason` for a failure.
#[must_use]
pub fn with_disturbances(reason: &Reason, disturbances: &[Disturbance]) -> Reason {
    // An obstacle's own error says more.
    let told = disturbances.iter().filter(|found| found.kind != DisturbanceKind::NotStarted);
    let first: Vec<String> = told.take(2).map(|found| format!("{found}; ")).collect();
    reason.after(first.concat())
}

/// Returns `reason` as a single line of at most [`MAX_FAILURE_REASON_BYTES`].
#[must_use]
pub fn shorten_failure_reason(reason: &Reason) -> Reason {
    reason.fitted(|line| {
        shorten_by_cutting_middle(&sanitize_to_one_line(line), MAX_FAILURE_REASON_BYTES)
    })
}

/// Joins two failure reasons as `first; link: second`, within [`MAX_FAILURE_REASON_BYTES`]. Clauses of `second`
/// that already occur in `first` are dropped. If it has no others, it says whether all or only a part remains.
#[must_use]
pub fn join_failure_reasons(first: &Reason, link: &str, second: &Reason) -> Reason {
    let (remaining, log) = (second.summary(), second.log());
    let second = second.fitted(|line| {
        let is_new = |clause: &&str| !first.split("; ").any(|known| known == *clause);
        let mut new: Vec<&str> = line.split("; ").filter(is_new).collect();
        if new.iter().all(|clause| log.as_deref().is_some_and(|log| clause.ends_with(log))) {
            let is_same = remaining == first.summary();
            new.insert(0, if is_same { "the same failure" } else { remaining.as_str() });
        }
        new.join("; ")
    });
    let cut = |reason: &Reason, bytes| reason.fitted(|line| shorten_by_cutting_middle(line, bytes));
    let room = MAX_FAILURE_REASON_BYTES.saturating_sub(link.len() + "; : ".len());
    let first = cut(first, room.saturating_sub(second.len()).max(MIN_FIRST_REASON_BYTES));
    let second = cut(&second, room.saturating_sub(first.len()));
    first.and(format!("; {link}: ")).and(second)
}

/// Joins as many distinct `sentences` as fit into `max_bytes` (at least one), followed by a count
/// of the rest.
#[must_use]
pub fn join_sentences_within_limit(sentences: &[impl Borrow<str>], max_bytes: usize) -> String {
    let mut seen = std::collections::BTreeSet::new();
    let mut distinct =
        sentences.iter().map(Borrow::borrow).filter(|sentence| seen.insert(*sentence)).peekable();
    let room = max_bytes.saturating_sub("; and 9999 more".len());
    let mut text =
        distinct.next().map(|first| shorten_by_cutting_middle(first, room)).unwrap_or_default();
    while let Some(next) = distinct.next_if(|next| text.len() + 2 + next.len() <= room) {
        text = format!("{text}; {next}");
    }
    match distinct.count() {
        0 => text,
        more => format!("{text}; and {more} more"),
    }
}

/// Like [`join_sentences_within_limit`].
#[must_use]
pub fn join_reasons_within_limit(reasons: &[Reason], max_bytes: usize) -> Reason {
    Reason::from_stored_line(&join_sentences_within_limit(reasons, max_bytes))
}

/// Shortens `text` by cutting out its middle. Both ends matter: a unit's error is in the first
/// clause of a reason, and a script's error is at the end, before the log's name.
fn shorten_by_cutting_middle(text: &str, max_bytes: usize) -> String {
    if text.len() <= max_bytes {
        return text.to_owned();
    }
    let first_clause = text.find("; ").map(|end| end + "; …".len());
    let first_clause = first_clause.filter(|bytes| bytes + RESERVED_LOG_HINT_BYTES <= max_bytes);
    let head = truncate_with_ellipsis(text, first_clause.unwrap_or_default().max(max_bytes / 4));
    let tail_start = text.len() - max_bytes.saturating_sub(head.len());
    let tail = (tail_start..=text.len()).find_map(|start| text.get(start..));
    format!("{head}{}", tail.unwrap_or_default())
}

/// Extracts the lines of a failed program's `output` that say why it failed. Returns an empty
/// string if the program printed nothing.
///
/// The quote is the line that is marked as fatal, if there is one. Otherwise it is the first error
/// line and the last lines of output.
#[must_use]
pub fn extract_error_from_output(output: &[&str]) -> String {
    let mut lines: Vec<String> = Vec::new();
    let mut in_unit_status = false;
    for line in &output[output.len().saturating_sub(ERROR_SEARCH_TAIL_LINES)..] {
        // `systemctl status` prints a heading and an indented table before the unit's journal.
        in_unit_status =
            line.starts_with(['×', '●', '○']) || (in_unit_status && line.starts_with(' '));
        let message =
            clean_output_line(line).filter(|message| !in_unit_status && !lines.contains(message));
        lines.extend(message);
    }
    if let Some(fatal) = lines.iter().rfind(|line| has_marker(line, &FATAL_LINE_MARKERS)) {
        return fatal.clone();
    }
    let error = lines.iter().position(|line| has_marker(line, &ERROR_LINE_MARKERS));
    let (mut chosen, mut bytes) = (Vec::new(), 0);
    for index in
        error.into_iter().chain((0..lines.len()).rev().filter(|index| Some(*index) != error))
    {
        bytes += lines[index].len() + 2;
        if bytes > MAX_OUTPUT_QUOTE_BYTES || chosen.len() == MAX_QUOTED_LINES {
            break;
        }
        chosen.push(index);
    }
    chosen.sort_unstable();
    chosen.iter().map(|index| lines[*index].as_str()).collect::<Vec<_>>().join("; ")
}

/// Returns whether a line of output says that it is an error.
#[must_use]
pub fn is_error_line(line: &str) -> bool {
    has_marker(line, &FATAL_LINE_MARKERS) || has_marker(line, &ERROR_LINE_MARKERS)
}

fn has_marker(line: &str, markers: &[&str]) -> bool {
    markers.iter().any(|marker| line.to_lowercase().contains(marker))
}

/// Strips timestamps and terminal control characters from an output line. Returns `None` if the
/// line is empty, or comes from systemd or another init tool.
fn clean_output_line(line: &str) -> Option<String> {
    let line = line.trim().rsplit('\r').next()?;
    let mut text = match parse_journal_line(line) {
        Some((program, _)) if program.starts_with("systemd[") => return None,
        Some((_, text)) => text,
        None => line,
    };
    let is_time = |word: &str| {
        word.len() >= 8
            && word.contains(['/', ':', '-'])
            && word.bytes().all(|byte| byte.is_ascii_digit() || b"/:-.+TZ".contains(&byte))
    };
    while let Some((_, rest)) = text.split_once(' ').filter(|(word, _)| is_time(word)) {
        text = rest;
    }
    // Drop nginx's `PID#TID:`, which would make each repetition of the same error look different.
    let is_process = |word: &str| {
        let ids = word.strip_suffix(':').and_then(|word| word.split_once('#'));
        ids.is_some_and(|(pid, tid)| pid.parse::<u32>().is_ok() && tid.parse::<u32>().is_ok())
    };
    let words: Vec<&str> = text.split(' ').filter(|word| !is_process(word)).collect();
    let text = replace_control_chars(&words.join(" "), ControlCharReplacement::Nothing, &[]);
    let is_noise =
        text.is_empty() || INIT_TOOL_PREFIXES.iter().any(|start| text.starts_with(start));
    (!is_noise).then(|| truncate_with_ellipsis(&text, MAX_QUOTED_LINE_BYTES))
}

/// Splits a journal line such as `Dec 26 01:15:48 host nginx[410]: text` into the program and the
/// text.
fn parse_journal_line(line: &str) -> Option<(&str, &str)> {
    let (head, text) = line.split_once("]: ")?;
    match head.split(' ').collect::<Vec<_>>()[..] {
        [_month, _day, time, _host, program] if time.matches(':').count() == 2 => {
            Some((program, text))
        }
        _ => None,
    }
}
