//! The rules that hold for every kind of change: denial, minimum age, canaries, quarantine and data steps.

use std::collections::BTreeMap;

use lockkeeper_core::{
    change::{
        Change, ChangeItem,
        offer::{Admission, Offer, OfferedItem},
    },
    packages::{
        kept_back::{KeepBackCode, KeepBackReason},
        plan::DataStep,
    },
    quarantine::Quarantine,
};

use crate::{
    age::AgeRule,
    canary::SoakedVersions,
    data_steps::{AdmittedSteps, DataStepRule},
    faulty::FaultyVersions,
};

/// The versions that lockkeeper has installed last, by the names of the change and of the item.
pub type LastInstalled = BTreeMap<String, BTreeMap<String, String>>;

#[derive(Clone, Debug, Default)]
pub struct ChangeRules {
    pub installed: LastInstalled,
    /// The versions that are denied on this machine alone.
    pub faulty: FaultyVersions,
    pub min_age: Option<AgeRule>,
    /// The canary group that this node follows, and the versions that the group has verified.
    pub canary: Option<(String, SoakedVersions)>,
    pub quarantine: Quarantine,
    pub data_steps: DataStepRule,
}

impl ChangeRules {
    /// Returns why the new version of `item` must be kept back. `step` is the data step that it would be.
    pub(crate) fn keep_back_reason(
        &self,
        item: &ChangeItem,
        age: Option<&AgeRule>,
        step: Option<(&DataStep, &AdmittedSteps)>,
    ) -> Option<KeepBackReason> {
        let version = item.version().version;
        let by_canary = || {
            let (group, verified) = self.canary.as_ref()?;
            // A canary that could not ask the registry knows only the image's id.
            verified.keep_back_reason(group, &item.key(&item.new), &item.new)?;
            let why = verified.keep_back_reason(group, &item.key(&version), &version)?;
            Some(KeepBackReason::new(KeepBackCode::Canary, why.to_string()))
        };
        self.faulty
            .keep_back_reason(item)
            .or_else(|| age?.keep_back_reason(&item.key(&version), &version, item.security))
            .or_else(by_canary)
            .or_else(|| {
                item.spellings()
                    .iter()
                    .find_map(|spelling| self.quarantine.keep_back_reason(spelling))
            })
            .or_else(|| {
                step.and_then(|(step, admitted)| self.data_steps.keep_back_reason(step, admitted))
            })
    }

    /// Decides what of `offer` is installed next. Its ordinary items go together or not at all, because
    /// their makers may have tested no mixture. Each data step follows alone, because it cannot go back.
    #[must_use]
    pub fn admit(&self, offer: Offer) -> Admission {
        let was_installed = |item: &&ChangeItem| {
            self.installed.get(&offer.name).and_then(|versions| versions.get(&item.name))
                == Some(&item.new)
        };
        let undone: Vec<ChangeItem> = offer
            .items
            .iter()
            .map(|offered| &offered.item)
            .filter(was_installed)
            .cloned()
            .collect();
        if undone.is_empty() {
            return self.admit_new(offer);
        }
        let undone = Change::new(offer.kind, offer.name.clone(), undone, None);
        let faulty = self.faulty.clone().with_rollback(&undone, jiff::Timestamp::UNIX_EPOCH);
        Admission { undone: Some(undone), ..Self { faulty, ..self.clone() }.admit_new(offer) }
    }

    fn admit_new(&self, Offer { kind, name, items }: Offer) -> Admission {
        let judge = |offered: &OfferedItem, step| {
            let age = self.min_age.as_ref().map(|age| age.knowing(&offered.item, offered.found));
            self.keep_back_reason(&offered.item, age.as_ref(), step)
        };
        let mut admission = Admission { name: name.clone(), ..Admission::default() };
        let (mut ordinary, mut steps) = (Vec::new(), Vec::new());
        for offered in items {
            match self.data_steps.known.find_step_within(&name, &offered) {
                Some(step) => steps.push((offered, step)),
                None => ordinary.push(offered),
            }
        }
        if let Some(why) = ordinary.iter().find_map(|offered| judge(offered, None)) {
            admission
                .kept_back
                .extend(ordinary.into_iter().map(|offered| (offered.item, why.clone())));
        } else if !ordinary.is_empty() {
            let converts = ordinary.iter().find_map(|offered| offered.converts.clone());
            let items = ordinary.into_iter().map(|offered| offered.item).collect();
            admission.ready = Some(Change::new(kind, name.clone(), items, converts));
        }
        for (offered, step) in &steps {
            let admitted =
                if admission.ready.is_some() { &AdmittedSteps::None } else { &AdmittedSteps::All };
            if let Some(why) = judge(offered, Some((step, admitted))) {
                admission
                    .waiting
                    .extend((why.code == KeepBackCode::ConvertsData).then(|| step.clone()));
                admission.kept_back.push((offered.item.clone(), why));
            } else {
                admission.ready = Some(Change::new(
                    kind,
                    name.clone(),
                    vec![offered.item.clone()],
                    Some(step.to_string()),
                ));
            }
        }
        admission
    }
}
