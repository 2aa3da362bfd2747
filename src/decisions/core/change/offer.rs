//! New versions as a registry or a store offers them, and what the rules let through.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{Change, ChangeItem, ChangeKind};
use crate::packages::{kept_back::KeepBackReason, plan::DataStep, version::NamedVersion};

/// The new versions of everything that is updated together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    pub kind: ChangeKind,
    /// The [`Change::name`].
    pub name: String,
    pub items: Vec<OfferedItem>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfferedItem {
    pub item: ChangeItem,
    /// What the old and the new version say about the programs in them, for the list of data steps.
    pub contents: [Vec<NamedVersion>; 2],
    /// Set if an administrator has declared that each new version converts data.
    pub converts: Option<String>,
    /// When this machine first found the new version, if its kind keeps track of that.
    pub found: Option<Timestamp>,
}

/// The part of an [`Offer`] that may be installed now, and the rest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Admission {
    /// The [`Offer::name`].
    pub name: String,
    pub ready: Option<Change>,
    pub kept_back: Vec<(ChangeItem, KeepBackReason)>,
    /// The data steps that wait only for an approval.
    pub waiting: Vec<DataStep>,
    /// The versions that were installed here, and are on offer again: a person has undone them.
    pub undone: Option<Change>,
}

impl From<Change> for Offer {
    fn from(Change { kind, name, items, .. }: Change) -> Self {
        Self {
            kind,
            name,
            items: items
                .into_iter()
                .map(|item| OfferedItem { item, ..OfferedItem::default() })
                .collect(),
        }
    }
}

impl Admission {
    pub fn items(&self) -> impl Iterator<Item = &ChangeItem> + Clone {
        self.ready
            .iter()
            .flat_map(|change| &change.items)
            .chain(self.kept_back.iter().map(|(item, _)| item))
    }

    /// Keeps all items back for the reason `why`, whatever the rules have said.
    pub fn refuse(&mut self, why: &KeepBackReason) {
        let kept_back = self.items().map(|item| (item.clone(), why.clone())).collect();
        (self.ready, self.kept_back, self.undone) = (None, kept_back, None);
    }
}
