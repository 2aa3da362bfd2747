//! Builds the reason text for a failure. The text is short enough for `rebootctl status` or a
//! notification.

use std::borrow::Borrow;

use crate::{
    disturbance::{Disturbance, DisturbanceKind},
    reason::Reason,
    text::{sanitize_to_one_line, truncate_with_ellipsis},
};

/// The maximum length of a failure reason: five lines of 100 characters.
pub const MAX_FAILURE_REASON_BYTES: usize = 500;
/// When two failure reasons are joined, the first is never shortened below this length.
const MIN_FIRST_REASON_BYTES: usize = 300;
/// The space reserved for the last clause of a failure reason, which names the log.
const RESERVED_LOG_HINT_BYTES: usize = 80;

/// Puts the first `disturbances` before the `reason` for a failure.
#[must_use]
pub fn with_disturbances(reason: &Reason, disturbances: &[Disturbance]) -> Reason {
    // These come with an error that says more.
    let untold = [DisturbanceKind::NotStarted, DisturbanceKind::Unchecked];
    let told = disturbances.iter().filter(|found| !untold.contains(&found.kind));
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
    match fit_sentences(sentences, max_bytes) {
        (text, 0) => text,
        (text, more) => format!("{text}; and {more} more"),
    }
}

/// Like [`join_sentences_within_limit`], but returns the count separately.
pub(super) fn fit_sentences(sentences: &[impl Borrow<str>], max_bytes: usize) -> (String, usize) {
    let mut seen = std::collections::BTreeSet::new();
    let mut distinct =
        sentences.iter().map(Borrow::borrow).filter(|sentence| seen.insert(*sentence)).peekable();
    let room = max_bytes.saturating_sub("; and 9999 more".len());
    let mut text = distinct.next().map_or_default(|first| shorten_by_cutting_middle(first, room));
    while let Some(next) = distinct.next_if(|next| text.len() + 2 + next.len() <= room) {
        text = format!("{text}; {next}");
    }
    (text, distinct.count())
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
