//! The subcommands that show or change the reboot lock: `status`, `lock`, `unlock`, `set-max`,
//! `queue` and `history`.

use std::{
    collections::BTreeMap,
    io::{self, Write},
    time::Duration,
};

use lockkeeper_api::agent::LockDoc;
use lockkeeper_core::{
    fleet::overview::{Fleet, FleetMachine},
    lock::{
        change::{AdminOp, SemaphoreChange},
        node_lookup::{self, KnownNode, list},
        semaphore::Holder,
    },
    text::one_line,
};
use lockkeeper_host::{clock, node};

use super::connection::{
    LockConnection, etcd_access_from_target, fetch_status as agent_status, format_etcd_options,
};
use crate::{
    args::{LockTarget, StatusArgs, StatusFormat},
    brief,
    error::CliError,
    output::{OutputFormat, print_json, print_text},
    render,
};

pub async fn show_status(args: StatusArgs) -> Result<u8, CliError> {
    let (connection, group) =
        (LockConnection::from_target(&args.target), args.target.group.as_deref());
    if args.format == Some(StatusFormat::Locksmith) {
        let lock = connection.lock(group).await?;
        return match lock.error {
            Some(error) => Err(CliError::Store(error.text)),
            None => print_text(&render::format_locksmith_status(&lock)),
        };
    }
    if args.brief {
        return print_text(&brief::login_message(&agent_status().await?, clock::wall()));
    }
    let now = clock::wall();
    match (&connection, group) {
        (LockConnection::Agent, None) => {
            let doc = agent_status().await?;
            if args.json { print_json(&doc) } else { print_text(&render::format_status(&doc, now)) }
        }
        (LockConnection::Agent | LockConnection::Store(_), _) => {
            let locks = connection.locks(group).await?;
            let target = match connection {
                LockConnection::Agent => String::new(),
                LockConnection::Store(_) => {
                    format_etcd_options(&etcd_access_from_target(&args.target))
                }
            };
            if args.json {
                print_json(&locks)
            } else {
                print_text(&render::format_locks(&locks, now, &target))
            }
        }
    }
}

pub async fn take_slot(
    id: Option<String>,
    reason: String,
    expected: Option<Duration>,
    target: LockTarget,
) -> Result<u8, CliError> {
    let (KnownNode { id, name }, target) = match id {
        Some(query) => machine_to_lock(&query, target).await?,
        None => (KnownNode { id: local_node_id()?, name: local_node_name()? }, target),
    };
    let claim = Holder {
        node: id,
        name,
        nonce: String::new(),
        since: clock::wall(),
        reason: reason.clone(),
        release: None,
        boot_id: String::new(),
        expected_secs: expected.map_or(0, |expected| expected.as_secs()),
        overdue: false,
    };
    change_lock(AdminOp::Lock(claim), reason, &target).await?;
    Ok(0)
}

/// Returns the machine that `query` names, and the group to lock it in. An unknown name is used as
/// the id, because FleetLock clients choose their own ids, and scripts invent ids to reserve a
/// slot.
async fn machine_to_lock(
    query: &str,
    mut target: LockTarget,
) -> Result<(KnownNode, LockTarget), CliError> {
    let connection = LockConnection::from_target(&target);
    let fleet = match connection.fleet().await {
        Err(_) if is_complete_node_id(query) => Fleet::default(),
        fleet => fleet.map_err(|error| error.with_note(&format!("cannot look up {query}")))?,
    };
    let holders = fleet.groups.values().flat_map(|view| &view.slots.holders);
    let holders =
        holders.map(|holder| KnownNode { id: holder.node.clone(), name: holder.name.clone() });
    let unlisted = holders.filter(|holder| !fleet.machines.contains_key(&holder.id));
    let known: Vec<KnownNode> = fleet_nodes(&fleet).into_iter().chain(unlisted).collect();
    let Some(found) = find_node(query, &known)? else {
        if !is_complete_node_id(query) {
            eprintln!("note: no known machine is called {query}, so that is used as the slot's id");
        }
        return Ok((KnownNode { id: query.to_owned(), name: query.to_owned() }, target));
    };
    let groups = fleet.machines.get(&found.id).map(FleetMachine::groups).unwrap_or_default();
    if let (None, Some(first)) = (&target.group, groups.first())
        && !groups.contains(&connection.lock(None).await?.group)
    {
        eprintln!("note: locking in group {}, which {query} is in", one_line(first));
        target.group = Some(first.clone());
    }
    Ok((found, target))
}

/// Releases a node's slots: in the group given with `--group`, or else in every group where it
/// holds one.
pub async fn unlock(
    query: Option<String>,
    reason: String,
    target: LockTarget,
) -> Result<u8, CliError> {
    let connection = LockConnection::from_target(&target);
    // Not every hub lists its fleet. An error here matters only if the slot cannot be found without
    // that list.
    let fleet = connection.fleet().await;
    let (locks, other_locks) = locks_to_search(&connection, &target, fleet.as_ref().ok()).await?;
    let id = match &query {
        Some(query) => machine_to_unlock(query, &locks, &other_locks, fleet.as_ref().ok())?,
        None => Some(local_node_id()?),
    };
    let holds = |lock: &&LockDoc| lock.holders.iter().any(|h| Some(&h.node) == id.as_ref());
    let held: Vec<_> = locks.iter().filter(holds).collect();
    let elsewhere: Vec<_> = other_locks.iter().filter(holds).collect();
    if let (Some(query), [], Err(error)) = (&query, held.as_slice(), fleet) {
        return Err(error.with_note(&format!("{query} has no slot in {}", group_names(&locks))));
    }
    let Some(id) = id else { return Err(unknown_node_error(&query.unwrap_or_default(), &locks)) };
    let unlock = admin_change(AdminOp::Unlock(id.clone()), reason)?;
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
            one_line(&holder.name)
        );
    }
    let id = one_line(&id);
    match (held.is_empty(), elsewhere.is_empty()) {
        (false, _) => Ok(0),
        (true, true) => print_text(&format!("{id} held no slot\n")),
        (true, false) => print_text(&format!(
            "{id} held no slot in {}; it still holds one in {} (omit --group to free it)\n",
            group_names(&locks),
            group_names(elsewhere)
        )),
    }
}

/// Returns the locks that `unlock` may change, and the locks of the groups that `--group` excludes.
async fn locks_to_search(
    connection: &LockConnection,
    target: &LockTarget,
    fleet: Option<&Fleet>,
) -> Result<(Vec<LockDoc>, Vec<LockDoc>), CliError> {
    let group = target.group.as_deref();
    let listed =
        group.is_some_and(|group| fleet.is_some_and(|fleet| fleet.groups.contains_key(group)));
    let mut locks = if listed { Vec::new() } else { connection.locks(group).await? };
    if let Some(error) = locks.iter().find_map(|lock| lock.error.as_ref()) {
        return Err(CliError::Store(format!(
            "cannot determine which nodes hold a slot: {}",
            error.text
        )));
    }
    if let Some(fleet) = fleet {
        let phase =
            |id: &str| fleet.machines.get(id).map(|m| m.record.phase.clone()).unwrap_or_default();
        for (name, view) in &fleet.groups {
            if locks.iter().all(|lock| lock.group != *name) {
                locks.push(LockDoc::from_view(name, view, Some(clock::wall()), phase));
            }
        }
    }
    Ok(locks.into_iter().partition(|lock| group.is_none_or(|group| lock.group == group)))
}

/// Returns the id of the machine that `query` names. A holder of one of `locks` takes precedence
/// over other machines.
fn machine_to_unlock(
    query: &str,
    locks: &[LockDoc],
    other_locks: &[LockDoc],
    fleet: Option<&Fleet>,
) -> Result<Option<String>, CliError> {
    for known in
        [holder_nodes(locks), holder_nodes(other_locks), fleet.map(fleet_nodes).unwrap_or_default()]
    {
        if let Some(found) = find_node(query, &known)? {
            return Ok(Some(found.id));
        }
    }
    // Accept a complete id as it is: it may belong to a machine that has never reported.
    Ok(is_complete_node_id(query).then(|| query.to_ascii_lowercase()))
}

fn unknown_node_error(query: &str, locks: &[LockDoc]) -> CliError {
    let holders = holder_nodes(locks);
    let holders = if holders.is_empty() { "nobody".to_owned() } else { list(holders.iter()) };
    CliError::Failed(format!(
        "no node is called {query}; in {} a slot is held by {holders}",
        group_names(locks)
    ))
    .on_one_line()
}

fn find_node(query: &str, known: &[KnownNode]) -> Result<Option<KnownNode>, CliError> {
    let id = node_lookup::resolve_node_id(
        query,
        node::id_from_machine_id(&query.to_ascii_lowercase()),
        known,
    )
    .map_err(|error| CliError::from_error(&error).on_one_line())?;
    Ok(known.iter().find(|node| Some(&node.id) == id.as_ref()).cloned())
}

fn is_complete_node_id(query: &str) -> bool {
    query.len() == 32 && query.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn holder_nodes(locks: &[LockDoc]) -> Vec<KnownNode> {
    let holders = locks.iter().flat_map(|lock| &lock.holders);
    holders.map(|holder| KnownNode { id: holder.node.clone(), name: holder.name.clone() }).collect()
}

fn fleet_nodes(fleet: &Fleet) -> Vec<KnownNode> {
    let machines = fleet.machines.iter();
    machines
        .map(|(id, machine)| KnownNode { id: id.clone(), name: machine.record.name.clone() })
        .collect()
}

fn group_names<'a>(locks: impl IntoIterator<Item = &'a LockDoc>) -> String {
    one_line(&locks.into_iter().map(|lock| lock.group.as_str()).collect::<Vec<_>>().join(", "))
}

pub async fn set_max(max: u32, target: LockTarget) -> Result<u8, CliError> {
    let (before, after) = change_lock(AdminOp::SetMax(max), String::new(), &target).await?;
    print_text(&format!("Old-Max: {}\nMax: {}\n", before.max, after.max))
}

pub async fn show_queue(output: OutputFormat, target: LockTarget) -> Result<u8, CliError> {
    let locks = LockConnection::from_target(&target).locks(target.group.as_deref()).await?;
    if let Some(error) = locks.iter().find_map(|lock| lock.error.as_ref()) {
        return Err(CliError::Store(error.text.clone()));
    }
    if output == OutputFormat::Json {
        let queue = |lock: LockDoc| (lock.group, lock.queue);
        return print_json(&locks.into_iter().map(queue).collect::<BTreeMap<_, _>>());
    }
    print_text(&render::format_queues(&locks))
}

pub async fn show_history(output: OutputFormat, target: LockTarget) -> Result<u8, CliError> {
    let entries = LockConnection::from_target(&target).history(target.group.as_deref()).await?;
    note_implied_group(&target).await?;
    output.print(&entries, |entries| render::format_history(entries))
}

/// Without `--group`, a command acts on the first of this machine's groups. If there are more,
/// prints a note about that to standard error.
async fn note_implied_group(target: &LockTarget) -> Result<(), CliError> {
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
async fn change_lock(
    op: AdminOp,
    reason: String,
    target: &LockTarget,
) -> Result<(LockDoc, LockDoc), CliError> {
    let done = LockConnection::from_target(target)
        .apply_change(target.group.as_deref(), &admin_change(op, reason)?)
        .await?;
    note_implied_group(target).await?;
    Ok(done)
}

pub(super) fn admin_change(op: AdminOp, reason: String) -> Result<SemaphoreChange, CliError> {
    Ok(SemaphoreChange { op, by: admin_identity()?, reason })
}

pub(super) fn admin_identity() -> Result<String, CliError> {
    Ok(format!("an admin on {}", local_node_name()?))
}

fn local_node_id() -> Result<String, CliError> {
    node::id().map_err(|error| CliError::from_error(&error))
}

fn local_node_name() -> Result<String, CliError> {
    node::host_name().map_err(|error| CliError::from_error(&error))
}
