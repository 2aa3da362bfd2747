//! Decides whether a client may [begin its cycle](lockkeeper_lock::turn). Agents ask for that. For other
//! clients, the hub checks their group when they request a slot.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use hyper::StatusCode;
use lockkeeper_core::lock::semaphore::MAX_GROUPS_PER_NODE;
use lockkeeper_fleet::availability::{Applicant, Freshness, Member, check_group};
use lockkeeper_lock::{
    application::Application,
    fleetlock::wire::{ClientParams, ERROR_KIND_QUEUED, TurnRequest},
    turn::RollCalls,
};

use super::{
    handler::FleetLockRequestHandler, recent::RECENT, response::HubResponse, rights::ClientRole,
};

/// How old a reading of all machines may be, for each of them. So reading takes little of the hub's time.
const MAX_AGE_PER_MACHINE: Duration = Duration::from_millis(1);
const MAX_TOKEN_BYTES: usize = 64;

impl FleetLockRequestHandler {
    pub(super) async fn handle_turn_request(
        &self,
        request: TurnRequest,
        role: &ClientRole,
    ) -> Result<HubResponse, HubResponse> {
        let (TurnRequest::Apply(Application { node, .. }) | TurnRequest::Confirm { node, .. }) =
            &request;
        role.require_own_id(node)?;
        Ok(match &request {
            TurnRequest::Apply(application) => {
                check_sizes(application)?;
                let (members, is_known) = (self.members().await?, *role != ClientRole::Anonymous);
                let objection =
                    self.store.judge_application(application, &members, is_known).await?;
                if objection.as_ref().is_some_and(|objection| objection.wait.is_brief) {
                    self.roll_calls.note_change();
                }
                HubResponse::ok_with_json(&objection)
            }
            TurnRequest::Confirm { node, versions } => {
                HubResponse::ok_with_json(&self.store.confirm_versions(node, versions).await?)
            }
        })
    }

    /// Returns the tokens of the roll calls in `group`. If they cannot be read, their callers keep waiting.
    pub(super) async fn roll_calls_in(&self, group: &str) -> BTreeSet<String> {
        let read = async { Ok(Arc::new(self.store.read_value::<RollCalls>().await?.0)) };
        let calls = self.roll_calls.get(RECENT, read).await.unwrap_or_default();
        calls.tokens_in(&[group.to_owned()])
    }

    async fn members(&self) -> Result<Arc<Vec<Member>>, HubResponse> {
        let max_age = MAX_AGE_PER_MACHINE * self.member_count.load(Relaxed);
        let read = async { self.store.read_members().await.map(Arc::new) };
        let members = self.members.get(max_age, Box::pin(read)).await?;
        self.member_count.store(u32::try_from(members.len()).unwrap_or(u32::MAX), Relaxed);
        Ok(members)
    }

    /// Returns the members of the client's group, unless there are none or the client may go down anyway.
    pub(super) async fn members_to_check(
        &self,
        ClientParams { id, group }: &ClientParams,
    ) -> Result<Option<Arc<Vec<Member>>>, HubResponse> {
        let members = self.members().await?;
        let in_group = || members.iter().filter(|member| member.groups.contains(group));
        let mut own_outage = in_group()
            .filter(|member| member.id == *id)
            .flat_map(|member| &member.availability.outage);
        let is_exempt =
            in_group().next().is_none() || own_outage.any(|outage| outage.kind.has_failed());
        Ok((!is_exempt).then_some(members))
    }

    /// Returns the refusal for a client that does not ask by itself, if too few machines of its group would
    /// stay in service. It follows the setting of the group's agents. A holder keeps its slot.
    pub(super) async fn refusal_for_group(
        &self,
        ClientParams { id, group }: &ClientParams,
        role: &ClientRole,
        members: &[Member],
    ) -> Result<Option<HubResponse>, HubResponse> {
        let slots = self.view_group(group).await?.slots;
        let applicant = Applicant {
            id,
            keeps_majority: members
                .iter()
                .any(|member| member.availability.keeps_majority && member.groups.contains(group)),
            freshness: Freshness::OnTime,
            is_known: *role != ClientRole::Anonymous,
        };
        let wait = check_group((group, &slots), members, applicant).err();
        let wait = wait.filter(|_| slots.holder(id).is_none());
        Ok(wait.map(|wait| {
            HubResponse::error_with_status(StatusCode::LOCKED, ERROR_KIND_QUEUED, wait.why)
        }))
    }
}

/// These texts are stored.
fn check_sizes(Application { node, groups, token, .. }: &Application) -> Result<(), HubResponse> {
    let mut params =
        groups.iter().map(|group| ClientParams { id: node.clone(), group: group.clone() });
    if let Some(mistake) = params.find_map(|params| params.validation_error()) {
        return Err(HubResponse::invalid_body(mistake.to_string()));
    }
    if !(1..=MAX_GROUPS_PER_NODE).contains(&groups.len())
        || token.as_ref().is_some_and(|token| token.len() > MAX_TOKEN_BYTES)
    {
        let why = format!(
            "it takes 1 to {MAX_GROUPS_PER_NODE} groups, and a token of at most {MAX_TOKEN_BYTES} bytes"
        );
        return Err(HubResponse::invalid_body(why));
    }
    Ok(())
}
