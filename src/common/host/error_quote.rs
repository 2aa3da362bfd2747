//! Picks the lines of a failed program's output that a person needs to see.

use lockkeeper_core::text::{
    ControlCharReplacement, replace_control_chars, truncate_with_ellipsis,
};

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
