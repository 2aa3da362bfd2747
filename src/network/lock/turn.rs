//! Asks the fleet whether a machine may begin its cycle: enough machines of its groups must
//! [stay in service](lockkeeper_fleet::availability), and no other may have the
//! [first use](lockkeeper_core::lock::first_use) of its versions. A hub answers this for its clients.

use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};

use lockkeeper_core::{
    cycle::blocker::CycleBlockerKind,
    lock::{
        first_use::{FirstUse, FirstUses},
        semaphore::GroupViews,
    },
    packages::version::NamedVersion,
    text,
};
use lockkeeper_fleet::availability::{Applicant, Freshness, Member, Wait, check_group, members_of};
use lockkeeper_host::clock;
use serde::{Deserialize, Serialize};

use crate::{
    LockStore, LockStoreError, SharedValue,
    application::{Application, Objection},
    fleetlock::wire::{HUB_TURN_URL_PATH, TurnRequest},
};

/// The calls of so many machines are kept. One that is pushed out early is made again.
const MAX_ROLL_CALLS: usize = 100;
/// In a larger fleet, not all machines read all records when their window opens.
const MAX_MACHINES_FOR_EARLY_CHECK: usize = 200;
/// How often an agent looks for roll calls.
pub const ROLL_CALL_INTERVAL: Duration = Duration::from_secs(10);
/// How often an agent reads the state of its groups.
pub const GROUP_POLL_INTERVAL: Duration = Duration::from_secs(60);

/// The latest roll call of each machine, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RollCalls {
    schema: u32,
    calls: VecDeque<RollCall>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RollCall {
    node: String,
    groups: Vec<String>,
    token: String,
}

impl SharedValue for RollCalls {
    const NAME: &str = "roll-calls";
}

impl SharedValue for FirstUses {
    const NAME: &str = "trials";
}

impl RollCalls {
    /// Returns the tokens of the calls in any of `groups`.
    #[must_use]
    pub fn tokens_in(&self, groups: &[String]) -> BTreeSet<String> {
        let calls =
            self.calls.iter().filter(|call| call.groups.iter().any(|group| groups.contains(group)));
        calls.map(|call| call.token.clone()).collect()
    }
}

impl LockStore {
    /// Returns why the machine may not begin now. If it may, and holds its slot, its first use has begun.
    /// A single machine, a third-party server and a hub before 0.4 never object.
    pub async fn apply_for_turn(
        &self,
        application: &Application,
    ) -> Result<Option<Objection>, LockStoreError> {
        // Asking before queueing only saves a turn in the queue, which is not worth its cost in a large fleet.
        let is_early = application.token.is_none() && !application.has_waited;
        let etcd = match self {
            Self::Local(_) => return Ok(None),
            Self::FleetLock(hub) if is_early && hub.has_large_fleet() => return Ok(None),
            Self::FleetLock(hub) => {
                return Ok(hub
                    .ask_hub(HUB_TURN_URL_PATH, &TurnRequest::Apply(application.clone()))
                    .await?
                    .flatten());
            }
            Self::Etcd(etcd) => etcd,
        };
        if is_early && etcd.count_node_records().await? > MAX_MACHINES_FOR_EARLY_CHECK {
            return Ok(None);
        }
        self.judge_application(application, &self.read_members().await?, true).await
    }

    pub async fn read_members(&self) -> Result<Vec<Member>, LockStoreError> {
        Ok(members_of(&self.read_machines().await?, clock::wall_clock_now()))
    }

    /// Like [`Self::apply_for_turn`], in the store that has the data. The answer has details about other
    /// machines only if the applicant `is_known`.
    pub async fn judge_application(
        &self,
        application: &Application,
        members: &[Member],
        is_known: bool,
    ) -> Result<Option<Objection>, LockStoreError> {
        let Application { node, groups, versions, token, .. } = application;
        let (seen, _) = self.read_value::<FirstUses>().await?;
        let first_use_groups = seen.first_uses.iter().map(|first_use| &first_use.group);
        let all: BTreeSet<String> = groups.iter().chain(first_use_groups).cloned().collect();
        let views = Box::pin(self.view_groups(&Vec::from_iter(all))).await?;

        let attempt = (
            node.as_str(),
            groups.first().map_or("", String::as_str),
            token.as_deref().unwrap_or_default(),
        );
        // Returns the first use to wait for, or else begins the applicant's.
        let begin = |first_uses: &mut FirstUses| {
            first_uses.remove_ended(&seen, &views);
            first_uses.begin_or_find_conflict(attempt, versions)
        };
        let mut next = seen.clone();
        // The queue of its own group usually lasts as long as the first use does.
        let may_queue = |first_use: &FirstUse| {
            token.is_none() && !application.has_waited && groups.contains(&first_use.group)
        };
        if let Some(first_use) = begin(&mut next).filter(|first_use| !may_queue(first_use)) {
            return Ok(Some(first_use_objection(&first_use, &views, is_known)));
        }

        let applicant = Applicant {
            id: node,
            keeps_majority: application.keeps_majority,
            freshness: token.as_deref().map_or(Freshness::Any, Freshness::RollCall),
            is_known,
        };
        let own_views = views
            .iter()
            .filter(|(group, _)| groups.contains(group) && !application.is_out_of_service);
        let waits = own_views.filter_map(|(group, view)| {
            check_group((group, &view.slots), members, applicant).err()
        });
        if let Some(wait) = waits.min_by_key(|wait| wait.is_brief) {
            if let Some(token) = token.clone().filter(|_| wait.is_brief) {
                self.call_roll(RollCall { node: node.clone(), groups: groups.clone(), token })
                    .await?;
            }
            return Ok(Some(Objection { kind: CycleBlockerKind::Group, wait }));
        }

        if token.is_none() || next == seen {
            return Ok(None);
        }
        let write = |first_uses: &mut FirstUses| {
            begin(first_uses);
            Ok(())
        };
        let conflict = begin(&mut self.update_value(write).await?);
        Ok(conflict.map(|first_use| first_use_objection(&first_use, &views, is_known)))
    }

    async fn call_roll(&self, call: RollCall) -> Result<(), LockStoreError> {
        if self.read_value::<RollCalls>().await?.0.calls.contains(&call) {
            return Ok(());
        }
        let add = |all: &mut RollCalls| {
            all.calls.retain(|old| old.node != call.node);
            all.calls.push_back(call.clone());
            all.calls.drain(..all.calls.len().saturating_sub(MAX_ROLL_CALLS));
            Ok(())
        };
        self.update_value(add).await.map(drop)
    }

    /// Returns the tokens of the roll calls in `groups`. A hub sends them with the state of a group. If its
    /// fleet is large, they are those of the last regular poll, because each request costs it a connection.
    pub async fn read_roll_calls(
        &self,
        groups: &[String],
    ) -> Result<BTreeSet<String>, LockStoreError> {
        match self {
            Self::Local(_) => Ok(BTreeSet::new()),
            Self::Etcd(_) => Ok(self.read_value::<RollCalls>().await?.0.tokens_in(groups)),
            Self::FleetLock(hub) => {
                if !hub.has_large_fleet() {
                    self.view_groups(groups).await?;
                }
                Ok(hub.last_roll_calls(groups))
            }
        }
    }

    /// Returns how long the other machines may take to see a roll call.
    #[must_use]
    pub fn roll_call_delay(&self) -> Duration {
        match self {
            Self::FleetLock(hub) if hub.has_large_fleet() => {
                GROUP_POLL_INTERVAL + 2 * ROLL_CALL_INTERVAL
            }
            _ => 2 * ROLL_CALL_INTERVAL,
        }
    }

    /// Ends the first use of those of `versions` that `node` has been trying.
    pub async fn confirm_versions(
        &self,
        node: &str,
        versions: &[NamedVersion],
    ) -> Result<(), LockStoreError> {
        if let Self::FleetLock(hub) = self {
            let request =
                TurnRequest::Confirm { node: node.to_owned(), versions: versions.to_vec() };
            return hub.ask_hub::<()>(HUB_TURN_URL_PATH, &request).await.map(drop);
        }
        if self
            .read_value::<FirstUses>()
            .await?
            .0
            .first_uses
            .iter()
            .all(|first_use| first_use.node != node)
        {
            return Ok(());
        }
        let confirm = |first_uses: &mut FirstUses| {
            first_uses.confirm(node, versions);
            Ok(())
        };
        self.update_value(confirm).await.map(drop)
    }
}

fn first_use_objection(first_use: &FirstUse, views: &GroupViews, is_known: bool) -> Objection {
    let holder = first_use.holder(views);
    let name = holder
        .map_or("another machine".to_owned(), |holder| text::sanitize_to_one_line(&holder.name));
    let versions = if is_known { &first_use.summary } else { "an update" };
    let mut why =
        format!("{name} is the first to try {versions}; this machine waits for the result");
    if holder.is_some_and(|holder| holder.overdue) {
        let node = text::shell_operand(&first_use.node);
        why = format!("{why}, which is overdue. If it is gone for good: `rebootctl unlock {node}`");
    }
    Objection { kind: CycleBlockerKind::FirstUse, wait: Wait { why, is_brief: false } }
}
