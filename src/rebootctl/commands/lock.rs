//! The subcommands that show or change the reboot lock: `status`, `lock`, `unlock`, `set-max`,
//! `queue` and `history`.

use std::{
    collections::BTreeMap,
    io::{self, Write},
    time::Duration,
};

use lockkeeper_api::agent::LockDoc;
use lockkeeper_core::{
    fleet::overview::{Fleet, Machine},
    lock::{
        change::{AdminOp, Change},
        semaphore::Holder,
        whom::{self, Known, list},
    },
    text::one_line,
};
use lockkeeper_host::{clock, node};

use super::reach::{Reach, access, options, status as agent_status};
use crate::{
    args::{Format, StatusArgs, Target},
    brief,
    error::CliError,
    output::{Output, print, print_json},
    render,
};

pub async fn status(args: StatusArgs) -> Result<u8, CliError> {
    let (reach, group) = (Reach::of(&args.target), args.target.group.as_deref());
    if args.format == Some(Format::Locksmith) {
        let lock = reach.lock(group).await?;
        return match lock.error {
            Some(error) => Err(CliError::Store(error.text)),
            None => print(&render::locksmith(&lock)),
        };
    }
    if args.brief {
        return print(&brief::brief(&agent_status().await?, clock::wall()));
    }
    let now = clock::wall();
    match (&reach, group) {
        (Reach::Agent, None) => {
            let doc = agent_status().await?;
            if args.json { print_json(&doc) } else { print(&render::status(&doc, now)) }
        }
        (Reach::Agent | Reach::Store(_), _) => {
            let locks = reach.locks(group).await?;
            let target = match reach {
                Reach::Agent => String::new(),
                Reach::Store(_) => options(&access(&args.target)),
            };
            if args.json { print_json(&locks) } else { print(&render::locks(&locks, now, &target)) }
        }
    }
}

pub async fn lock(
    id: Option<String>,
    reason: String,
    expected: Option<Duration>,
    target: Target,
) -> Result<u8, CliError> {
    let (Known { id, name }, target) = match id {
        Some(word) => machine_to_lock(&word, target).await?,
        None => (Known { id: own_id()?, name: own_name()? }, target),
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
    change(AdminOp::Lock(claim), reason, &target).await?;
    Ok(0)
}

/// Returns the machine that `query` names, and the group to lock it in. An unknown name is used as
/// the id, because FleetLock clients choose their own ids, and scripts invent ids to reserve a
/// slot.
async fn machine_to_lock(word: &str, mut target: Target) -> Result<(Known, Target), CliError> {
    let reach = Reach::of(&target);
    let fleet = match reach.fleet().await {
        Err(_) if is_whole_id(word) => Fleet::default(),
        fleet => fleet.map_err(|error| error.but(&format!("cannot look up {word}")))?,
    };
    let holders = fleet.groups.values().flat_map(|view| &view.slots.holders);
    let holders =
        holders.map(|holder| Known { id: holder.node.clone(), name: holder.name.clone() });
    let unlisted = holders.filter(|holder| !fleet.machines.contains_key(&holder.id));
    let known: Vec<Known> = machines(&fleet).into_iter().chain(unlisted).collect();
    let Some(found) = find(word, &known)? else {
        if !is_whole_id(word) {
            eprintln!("note: no known machine is called {word}, so that is used as the slot's id");
        }
        return Ok((Known { id: word.to_owned(), name: word.to_owned() }, target));
    };
    let groups = fleet.machines.get(&found.id).map(Machine::groups).unwrap_or_default();
    if let (None, Some(first)) = (&target.group, groups.first())
        && !groups.contains(&reach.lock(None).await?.group)
    {
        eprintln!("note: locking in group {}, which {word} is in", one_line(first));
        target.group = Some(first.clone());
    }
    Ok((found, target))
}

/// Releases a node's slots: in the group given with `--group`, or else in every group where it
/// holds one.
pub async fn unlock(word: Option<String>, reason: String, target: Target) -> Result<u8, CliError> {
    let reach = Reach::of(&target);
    // Not every hub lists its fleet. An error here matters only if the slot cannot be found without
    // that list.
    let fleet = reach.fleet().await;
    let (locks, other_locks) = locks_to_search(&reach, &target, fleet.as_ref().ok()).await?;
    let id = match &word {
        Some(word) => machine_to_unlock(word, &locks, &other_locks, fleet.as_ref().ok())?,
        None => Some(own_id()?),
    };
    let holds = |lock: &&LockDoc| lock.holders.iter().any(|h| Some(&h.node) == id.as_ref());
    let held: Vec<_> = locks.iter().filter(holds).collect();
    let elsewhere: Vec<_> = other_locks.iter().filter(holds).collect();
    if let (Some(word), [], Err(error)) = (&word, held.as_slice(), fleet) {
        return Err(error.but(&format!("{word} has no slot in {}", names(&locks))));
    }
    let Some(id) = id else { return Err(unknown(&word.unwrap_or_default(), &locks)) };
    let unlock = by_admin(AdminOp::Unlock(id.clone()), reason)?;
    for lock in &held {
        reach.change(Some(&lock.group), &unlock).await?;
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
        (true, true) => print(&format!("{id} held no slot\n")),
        (true, false) => print(&format!(
            "{id} held no slot in {}; it still holds one in {} (omit --group to free it)\n",
            names(&locks),
            names(elsewhere)
        )),
    }
}

/// Returns the locks that `unlock` may change, and the locks of the groups that `--group` excludes.
async fn locks_to_search(
    reach: &Reach,
    target: &Target,
    fleet: Option<&Fleet>,
) -> Result<(Vec<LockDoc>, Vec<LockDoc>), CliError> {
    let group = target.group.as_deref();
    let listed =
        group.is_some_and(|group| fleet.is_some_and(|fleet| fleet.groups.contains_key(group)));
    let mut locks = if listed { Vec::new() } else { reach.locks(group).await? };
    if let Some(error) = locks.iter().find_map(|lock| lock.error.as_ref()) {
        return Err(CliError::Store(format!("cannot determine which nodes hold a slot: {}", error.text)));
    }
    if let Some(fleet) = fleet {
        let phase =
            |id: &str| fleet.machines.get(id).map(|m| m.record.phase.clone()).unwrap_or_default();
        for (name, view) in &fleet.groups {
            if locks.iter().all(|lock| lock.group != *name) {
                locks.push(LockDoc::of(name, view, Some(clock::wall()), phase));
            }
        }
    }
    Ok(locks.into_iter().partition(|lock| group.is_none_or(|group| lock.group == group)))
}

/// Returns the id of the machine that `query` names. A holder of one of `locks` takes precedence
/// over other machines.
fn machine_to_unlock(
    word: &str,
    locks: &[LockDoc],
    other_locks: &[LockDoc],
    fleet: Option<&Fleet>,
) -> Result<Option<String>, CliError> {
    for known in [holders(locks), holders(other_locks), fleet.map(machines).unwrap_or_default()] {
        if let Some(found) = find(word, &known)? {
            return Ok(Some(found.id));
        }
    }
    // Accept a complete id as it is: it may belong to a machine that has never reported.
    Ok(is_whole_id(word).then(|| word.to_ascii_lowercase()))
}

fn unknown(word: &str, locks: &[LockDoc]) -> CliError {
    let holders = holders(locks);
    let holders = if holders.is_empty() { "nobody".to_owned() } else { list(holders.iter()) };
    CliError::Failed(format!(
        "no node is called {word}; in {} a slot is held by {holders}",
        names(locks)
    ))
    .on_one_line()
}

fn find(word: &str, known: &[Known]) -> Result<Option<Known>, CliError> {
    let id = whom::id(word, node::id_of(&word.to_ascii_lowercase()), known)
        .map_err(|error| CliError::failed(&error).on_one_line())?;
    Ok(known.iter().find(|node| Some(&node.id) == id.as_ref()).cloned())
}

fn is_whole_id(word: &str) -> bool {
    word.len() == 32 && word.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn holders(locks: &[LockDoc]) -> Vec<Known> {
    let holders = locks.iter().flat_map(|lock| &lock.holders);
    holders.map(|holder| Known { id: holder.node.clone(), name: holder.name.clone() }).collect()
}

fn machines(fleet: &Fleet) -> Vec<Known> {
    let machines = fleet.machines.iter();
    machines
        .map(|(id, machine)| Known { id: id.clone(), name: machine.record.name.clone() })
        .collect()
}

fn names<'a>(locks: impl IntoIterator<Item = &'a LockDoc>) -> String {
    one_line(&locks.into_iter().map(|lock| lock.group.as_str()).collect::<Vec<_>>().join(", "))
}

pub async fn set_max(max: u32, target: Target) -> Result<u8, CliError> {
    let (before, after) = change(AdminOp::SetMax(max), String::new(), &target).await?;
    print(&format!("Old-Max: {}\nMax: {}\n", before.max, after.max))
}

pub async fn queue(output: Output, target: Target) -> Result<u8, CliError> {
    let locks = Reach::of(&target).locks(target.group.as_deref()).await?;
    if let Some(error) = locks.iter().find_map(|lock| lock.error.as_ref()) {
        return Err(CliError::Store(error.text.clone()));
    }
    if output == Output::Json {
        let queue = |lock: LockDoc| (lock.group, lock.queue);
        return print_json(&locks.into_iter().map(queue).collect::<BTreeMap<_, _>>());
    }
    print(&render::queues(&locks))
}

pub async fn history(output: Output, target: Target) -> Result<u8, CliError> {
    let entries = Reach::of(&target).history(target.group.as_deref()).await?;
    say_which(&target).await?;
    output.print(&entries, |entries| render::history(entries))
}

/// Without `--group`, a command acts on the first of this machine's groups. If there are more,
/// prints a note about that to standard error.
async fn say_which(target: &Target) -> Result<(), CliError> {
    if target.group.is_some() || !target.endpoint.is_empty() {
        return Ok(());
    }
    if let [first, others @ ..] = agent_status().await?.groups.as_slice()
        && !others.is_empty()
    {
        let others = others.join(", --group ");
        writeln!(io::stderr(), "group {first}; this machine is also in other groups: --group {others}")?;
    }
    Ok(())
}

/// Applies an administrator's operation to the lock, and returns the lock before and after.
async fn change(
    op: AdminOp,
    reason: String,
    target: &Target,
) -> Result<(LockDoc, LockDoc), CliError> {
    let done = Reach::of(target).change(target.group.as_deref(), &by_admin(op, reason)?).await?;
    say_which(target).await?;
    Ok(done)
}

pub(super) fn by_admin(op: AdminOp, reason: String) -> Result<Change, CliError> {
    Ok(Change { op, by: admin()?, reason })
}

pub(super) fn admin() -> Result<String, CliError> {
    Ok(format!("an admin on {}", own_name()?))
}

fn own_id() -> Result<String, CliError> {
    node::id().map_err(|error| CliError::failed(&error))
}

fn own_name() -> Result<String, CliError> {
    node::name().map_err(|error| CliError::failed(&error))
}
