//! The words of the FleetLock protocol, for its client and its server alike.

use lockkeeper_core::{
    fleet::record::NodeRecord,
    lock::{
        change::Change,
        history::Entry,
        semaphore::{SlotsView, is_group_name},
    },
};
use serde::{Deserialize, Serialize};

/// Takes a slot; asked again by its holder it changes nothing.
pub const PRE_REBOOT: &str = "/v1/pre-reboot";
/// Gives the slot back, if one is held.
pub const STEADY_STATE: &str = "/v1/steady-state";
/// Our addition to the protocol: shows a group, and halts or resumes it. See [`GroupRequest`].
pub const GROUP: &str = "/v1/group";
/// Our addition: takes a machine's record. See [`NodeRequest`].
pub const NODE: &str = "/v1/node";
/// Our addition: shows all machines and groups.
pub const FLEET: &str = "/v1/fleet";
/// Our addition: says why the hub's messages do not arrive, as a list of sentences.
pub const MESSAGES: &str = "/v1/messages";
/// Every request carries this header, so that none is made by a stray redirection.
pub const HEADER: &str = "fleet-lock-protocol";
/// The value of [`HEADER`].
pub const HEADER_VALUE: &str = "true";
/// Our addition to an answer that grants: the fencing token. Other clients do not look at it.
pub const TOKEN_HEADER: &str = "fleet-lock-token";

/// Our addition to every answer of the hub: whoever sends it knows [`GROUP`].
pub const HUB_HEADER: &str = "lockkeeper-hub";
/// Our addition to a request: which installation asks, so that two machines with one id are told
/// apart. It is a header, since a server may be strict about the body.
pub const NONCE_HEADER: &str = "fleet-lock-nonce";
/// Our addition to a request: the host name, for people.
pub const NAME_HEADER: &str = "fleet-lock-name";

/// The nonce of every claim that is made over FleetLock. It is one for all, so that any instance of
/// the hub can give back what another one granted, and tells them from the claims of agents. Which
/// installation asked, if it says so ([`NONCE_HEADER`]), stands in the holder's `boot_id`.
pub const NONCE: &str = "fleet-lock";

/// Bytes of an id, at most. Zincati's has 32.
pub const LONGEST_ID: usize = 256;
/// Bytes of a group's name, at most.
pub const LONGEST_GROUP: usize = 128;

/// Kind of a refusal: all slots are taken.
pub const FULL: &str = "failed_lock_semaphore_full";
/// Kind of a refusal: a slot is free, and others came first.
pub const QUEUED: &str = "failed_lock_queued";
/// Kind of a refusal: nobody is admitted until an admin resumes the group.
pub const HALTED: &str = "failed_lock_halted";
/// Kind of a refusal: the group settles after an unlock.
pub const SETTLING: &str = "failed_lock_settling";
/// Kind of a refusal: an agent, or another machine, uses this id.
pub const DUPLICATE: &str = "failed_lock_duplicate_id";

/// Kinds with which servers say that a slot may be free later: the specification's and ours, that of
/// poseidon, and that of airlock (which says so of lost races, too).
pub(crate) const BUSY: [&str; 6] = [FULL, QUEUED, HALTED, SETTLING, "lock_held", "failed_lock"];

/// What a client sends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// Who, and of which group.
    pub client_params: ClientParams,
}

/// What is sent to [`GROUP`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRequest {
    /// As in [`Request`]; the id is not looked at.
    pub client_params: ClientParams,
    /// What is to be changed, if anything is: a halt, its end, a slot taken or freed by hand.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<Change>,
    /// Whether the group's history is wanted as well.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub history: bool,
}

/// What [`GROUP`] answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupAnswer {
    /// The group, after the change.
    pub view: SlotsView,
    /// What happened to it, the oldest first, if that was wanted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<Entry>,
}

/// What is sent to [`NODE`]. It has no `client_params`, so that no server mistakes it for a claim.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeRequest {
    /// Node id.
    pub id: String,
    /// Its record; none when it leaves the fleet.
    pub record: Option<NodeRecord>,
}

/// What [`NODE`] answers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeAnswer {
    /// The hub sends the fleet's messages, so the machine sends none.
    pub sends_messages: bool,
    /// The host names of the machines that use this id, if there are several machines.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub duplicates: Vec<String>,
}

/// See [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClientParams {
    /// Identifies the holder; any text.
    pub id: String,
    /// `^[a-zA-Z0-9.-]+$`
    pub group: String,
}

/// What a server says when it does not do what was asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// One of few words, for programs.
    pub kind: String,
    /// A sentence, for people.
    pub value: String,
    /// Our addition to a refusal: the group. Other clients do not look at it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub view: Option<SlotsView>,
}

/// Why a server refuses [`ClientParams`].
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum BadParams {
    #[error("client_params.id is empty")]
    EmptyId,
    #[error("client_params.id has more than {LONGEST_ID} bytes")]
    LongId,
    #[error("client_params.group is empty")]
    EmptyGroup,
    #[error("client_params.group has more than {LONGEST_GROUP} bytes")]
    LongGroup,
    #[error("client_params.group may have letters, digits, \".\" and \"-\" only")]
    GroupName,
}

impl ClientParams {
    /// What is wrong with them, if anything.
    #[must_use]
    pub fn mistake(&self) -> Option<BadParams> {
        if self.id.is_empty() {
            return Some(BadParams::EmptyId);
        }
        if self.id.len() > LONGEST_ID {
            return Some(BadParams::LongId);
        }
        if self.group.is_empty() {
            return Some(BadParams::EmptyGroup);
        }
        if self.group.len() > LONGEST_GROUP {
            return Some(BadParams::LongGroup);
        }
        if !is_group_name(&self.group) {
            return Some(BadParams::GroupName);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_may_be_any_text_of_bounded_length_and_a_group_may_not() {
        let good = |id: &str, group: &str| {
            ClientParams { id: id.to_owned(), group: group.to_owned() }.mistake().is_none()
        };
        assert!(good("a/b %\n\u{1f512}", "rack-1.Az"));
        assert!(good(&"i".repeat(LONGEST_ID), &"g".repeat(LONGEST_GROUP)));
        for (id, group) in
            [("", "g"), ("a", ""), ("a", "g/h"), ("a", "g_h"), ("a", "ä"), ("a", "g ")]
        {
            assert!(!good(id, group), "{id:?} {group:?}");
        }
        assert!(!good(&"i".repeat(LONGEST_ID + 1), "g"));
        assert!(!good("a", &"g".repeat(LONGEST_GROUP + 1)));
    }

    #[test]
    fn what_else_a_body_says_is_not_looked_at() {
        let text = r#"{"client_params":{"id":"a","group":"g","more":1},"other":[]}"#;
        let request: Request = serde_json::from_str(text).unwrap();
        assert_eq!(request.client_params, ClientParams { id: "a".into(), group: "g".into() });
        let problem: Problem = serde_json::from_str(r#"{"kind":"k","value":"v"}"#).unwrap();
        assert_eq!(serde_json::to_string(&problem).unwrap(), r#"{"kind":"k","value":"v"}"#);
    }
}
