//! What a hub and an agent exchange so that a store that has lost data is noticed and refilled.

use std::{fmt, str::FromStr};

use lockkeeper_core::{lock::semaphore::GroupSemaphore, quarantine::QuarantineEntry};
use lockkeeper_fleet::shared_settings::SharedSettings;
use serde::{Deserialize, Serialize};

/// Identifies a state of the hub's store. An agent returns the newest that it has seen, so the hub
/// learns if its store is behind that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreStamp {
    /// Changes whenever the store has lost data.
    pub id: String,
    pub revision: i64,
    /// The number of machines that the store knew.
    pub machines: usize,
}

/// What an agent sends before it has seen a stamp.
pub const NO_STAMP: &str = "none";

/// What an agent remembers of the store, and sends to a hub that has lost it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reminder {
    /// The machine's lock group; empty if it only reports.
    pub group: String,
    /// That group's halts, its number of slots, and the holders that have no agent to speak for them.
    pub slots: Option<GroupSemaphore>,
    /// The machine itself, if it holds a slot.
    pub holder: Option<ClientIdentity>,
    pub quarantine: Vec<QuarantineEntry>,
    /// The settings for that group, and the hub's signature of them.
    pub settings: Option<(SharedSettings, String)>,
}

/// Identifies the client in a FleetLock request. Servers that do not distinguish installations use
/// only the id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientIdentity {
    pub id: String,
    /// Distinguishes machines that share an id; see
    /// [`lockkeeper_core::lock::semaphore::LockSlotHolder::nonce`].
    pub nonce: String,
    /// The client's host name; empty in requests that do not need it.
    pub name: String,
}

impl fmt::Display for StoreStamp {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}.{}.{}", self.id, self.revision, self.machines)
    }
}

impl FromStr for StoreStamp {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let [id, revision, machines] = text.split('.').collect::<Vec<_>>()[..] else {
            return Err(());
        };
        if !(1..=64).contains(&id.len()) || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(());
        }
        let (revision, machines) =
            (revision.parse().map_err(drop)?, machines.parse().map_err(drop)?);
        Ok(Self { id: id.to_owned(), revision, machines })
    }
}
