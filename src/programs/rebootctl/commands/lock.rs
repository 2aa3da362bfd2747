//! The subcommands that show or change the reboot lock: `status`, `lock`, `unlock`, `set-max`,
//! `queue` and `history`.

use std::{
    collections::BTreeMap,
    io::{self, Write},
    time::Duration,
};

use lockkeeper_api::agent::LockGroupDoc;
use lockkeeper_core::{
    lock::{
        author::Author,
        change::{SemaphoreAdminOp, SemaphoreChange},
        node_lookup::{self, NodeLookupCandidate, format_node_list},
        semaphore::LockSlotHolder,
    },
    text::sanitize_to_one_line,
};
use lockkeeper_fleet::{
    audit_trail::{AuditEvent, with_quarantine_changes},
    overview::{Fleet, FleetMachine},
};
use lockkeeper_host::{clock, node};

use super::{
    agent::{fetch_last_update, fetch_own_machine, show_login_message},
    connection::{
        LockConnection, etcd_access_from_target, fetch_local_agent_status as agent_status,
        format_etcd_options, lock_in_fleet,
    },
};
use crate::{
    args::{LockCommandArgs, LockSelectorArgs, StatusArgs, StatusCompatFormat},
    error::CliError,
    output::{OutputFormat, print_json, print_text},
    render,
};

pub async fn show_status(args: StatusArgs) -> Result<u8, CliError> {
    let (connection, group) =
        (LockConnection::from_target(&args.target), args.target.group.as_deref());
    if args.format == Some(StatusCompatFormat::Locksmith) {
        let lock = connection.fetch_group_lock(group).await?;
        return match lock.error {
            Some(error) => Err(CliError::Store(error.text)),
            None => print_text(&render::format_locksmith_status(&lock)),
        };
    }
    if args.brief {
        return show_login_message().await;
    }
    let (output, now) = (OutputFormat { json: args.json }, clock::wall_clock_now());
    if let (LockConnection::Agent, None) = (&connection, group) {
        let doc = agent_status().await?;
        if let Some(mut screen) = output.screen()
            && let Some(own) = fetch_own_machine(doc.clone()).await
        {
            screen.status(&own, fetch_last_update().await.as_ref());
            return screen.print();
        }
        return output.print(&doc, |doc| render::format_status(doc, now));
    }
    let locks = connection.fetch_group_locks(group).await?;
    let target = match connection {
        LockConnection::Agent => String::new(),
        LockConnection::Store(_) => format_etcd_options(&etcd_access_from_target(&args.target)),
    };
    output.print(&locks, |locks| render::format_group_locks(locks, now, Some(target.as_str())))
}

pub async fn take_lock_slot(
    id: Option<String>,
    reason: String,
    expected: Option<Duration>,
    LockCommandArgs { output, target }: LockCommandArgs,
) -> Result<u8, CliError> {
    let (NodeLookupCandidate { id, name }, target) = match id {
        Some(query) => machine_to_lock(&query, target).await?,
        None => (NodeLookupCandidate { id: local_node_id()?, name: local_node_name()? }, target),
    };
    let claim = LockSlotHolder {
        node: id,
        name,
        nonce: String::new(),
        since: clock::wall_clock_now(),
        reason: reason.clone(),
        release: None,
        boot_id: String::new(),
        expected_secs: expected.map_or(0, |expected| expected.as_secs()),
        overdue: false,
    };
    let (id, name) = (claim.node.clone(), sanitize_to_one_line(&claim.name));
    let (before, after) =
        apply_admin_op_to_lock(SemaphoreAdminOp::Lock(claim), reason, &target).await?;
    let changed = before.holders.iter().all(|holder| holder.node != id);
    let how = if changed { "now holds" } else { "already holds" };
    output.print_change(
        changed,
        &format!("{name} {how} a slot in {}\n", format_lock_group_names([&after])),
    )
}

/// Returns the machine that `query` names, and the group to lock it in. An unknown name is used as
/// the id, because FleetLock clients choose their own ids, and scripts invent ids to reserve a
/// slot.
async fn machine_to_lock(
    query: &str,
    mut target: LockSelectorArgs,
) -> Result<(NodeLookupCandidate, LockSelectorArgs), CliError> {
    let connection = LockConnection::from_target(&target);
    let fleet = match connection.fetch_fleet().await {
        Err(_) if is_complete_node_id(query) => Fleet::default(),
        fleet => fleet.map_err(|error| error.with_note(&format!("cannot look up {query}")))?,
    };
    let holders = fleet.groups.values().flat_map(|view| &view.slots.holders);
    let Some(found) = find_machine_or_holder(query, &fleet, holders)? else {
        if !is_complete_node_id(query) {
            eprintln!("note: no known machine is called {query}, so that is used as the slot's id");
        }
        return Ok((NodeLookupCandidate { id: query.to_owned(), name: query.to_owned() }, target));
    };
    let groups = fleet.machines.get(&found.id).map_or_default(FleetMachine::groups);
    if let (None, Some(first)) = (&target.group, groups.first())
        && !groups.contains(&connection.fetch_group_lock(None).await?.group)
    {
        eprintln!("note: locking in group {}, which {query} is in", sanitize_to_one_line(first));
        target.group = Some(first.clone());
    }
    Ok((found, target))
}

/// Releases a node's slots: in the group given with `--group`, or else in every group where it
/// holds one.
pub async fn release_lock_slots(
    query: Option<String>,
    reason: String,
    LockCommandArgs { output, target }: LockCommandArgs,
) -> Result<u8, CliError> {
    let connection = LockConnection::from_target(&target);
    // Not every hub lists its fleet. An error here matters only if the slot cannot be found without
    // that list.
    let fleet = connection.fetch_fleet().await;
    let (locks, other_locks) =
        partition_locks_for_unlock(&connection, &target, fleet.as_ref().ok()).await?;
    let id = match &query {
        Some(query) => machine_to_unlock(query, &locks, &other_locks, fleet.as_ref().ok())?,
        None => Some(local_node_id()?),
    };
    let holds = |lock: &&LockGroupDoc| lock.holders.iter().any(|h| Some(&h.node) == id.as_ref());
    let held: Vec<_> = locks.iter().filter(holds).collect();
    let elsewhere: Vec<_> = other_locks.iter().filter(holds).collect();
    if let (Some(query), [], Err(error)) = (&query, held.as_slice(), fleet) {
        return Err(
            error.with_note(&format!("{query} has no slot in {}", format_lock_group_names(&locks)))
        );
    }
    let Some(id) = id else { return Err(unknown_node_error(&query.unwrap_or_default(), &locks)) };
    let unlock = build_admin_lock_change(SemaphoreAdminOp::Unlock(id.clone()), reason)?;
    for lock in &held {
        connection.apply_change(Some(&lock.group), &unlock).await?;
    }
    let busy = held
        .iter()
        .flat_map(|lock| &lock.holders)
        .find(|h| h.node == id && ["applying", "undoing"].contains(&h.phase.as_str()));
    if let Some(holder) = busy {
        eprintln!(
            "warning: {} was last seen installing packages. The installation continues, and the next machine \
                may start its own meanwhile: `rebootctl halt` prevents that",
            sanitize_to_one_line(&holder.name)
        );
    }
    let id = sanitize_to_one_line(&id);
    let text = match (held.is_empty(), elsewhere.is_empty()) {
        (false, _) => format!(
            "released the slot of {id} in {}\n",
            format_lock_group_names(held.iter().copied())
        ),
        (true, true) => format!("{id} held no slot\n"),
        (true, false) => format!(
            "{id} held no slot in {}; it still holds one in {} (omit --group to free it)\n",
            format_lock_group_names(&locks),
            format_lock_group_names(elsewhere)
        ),
    };
    output.print_change(!held.is_empty(), &text)
}

/// Frees the slots of a machine that is gone for good, and deletes its record.
pub async fn forget_machine(
    query: &str,
    LockCommandArgs { output, target }: LockCommandArgs,
) -> Result<u8, CliError> {
    if target.group.is_some() {
        return Err(CliError::failed("a machine is forgotten in all groups: leave out --group"));
    }
    let connection = LockConnection::from_target(&target);
    let store = connection.store().await?;
    let (fleet, none) = (store.read_fleet().await?, || format!("no machine is called {query}"));
    let holders = fleet.holders();
    // A machine that was installed again has left a silent record with its name.
    let silent = fleet
        .machines
        .iter()
        .filter(|(_, one)| one.record.name == query && one.silent_secs.is_some());
    let query = if let [(only, _)] = silent.collect::<Vec<_>>()[..] { only } else { query };
    let found = find_machine_or_holder(query, &fleet, holders.values().map(|(holder, _)| *holder))?;
    let NodeLookupCandidate { id, name } =
        found.ok_or_else(|| CliError::Failed(none()).on_one_line())?;
    if local_node_id().is_ok_and(|local_id| local_id == id) {
        return Err(CliError::failed("that is this machine: run `rebootctl leave`"));
    }
    let (name, mut text) = (sanitize_to_one_line(&name), String::new());
    let unlock = build_admin_lock_change(
        SemaphoreAdminOp::Unlock(id.clone()),
        "the machine is gone".to_owned(),
    )?;
    for group in holders.get(id.as_str()).into_iter().flat_map(|(_, groups)| groups) {
        store.apply_semaphore_change(group, &unlock).await?;
        text = format!("{text}released the slot of {name} in {}\n", sanitize_to_one_line(group));
    }
    store.forget_machine(&id).await?;
    if fleet.machines.get(&id).is_some_and(|machine| machine.silent_secs.is_none()) {
        eprintln!("note: {name} has reported lately, and comes back if its agent still runs");
    }
    output.print_change(true, &format!("{text}{name} is no longer in the fleet\n"))
}

/// Returns the locks that `unlock` may change, and the locks of the groups that `--group` excludes.
async fn partition_locks_for_unlock(
    connection: &LockConnection,
    target: &LockSelectorArgs,
    fleet: Option<&Fleet>,
) -> Result<(Vec<LockGroupDoc>, Vec<LockGroupDoc>), CliError> {
    let group = target.group.as_deref();
    let listed =
        group.is_some_and(|group| fleet.is_some_and(|fleet| fleet.groups.contains_key(group)));
    let mut locks = if listed { Vec::new() } else { connection.fetch_group_locks(group).await? };
    if let Some(error) = locks.iter().find_map(|lock| lock.error.as_ref()) {
        return Err(CliError::Store(format!(
            "cannot determine which machines hold a slot: {}",
            error.text
        )));
    }
    if let Some(fleet) = fleet {
        for name in fleet.groups.keys() {
            if locks.iter().all(|lock| lock.group != *name) {
                locks.push(lock_in_fleet(fleet, name));
            }
        }
    }
    Ok(locks.into_iter().partition(|lock| group.is_none_or(|group| lock.group == group)))
}

/// Returns the id of the machine that `query` names. A holder of one of `locks` takes precedence
/// over other machines.
fn machine_to_unlock(
    query: &str,
    locks: &[LockGroupDoc],
    other_locks: &[LockGroupDoc],
    fleet: Option<&Fleet>,
) -> Result<Option<String>, CliError> {
    for known in [
        nodes_holding_lock_slots(locks),
        nodes_holding_lock_slots(other_locks),
        fleet.map_or_default(fleet_nodes),
    ] {
        if let Some(found) = find_node_by_query(query, &known)? {
            return Ok(Some(found.id));
        }
    }
    // Accept a complete id as it is: it may belong to a machine that has never reported.
    Ok(is_complete_node_id(query).then(|| query.to_ascii_lowercase()))
}

fn unknown_node_error(query: &str, locks: &[LockGroupDoc]) -> CliError {
    let holders = nodes_holding_lock_slots(locks);
    let holders =
        if holders.is_empty() { "nobody".to_owned() } else { format_node_list(holders.iter()) };
    CliError::Failed(format!(
        "no machine is called {query}; in {} a slot is held by {holders}",
        format_lock_group_names(locks)
    ))
    .on_one_line()
}

/// Looks among the fleet's machines, and among those `holders` that have no record.
fn find_machine_or_holder<'a>(
    query: &str,
    fleet: &Fleet,
    holders: impl Iterator<Item = &'a LockSlotHolder>,
) -> Result<Option<NodeLookupCandidate>, CliError> {
    let mut known = fleet_nodes(fleet);
    for holder in holders.filter(|holder| !fleet.machines.contains_key(&holder.node)) {
        known.push(NodeLookupCandidate { id: holder.node.clone(), name: holder.name.clone() });
    }
    find_node_by_query(query, &known)
}

fn find_node_by_query(
    query: &str,
    known: &[NodeLookupCandidate],
) -> Result<Option<NodeLookupCandidate>, CliError> {
    let id = node_lookup::resolve_node_id(
        query,
        node::id_from_machine_id(&query.to_ascii_lowercase()),
        known,
    )
    .map_err(|error| CliError::from_error(error).on_one_line())?;
    Ok(known.iter().find(|node| Some(&node.id) == id.as_ref()).cloned())
}

fn is_complete_node_id(query: &str) -> bool {
    query.len() == 32 && query.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn nodes_holding_lock_slots(locks: &[LockGroupDoc]) -> Vec<NodeLookupCandidate> {
    let holders = locks.iter().flat_map(|lock| &lock.holders);
    holders
        .map(|holder| NodeLookupCandidate { id: holder.node.clone(), name: holder.name.clone() })
        .collect()
}

fn fleet_nodes(fleet: &Fleet) -> Vec<NodeLookupCandidate> {
    let machines = fleet.machines.iter();
    machines
        .map(|(id, machine)| NodeLookupCandidate {
            id: id.clone(),
            name: machine.record.name.clone(),
        })
        .collect()
}

fn format_lock_group_names<'a>(locks: impl IntoIterator<Item = &'a LockGroupDoc>) -> String {
    sanitize_to_one_line(
        &locks.into_iter().map(|lock| lock.group.as_str()).collect::<Vec<_>>().join(", "),
    )
}

pub async fn set_max_lock_slots(
    max: u32,
    LockCommandArgs { output, target }: LockCommandArgs,
) -> Result<u8, CliError> {
    let (before, after) =
        apply_admin_op_to_lock(SemaphoreAdminOp::SetMax(max), String::new(), &target).await?;
    output.print_change(
        before.max != after.max,
        &format!("Old-Max: {}\nMax: {}\n", before.max, after.max),
    )
}

pub async fn show_lock_queue(
    LockCommandArgs { output, target }: LockCommandArgs,
) -> Result<u8, CliError> {
    let locks =
        LockConnection::from_target(&target).fetch_group_locks(target.group.as_deref()).await?;
    if let Some(error) = locks.iter().find_map(|lock| lock.error.as_ref()) {
        return Err(CliError::Store(error.text.clone()));
    }
    if output.json {
        let queue = |lock: LockGroupDoc| (lock.group, lock.queue);
        return print_json(&locks.into_iter().map(queue).collect::<BTreeMap<_, _>>());
    }
    print_text(&render::format_lock_queues(&locks))
}

pub async fn show_lock_history(
    LockCommandArgs { output, target }: LockCommandArgs,
) -> Result<u8, CliError> {
    let connection = LockConnection::from_target(&target);
    let entries = connection.fetch_group_history(target.group.as_deref()).await?;
    print_implied_group_note(&target).await?;
    if let Some(mut screen) = output.screen() {
        let quarantine = connection.fetch_quarantine_if_quick().await;
        let events = if connection.single_machine().await.is_some() {
            entries.iter().map(AuditEvent::from_own_lock).collect()
        } else {
            entries.iter().map(|entry| AuditEvent::from_lock("the group", entry)).collect()
        };
        screen.history(&with_quarantine_changes(events, &quarantine.entries, &quarantine.lifted));
        return screen.print();
    }
    output.print(&entries, |entries| render::format_lock_history(entries))
}

/// Without `--group`, a command acts on the first of this machine's groups. If there are more,
/// prints a note about that to standard error.
async fn print_implied_group_note(target: &LockSelectorArgs) -> Result<(), CliError> {
    if target.group.is_some() || !target.endpoint.is_empty() {
        return Ok(());
    }
    if let [first, others @ ..] = agent_status().await?.groups.as_slice()
        && !others.is_empty()
    {
        let others = others.join(", --group ");
        writeln!(
            io::stderr(),
            "group {first}; this machine is also in other groups: --group {others}"
        )?;
    }
    Ok(())
}

/// Applies an administrator's operation to the lock, and returns the lock before and after.
async fn apply_admin_op_to_lock(
    op: SemaphoreAdminOp,
    reason: String,
    target: &LockSelectorArgs,
) -> Result<(LockGroupDoc, LockGroupDoc), CliError> {
    let done = LockConnection::from_target(target)
        .apply_change(target.group.as_deref(), &build_admin_lock_change(op, reason)?)
        .await?;
    print_implied_group_note(target).await?;
    Ok(done)
}

pub(super) fn build_admin_lock_change(
    op: SemaphoreAdminOp,
    reason: String,
) -> Result<SemaphoreChange, CliError> {
    Ok(SemaphoreChange { op, by: admin_identity()?, reason: reason.into() })
}

pub(super) fn admin_identity() -> Result<Author, CliError> {
    Ok(Author::person(&format!("on {}", local_node_name()?)))
}

fn local_node_id() -> Result<String, CliError> {
    node::read_own_node_id().map_err(CliError::from_error)
}

fn local_node_name() -> Result<String, CliError> {
    node::host_name().map_err(CliError::from_error)
}
