//! The group endpoint, our extension to the FleetLock protocol. It shows a lock group, halts or
//! resumes it, or releases a slot that the hub granted.

use hyper::StatusCode;
use lockkeeper_core::lock::{
    change::{AdminOp, Change},
    history::Entry,
    semaphore::{Halt, SlotsView},
};
use lockkeeper_host::clock;
use lockkeeper_lock::fleetlock::wire::{ClientParams, GroupAnswer, GroupRequest, NONCE};
use tracing::info;

use super::{answer::Answer, handler::Handler};

/// Maximum number of history entries in a response; the newest are kept.
const LONGEST_HISTORY: usize = 1000;

impl Handler {
    /// Applies the requested change, if any, and responds with the state of the group.
    pub(super) async fn group(&self, asked: GroupRequest) -> Answer {
        let GroupRequest { client_params: ClientParams { group, .. }, change, history } = asked;
        let group = group.as_str();
        let groups = [group.to_owned()];
        let seen = match self.store.view(&groups).await {
            Ok(mut views) => views.remove(group).unwrap_or_default(),
            Err(error) => return super::handler::failed(&error),
        };
        let Some(change) = change else {
            let entries = if history { self.store.history(group).await } else { Ok(Vec::new()) };
            return match entries {
                Ok(mut entries) => {
                    let old = entries.len().saturating_sub(LONGEST_HISTORY);
                    entries.drain(..old);
                    shown(seen, entries)
                }
                Err(error) => super::handler::failed(&error),
            };
        };
        let change = match admissible(change, &seen) {
            Ok(change) => change,
            Err(why) => return Answer::problem(StatusCode::FORBIDDEN, "not_for_clients", why),
        };
        let (by, reason) = (change.by.clone(), change.reason.clone());
        match self.store.admin(group, &change).await {
            Ok(view) => {
                info!(
                    group,
                    by,
                    reason,
                    "{}",
                    change.entry(&seen.slots, clock::wall()).what.word()
                );
                shown(view, Vec::new())
            }
            Err(error) => super::handler::failed(&error),
        }
    }
}

fn shown(view: SlotsView, history: Vec<Entry>) -> Answer {
    Answer::Group(Box::new(GroupAnswer { view, history }))
}

/// Rejects changes that a hub client may not make, and recomputes a timed halt's expiry by the
/// hub's own clock.
fn admissible(change: Change, seen: &SlotsView) -> Result<Change, &'static str> {
    let op = match change.op {
        AdminOp::Halt { halt, for_secs: Some(secs) } => {
            let lasts = jiff::SignedDuration::from_secs(i64::try_from(secs).unwrap_or(i64::MAX));
            let expires = clock::wall().checked_add(lasts).map_err(|_| "the halt's duration is too long")?;
            AdminOp::Halt { halt: Halt { expires: Some(expires), ..halt }, for_secs: Some(secs) }
        }
        AdminOp::Halt { halt, for_secs: None } => {
            AdminOp::Halt { halt: Halt { expires: None, ..halt }, for_secs: None }
        }
        op @ (AdminOp::Resume | AdminOp::EndHalt(_)) => op,
        // As in the FleetLock protocol, any client that may request slots may also release the
        // slots that the hub granted.
        AdminOp::Unlock(node)
            if seen.slots.holder(&node).is_none_or(|holder| holder.nonce == NONCE) =>
        {
            AdminOp::Unlock(node)
        }
        AdminOp::Unlock(_) => return Err("this slot was not granted by the hub"),
        AdminOp::SetMax(_) | AdminOp::Lock(_) | AdminOp::MarkOverdue { .. } => {
            return Err("the hub's clients can only halt, resume and unlock");
        }
    };
    Ok(Change { op, ..change })
}
