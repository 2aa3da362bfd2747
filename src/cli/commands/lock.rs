//! Commands about the reboot lock.

use std::{
    collections::BTreeMap,
    io::{self, Write},
    time::Duration,
};

use super::reach::{Reach, access, options, status as agent_status};
use crate::{
    adapters::{clock, node},
    cli::{
        args::{Format, StatusArgs, Target},
        brief,
        error::CliError,
        output::{print, print_json},
        render,
    },
    core::lock::{
        change::{AdminOp, Change},
        semaphore::Holder,
        whom::{self, Known, list},
    },
    dbus::agent::{HolderDoc, LockDoc},
    observe::logging::chain,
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
    let name = if let Some(id) = &id { id.clone() } else { own_name()? };
    let claim = Holder {
        node: id_or_own(id)?,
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

/// Takes a node's slots away: in one group, or in all where it has one.
pub async fn unlock(word: Option<String>, reason: String, target: Target) -> Result<u8, CliError> {
    let reach = Reach::of(&target);
    let locks = reach.locks(target.group.as_deref()).await?;
    if let Some(error) = locks.iter().find_map(|lock| lock.error.as_ref()) {
        return Err(CliError::Store(format!("who holds a slot is not known: {}", error.text)));
    }
    let id = match word {
        Some(word) => meant(&word, &locks, &reach).await?,
        None => id_or_own(None)?,
    };
    let unlock = by_admin(AdminOp::Unlock(id.clone()), reason)?;
    let held: Vec<_> =
        locks.iter().filter(|lock| lock.holders.iter().any(|h| h.node == id)).collect();
    for lock in &held {
        reach.change(Some(&lock.group), &unlock).await?;
    }
    let mut holders = held.iter().flat_map(|lock| &lock.holders);
    let busy =
        holders.find(|h| h.node == id && ["applying", "undoing"].contains(&h.phase.as_str()));
    if let Some(holder) = busy {
        eprintln!(
            "warning: {} was last seen installing packages. That goes on, and the next machine may begin \
             beside it: `rebootctl halt` prevents that",
            holder.name
        );
    }
    if held.is_empty() { print(&format!("{id} held no slot\n")) } else { Ok(0) }
}

/// The id of the node that is called `word`, among those that hold a slot and those of the fleet.
async fn meant(word: &str, locks: &[LockDoc], reach: &Reach) -> Result<String, CliError> {
    let holder = |holder: &HolderDoc| Known { id: holder.node.clone(), name: holder.name.clone() };
    let holders: Vec<Known> = locks.iter().flat_map(|l| &l.holders).map(holder).collect();
    let machine = || node::id_of(&word.to_ascii_lowercase());
    // Who holds a slot is meant before one who does not.
    if let Some(id) = whom::id(word, machine(), &holders).map_err(CliError::Failed)? {
        return Ok(id);
    }
    let nodes = reach.nodes().await?.into_iter();
    let nodes: Vec<Known> = nodes.map(|(id, record)| Known { id, name: record.name }).collect();
    if let Some(id) = whom::id(word, machine(), &nodes).map_err(CliError::Failed)? {
        return Ok(id);
    }
    // Whole ids may be of machines that never told of themselves.
    if word.len() == 32 && word.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Ok(word.to_ascii_lowercase());
    }
    let groups: Vec<&str> = locks.iter().map(|lock| lock.group.as_str()).collect();
    let holders = if holders.is_empty() { "nobody".to_owned() } else { list(holders.iter()) };
    Err(CliError::Failed(format!(
        "no node is called {word}; in {} a slot is held by {holders} (other groups: --group, --endpoint)",
        groups.join(", ")
    )))
}

pub async fn set_max(max: u32, target: Target) -> Result<u8, CliError> {
    let (before, after) = change(AdminOp::SetMax(max), String::new(), &target).await?;
    print(&format!("Old-Max: {}\nMax: {}\n", before.max, after.max))
}

pub async fn queue(json: bool, target: Target) -> Result<u8, CliError> {
    let locks = Reach::of(&target).locks(target.group.as_deref()).await?;
    if let Some(error) = locks.iter().find_map(|lock| lock.error.as_ref()) {
        return Err(CliError::Store(error.text.clone()));
    }
    if json {
        let queue = |lock: LockDoc| (lock.group, lock.queue);
        return print_json(&locks.into_iter().map(queue).collect::<BTreeMap<_, _>>());
    }
    print(&render::queues(&locks))
}

pub async fn history(json: bool, target: Target) -> Result<u8, CliError> {
    let entries = Reach::of(&target).history(target.group.as_deref()).await?;
    say_which(&target).await?;
    if json { print_json(&entries) } else { print(&render::history(&entries)) }
}

/// Where no group is named, a machine of several is asked about its first: that is said, beside the answer.
async fn say_which(target: &Target) -> Result<(), CliError> {
    if target.group.is_some() || !target.endpoint.is_empty() {
        return Ok(());
    }
    if let [first, others @ ..] = agent_status().await?.groups.as_slice()
        && !others.is_empty()
    {
        let others = others.join(", --group ");
        writeln!(io::stderr(), "group {first}; this machine is in others, too: --group {others}")?;
    }
    Ok(())
}

/// Makes a change; answers with the lock before and after.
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

fn id_or_own(id: Option<String>) -> Result<String, CliError> {
    let own = || node::id().map_err(|error| CliError::Failed(chain(&error)));
    id.map_or_else(own, Ok)
}

fn own_name() -> Result<String, CliError> {
    node::name().map_err(|error| CliError::Failed(chain(&error)))
}
