//! Checks that the manual's table of judgements is the one that the agent uses.

use std::{collections::BTreeSet, fmt::Debug, fs};

use lockkeeper_core::quarantine::judgement::{OldVersions, Outcome, judge};

/// Returns whether a cell of the table says `any`, or names one of `values`.
fn fits<T: Debug>(cell: &str, values: impl IntoIterator<Item = T>) -> bool {
    let words: Vec<String> = cell.split(", ").map(|word| word.replace(['`', '-'], "")).collect();
    cell == "any"
        || values.into_iter().any(|value| words.contains(&format!("{value:?}").to_lowercase()))
}

#[test]
fn the_manual_has_the_table_of_judgements() {
    use OldVersions::{FailAlike, FailToo, NotTried, Work};
    use Outcome::{Blocked, Failed, Faulted, Killed, Passed, Unproven, Unsound};
    let page = fs::read_to_string(super::repo_root().join("docs/quarantine.md")).unwrap();
    let table = page.lines().skip_while(|line| !line.starts_with("| this attempt |")).skip(2);
    let rows: Vec<Vec<&str>> = table
        .take_while(|line| !line.is_empty())
        .map(|line| line.trim_matches('|').split('|').map(str::trim).collect())
        .collect();
    let outcomes = [Passed, Unproven, Blocked, Unsound, Faulted, Killed, Failed];
    for subset in 0..1 << outcomes.len() {
        let earlier: BTreeSet<Outcome> = (0..)
            .zip(outcomes)
            .filter(|(bit, _)| subset >> bit & 1 == 1)
            .map(|(_, outcome)| outcome)
            .collect();
        for new in outcomes {
            for old in [NotTried, Work, FailToo, FailAlike] {
                let row = rows
                    .iter()
                    .find(|row| {
                        fits(row[0], [new]) && fits(row[1], [old]) && fits(row[2], &earlier)
                    })
                    .unwrap();
                assert!(
                    fits(row[3], [judge(new, old, &earlier)]),
                    "{new:?}, {old:?} after {earlier:?}: {row:?}"
                );
            }
        }
    }
}
