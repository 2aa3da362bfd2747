//! `halt` and `resume`: of the fleet, in every group that is meant, or not at all without a word.

use std::{fmt::Write, time::Duration};

use lockkeeper_api::agent::{LockDoc, StatusDoc};
use lockkeeper_config as config;
use lockkeeper_core::{
    lock::{change::AdminOp, halts::lifted_by, semaphore::Halt},
    text::one_line,
};
use lockkeeper_host::clock;
use lockkeeper_lock::etcd::Access;

use super::{
    lock::{admin, by_admin},
    reach::{DEFAULT_GROUP, Reach, options, status},
};
use crate::{args::Target, error::CliError, output::print};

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
    let op = AdminOp::Halt { halt: halt.clone(), for_secs };
    let mut text = String::new();
    for (group, before, after) in each(&reach, groups, op, reason).await? {
        if after.halt.is_none() {
            return Err(CliError::Store(format!(
                "group {group} is not halted: the lock server has no halt (docs/fleet-lock.md)"
            )));
        }
        for old in before.halts().filter(|old| after.halts().any(|kept| kept == *old)) {
            let _ = writeln!(text, "group {group} is halted already {}", describe(old));
        }
        if !after.halts().any(|kept| (&kept.by, &kept.reason) == (&halt.by, &halt.reason)) {
            eprintln!(
                "warning: this halt was not recorded in group {group}, because the hub or the agent is too old \
                 to keep two halts. `rebootctl resume` will lift the earlier one"
            );
        }
    }
    print(&text)
}

/// Lifts a halt of the group that is named, or of this machine's groups: see [`lifted_by`].
pub async fn resume(reason: String, target: Target) -> Result<u8, CliError> {
    let reach = Reach::of(&target);
    let (groups, untouched) = match (&reach, &target.group) {
        (Reach::Agent, Some(group)) => (vec![group.clone()], Vec::new()),
        (Reach::Agent, None) => groups_to_resume(status().await?)?,
        (Reach::Store(_), _) => (vec![known_group(&reach, &target).await?], Vec::new()),
    };
    let changed = each(&reach, groups, AdminOp::Resume, reason).await?;
    let mut text = String::new();
    for (group, before, after) in &changed {
        if before.halt.is_none() {
            let _ = writeln!(text, "group {group} was not halted");
        }
        for halt in before.halts().filter(|halt| after.halts().all(|kept| kept != *halt)) {
            let _ = writeln!(text, "group {group}: lifted the halt {}", describe(halt));
        }
    }
    let locks = changed.iter().map(|(_, _, after)| after).chain(&untouched);
    let remaining: Vec<_> =
        locks.flat_map(|lock| lock.halts().map(|halt| (&lock.group, halt))).collect();
    for (group, halt) in &remaining {
        let _ = writeln!(text, "group {group} is still halted {}", describe(halt));
    }
    if !remaining.is_empty() {
        text.push_str("to lift the next halt, repeat this command\n");
    }
    print(&text)
}

/// The groups of this machine that a `resume` changes, and the locks of the others. One halt is selected among
/// all groups, so that `halt --group a` and `resume` do not lift a failure in group b.
fn groups_to_resume(doc: StatusDoc) -> Result<(Vec<String>, Vec<LockDoc>), CliError> {
    if let [first, _, ..] = doc.locks.as_slice()
        && let Some(error) = &first.error
    {
        return Err(CliError::Store(format!("cannot read the halts: {}", error.text)));
    }
    let lifted = lifted_by(&admin()?, doc.locks.iter().flat_map(LockDoc::halts));
    if lifted.is_empty() {
        // This machine's own halt, if it has one, is lifted whatever its strategy is.
        reaches_fleet(&doc, "resume")?;
        return Ok((doc.groups, Vec::new()));
    }
    let (changed, untouched): (Vec<_>, Vec<_>) =
        doc.locks.iter().cloned().partition(|lock| lock.halts().any(|halt| lifted.contains(&halt)));
    Ok((changed.into_iter().map(|lock| lock.group).collect(), untouched))
}

/// `by WHO: REASON`, with the time limit if there is one.
fn describe(halt: &Halt) -> String {
    let until = halt.expires.map(|at| format!(" until {at}")).unwrap_or_default();
    one_line(&format!("by {}{until}: {}", halt.by, halt.reason))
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
        one_line(&known.join(", or --group "))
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
