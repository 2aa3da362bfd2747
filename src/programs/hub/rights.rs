//! The roles of the hub's clients, and the requests that each role may make.

use lockkeeper_core::lock::{change::SemaphoreAdminOp, semaphore::GroupSemaphore};
use lockkeeper_lock::fleetlock::wire::FLEET_LOCK_NONCE;

use super::response::HubResponse;

/// The role that a client's credentials give it. Every role may halt a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ClientRole {
    /// A client of a hub that requires no credentials. Like `Shared`, but it may not read the fleet.
    Anonymous,
    /// A client with a token of `auth.token_file` or a certificate. It may act under any id.
    Shared,
    /// A machine that has joined. It may act only under this node id.
    Machine(String),
    /// May do all that `rebootctl` can do with etcd.
    Administrator,
}

/// A client that the hub has admitted.
#[derive(Clone, Debug)]
pub(super) struct Caller {
    pub role: ClientRole,
    /// The name on its line of a token file.
    pub name: Option<String>,
    /// The machine for which its token was derived.
    pub node: Option<String>,
    /// The digest of that line.
    pub token: Option<String>,
    /// The setting `auth.strict`.
    pub is_strict: bool,
}

impl ClientRole {
    pub(super) fn may_act_as(&self, id: &str) -> bool {
        match self {
            Self::Machine(own) => own == id,
            Self::Anonymous | Self::Shared | Self::Administrator => true,
        }
    }

    pub(super) fn require_own_id(&self, id: &str) -> Result<(), HubResponse> {
        let why = "this token belongs to a machine with another id. If this machine is a clone or has a new \
            machine id, run `rebootctl join` with the join string on it again";
        if self.may_act_as(id) { Ok(()) } else { Err(HubResponse::forbidden(why)) }
    }

    /// Refuses to reveal to an unknown client which machines lack which updates.
    pub(super) fn require_authenticated(&self) -> Result<(), HubResponse> {
        let why = "the hub lists machines only if it has auth.join_token_file, auth.token_file or \
            tls.client_ca_file; set one, or use its page";
        if *self == Self::Anonymous { Err(HubResponse::forbidden(why)) } else { Ok(()) }
    }
}

impl Caller {
    /// Returns whether the client may lift what the machine `owner` has set, or somebody unknown.
    pub(super) fn may_lift(&self, owner: Option<&String>) -> bool {
        match &self.role {
            ClientRole::Administrator => true,
            ClientRole::Machine(own) if owner == Some(own) => true,
            _ => !self.is_strict,
        }
    }

    /// Checks that this client may apply `op` to a group with these `slots`. The error says how to get
    /// the right.
    pub(super) fn check_may_change(
        &self,
        op: &SemaphoreAdminOp,
        slots: &GroupSemaphore,
    ) -> Result<(), String> {
        let is_own_id = |id: &str| matches!(&self.role, ClientRole::Machine(own) if own == id);
        let (is_allowed, action) = match op {
            SemaphoreAdminOp::Halt { .. } => return Ok(()),
            SemaphoreAdminOp::Resume => (
                slots.halt.is_none() || slots.halts().any(|halt| self.may_lift(halt.node.as_ref())),
                LIFT_OTHER_HALT,
            ),
            SemaphoreAdminOp::EndHalt(halt) => (self.may_lift(halt.node.as_ref()), LIFT_OTHER_HALT),
            SemaphoreAdminOp::WithdrawOrder { id } => (
                !self.is_strict || slots.order.as_ref().is_none_or(|order| order.id != *id),
                "withdraw an order",
            ),
            SemaphoreAdminOp::MarkOverdue { .. } | SemaphoreAdminOp::Restore(_) => {
                return Err(
                    "only the hub itself marks a holder as overdue, or restores one".to_owned()
                );
            }
            SemaphoreAdminOp::SetMax(_) => (false, "set the number of slots"),
            SemaphoreAdminOp::Order(_) => (false, "order other machines to update"),
            SemaphoreAdminOp::Lock(holder) => {
                (holder.is_manual() && is_own_id(&holder.node), "take this slot by hand")
            }
            SemaphoreAdminOp::Unlock(node) if matches!(self.role, ClientRole::Machine(_)) => {
                (is_own_id(node), FREE_OTHER_SLOT)
            }
            // As in the FleetLock protocol, a client that may request slots under any id may also
            // release the slots that the hub granted.
            SemaphoreAdminOp::Unlock(node) => (
                slots.holder(node).is_none_or(|holder| holder.nonce == FLEET_LOCK_NONCE),
                "free a slot that was not granted by the hub",
            ),
        };
        if is_allowed || self.role == ClientRole::Administrator {
            return Ok(());
        }
        Err(needs_administrator_message(action))
    }
}

const LIFT_OTHER_HALT: &str = "lift a halt that somebody else has set";
pub(super) const FREE_OTHER_SLOT: &str = "free another machine's slot";

pub(super) fn needs_administrator_message(action: &str) -> String {
    format!(
        "only an administrator may {action}. Run this as root on a machine that has joined with the string that \
            `lockkeeper-hub init --admin` prints on the hub"
    )
}
