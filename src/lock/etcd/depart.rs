//! Ends a polling claim in etcd: removes its ticket, releases its slot, and invalidates any
//! admission that is still in flight.

use std::{sync::PoisonError, time::Duration};

use etcd_client::{Compare, CompareOp, GetOptions, ResponseHeader, Txn, TxnOp};
use lockkeeper_core::lock::{
    history::{Entry, What},
    semaphore::Slots,
};
use lockkeeper_host::clock;

use super::{
    Changed, DOUBTS, EtcdStore, ROUNDS, Timer,
    backoff::Backoff,
    client::Call,
    halt_leases::HaltLeases,
    line,
    look::{self, as_get, semaphore},
    value::{Seen, encode},
};
use crate::error::StoreError;

impl EtcdStore {
    /// Removes a polling claim's ticket and then releases its slot. In this order, a concurrent
    /// poll cannot use the ticket to take the slot again.
    pub(crate) async fn depart(
        &self,
        group: &str,
        node: &str,
        nonce: &str,
        settle: Duration,
    ) -> Result<bool, StoreError> {
        self.fence(group, node).await?;
        let give_back = |slots: &Slots| {
            let entry = |holder| Entry::own(What::Unlocked, holder, clock::wall());
            Ok(slots.holder(node).map(|holder| (slots.without(node), entry(holder))))
        };
        let (mut backoff, mut doubts, mut held) = (Backoff::conflict(), 0, false);
        for _ in 0..ROUNDS {
            let Some(seen) = self.holding(group, node, nonce).await? else { return Ok(held) };
            held = true;
            match self.try_change(&seen, give_back, Some(Timer::Settle(settle))).await {
                Ok(Changed::Yes) => return Ok(true),
                Ok(Changed::Nothing | Changed::Lost) => backoff.pause().await,
                Err(StoreError::Unreachable { .. }) if doubts < DOUBTS => doubts += 1,
                Err(error) => return Err(error),
            }
        }
        Err(StoreError::Unreachable { what: format!("cannot update the lock of {group}: too many conflicting writes") })
    }

    /// Removes the claim's ticket, if any, and returns the group's semaphore if the claim holds a
    /// slot in it.
    async fn holding(
        &self,
        group: &str,
        node: &str,
        nonce: &str,
    ) -> Result<Option<Seen>, StoreError> {
        let keys = [self.keys.slots(group), self.keys.ticket(group, node)];
        for _ in 0..=DOUBTS {
            let reads = keys.each_ref().map(|key| TxnOp::get(key.as_str(), None));
            let answer = self.pool.txn(Call::Read, Txn::new().and_then(reads)).await?;
            let answers = answer.op_responses();
            let gets: Vec<_> = answers.iter().filter_map(as_get).collect();
            let [slots, ticket] = gets.as_slice() else { return Err(look::incomplete(group)) };
            let ticket = ticket.kvs().first().map(|kv| line::ticket(&self.keys, group, kv));
            if ticket.is_some_and(|ticket| ticket.nonce == nonce) {
                self.leave(&[group.to_owned()], node, nonce).await?;
                continue;
            }
            let read = semaphore(&self.keys.slots(group), slots)?;
            let held = read.0.held_by(node, nonce);
            let revision = answer.header().map_or(0, ResponseHeader::revision);
            let groups = [(group.to_owned(), read)].into();
            return Ok(held.then_some(Seen {
                revision,
                groups,
                halt_leases: HaltLeases::default(),
                also: Vec::new(),
            }));
        }
        Err(StoreError::Unreachable { what: format!("cannot remove the queue ticket of {node}: too many conflicting writes") })
    }
}

impl EtcdStore {
    /// Records that an admission of `node` may still commit, until
    /// [`Self::clear_unconfirmed_admission`] is called.
    pub(super) fn doubt(&self, group: &str, node: &str) {
        let mut in_doubt = self.in_doubt.lock().unwrap_or_else(PoisonError::into_inner);
        in_doubt.insert((group.to_owned(), node.to_owned()));
    }

    pub(super) fn clear_doubt(&self, group: &str, node: &str) {
        let mut in_doubt = self.in_doubt.lock().unwrap_or_else(PoisonError::into_inner);
        in_doubt.remove(&(group.to_owned(), node.to_owned()));
    }

    /// Prevents an unconfirmed admission from committing later. Rewriting the semaphore unchanged
    /// bumps its revision, so the admission's guard fails.
    pub(super) async fn fence(&self, group: &str, node: &str) -> Result<(), StoreError> {
        let poller = (group.to_owned(), node.to_owned());
        if !self.in_doubt.lock().unwrap_or_else(PoisonError::into_inner).contains(&poller) {
            return Ok(());
        }
        let key = self.keys.slots(group);
        let (slots, revision) = semaphore(&key, &self.pool.get(&key, GetOptions::new()).await?)?;
        let unchanged = Compare::mod_revision(key.as_str(), CompareOp::Equal, revision);
        let put = TxnOp::put(key, encode(&slots)?, None);
        // A conflict is fine too: it means that the revision has already changed.
        self.pool.txn(Call::Write, Txn::new().when([unchanged]).and_then([put])).await?;
        self.clear_doubt(group, node);
        Ok(())
    }
}
