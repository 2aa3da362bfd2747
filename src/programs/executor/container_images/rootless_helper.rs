//! The part of a rootless update that runs as the user, in the per-user helper. It uses the same code as
//! root does, with a journal of its own. Which images may be installed is decided by [root](super::rootless).

use std::sync::PoisonError;

use lockkeeper_containers as containers;
use lockkeeper_core::{change::offer::Admission, health::HealthReport};
use lockkeeper_host::state_file;
use lockkeeper_workloads::container_images::plan::GroupPlan;
use serde_json::{Value, json};

use super::{
    clean_up, health, pull, retag,
    rootless_protocol::{FoundImages, ImageRequest, ImageTask},
    survey, update,
};
use crate::{
    changes::updater::UndoCause, context::ExecutorContext, error::WorkloadError,
    rules::UpdateSettings,
};

/// Carries out a request of root's.
pub(crate) async fn handle(
    context: ExecutorContext,
    request: ImageRequest,
) -> Result<Value, WorkloadError> {
    let ImageRequest { task, rules, record } = request;
    let (settings, change) = (rules.settings(), rules.change.clone());
    let context = &ExecutorContext { user_images: Some(rules), ..context };
    if let Some(record) = record {
        state_file::write_state_file(&context.record_file, &record)?;
    }
    Ok(match (task, change) {
        (ImageTask::Find { pulls }, _) => json!(find(context, &settings, pulls).await?),
        (ImageTask::DescribeUpkeep, _) => json!(survey::describe_image_upkeep(context).await?),
        (ImageTask::Install, Some(change)) => {
            json!(update::update_containers(context, &change).await?)
        }
        (ImageTask::Judge { has_failed }, _) => {
            let mut report = HealthReport::default();
            health::check_updated_containers(context, &mut report, has_failed).await?;
            json!(report)
        }
        (ImageTask::Undo, Some(change)) => {
            update::reopen_rollback(context)?;
            json!(update::roll_back_containers(context, &change, UndoCause::Failure).await?)
        }
        (ImageTask::Confirm, _) => json!(clean_up::confirm_container_update(context).await?),
        (ImageTask::FindCrashes, Some(change)) => {
            let mut failing = context.systemd.failing_units().await?;
            failing.retain(|name, _| change.item_restarting(name).is_some());
            json!(failing.into_keys().collect::<Vec<_>>())
        }
        (_, None) => Value::Null,
    })
}

async fn find(
    context: &ExecutorContext,
    settings: &UpdateSettings,
    pulls: bool,
) -> Result<FoundImages, WorkloadError> {
    let (mut found, mut admissions) = (FoundImages::default(), Vec::new());
    if pulls {
        admissions = pull::pull_container_images(context, settings, &mut found.report).await?;
    } else {
        retag::recover_interrupted_pull(context).await?;
        let survey = survey::Survey::take(context, settings).await?;
        for client in containers::connect_active_engines(&context.systemd).await? {
            admissions.extend(
                survey.plan(&client).await?.plans.into_iter().filter_map(GroupPlan::into_admission),
            );
        }
    }
    let offers = context
        .user_images
        .iter()
        .flat_map(|images| images.offers.lock().unwrap_or_else(PoisonError::into_inner).clone());
    for offer in offers {
        let is_own = |admission: &&Admission| {
            admission.items().any(|item| offer.items.iter().any(|offered| offered.item == *item))
        };
        let refusal = admissions
            .iter()
            .find(is_own)
            .map(|admission| admission.kept_back.first().map(|(_, why)| why.text.to_string()));
        found.offers.extend(refusal.map(|refusal| (offer, refusal)));
    }
    Ok(found)
}
