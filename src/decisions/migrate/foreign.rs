//! Parses and validates the semaphores that locksmith and airlock store in etcd, so that `rebootctl
//! migrate` can import them.

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_core::lock::semaphore::{ETCD_MEMBERS_GROUP, is_valid_lock_group_name};
use serde::{Deserialize, Serialize};

/// The program whose reboot lock is imported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ForeignLockProgram {
    /// locksmith, Flatcar's reboot manager, which uses etcd's v2 API.
    Locksmith,
    /// airlock, the `FleetLock` server for Zincati, which uses etcd's v3 API.
    Airlock,
}

/// A slot holder in the other program's lock, with its node id in lockkeeper.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ForeignLockHolder {
    /// The holder's id in the other program.
    pub id: String,
    /// The holder's node id in lockkeeper.
    pub node: String,
}

/// The semaphore of one group in the other program's lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignSemaphore {
    /// How many nodes may be down at once; at least 1.
    pub max: u32,
    /// The nodes that hold a slot; at most `max`.
    pub holders: Vec<ForeignLockHolder>,
}

/// The other program's semaphores by lockkeeper group name, with an error for each that is invalid.
pub type ForeignSemaphores = BTreeMap<String, Result<ForeignSemaphore, LockImportGroupError>>;

/// Why a group cannot be migrated.
#[derive(Debug, thiserror::Error)]
pub enum LockImportGroupError {
    #[error("{key}: {problem}")]
    Key { key: String, problem: ForeignLockKeyProblem },
    #[error("two semaphores would become the group {0:?}")]
    SameGroup(String),
}

/// Why an etcd key of the other program, or its value, is not a valid semaphore.
#[derive(Debug, thiserror::Error)]
pub enum ForeignLockKeyProblem {
    #[error("not a semaphore key")]
    NotASemaphoreKey,
    #[error("the group name {ETCD_MEMBERS_GROUP} is reserved by lockkeeper")]
    ReservedGroup,
    #[error("{} is not a valid group name in lockkeeper (letters, digits, \".\" and \"-\" only)", quote_untrusted(.0))]
    GroupName(String),
    #[error("not a valid {} semaphore ({error}): {}", .program.name(), quote_untrusted(.value))]
    Malformed { program: ForeignLockProgram, error: serde_json::Error, value: String },
    #[error("max is not a valid number of slots: {}", quote_untrusted(.0))]
    Max(String),
    #[error("{holders} machines hold a slot, but max is {max}")]
    TooManyHolders { holders: usize, max: u32 },
    #[error("the numbers of free and held slots do not add up to max: {}", quote_untrusted(.0))]
    Inconsistent(String),
    #[error("a holder's id is not a valid node id: {}", quote_untrusted(.0))]
    HolderId(String),
    #[error("{0} holds two slots")]
    DuplicateHolder(String),
}

/// The group of a machine that configures none, in both locksmith and lockkeeper.
const DEFAULT_LOCK_GROUP: &str = "default";
/// Maximum length of a node id, in bytes.
const MAX_NODE_ID_LEN: usize = 256;

#[derive(Deserialize)]
struct LocksmithSemaphore {
    semaphore: i64,
    max: i64,
    holders: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct AirlockSemaphore {
    total_slots: u64,
    holders: Option<Vec<String>>,
}

impl ForeignLockProgram {
    /// Returns the program's name, for messages.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Locksmith => "locksmith",
            Self::Airlock => "airlock",
        }
    }

    /// Returns the prefix of all of the program's keys in etcd.
    #[must_use]
    pub const fn key_prefix(self) -> &'static str {
        match self {
            Self::Locksmith => "/coreos.com/updateengine/rebootlock/",
            Self::Airlock => "com.coreos.airlock/",
        }
    }

    /// Parses the program's semaphores from etcd keys and their `values`. `node` maps a holder's id
    /// to its lockkeeper node id; if it returns `None`, the id is used unchanged.
    #[must_use]
    pub fn parse_semaphores(
        self,
        values: &BTreeMap<String, String>,
        node: impl Fn(&str) -> Option<String>,
    ) -> ForeignSemaphores {
        let mut found = ForeignSemaphores::new();
        for (key, value) in values {
            let (group, semaphore) = match self.group_from_key(key) {
                Some(group) => (
                    group,
                    check_imported_group_name(group)
                        .and_then(|()| self.parse_semaphore(value, &node)),
                ),
                None => (key.as_str(), Err(ForeignLockKeyProblem::NotASemaphoreKey)),
            };
            let semaphore = semaphore
                .map_err(|problem| LockImportGroupError::Key { key: key.clone(), problem });
            if found.insert(group.to_owned(), semaphore).is_some() {
                let why = LockImportGroupError::SameGroup(group.to_owned());
                found.insert(group.to_owned(), Err(why));
            }
        }
        found
    }

    fn group_from_key(self, key: &str) -> Option<&str> {
        let rest = key.strip_prefix(self.key_prefix())?;
        let group = match self {
            Self::Locksmith if rest == "semaphore" => return Some(DEFAULT_LOCK_GROUP),
            Self::Locksmith => rest.strip_prefix("groups/")?.strip_suffix("/semaphore")?,
            Self::Airlock => rest.strip_prefix("groups/")?.strip_suffix("/v1/semaphore")?,
        };
        (!group.is_empty() && !group.contains('/')).then_some(group)
    }

    fn parse_semaphore(
        self,
        value: &str,
        node: impl Fn(&str) -> Option<String>,
    ) -> Result<ForeignSemaphore, ForeignLockKeyProblem> {
        let (max, free, ids) = self.parse_json(value).map_err(|error| {
            ForeignLockKeyProblem::Malformed { program: self, error, value: value.to_owned() }
        })?;
        let max = u32::try_from(max).ok().filter(|max| *max > 0);
        let max = max.ok_or_else(|| ForeignLockKeyProblem::Max(value.to_owned()))?;
        if ids.len() > max as usize {
            return Err(ForeignLockKeyProblem::TooManyHolders { holders: ids.len(), max });
        }
        if free.is_some_and(|free| usize::try_from(free) != Ok(max as usize - ids.len())) {
            return Err(ForeignLockKeyProblem::Inconsistent(value.to_owned()));
        }
        Ok(ForeignSemaphore { max, holders: map_holders_to_node_ids(ids, node)? })
    }

    /// Parses a semaphore's JSON into its `max`, its free slots (if the format has them) and its
    /// holders' ids.
    fn parse_json(self, value: &str) -> Result<(i64, Option<i64>, Vec<String>), serde_json::Error> {
        match self {
            Self::Locksmith => serde_json::from_str(value).map(|their: LocksmithSemaphore| {
                (their.max, Some(their.semaphore), their.holders.unwrap_or_default())
            }),
            Self::Airlock => serde_json::from_str(value).map(|their: AirlockSemaphore| {
                let max = i64::try_from(their.total_slots).unwrap_or(i64::MAX);
                (max, None, their.holders.unwrap_or_default())
            }),
        }
    }
}

/// Maps the holders' ids to lockkeeper node ids. Fails on an invalid id, or if a node appears
/// twice.
fn map_holders_to_node_ids(
    ids: Vec<String>,
    node: impl Fn(&str) -> Option<String>,
) -> Result<Vec<ForeignLockHolder>, ForeignLockKeyProblem> {
    let mut nodes = BTreeSet::new();
    ids.into_iter()
        .map(|id| {
            if id.is_empty()
                || id.len() > MAX_NODE_ID_LEN
                || !id.bytes().all(|b| b.is_ascii_graphic())
            {
                return Err(ForeignLockKeyProblem::HolderId(id));
            }
            let node = node(&id).unwrap_or_else(|| id.clone());
            if !nodes.insert(node.clone()) {
                return Err(ForeignLockKeyProblem::DuplicateHolder(id));
            }
            Ok(ForeignLockHolder { id, node })
        })
        .collect()
}

/// Checks that `group` is a valid group name in lockkeeper, and is not reserved.
fn check_imported_group_name(group: &str) -> Result<(), ForeignLockKeyProblem> {
    if group == ETCD_MEMBERS_GROUP {
        return Err(ForeignLockKeyProblem::ReservedGroup);
    }
    if is_valid_lock_group_name(group) {
        Ok(())
    } else {
        Err(ForeignLockKeyProblem::GroupName(group.to_owned()))
    }
}

/// Quotes and truncates untrusted text for an error message.
fn quote_untrusted(text: &str) -> String {
    format!("{:?}", text.chars().take(MAX_NODE_ID_LEN).collect::<String>())
}
