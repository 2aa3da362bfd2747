//! `halt` and `resume`: of the fleet, in every group that is meant, or not at all without a word.

use std::{fmt::Write, time::Duration};

use super::{
    lock::{admin, by_admin},
    reach::{DEFAULT_GROUP, Reach, options, status},
};
use crate::{
    adapters::{clock, lock::etcd::Access},
    cli::{args::Target, error::CliError, output::print},
    config,
    core::lock::{change::AdminOp, semaphore::Halt},
    dbus::agent::{LockDoc, StatusDoc},
};

/// Halts the group that is named, or all of this machine's.
pub async fn halt(reason: String, lasts: Option<Duration>, target: Target) -> Result<u8, CliError> {
    let since = clock::wall();
    let for_secs = lasts.map(|lasts| lasts.as_secs().max(1));
    let ends = |secs: u64| {
        let secs = i64::try_from(secs).unwrap_or(i64::MAX);
        since.checked_add(jiff::SignedDuration::from_secs(secs))
    };
    let expires = for_secs.map(ends).transpose().map_err(|error| {
        CliError::Failed(format!("--for is longer than can be counted: {error}"))
    })?;
    let halt = Halt { reason: reason.clone(), by: admin()?, since, release: None, expires };
    let reach = Reach::of(&target);
    let groups = match &reach {
        Reach::Agent => {
            let doc = status().await?;
            reaches_fleet(&doc, "halt --reason \"…\"")?;
            target.group.clone().map_or(doc.groups, |group| vec![group])
        }
        Reach::Store(_) => vec![known_group(&reach, &target).await?],
    };
    let several = groups.len() > 1;
    let mut already = String::new();
    for (group, before, after) in
        each(&reach, groups, AdminOp::Halt { halt, for_secs }, reason).await?
    {
        match (before.halt, after.halt) {
            (_, None) => {
                return Err(CliError::Store(format!(
                    "group {group} is not halted: the lock server has no halt (docs/fleet-lock.md)"
                )));
            }
            (Some(old), Some(now)) if old == now => {
                let which = if several { format!("group {group} is ") } else { String::new() };
                let _ = writeln!(
                    already,
                    "{which}halted already by {}: {}; that halt stays as it is (`rebootctl resume` lifts it)",
                    old.by, old.reason
                );
            }
            (_, Some(_)) => {}
        }
    }
    print(&already)
}

/// Lifts the halt of the group that is named, or of all of this machine's.
pub async fn resume(reason: String, target: Target) -> Result<u8, CliError> {
    let reach = Reach::of(&target);
    let groups = match (&reach, &target.group) {
        (Reach::Agent, Some(group)) => vec![group.clone()],
        (Reach::Agent, None) => {
            let doc = status().await?;
            let halted: Vec<String> =
                doc.locks.iter().filter(|l| l.halt.is_some()).map(|l| l.group.clone()).collect();
            if halted.is_empty() {
                // This machine's own halt, if it has one, is lifted whatever its strategy is.
                reaches_fleet(&doc, "resume")?;
                doc.groups
            } else {
                halted
            }
        }
        (Reach::Store(_), _) => vec![known_group(&reach, &target).await?],
    };
    each(&reach, groups, AdminOp::Resume, reason).await?;
    Ok(0)
}

/// Makes a change to each of the groups; answers with their locks before and after. What was done before
/// one failed is said.
async fn each(
    reach: &Reach,
    groups: Vec<String>,
    op: AdminOp,
    reason: String,
) -> Result<Vec<(String, LockDoc, LockDoc)>, CliError> {
    let change = by_admin(op, reason)?;
    let mut done: Vec<(String, LockDoc, LockDoc)> = Vec::new();
    for group in groups {
        match reach.change(Some(&group), &change).await {
            Ok((before, after)) => done.push((group, before, after)),
            Err(error) if done.is_empty() => return Err(error),
            Err(error) => {
                let names: Vec<&str> = done.iter().map(|(group, ..)| group.as_str()).collect();
                return Err(error.but(&format!(
                    "done for group {}, but not for {group}: type it again",
                    names.join(", ")
                )));
            }
        }
    }
    Ok(done)
}

/// The group that is meant at an etcd that is named. One that is meant by no name must exist: nobody would
/// hear of the change.
async fn known_group(reach: &Reach, target: &Target) -> Result<String, CliError> {
    if let Some(group) = &target.group {
        return Ok(group.clone());
    }
    let known: Vec<String> = reach.locks(None).await?.into_iter().map(|lock| lock.group).collect();
    if known.is_empty() || known.iter().any(|group| group == DEFAULT_GROUP) {
        return Ok(DEFAULT_GROUP.to_owned());
    }
    Err(CliError::Failed(format!(
        "nobody there is in group {DEFAULT_GROUP:?}; say which is meant: --group {}",
        known.join(", or --group ")
    )))
}

/// Whether others hear of what is changed at this machine's agent. If not, it fails with the command that
/// reaches them, unless this machine is all there is.
fn reaches_fleet(doc: &StatusDoc, verb: &str) -> Result<(), CliError> {
    if !["off", "reboot"].contains(&doc.strategy.as_str()) {
        return Ok(());
    }
    let settings = config::load(std::path::Path::new("/")).map(|loaded| loaded.settings).ok();
    let etcd = settings.as_ref().map(|settings| Access::from(&settings.etcd));
    let etcd = etcd.filter(|etcd| !etcd.endpoints.is_empty());
    if etcd.is_none() && doc.strategy == "reboot" {
        return Ok(());
    }
    let there = etcd.map_or(" --endpoint http://ETCD:2379".to_owned(), |etcd| options(&etcd));
    let groups = doc.groups.iter().map(|group| format!("rebootctl {verb} --group {group}{there}"));
    Err(CliError::Failed(format!(
        "strategy is {:?}: this machine takes turns with nobody, and no other would hear of it. For the \
         fleet: {}",
        doc.strategy,
        groups.collect::<Vec<_>>().join("; ")
    )))
}
