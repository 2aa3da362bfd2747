//! `rebootctl halt` and `rebootctl resume`. The change must reach the fleet in every selected
//! group; if it does not, the command reports that instead of failing silently.

use std::{fmt::Write, time::Duration};

use lockkeeper_api::agent::{AgentStatusDoc, LockGroupDoc};
use lockkeeper_config as config;
use lockkeeper_core::{
    lock::{
        author::Author,
        change::SemaphoreAdminOp,
        halts::halts_lifted_by_resume,
        semaphore::{ETCD_MEMBERS_GROUP, GroupHalt},
    },
    text::{abbreviated_list, sanitize_to_one_line},
};
use lockkeeper_host::clock;
use lockkeeper_lock::etcd::EtcdConnectionSettings;

use super::{
    connection::{
        DEFAULT_LOCK_GROUP, LockConnection, fetch_local_agent_status, format_etcd_options,
        lock_in_fleet,
    },
    lock::{admin_identity, build_admin_lock_change},
};
use crate::{
    args::{LockCommandArgs, LockSelectorArgs},
    error::CliError,
    quarantine::format_remaining_quarantine,
    terminal::Screen,
};

/// Fails if `--group` names a group that nobody uses, as after a typing error.
pub async fn ensure_group_is_used(target: &LockSelectorArgs) -> Result<(), CliError> {
    let Some(group) = target.group.as_ref().filter(|group| *group != ETCD_MEMBERS_GROUP) else {
        return Ok(());
    };
    // A halt must not fail only because the machines cannot be listed, or do not tell their groups.
    let Ok(fleet) = LockConnection::from_target(target).fetch_fleet().await else { return Ok(()) };
    let known = fleet.group_names();
    if known.contains(group.as_str())
        || fleet.machines.values().any(|machine| machine.report().is_none())
    {
        return Ok(());
    }
    let known = abbreviated_list(known, 10);
    let why = format!(
        "no machine is in group {group:?}, so nothing was halted; --force halts it anyway (the groups: {known})"
    );
    Err(CliError::Failed(why).on_one_line())
}

/// Returns the locks of all groups of the fleet, for `--fleet`.
async fn fetch_all_locks(
    connection: &LockConnection,
    verb: &str,
) -> Result<Vec<LockGroupDoc>, CliError> {
    if matches!(connection, LockConnection::Agent) {
        ensure_change_reaches_fleet(&fetch_local_agent_status().await?, verb, &[])?;
    }
    let fleet = connection.fetch_fleet().await?;
    let groups = fleet.group_names().into_iter();
    let mut locks: Vec<_> = groups.map(|group| lock_in_fleet(&fleet, group)).collect();
    // Its members are in other groups, too.
    locks.retain(|lock| lock.group != ETCD_MEMBERS_GROUP || lock.halt.is_some());
    if locks.is_empty() {
        return Err(CliError::failed("the fleet has no machines"));
    }
    Ok(locks)
}

/// Halts the group given with `--group`, all groups of the `fleet`, or else those of this machine.
pub async fn halt_lock_groups(
    reason: String,
    duration: Option<Duration>,
    fleet: bool,
    LockCommandArgs { output, target }: LockCommandArgs,
) -> Result<u8, CliError> {
    let since = clock::wall_clock_now();
    let for_secs = duration.map(|duration| duration.as_secs().max(1));
    let ends = |secs: u64| {
        let secs = i64::try_from(secs).unwrap_or(i64::MAX);
        since.checked_add(jiff::SignedDuration::from_secs(secs))
    };
    let expires = for_secs
        .map(ends)
        .transpose()
        .map_err(|error| CliError::Failed(format!("the duration of --for is too long: {error}")))?;
    let halt = GroupHalt {
        reason: reason.clone().into(),
        by: admin_identity()?,
        since,
        release: None,
        expires,
        node: None,
    };
    let connection = LockConnection::from_target(&target);
    let groups = match &connection {
        _ if fleet => {
            let locks = fetch_all_locks(&connection, "halt --fleet --reason \"…\"").await?;
            locks.into_iter().map(|lock| lock.group).collect()
        }
        LockConnection::Agent => {
            let doc = fetch_local_agent_status().await?;
            ensure_change_reaches_fleet(&doc, "halt --reason \"…\"", &doc.groups)?;
            target.group.clone().map_or(doc.groups, |group| vec![group])
        }
        LockConnection::Store(_) => vec![lock_group_for_endpoint(&connection, &target).await?],
    };
    let op = SemaphoreAdminOp::Halt { halt: halt.clone(), for_secs };
    let (mut text, mut changed) = (String::new(), false);
    let name = group_namer(&connection).await;
    for (group, before, after) in
        apply_op_to_each_lock_group(&connection, groups, op, reason).await?
    {
        if after.halt.is_none() {
            return Err(CliError::Store(format!(
                "group {group} is not halted: the lock server does not support halts (see docs/fleet-lock.md)"
            )));
        }
        // A hub may have recorded it under another name.
        let stored = after
            .halts()
            .filter(|kept| kept.reason == halt.reason)
            .max_by_key(|kept| (kept.by == halt.by, kept.since));
        let halt =
            GroupHalt { by: stored.map_or(&halt.by, |stored| &stored.by).clone(), ..halt.clone() };
        // Repeating a halt without a time limit renews only its date.
        let is_same = |old: &GroupHalt| {
            (&old.by, &old.reason, old.expires) == (&halt.by, &halt.reason, halt.expires)
        };
        if !before.halts().any(is_same) {
            changed = true;
            let _ = writeln!(text, "{} is now halted {}", name(&group), format_halt(&halt));
        }
        for old in before.halts().filter(|old| after.halts().any(|kept| kept == *old)) {
            let _ = writeln!(text, "{} is already halted {}", name(&group), format_halt(old));
        }
        if !after.halts().any(|kept| (&kept.by, &kept.reason) == (&halt.by, &halt.reason)) {
            eprintln!(
                "warning: this halt was not recorded in group {group}, because the hub or the agent is too old \
                 to keep two halts. `rebootctl resume` will lift the earlier one"
            );
        }
    }
    output.print_change(changed, &text)
}

/// Lifts a halt of the group given with `--group`, of all groups of the `fleet`, or else of this machine's.
/// [`halts_lifted_by_resume`] selects the halt.
pub async fn resume_lock_groups(
    reason: String,
    fleet: bool,
    LockCommandArgs { output, target }: LockCommandArgs,
) -> Result<u8, CliError> {
    let connection = LockConnection::from_target(&target);
    let (groups, untouched) = match (&connection, &target.group) {
        _ if fleet => {
            select_groups_to_resume(fetch_all_locks(&connection, "resume --fleet").await?)?
        }
        (LockConnection::Agent, Some(group)) => (vec![group.clone()], Vec::new()),
        (LockConnection::Agent, None) => groups_to_resume(fetch_local_agent_status().await?)?,
        (LockConnection::Store(_), _) => {
            (vec![lock_group_for_endpoint(&connection, &target).await?], Vec::new())
        }
    };
    let changed =
        apply_op_to_each_lock_group(&connection, groups, SemaphoreAdminOp::Resume, reason).await?;
    let (mut text, name) = (String::new(), group_namer(&connection).await);
    for (group, before, after) in &changed {
        if before.halt.is_none() {
            let _ = writeln!(text, "{} was not halted", name(group));
        }
        for halt in before.halts().filter(|halt| after.halts().all(|kept| kept != *halt)) {
            let _ = writeln!(text, "{}: lifted the halt {}", name(group), format_halt(halt));
        }
    }
    let locks = changed.iter().map(|(_, _, after)| after).chain(&untouched);
    let remaining: Vec<_> =
        locks.flat_map(|lock| lock.halts().map(|halt| (&lock.group, halt))).collect();
    for (group, halt) in &remaining {
        let _ = writeln!(text, "{} is still halted {}", name(group), format_halt(halt));
    }
    if remaining.iter().any(|(_, halt)| halt.by != Author::Hub) {
        text.push_str("to lift the next halt, repeat this command\n");
    }
    // The halt is lifted in any case, and an agent from before an upgrade has no quarantine.
    if let Ok(quarantine) = connection.fetch_quarantine().await {
        text.push_str(&format_remaining_quarantine(&quarantine));
    }
    output.print_change(
        changed.iter().any(|(_, before, after)| before.halts().ne(after.halts())),
        &text,
    )
}

/// Returns the groups of this machine that `resume` changes, and the locks of its other groups.
fn groups_to_resume(doc: AgentStatusDoc) -> Result<(Vec<String>, Vec<LockGroupDoc>), CliError> {
    if let [first, _, ..] = doc.locks.as_slice()
        && let Some(error) = &first.error
    {
        return Err(CliError::Store(format!("cannot read the halts: {}", error.text)));
    }
    if doc.locks.iter().all(|lock| lock.halt.is_none()) {
        // With no local halt to lift, check that `resume` would reach the fleet. A local halt is
        // lifted regardless of the strategy.
        ensure_change_reaches_fleet(&doc, "resume", &doc.groups)?;
        return Ok((doc.groups, Vec::new()));
    }
    select_groups_to_resume(doc.locks)
}

/// Returns the groups among `locks` that `resume` changes, and the locks of the others. One halt is
/// selected across all groups, so that `halt --group a` followed by `resume` does not lift a halt
/// caused by a failure in group b.
fn select_groups_to_resume(
    locks: Vec<LockGroupDoc>,
) -> Result<(Vec<String>, Vec<LockGroupDoc>), CliError> {
    let lifted =
        halts_lifted_by_resume(&admin_identity()?, locks.iter().flat_map(LockGroupDoc::halts));
    let lifted: Vec<GroupHalt> = lifted.into_iter().cloned().collect();
    let (changed, untouched): (Vec<_>, Vec<_>) = locks
        .into_iter()
        .partition(|lock| lifted.is_empty() || lock.halts().any(|halt| lifted.contains(halt)));
    Ok((changed.into_iter().map(|lock| lock.group).collect(), untouched))
}

/// Returns a function that names a group. On the terminal of a single machine, that is the machine.
async fn group_namer(connection: &LockConnection) -> impl Fn(&str) -> String {
    let is_alone = Screen::for_stdout().is_some() && connection.single_machine().await.is_some();
    move |group| if is_alone { "this machine".to_owned() } else { format!("group {group}") }
}

/// Formats a halt as `by WHO: REASON`, with its expiry time if it has one.
fn format_halt(halt: &GroupHalt) -> String {
    let until = halt.expires.map_or_default(|at| format!(" until {at}"));
    sanitize_to_one_line(&format!("by {}{until}: {}", halt.by, halt.reason))
}

/// Applies `op` to each group, and returns each group's lock before and after. If it fails for one
/// group, the error names the groups that were already changed.
async fn apply_op_to_each_lock_group(
    connection: &LockConnection,
    groups: Vec<String>,
    op: SemaphoreAdminOp,
    reason: String,
) -> Result<Vec<(String, LockGroupDoc, LockGroupDoc)>, CliError> {
    let change = build_admin_lock_change(op, reason)?;
    let mut done: Vec<(String, LockGroupDoc, LockGroupDoc)> = Vec::new();
    for group in groups {
        match connection.apply_change(Some(&group), &change).await {
            Ok((before, after)) => done.push((group, before, after)),
            Err(error) if done.is_empty() => return Err(error),
            Err(error) => {
                let names: Vec<&str> = done.iter().map(|(group, ..)| group.as_str()).collect();
                return Err(error.with_note(&format!(
                    "done for group {}, but not for {group}: run the command again",
                    names.join(", ")
                )));
            }
        }
    }
    Ok(done)
}

/// Returns the group to change at `--endpoint`. Without `--group`, fails if the store has groups
/// but none is called "default", because no machine would see the change.
async fn lock_group_for_endpoint(
    connection: &LockConnection,
    target: &LockSelectorArgs,
) -> Result<String, CliError> {
    if let Some(group) = &target.group {
        return Ok(group.clone());
    }
    let known: Vec<String> =
        connection.fetch_group_locks(None).await?.into_iter().map(|lock| lock.group).collect();
    if known.is_empty() || known.iter().any(|group| group == DEFAULT_LOCK_GROUP) {
        return Ok(DEFAULT_LOCK_GROUP.to_owned());
    }
    Err(CliError::Failed(format!(
        "no machine at this endpoint is in group {DEFAULT_LOCK_GROUP:?}; select a group: --group {}",
        sanitize_to_one_line(&known.join(", or --group "))
    )))
}

/// Checks that a change made through the local agent reaches other machines. If it would not, fails
/// and suggests a command that does, unless this is a standalone machine.
pub(super) fn ensure_change_reaches_fleet(
    doc: &AgentStatusDoc,
    verb: &str,
    groups: &[String],
) -> Result<(), CliError> {
    if doc.shares_lock() {
        return Ok(());
    }
    let loaded = config::load_config(std::path::Path::new("/")).ok();
    let is_set = |key| {
        loaded
            .as_ref()
            .and_then(|loaded| loaded.origin_of_key(key))
            .is_some_and(|origin| *origin != config::ValueOrigin::BuiltIn)
    };
    if doc.strategy == "reboot" && !is_set("etcd.endpoints") && !is_set("fleet_lock.url") {
        return Ok(());
    }
    let etcd = loaded.map(|loaded| EtcdConnectionSettings::from(&loaded.settings.etcd));
    let etcd = etcd.filter(|etcd| !etcd.endpoints.is_empty());
    let endpoint_options =
        etcd.map_or(" --endpoint http://ETCD:2379".to_owned(), |etcd| format_etcd_options(&etcd));
    let mut commands: Vec<String> = groups
        .iter()
        .map(|group| format!("rebootctl {verb} --group {group}{endpoint_options}"))
        .collect();
    if groups.is_empty() {
        commands.push(format!("rebootctl {verb}{endpoint_options}"));
    }
    Err(CliError::Failed(format!(
        "strategy is {:?}: this machine does not share a lock, so no other machine would see the change. For the fleet, run: {}",
        doc.strategy,
        commands.join("; ")
    )))
}
