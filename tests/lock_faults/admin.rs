//! A simulated administrator who changes the slot limit, halts groups, and locks and unlocks slots
//! while agents wait.

use std::{sync::Arc, time::Duration};

use jiff::Timestamp;
use lockkeeper_core::lock::{change::SemaphoreAdminOp, semaphore::GroupHalt};
use lockkeeper_lock::{LockStore, LockStoreError};
use support::trace::Intent;
use tokio::time::sleep;

use crate::{
    agent::{admin_change, agent_name, claim, new_store, retry_while_unreachable},
    intent_log::IntentLog,
    plan::AdminAction,
    round::{ActorResult, RoundContext},
};

/// The node id for slots that the administrator takes manually. No agent uses it.
const MANUAL_NODE_ID: &str = "by-hand";

pub struct Admin {
    scene: Arc<RoundContext>,
    store: LockStore,
    scribe: IntentLog,
}

impl Admin {
    pub fn new(scene: Arc<RoundContext>) -> Self {
        let store = new_store(&scene.endpoints, &scene.prefix);
        let scribe = IntentLog::new(&scene.client, &scene.prefix, "admin");
        Self { scene, store, scribe }
    }

    /// Performs the administrator's planned actions, and reverts those that would keep agents
    /// waiting.
    pub async fn run_actions(
        mut self,
        actions: Vec<(Duration, String, AdminAction)>,
    ) -> ActorResult {
        for (after, group, action) in actions {
            sleep(after).await;
            self.scene.tally.count(action_label(&action));
            match action {
                AdminAction::SetMax(max) => self.set_max(&group, max).await?,
                AdminAction::Halt(lasts) => {
                    self.halt(&group, None).await?;
                    sleep(lasts).await;
                    let intent = Intent::Resume { group: group.clone() };
                    self.apply_change(&group, intent, SemaphoreAdminOp::Resume).await?;
                }
                AdminAction::TimedHalt => self.halt(&group, Some(1)).await?,
                AdminAction::Unlock(agent) => self.unlock(&group, agent_name(agent)).await?,
                AdminAction::Lock(lasts) => {
                    self.lock(&group).await?;
                    sleep(lasts).await;
                    self.unlock(&group, MANUAL_NODE_ID.to_owned()).await?;
                }
                AdminAction::Clone(agent) => self.act_as_clone(agent).await?,
            }
        }
        Ok(Vec::new())
    }

    pub async fn set_max(&mut self, group: &str, max: u32) -> Result<(), String> {
        let intent = Intent::SetMax { group: group.to_owned(), max };
        self.apply_change(group, intent, SemaphoreAdminOp::SetMax(max)).await
    }

    async fn halt(&mut self, group: &str, for_secs: Option<u64>) -> Result<(), String> {
        let halt = test_halt(for_secs.is_some());
        let intent = Intent::Halt { group: group.to_owned() };
        self.apply_change(group, intent, SemaphoreAdminOp::Halt { halt, for_secs }).await
    }

    async fn lock(&mut self, group: &str) -> Result<(), String> {
        let intent = Intent::Lock { group: group.to_owned(), node: MANUAL_NODE_ID.to_owned() };
        self.apply_change(group, intent, SemaphoreAdminOp::Lock(claim(MANUAL_NODE_ID, ""))).await
    }

    async fn unlock(&mut self, group: &str, node: String) -> Result<(), String> {
        let intent = Intent::Unlock { group: group.to_owned(), node: node.clone() };
        self.apply_change(group, intent, SemaphoreAdminOp::Unlock(node)).await
    }

    async fn apply_change(
        &mut self,
        group: &str,
        intent: Intent,
        op: SemaphoreAdminOp,
    ) -> Result<(), String> {
        self.scribe.declare(&intent).await;
        let change = admin_change(op);
        let request = || async {
            match self.store.apply_semaphore_change(group, &change).await {
                // A refusal (group full, halted, or already locked) is a valid outcome.
                Ok(_) | Err(LockStoreError::Refused(_)) => Ok(()),
                Err(error) => Err(error),
            }
        };
        retry_while_unreachable("an admin", request).await?;
        self.scribe.declare(&Intent::Rest).await;
        Ok(())
    }

    /// Simulates a machine with a cloned node id that tries to release another agent's slot and
    /// remove its ticket.
    async fn act_as_clone(&self, agent: usize) -> Result<(), String> {
        let (node, zero) = (agent_name(agent), Duration::ZERO);
        let groups = &self.scene.plan.agents[agent].groups;
        let release = || self.store.release_slots(groups, &node, "clone", zero);
        retry_while_unreachable("a clone releases", release).await?;
        let left = retry_while_unreachable("a clone leaves", || {
            self.store.leave_queues(groups, &node, "clone")
        })
        .await?;
        match left {
            None => Ok(()),
            Some(_) => Err(format!("a clone was told that it holds {node}'s slot")),
        }
    }
}

fn action_label(action: &AdminAction) -> &'static str {
    match action {
        AdminAction::SetMax(_) => "admin sets max",
        AdminAction::Halt(_) => "admin halts and resumes",
        AdminAction::TimedHalt => "admin halts for a second",
        AdminAction::Unlock(_) => "admin unlocks",
        AdminAction::Lock(_) => "admin locks and unlocks by hand",
        AdminAction::Clone(_) => "clone releases and leaves under another agent's id",
    }
}

fn test_halt(is_timed: bool) -> GroupHalt {
    GroupHalt {
        reason: "web.service does not start".into(),
        by: "admin".into(),
        since: Timestamp::UNIX_EPOCH,
        release: None,
        expires: is_timed.then_some(Timestamp::UNIX_EPOCH),
        node: None,
    }
}
