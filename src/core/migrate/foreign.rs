//! Parses and validates the semaphores that locksmith and airlock store in etcd, so that `rebootctl
//! migrate` can import them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::lock::semaphore::{MEMBERS_GROUP, is_group_name};

/// The program whose reboot lock is imported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Source {
    /// locksmith, Flatcar's reboot manager, which uses etcd's v2 API.
    Locksmith,
    /// airlock, the `FleetLock` server for Zincati, which uses etcd's v3 API.
    Airlock,
}

/// A slot holder in the other program's lock, with its node id in lockkeeper.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Held {
    /// The holder's id in the other program.
    pub id: String,
    /// The holder's node id in lockkeeper.
    pub node: String,
}

/// The semaphore of one group in the other program's lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Semaphore {
    /// How many nodes may be down at once; at least 1.
    pub max: u32,
    /// The nodes that hold a slot; at most `max`.
    pub held: Vec<Held>,
}

/// The other program's semaphores by lockkeeper group name, with an error for each that is invalid.
pub type Found = BTreeMap<String, Result<Semaphore, ForeignError>>;

/// Why a group cannot be migrated.
#[derive(Debug, thiserror::Error)]
pub enum ForeignError {
    #[error("{key}: {problem}")]
    Key { key: String, problem: Problem },
    #[error("two semaphores would become the group {0:?}")]
    SameGroup(String),
}

/// Why an etcd key of the other program, or its value, is not a valid semaphore.
#[derive(Debug, thiserror::Error)]
pub enum Problem {
    #[error("not a semaphore key")]
    NotASemaphoreKey,
    #[error("the group name {MEMBERS_GROUP} is reserved by lockkeeper")]
    ReservedGroup,
    #[error("{} is not a valid group name in lockkeeper (letters, digits, \".\" and \"-\" only)", quote_untrusted(.0))]
    GroupName(String),
    #[error("not a valid {} semaphore ({error}): {}", .program.name(), quote_untrusted(.value))]
    Malformed { program: Source, error: serde_json::Error, value: String },
    #[error("max is not a valid number of slots: {}", quote_untrusted(.0))]
    Max(String),
    #[error("{holders} nodes hold a slot, but max is {max}")]
    TooManyHolders { holders: usize, max: u32 },
    #[error("the numbers of free and held slots do not add up to max: {}", quote_untrusted(.0))]
    Inconsistent(String),
    #[error("a holder's id is not a valid node id: {}", quote_untrusted(.0))]
    HolderId(String),
    #[error("{0} holds two slots")]
    DuplicateHolder(String),
}

/// The group of a machine that configures none, in both locksmith and lockkeeper.
const DEFAULT: &str = "default";
/// Maximum length of a node id, in bytes.
const LONGEST_ID: usize = 256;

#[derive(Deserialize)]
struct Locksmith {
    semaphore: i64,
    max: i64,
    holders: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct Airlock {
    total_slots: u64,
    holders: Option<Vec<String>>,
}

impl Source {
    /// Returns the program's name, for messages.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Locksmith => "locksmith",
            Self::Airlock => "airlock",
        }
    }

    /// Returns the prefix of all of the program's keys in etcd.
    #[must_use]
    pub const fn prefix(self) -> &'static str {
        match self {
            Self::Locksmith => "/coreos.com/updateengine/rebootlock/",
            Self::Airlock => "com.coreos.airlock/",
        }
    }

    /// Parses the program's semaphores from etcd keys and their `values`. `node` maps a holder's id
    /// to its lockkeeper node id; if it returns `None`, the id is used unchanged.
    #[must_use]
    pub fn read(
        self,
        values: &BTreeMap<String, String>,
        node: impl Fn(&str) -> Option<String>,
    ) -> Found {
        let mut found = Found::new();
        for (key, value) in values {
            let (group, semaphore) = match self.group(key) {
                Some(group) => (group, named(group).and_then(|()| self.semaphore(value, &node))),
                None => (key.as_str(), Err(Problem::NotASemaphoreKey)),
            };
            let semaphore =
                semaphore.map_err(|problem| ForeignError::Key { key: key.clone(), problem });
            if found.insert(group.to_owned(), semaphore).is_some() {
                let why = ForeignError::SameGroup(group.to_owned());
                found.insert(group.to_owned(), Err(why));
            }
        }
        found
    }

    fn group(self, key: &str) -> Option<&str> {
        let rest = key.strip_prefix(self.prefix())?;
        let group = match self {
            Self::Locksmith if rest == "semaphore" => return Some(DEFAULT),
            Self::Locksmith => rest.strip_prefix("groups/")?.strip_suffix("/semaphore")?,
            Self::Airlock => rest.strip_prefix("groups/")?.strip_suffix("/v1/semaphore")?,
        };
        (!group.is_empty() && !group.contains('/')).then_some(group)
    }

    fn semaphore(
        self,
        value: &str,
        node: impl Fn(&str) -> Option<String>,
    ) -> Result<Semaphore, Problem> {
        let (max, free, ids) = self.parse(value).map_err(|error| Problem::Malformed {
            program: self,
            error,
            value: value.to_owned(),
        })?;
        let max = u32::try_from(max).ok().filter(|max| *max > 0);
        let max = max.ok_or_else(|| Problem::Max(value.to_owned()))?;
        if ids.len() > max as usize {
            return Err(Problem::TooManyHolders { holders: ids.len(), max });
        }
        if free.is_some_and(|free| usize::try_from(free) != Ok(max as usize - ids.len())) {
            return Err(Problem::Inconsistent(value.to_owned()));
        }
        Ok(Semaphore { max, held: held(ids, node)? })
    }

    /// Parses a semaphore's JSON into its `max`, its free slots (if the format has them) and its
    /// holders' ids.
    fn parse(self, value: &str) -> Result<(i64, Option<i64>, Vec<String>), serde_json::Error> {
        match self {
            Self::Locksmith => serde_json::from_str(value).map(|their: Locksmith| {
                (their.max, Some(their.semaphore), their.holders.unwrap_or_default())
            }),
            Self::Airlock => serde_json::from_str(value).map(|their: Airlock| {
                let max = i64::try_from(their.total_slots).unwrap_or(i64::MAX);
                (max, None, their.holders.unwrap_or_default())
            }),
        }
    }
}

/// Maps the holders' ids to lockkeeper node ids. Fails on an invalid id, or if a node appears
/// twice.
fn held(ids: Vec<String>, node: impl Fn(&str) -> Option<String>) -> Result<Vec<Held>, Problem> {
    let mut nodes = BTreeSet::new();
    ids.into_iter()
        .map(|id| {
            if id.is_empty() || id.len() > LONGEST_ID || !id.bytes().all(|b| b.is_ascii_graphic()) {
                return Err(Problem::HolderId(id));
            }
            let node = node(&id).unwrap_or_else(|| id.clone());
            if !nodes.insert(node.clone()) {
                return Err(Problem::DuplicateHolder(id));
            }
            Ok(Held { id, node })
        })
        .collect()
}

/// Checks that `group` is a valid group name in lockkeeper, and is not reserved.
fn named(group: &str) -> Result<(), Problem> {
    if group == MEMBERS_GROUP {
        return Err(Problem::ReservedGroup);
    }
    if is_group_name(group) { Ok(()) } else { Err(Problem::GroupName(group.to_owned())) }
}

/// Quotes and truncates untrusted text for an error message.
fn quote_untrusted(text: &str) -> String {
    format!("{:?}", text.chars().take(LONGEST_ID).collect::<String>())
}
