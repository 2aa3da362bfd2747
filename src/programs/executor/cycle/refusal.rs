//! The `FindRefusal` method, which the agent calls so that it drains no machine for nothing.

use lockkeeper_api::{error::Error, executor::Refusal};
use lockkeeper_config::settings::ApplyMode;
use lockkeeper_core::{cycle::blocker::CycleBlockerKind, packages::plan::PlanId};
use lockkeeper_host::memory::available_memory;
use lockkeeper_packages::{PackageError, TransactionRefusal, file_system::find_shortage, plans};

use crate::{
    context::ExecutorContext, conversions::or_dbus_package_error,
    package_manager::detect_package_manager, packages::apply, reboot::request,
    rules::UpdateSettings, workloads::config_test,
};

/// Returns why `plan` cannot be installed. Without one, returns why the machine should not reboot.
pub(crate) async fn find(
    context: &ExecutorContext,
    plan: Option<PlanId>,
) -> Result<Option<Refusal>, Error> {
    let Some(plan) = plan else { return Ok(request::find_reboot_refusal(context).await?) };
    if let Some(blocker) = apply::find_plan_blocker(context, &plan).await? {
        return Ok(Some(Refusal::other(&blocker)));
    }
    if let Some(refusal) = or_dbus_package_error(find_lack(context, &plan).await)? {
        return Ok(Some(refusal));
    }
    let failures = config_test::find_config_test_plan_refusal(context, &plan).await;
    Ok(failures.map(|reason| Refusal::new(CycleBlockerKind::ConfigTest, reason)))
}

/// Returns what the machine lacks to begin the installation of the packages of plan `id`.
async fn find_lack(
    context: &ExecutorContext,
    id: &PlanId,
) -> Result<Option<Refusal>, PackageError> {
    let layout = &context.layout;
    let plan = plans::load_stored_plan(layout, id)?;
    if plan.image.is_some() || plans::is_plan_in_use(layout, id) {
        return Ok(None);
    }
    if !plans::is_staged(layout, id) {
        return Ok(Some(Refusal::other(&TransactionRefusal::NotStaged(plan.id))));
    }
    let needs = detect_package_manager(layout)?.installation_needs(&plan).await?;
    if let Some(shortage) = find_shortage(needs.disk)? {
        return Ok(Some(Refusal::other(&shortage)));
    }
    // No service runs while a boot installs the update.
    let is_online = UpdateSettings::read(&context.config_root)
        .is_none_or(|rules| rules.packages.apply == ApplyMode::Online);
    let available = available_memory(layout.root()).filter(|_| is_online);
    let lack = available.and_then(|bytes| needs.heaviest_step.describe_lack(bytes));
    Ok(lack.map(|reason| Refusal::new(CycleBlockerKind::Memory, reason)))
}
