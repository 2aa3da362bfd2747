//! Formats the lock benchmark's results as Markdown tables.

use std::{fmt::Write as _, time::Duration};

use crate::{
    fleet::{CommandMeasurement, FLEET_SIZE},
    handoff::HandoffResult,
    latency::{CallLatencies, LatencyResults},
    meter::Cost,
};

/// Target: with 1000 waiters, a hand-off takes at most this multiple of the minimal lock's time.
const HANDOFF_TARGET_RATIO: f64 = 1.5;
/// Reference range in ms per hand-off for a hand-written watch queue, with 1000 waiters and no hold
/// time, on a two-core machine.
const REFERENCE_HANDOFF_MS: (f64, f64) = (1.7, 2.1);

/// Target: a `FleetLock` lock request takes at most this many compare-and-swaps. That is 0.8 ×
/// airlock's 1.75 ms, where one compare-and-swap takes 0.35 ms.
const FLEET_LOCK_TARGET_RATIO: f64 = 0.8 * 1.75 / 0.35;

/// Formats each operation's latency, also relative to a bare compare-and-swap.
pub fn latency(measured: &LatencyResults) -> String {
    let LatencyResults { calls, writes, refusals: refused } = measured;
    let mut table =
        table_header("| one node, nobody waits | median | p99 | of the compare-and-swap |");
    let floor = quantile_ms(&calls[0].durations, 0.5);
    for CallLatencies { name, durations: took } in calls {
        let (median, p99) = (quantile_ms(took, 0.5), quantile_ms(took, 0.99));
        let ratio = median / floor;
        push_row(&mut table, &format!("| {name} | {median:.2} ms | {p99:.2} ms | {ratio:.2}× |"));
    }
    let _ = writeln!(
        table,
        "\nFleetLock: aim for a lock: {FLEET_LOCK_TARGET_RATIO:.1}×; {writes} writes to etcd for {refused} refusals"
    );
    table
}

/// Formats the time and memory that `rebootctl` needs for a large fleet.
pub fn fleet(commands: &[CommandMeasurement]) -> String {
    let head = format!("| rebootctl, {FLEET_SIZE} machines | median | memory |");
    let mut table = table_header(&head);
    for CommandMeasurement { name, durations: took, memory } in commands {
        let median = quantile_ms(took, 0.5) / 1e3;
        push_row(&mut table, &format!("| {name} | {median:.2} s | {memory:.0} MB |"));
    }
    table
}

/// Formats hand-off times of lockkeeper and the minimal lock. Time beyond N × hold is hand-off
/// overhead.
pub fn handoff(rows: &[HandoffResult]) -> String {
    let mut table = table_header(
        "| waiters | hold | total: floor | total: lockkeeper | a hand-off: floor | a hand-off: lockkeeper | ratio of totals | rounds (range of ratios) | beside the durable floor |",
    );
    for row in rows {
        let (floor, ours) = (median_seconds(&row.floor), median_seconds(&row.lockkeeper));
        let ratios = ratios(row);
        push_row(
            &mut table,
            &format!(
                "| {} | {} ms | {floor:.3} s | {ours:.3} s | {:.2} ms | {:.2} ms | {:.2}× | {} ({:.2}–{:.2}) | {:.2}× |",
                row.waiters,
                row.hold.as_millis(),
                ms_per_handoff(row, floor),
                ms_per_handoff(row, ours),
                ours / floor,
                row.lockkeeper.len(),
                ratios.first().copied().unwrap_or_default(),
                ratios.last().copied().unwrap_or_default(),
                ours / median_seconds(&row.durable),
            ),
        );
    }
    table
}

/// Formats the requests and CPU time per node.
pub fn requests(rows: &[HandoffResult]) -> String {
    let mut table = table_header(
        "| waiters | hold | | requests a node | of these | keep-alives a node | CPU a node: etcd | CPU a node: clients |",
    );
    for row in rows {
        for (name, costs) in [
            ("floor", &row.floor),
            ("durable floor", &row.durable),
            ("lockkeeper", &row.lockkeeper),
        ] {
            let nodes = count_as_f64(row.waiters);
            let cost = median_round(costs);
            push_row(
                &mut table,
                &format!(
                    "| {} | {} ms | {name} | {:.1} | {} | {:.1} | {:.2} ms | {:.2} ms |",
                    row.waiters,
                    row.hold.as_millis(),
                    cost.requests() / nodes,
                    cost.format_by_method(nodes),
                    cost.keep_alives / nodes,
                    cost.etcd_cpu / nodes * 1e3,
                    cost.own_cpu / nodes * 1e3,
                ),
            );
        }
    }
    table
}

/// Formats a comparison of the results with the performance targets.
pub fn targets(rows: &[HandoffResult]) -> String {
    let mut text = String::new();
    for row in rows.iter().filter(|row| row.waiters == 1000 && row.hold.is_zero()) {
        let (floor, ours) = (
            ms_per_handoff(row, median_seconds(&row.floor)),
            ms_per_handoff(row, median_seconds(&row.lockkeeper)),
        );
        let ratio = ours / floor;
        let (least, most) = (
            REFERENCE_HANDOFF_MS.0 * HANDOFF_TARGET_RATIO,
            REFERENCE_HANDOFF_MS.1 * HANDOFF_TARGET_RATIO,
        );
        let _ = writeln!(
            text,
            "1000 waiters, hold 0: {ours:.2} ms a hand-off, {ratio:.2}× this run's floor; aim: {HANDOFF_TARGET_RATIO}×, and {least:.2}–{most:.2} ms"
        );
    }
    for hold in [0, 50] {
        let at = |row: &&HandoffResult| row.hold.as_millis() == hold;
        let per_node = |row: &HandoffResult| {
            let requests = median_round(&row.lockkeeper).requests() / count_as_f64(row.waiters);
            format!("{requests:.1} at {}", row.waiters)
        };
        let all: Vec<_> = rows.iter().filter(at).map(per_node).collect();
        let _ =
            writeln!(text, "requests a node, hold {hold} ms: {}; aim: no growth", all.join(", "));
    }
    text
}

fn table_header(head: &str) -> String {
    let columns = head.matches('|').count() - 1;
    format!("{head}\n|{}\n", "---|".repeat(columns))
}

fn push_row(table: &mut String, row: &str) {
    table.push_str(row);
    table.push('\n');
}

/// Returns the milliseconds per hand-off, excluding hold time, for a round that took `total`
/// seconds.
fn ms_per_handoff(row: &HandoffResult, total: f64) -> f64 {
    let nodes = count_as_f64(row.waiters);
    (total - nodes * row.hold.as_secs_f64()) / nodes * 1e3
}

/// Returns the ratio of lockkeeper's time to the minimal lock's for each round, sorted.
fn ratios(row: &HandoffResult) -> Vec<f64> {
    let both = row.lockkeeper.iter().zip(&row.floor);
    let mut ratios: Vec<_> =
        both.map(|(ours, floor)| ours.took.as_secs_f64() / floor.took.as_secs_f64()).collect();
    ratios.sort_by(f64::total_cmp);
    ratios
}

fn median_seconds(costs: &[Cost]) -> f64 {
    median_round(costs).took.as_secs_f64()
}

/// Returns the round with the median duration.
fn median_round(costs: &[Cost]) -> Cost {
    let mut sorted = costs.to_vec();
    sorted.sort_by_key(|cost| cost.took);
    sorted.swap_remove(sorted.len() / 2)
}

/// Returns the `share` quantile of the durations, in milliseconds.
fn quantile_ms(durations: &[Duration], share: f64) -> f64 {
    let mut sorted = durations.to_vec();
    sorted.sort_unstable();
    let last = sorted.len() - 1;
    #[allow(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        clippy::cast_precision_loss,
        reason = "an index of a short list"
    )]
    let index = (last as f64 * share).round() as usize;
    sorted[index].as_secs_f64() * 1e3
}

/// Converts a node count, which is always small enough to be exact, to `f64`.
fn count_as_f64(nodes: usize) -> f64 {
    u32::try_from(nodes).map_or(f64::INFINITY, f64::from)
}
