//! `--group` and `--fleet` of `rebootctl apply PACKAGE` and `rebootctl reboot`: gives the order, and
//! follows it.

use std::{collections::BTreeSet, time::Duration};

use lockkeeper_core::{
    cycle::request::RequestOutcome,
    lock::{
        change::SemaphoreAdminOp,
        order::{FleetOrder, is_valid_package_list},
    },
    text::{self, abbreviated_list},
};
use lockkeeper_fleet::{
    order_progress::OrderProgress,
    overview::{Fleet, FleetMachine},
};
use lockkeeper_host::clock;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{
    connection::{LockConnection, fetch_local_agent_status},
    lock::build_admin_lock_change,
    request::{RequestReport, RequestStage},
};
use crate::{
    error::CliError,
    output::{OutputFormat, ProgressLines},
    request_args::{ApplyArgs, FleetRebootArgs},
};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const MAX_ORDER_LIFETIME: Duration = Duration::from_hours(7 * 24);
const REBOOT_ORDER_LIFETIME: Duration = Duration::from_hours(24);

fn refusal(why: impl Into<String>) -> CliError {
    CliError::Failed(why.into()).on_one_line()
}

pub(super) async fn order_urgent_fix(args: ApplyArgs) -> Result<u8, CliError> {
    if !is_valid_package_list(&args.packages)
        || args.expires.is_zero()
        || args.expires > MAX_ORDER_LIFETIME
    {
        return Err(refusal(
            "name 1 to 50 packages, without versions or patterns, and let the order expire within 7d",
        ));
    }
    give_order(args).await
}

pub(super) async fn order_reboots(args: FleetRebootArgs) -> Result<u8, CliError> {
    let FleetRebootArgs { group, fleet, withdraw, own } = args;
    let (packages, expires) = (Vec::new(), REBOOT_ORDER_LIFETIME);
    give_order(ApplyArgs { packages, group, fleet, expires, withdraw, script: own.script }).await
}

/// Without packages, the order is to reboot.
async fn give_order(args: ApplyArgs) -> Result<u8, CliError> {
    if !args.fleet && args.group.is_none() {
        return Err(refusal(
            "--withdraw needs --group or --fleet; on one machine, use `rebootctl cancel`",
        ));
    }
    if !fetch_local_agent_status().await?.shares_lock() {
        return Err(refusal(
            "this machine shares no lock: run the command on a machine of the fleet",
        ));
    }
    let fleet = LockConnection::Agent.fetch_fleet().await?;
    let all = fleet.machines.values().flat_map(FleetMachine::groups);
    let groups: BTreeSet<&String> =
        all.filter(|group| args.group.as_ref().is_none_or(|only| only == *group)).collect();
    if groups.is_empty() {
        return Err(refusal(
            "no machine is in such a group: `rebootctl nodes --long` lists the groups",
        ));
    }
    if args.withdraw {
        let changed = withdraw_orders(&fleet, |group, order| {
            groups.contains(group) && order.packages == args.packages
        })
        .await?;
        let text = if changed {
            "the order is withdrawn; machines that have begun will finish\n"
        } else {
            "there is no such order\n"
        };
        return OutputFormat { json: args.script.json }.print_change(changed, text);
    }
    let is_halted =
        |group: &&&String| fleet.groups.get(**group).is_some_and(|view| view.slots.halt.is_some());
    if let Some(group) = groups.iter().find(is_halted) {
        return Err(refusal(format!(
            "group {group} is halted: `rebootctl status` says why, `rebootctl resume --group {group}` lifts that"
        )));
    }
    let id = clock::wall_clock_now();
    let expires = id.checked_add(args.expires).map_err(CliError::from_error)?;
    // A new order would not learn of a failure under the one that stands. But a machine takes an
    // order only once, and may need another reboot since.
    let stored = groups.iter().filter_map(|group| fleet.groups.get(*group)?.slots.order.as_deref());
    let standing = stored
        .filter(|order| !order.is_reboot() && order.packages == args.packages && order.expires > id)
        .max_by_key(|order| order.id);
    let order = standing.cloned().unwrap_or(FleetOrder {
        id,
        packages: args.packages.clone(),
        expires,
        machine: None,
    });
    let subject =
        if order.is_reboot() { "pending reboots".to_owned() } else { order.packages.join(", ") };
    let change = build_admin_lock_change(SemaphoreAdminOp::Order(order.clone()), subject)?;
    for group in groups {
        let ordered = LockConnection::Agent.apply_change(Some(group), &change).await;
        ordered.map_err(|error| {
            error.with_note(&format!("in group {group}; groups before it have the order"))
        })?;
    }
    let mut progress = OrderProgress::default();
    let report = follow_order(&order, &args, &mut progress).await?;
    report.print(args.script, json!({"machines": progress}))
}

/// Withdraws the orders that `is_wanted(group, order)` selects, and returns whether there were any.
async fn withdraw_orders(
    fleet: &Fleet,
    is_wanted: impl Fn(&String, &FleetOrder) -> bool,
) -> Result<bool, CliError> {
    let mut changed = false;
    for (group, view) in &fleet.groups {
        if let Some(order) = view.slots.order.as_deref().filter(|order| is_wanted(group, order)) {
            let op = SemaphoreAdminOp::WithdrawOrder { id: order.id };
            LockConnection::Agent
                .apply_change(Some(group), &build_admin_lock_change(op, String::new())?)
                .await?;
            changed = true;
        }
    }
    Ok(changed)
}

async fn follow_order(
    order: &FleetOrder,
    args: &ApplyArgs,
    progress: &mut OrderProgress,
) -> Result<RequestReport, CliError> {
    let (began, mut lines) = (Instant::now(), ProgressLines::default());
    lines.print_if_changed(&format!(
        "ordered until {}; the machines take it within a minute, and go on if this command ends",
        text::format_utc(order.expires)
    ));
    let report = |stage, what: &str, progress: &OrderProgress| {
        let is_open = |outcome: Option<RequestOutcome>| {
            outcome.is_none_or(|outcome| outcome > RequestOutcome::Done)
        };
        let open = progress.0.values().filter(|machine| is_open(machine.outcome));
        let open = abbreviated_list(open.map(|machine| machine.name.as_str()), 10);
        let message =
            if open.is_empty() { what.to_owned() } else { format!("{what}; not patched: {open}") };
        RequestReport { stage, changed: progress.may_have_changed(), message: message.into() }
    };
    loop {
        match LockConnection::Agent.fetch_fleet().await {
            Err(error) => lines.print_if_changed(&error.to_string()),
            Ok(fleet) => {
                for machine in progress.update(&fleet, args.group.as_deref(), order) {
                    lines.print_if_changed(&format!("{}: {}", machine.name, machine.text));
                }
                if let Some(outcome) = progress.outcome() {
                    withdraw_orders(&fleet, |_, stored| stored == order).await?;
                    let mistyped = progress.unmatched_names(order).join(", ");
                    let outcome = if mistyped.is_empty() || outcome > RequestOutcome::Done {
                        outcome
                    } else {
                        RequestOutcome::NotInstalled
                    };
                    let what = match outcome {
                        RequestOutcome::Refused | RequestOutcome::Aborted if order.is_reboot() => {
                            "not every machine has rebooted"
                        }
                        RequestOutcome::Refused | RequestOutcome::Aborted => {
                            "not every machine has the fix"
                        }
                        _ => outcome.describe(),
                    };
                    let what = if mistyped.is_empty() {
                        what.to_owned()
                    } else {
                        format!("{what}; no machine has {mistyped}")
                    };
                    return Ok(report(RequestStage::Ended(outcome), &what, progress));
                }
                let stands = order.expires > clock::wall_clock_now()
                    && fleet.groups.values().any(|view| view.slots.order.as_deref() == Some(order));
                // A machine that has withdrawn the order is about to report its failure.
                if !stands && progress.0.values().all(|machine| !machine.is_working) {
                    let stage = RequestStage::Ended(RequestOutcome::Cancelled);
                    return Ok(report(
                        stage,
                        "the order has expired, or was withdrawn or replaced",
                        progress,
                    ));
                }
            }
        }
        if args.script.timeout.is_some_and(|limit| began.elapsed() >= limit) {
            return Ok(report(RequestStage::TimedOut, "timed out, but the order stands", progress));
        }
        sleep(POLL_INTERVAL).await;
    }
}
