//! The requests and responses that root and a per-user helper exchange about the user's container images.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use lockkeeper_config::settings::Settings;
use lockkeeper_core::{
    change::{
        Change,
        offer::{Admission, Offer},
    },
    packages::kept_back::KeepBackReason,
};
use lockkeeper_releases::pins::ImagePinPolicy;
use lockkeeper_workloads::{container_images::pull::ImagePullReport, record::WorkloadRecord};
use serde::{Deserialize, Serialize};

use crate::rules::UpdateSettings;

/// Root's settings and decisions for a user's images.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct UserImageRules {
    /// `containers.pull` and `containers.update`.
    pub pull: Vec<String>,
    pub update: Vec<String>,
    pub allowed: ImagePinPolicy,
    /// The change that the task is about, without the user's name.
    pub change: Option<Change>,
    /// Why root keeps images back, by their ids. This is only set for a description.
    #[serde(default)]
    pub waiting: BTreeMap<String, KeepBackReason>,
    /// The offers that [`Self::admit`] has received.
    #[serde(skip)]
    pub offers: Mutex<Vec<Offer>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ImageTask {
    /// Answered with [`FoundImages`].
    Find {
        pulls: bool,
    },
    DescribeUpkeep,
    Install,
    Judge {
        has_failed: bool,
    },
    Undo,
    Confirm,
    /// Answered with the names of the change's units that have failed.
    FindCrashes,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ImageRequest {
    pub task: ImageTask,
    pub rules: UserImageRules,
    /// The user's part of the cycle's record.
    pub record: Option<WorkloadRecord>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct FoundImages {
    /// Each with why it cannot be installed, if it cannot.
    pub offers: Vec<(Offer, Option<String>)>,
    pub report: ImagePullReport,
}

impl UserImageRules {
    pub fn settings(&self) -> UpdateSettings {
        let mut settings = Settings::default();
        (settings.containers.pull, settings.containers.update) =
            (self.pull.clone(), self.update.clone());
        settings.into()
    }

    /// Lets the images of the change through, or all if there is none.
    pub(super) fn admit(&self, offer: Offer) -> Admission {
        self.offers.lock().unwrap_or_else(PoisonError::into_inner).push(offer.clone());
        let mut items: Vec<_> = offer.items.into_iter().map(|offered| offered.item).collect();
        items.retain(|item| {
            self.change
                .as_ref()
                .is_none_or(|change| change.items.iter().any(|changed| changed.name == item.name))
        });
        let converts = self.change.as_ref().and_then(|change| change.converts.clone());
        let why = items.iter().find_map(|item| self.waiting.get(&item.new));
        let ready =
            (!items.is_empty()).then(|| Change::new(offer.kind, offer.name, items, converts));
        let mut admission = Admission { ready, ..Admission::default() };
        if let Some(why) = why {
            admission.refuse(why);
        }
        admission
    }
}
