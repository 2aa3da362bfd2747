//! The `FindRefusal` method, which the agent calls so that it drains no machine for nothing.

use lockkeeper_api::{error::Error, executor::Refusal};
use lockkeeper_core::{cycle::blocker::CycleBlockerKind, packages::plan::PlanId};

use crate::{context::ExecutorContext, packages::apply, reboot::request, workloads::config_test};

/// Returns why `plan` cannot be installed. Without one, returns why the machine should not reboot.
pub(crate) async fn find(
    context: &ExecutorContext,
    plan: Option<PlanId>,
) -> Result<Option<Refusal>, Error> {
    let Some(plan) = plan else { return Ok(request::find_reboot_refusal(context).await?) };
    if let Some(blocker) = apply::find_plan_blocker(context, &plan).await? {
        return Ok(Some(Refusal::other(&blocker)));
    }
    let failures = config_test::find_config_test_plan_refusal(context, &plan).await;
    Ok(failures.map(|reason| Refusal::new(CycleBlockerKind::ConfigTest, reason)))
}
