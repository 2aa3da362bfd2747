//! Waiting for a lock slot by polling, for clients that cannot keep a connection open.
//!
//! A polling client has a ticket in the same queue as other waiters. Each poll renews the ticket; a
//! client that does not poll within the ticket's TTL loses its place.

use lockkeeper_core::lock::semaphore::LockGroupView;

use super::stored::FencingToken;

/// The result of one poll for a lock slot.
#[allow(clippy::large_enum_variant, reason = "most polls wait, and none is stored")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PollOutcome {
    /// The claim has just been granted a lock slot, or already held one.
    Granted(FencingToken),
    /// The claim is waiting in the queue.
    Waiting {
        /// The number of tickets ahead of the poller's own.
        ahead: u64,
        /// The lock group's state. Its queue holds only the poller's own ticket.
        view: LockGroupView,
    },
}
