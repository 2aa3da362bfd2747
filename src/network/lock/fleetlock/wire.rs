//! The paths, headers and JSON bodies of the FleetLock protocol and of lockkeeper's extensions to
//! it. Shared by the client and the hub.

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_core::{
    lock::{
        change::SemaphoreChange,
        history::LockHistoryEntry,
        semaphore::{LockGroupView, is_valid_lock_group_name},
    },
    packages::version::NamedVersion,
    quarantine::{Quarantine, QuarantineChange},
};
use lockkeeper_fleet::{
    documents::DocumentId,
    record::{HolderActivity, NodeRecord},
    shared_settings::SharedSettings,
};
use lockkeeper_selection::canary::CanaryVerifiedVersions;
use serde::{Deserialize, Serialize};

use crate::application::Application;

// # FleetLock

/// Takes a slot. Repeating the request while holding the slot changes nothing.
pub const PRE_REBOOT_LOCK_URL_PATH: &str = "/v1/pre-reboot";
/// Releases the client's slot, if it holds one.
pub const STEADY_STATE_UNLOCK_URL_PATH: &str = "/v1/steady-state";

// # Extensions of the hub

/// With `{"client_params": {"id": "-", "group": "web"}}`, answers `{"view": …}`: the slots,
/// holders, halt and queue. `"history": true` adds the history. `"change"` changes the group; `409
/// change_refused` means that its state forbids that.
///
/// See [`QueryOrChangeGroupRequest`].
pub const HUB_GROUP_URL_PATH: &str = "/v1/group";
/// With `{"id": …, "record": …}`, publishes a machine's record, which the hub keeps for 30 days.
/// Without `record`, forgets it.
///
/// See [`PublishNodeRecordRequest`].
pub const HUB_NODE_RECORD_URL_PATH: &str = "/v1/node";
/// Lists all records and groups, if the hub requires a token or certificate.
pub const HUB_FLEET_URL_PATH: &str = "/v1/fleet";
/// Publishes the package lists and the log that a record refers to. Reads them, if the hub requires
/// a token or certificate.
///
/// See [`DocumentsRequest`].
pub const HUB_DOCUMENTS_URL_PATH: &str = "/v1/documents";
/// Publishes or reads the versions that [canaries](canaries.md) have verified.
///
/// See [`CanaryRequest`].
pub const HUB_CANARY_URL_PATH: &str = "/v1/canary";
/// Reads or changes the [quarantine](quarantine.md). `422 quarantine_refused` means that the entry
/// is invalid or does not fit.
///
/// See [`QuarantineRequest`].
pub const HUB_QUARANTINE_URL_PATH: &str = "/v1/quarantine";
/// Asks whether a machine may begin its cycle: whether enough of its group
/// [stays in service](lock.md#machines-that-are-out-of-service), and no other machine has the
/// [first trial](quarantine.md#one-first-trial) of its versions.
///
/// See [`TurnRequest`].
pub const HUB_TURN_URL_PATH: &str = "/v1/turn";
/// Lists the reasons why the hub cannot deliver messages.
pub const NOTIFICATION_PROBLEMS_URL_PATH: &str = "/v1/messages";
/// A client at the front of the queue waits here, for up to 25 seconds, until its group changes.
///
/// See [`WaitRequest`].
pub const HUB_WAIT_URL_PATH: &str = "/v1/wait";
/// Returns the [shared settings](schedules.md#for-a-group-or-the-fleet). A body other than `null`
/// is a change to them.
pub const HUB_SETTINGS_URL_PATH: &str = "/v1/settings";
/// Returns the client's rights, and the hub's next address and certificate.
///
/// See [`AccessRequest`](super::access::AccessRequest).
pub const HUB_ACCESS_URL_PATH: &str = "/v1/access";
/// After status 428, an agent sends what it remembers of the lock.
///
/// See [`Reminder`](super::reminder::Reminder).
pub const HUB_REMINDER_URL_PATH: &str = "/v1/reminder";

/// Every FleetLock request carries this header, so that a stray redirect cannot produce a valid
/// request.
pub const PROTOCOL_HEADER: &str = "fleet-lock-protocol";
pub const PROTOCOL_HEADER_VALUE: &str = "true";
/// Hub extension: the response header with the fencing token of a granted slot. Other clients
/// ignore it.
pub const FENCING_TOKEN_HEADER: &str = "fleet-lock-token";

/// Hub extension: a header on every response, which shows that the server supports [`HUB_GROUP_URL_PATH`].
pub const HUB_MARKER_HEADER: &str = "lockkeeper-hub";
/// Hub extension: the request header that distinguishes two machines with the same id. It is not in
/// the body, because other servers may reject unknown fields.
pub const CLIENT_NONCE_HEADER: &str = "fleet-lock-nonce";
/// Hub extension: the request header with the client's host name, for display.
pub const CLIENT_HOST_NAME_HEADER: &str = "fleet-lock-name";

/// Hub extension: the request header of a client that asks at [`HUB_TURN_URL_PATH`]. The hub decides for the others.
pub const ASKS_FOR_TURN_HEADER: &str = "fleet-lock-turn";
/// Hub extension: the response header that invites a refused client to [`HUB_WAIT_URL_PATH`].
pub const WAIT_HEADER: &str = "fleet-lock-wait";
/// Hub extension: the header with a [`StoreStamp`](super::reminder::StoreStamp), in both directions.
pub const STORE_STAMP_HEADER: &str = "fleet-lock-store";
/// Hub extension: the header with the hub's signature of that stamp, in both directions.
pub const STAMP_SIGNATURE_HEADER: &str = "fleet-lock-store-signature";
/// Hub extension: the header with the digest of the hub's next address. A client returns it once it has
/// stored that address.
pub const NEXT_ADDRESS_HEADER: &str = "fleet-lock-next";
/// Hub extension: the header with the alarms that the hub's etcd has raised.
pub const ALARM_HEADER: &str = "fleet-lock-alarm";

/// The most bytes that clients read of the response to a lock or unlock request, or of any refusal.
pub const MAX_LOCK_RESPONSE_BYTES: usize = 64 * 1024;
/// The most bytes that clients read of any other response.
pub const MAX_HUB_RESPONSE_BYTES: usize = 32 * 1024 * 1024;

/// The nonce of every claim made over FleetLock. A shared value lets any hub instance release a
/// slot that another granted, and distinguishes these claims from those of agents. The client's own
/// nonce ([`CLIENT_NONCE_HEADER`]), if it sends one, is stored in the holder's `boot_id`.
pub const FLEET_LOCK_NONCE: &str = "fleet-lock";

/// The maximum length of a client id. Zincati's ids have 32 bytes.
pub const MAX_CLIENT_ID_BYTES: usize = 256;
pub const MAX_GROUP_NAME_BYTES: usize = 128;

/// FleetLock error kind: all slots are taken.
pub const ERROR_KIND_SLOTS_FULL: &str = "failed_lock_semaphore_full";
/// FleetLock error kind: a slot is free, but other clients are ahead in the queue.
pub const ERROR_KIND_QUEUED: &str = "failed_lock_queued";
/// FleetLock error kind: the group is halted until an administrator resumes it.
pub const ERROR_KIND_GROUP_HALTED: &str = "failed_lock_halted";
/// FleetLock error kind: the group is in its settle time after a slot was released.
pub const ERROR_KIND_GROUP_SETTLING: &str = "failed_lock_settling";
/// FleetLock error kind: an agent or another machine already uses this id.
pub const KIND_DUPLICATE_ID: &str = "failed_lock_duplicate_id";
/// Hub extension: the error kind for a request that the client has no right to make.
pub const ERROR_KIND_NO_RIGHT: &str = "not_for_clients";
/// Hub extension: the error kind for a change that would exceed one of the store's limits.
pub const ERROR_KIND_BEYOND_LIMIT: &str = "beyond_limit";
/// Hub extension: the error kind for an entry that the quarantine cannot take.
pub const ERROR_KIND_QUARANTINE: &str = "quarantine_refused";
/// Hub extension: the error kind for a shared setting that cannot be stored.
pub const ERROR_KIND_SETTING: &str = "setting_refused";
/// The error kinds with which the hub refuses a request of a client that it has admitted.
pub(crate) const DENIED_ERROR_KINDS: [&str; 4] =
    [ERROR_KIND_NO_RIGHT, ERROR_KIND_BEYOND_LIMIT, ERROR_KIND_QUARANTINE, ERROR_KIND_SETTING];
/// Hub extension: the error kind for a request beyond the hub's capacity, with `Retry-After`.
pub const ERROR_KIND_OVERLOADED: &str = "overloaded";

/// The error kinds which mean that a slot may be free later: those of the specification and the
/// hub, poseidon's `lock_held`, and airlock's `failed_lock` (which it also uses for write
/// conflicts).
pub(crate) const BUSY_ERROR_KINDS: [&str; 6] = [
    ERROR_KIND_SLOTS_FULL,
    ERROR_KIND_QUEUED,
    ERROR_KIND_GROUP_HALTED,
    ERROR_KIND_GROUP_SETTLING,
    "lock_held",
    "failed_lock",
];

/// The body of a FleetLock lock or unlock request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockOrUnlockRequest {
    pub client_params: ClientParams,
}

/// The body of a request to [`HUB_GROUP_URL_PATH`], which queries or changes a lock group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "each asks for a part of the response")]
pub struct QueryOrChangeGroupRequest {
    /// Names the lock group. The client id is ignored.
    pub client_params: ClientParams,
    /// An optional change to the group. If the hub refuses it, [`FleetLockProblem::view`] has the
    /// group's semaphore; only hubs that have no administrators leave that out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<SemaphoreChange>,
    /// Whether the response should include the group's history.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub history: bool,
    /// Whether that history may have entries about orders, which older clients cannot parse.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_orders: bool,
    /// Whether the response should include the group's settings, and its history their changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_settings: bool,
    /// Whether the response should say what the holders are doing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_holders: bool,
}

/// The body of a request to [`HUB_WAIT_URL_PATH`]. The hub answers when the client should ask for its
/// slot again: `true` after a change, `false` when the time is up.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WaitRequest {
    pub group: String,
    /// The value of [`WAIT_HEADER`].
    pub seen: u64,
    /// How long the client will wait.
    pub millis: u64,
}

/// The hub's response to a [`QueryOrChangeGroupRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryOrChangeGroupResponse {
    /// The group's state after the requested change.
    pub view: LockGroupView,
    /// The group's lock history, oldest entry first, if it was requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<LockHistoryEntry>,
    /// The settings that apply to the group, if they were requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<SharedSettings>,
    /// The hub's signature of those, with which an agent can give them back after a loss.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signature: Option<String>,
    /// The same for the [part of the view](super::reminder::memorable_part) that an agent remembers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slots_signature: Option<String>,
    /// What each holder is doing, by node id, if that was requested.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub holders: BTreeMap<String, HolderActivity>,
    /// The tokens of the [roll calls](lockkeeper_fleet::availability) in the group.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub roll_calls: BTreeSet<String>,
}

/// The body of a request to [`HUB_NODE_RECORD_URL_PATH`], which publishes a node's record. It has no
/// `client_params`, so that no server mistakes it for a lock request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PublishNodeRecordRequest {
    /// The id of the node that publishes the record.
    pub id: String,
    /// The node's status record, or `None` when the node leaves the fleet.
    pub record: Option<NodeRecord>,
}

/// The body of a request to [`HUB_DOCUMENTS_URL_PATH`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DocumentsRequest {
    /// Asks which of these documents the hub lacks.
    Missing(Vec<DocumentId>),
    /// Stores a document that the record of `node` refers to.
    Put { node: String, text: String },
    /// Asks for these documents, by id.
    Read(Vec<DocumentId>),
}

/// The body of a request to [`HUB_CANARY_URL_PATH`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CanaryRequest {
    /// Stores the versions that `node` has verified for the followers of `group`.
    Publish { group: String, node: String, verified: CanaryVerifiedVersions },
    /// Requests the verified versions of each canary of `group`.
    Read { group: String },
    /// Queries whether any canary of `group` is reporting.
    IsReporting { group: String },
}

/// The body of a request to [`HUB_QUARANTINE_URL_PATH`]. The response is the quarantine, unless noted.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum QuarantineRequest {
    Read,
    Change(Box<QuarantineChange>),
    /// Removes the entries whose versions no machine could still install.
    EndPassed,
    /// Asks for the names of the machines that know no quarantine.
    Ignoring,
}

/// The body of a request to [`HUB_TURN_URL_PATH`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TurnRequest {
    /// The response is an [`Objection`](crate::application::Objection), or `null`.
    Apply(Application),
    /// Reports the versions that have worked on `node`.
    Confirm { node: String, versions: Vec<NamedVersion> },
}

/// The quarantine as the hub sends it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SignedQuarantine {
    #[serde(flatten)]
    pub quarantine: Quarantine,
    /// The hub's signature of the entries, with which an agent can give them back after a loss.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signature: Option<String>,
}

/// The hub's response to a [`PublishNodeRecordRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PublishNodeRecordResponse {
    /// Whether the hub sends the fleet's notifications, in which case the machine sends none.
    pub sends_messages: bool,
    /// If several machines use this node id, their host names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub duplicates: Vec<String>,
    /// The seconds after which the machine must report again, even if nothing has changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_report: Option<u32>,
}

/// The client id and lock group in a FleetLock request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClientParams {
    /// Identifies the slot holder; may be any text.
    pub id: String,
    /// The lock group's name, which must match `^[a-zA-Z0-9.-]+$`.
    pub group: String,
}

/// The body of a FleetLock error response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetLockProblem {
    /// A machine-readable error code.
    pub kind: String,
    /// A human-readable description of the error.
    pub value: String,
    /// Hub extension: the group's state when the lock was refused. Other clients ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub view: Option<LockGroupView>,
}

/// Why the [`ClientParams`] of a FleetLock request are invalid.
#[derive(Debug, thiserror::Error)]
pub enum InvalidClientParams {
    #[error("client_params.id is empty")]
    EmptyId,
    #[error("client_params.id has more than {MAX_CLIENT_ID_BYTES} bytes")]
    LongId,
    #[error("client_params.group is empty")]
    EmptyGroup,
    #[error("client_params.group has more than {MAX_GROUP_NAME_BYTES} bytes")]
    LongGroup,
    #[error("client_params.group may have letters, digits, \".\" and \"-\" only")]
    GroupName,
}

impl ClientParams {
    /// Returns the first problem with the client id or group name, if any.
    #[must_use]
    pub fn validation_error(&self) -> Option<InvalidClientParams> {
        if self.id.is_empty() {
            return Some(InvalidClientParams::EmptyId);
        }
        if self.id.len() > MAX_CLIENT_ID_BYTES {
            return Some(InvalidClientParams::LongId);
        }
        if self.group.is_empty() {
            return Some(InvalidClientParams::EmptyGroup);
        }
        if self.group.len() > MAX_GROUP_NAME_BYTES {
            return Some(InvalidClientParams::LongGroup);
        }
        if !is_valid_lock_group_name(&self.group) {
            return Some(InvalidClientParams::GroupName);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_may_be_any_bounded_text_but_group_names_are_restricted() {
        let is_valid = |id: &str, group: &str| {
            ClientParams { id: id.to_owned(), group: group.to_owned() }.validation_error().is_none()
        };
        assert!(is_valid("a/b %\n\u{1f512}", "rack-1.Az"));
        assert!(is_valid(&"i".repeat(MAX_CLIENT_ID_BYTES), &"g".repeat(MAX_GROUP_NAME_BYTES)));
        for (id, group) in
            [("", "g"), ("a", ""), ("a", "g/h"), ("a", "g_h"), ("a", "ä"), ("a", "g ")]
        {
            assert!(!is_valid(id, group), "{id:?} {group:?}");
        }
        assert!(!is_valid(&"i".repeat(MAX_CLIENT_ID_BYTES + 1), "g"));
        assert!(!is_valid("a", &"g".repeat(MAX_GROUP_NAME_BYTES + 1)));
    }

    #[test]
    fn unknown_and_optional_body_fields_are_ignored() {
        let text = r#"{"client_params":{"id":"a","group":"g","more":1},"other":[]}"#;
        let request: LockOrUnlockRequest = serde_json::from_str(text).unwrap();
        assert_eq!(request.client_params, ClientParams { id: "a".into(), group: "g".into() });
        let problem: FleetLockProblem =
            serde_json::from_str(r#"{"kind":"k","value":"v"}"#).unwrap();
        assert_eq!(serde_json::to_string(&problem).unwrap(), r#"{"kind":"k","value":"v"}"#);
    }
}
