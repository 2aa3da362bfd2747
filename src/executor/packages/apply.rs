//! The `Apply` method: checks that a staged plan may still be installed, and runs its package
//! transaction.

use jiff::Timestamp;
use lockkeeper_api::{error::Error, executor::ApplyReport};
use lockkeeper_core::{error::chain, packages::plan::PlanId};
use lockkeeper_host::{clock, forgets, layout::Layout};
use lockkeeper_images::image_plan::{self, ImagePlan};
use lockkeeper_packages::{
    Expected, PackageError, faulty, package_manager,
    plans::{self, Outcome, Way},
    snapshot,
};

use super::{
    objection::Objection,
    run::{Run, RunError},
};
use crate::{
    answer::{done, packages},
    channel,
    context::Context,
    rules::Rules,
};

/// Converts the outcome of an installation into the report for the agent.
#[must_use]
pub fn apply_report(outcome: Outcome) -> ApplyReport {
    match outcome {
        Outcome::Complete => ApplyReport::Applied,
        Outcome::Refused { reason } => ApplyReport::Refused { reason },
        Outcome::Failed { reason } => ApplyReport::Failed { reason, alone: false },
    }
}

/// Returns why the current configuration forbids starting a plan: the plan was selected under other
/// settings, or its release is no longer trusted. The agent checks the settings too, but other
/// callers must not bypass them. A plan that has already started is never blocked.
///
/// `choice` is the fingerprint of the current selection settings, or `None` if they are unreadable.
/// `channel_dirs` is set if a channel is configured.
pub fn against(
    layout: &Layout,
    id: &PlanId,
    choice: Option<&str>,
    follows: Option<&channel::Places>,
    now: Timestamp,
) -> Result<Option<Objection>, PackageError> {
    let result = plans::result(layout, id, Way::There)?;
    let ended = matches!(result, Some(Outcome::Complete | Outcome::Failed { .. }));
    if ended || plans::is_under_way(layout, id)? {
        return Ok(None);
    }
    let Some(choice) = choice else {
        return Ok(Some(Objection::NoRules));
    };
    if plans::choice(layout, id)?.as_deref() == Some(choice) {
        return follows.map_or(Ok(None), |places| channel::against(places, layout, id, now));
    }
    if !plans::exists(layout, id) {
        return Ok(Some(Objection::NotStaged(id.clone())));
    }
    Ok(Some(Objection::OtherRules(id.clone())))
}

/// Returns why a plan must not start now, if the configuration, the image slots, a volatile file
/// system or the package manager forbids it.
pub(crate) async fn objection(context: &Context, id: &PlanId) -> Result<Option<Objection>, Error> {
    let rules = Rules::read(&context.config);
    let choice = rules.as_ref().map(|rules| rules.choice.as_str());
    let follows = rules.as_ref().is_some_and(|rules| rules.channel.is_some());
    let follows = follows.then_some(&context.channel);
    let layout = &context.layout;
    let refused = packages(against(layout, id, choice, follows, clock::wall()))?;
    match packages(ImagePlan::of(layout, id))? {
        _ if refused.is_some() => Ok(refused),
        Some(image) => Ok(done(image.against())?.map(Objection::Slots)),
        None if packages(plans::attempts(layout, id, Way::There))? > 0 => Ok(None),
        None => {
            let volatile = forgets::volatile(layout).map(Objection::Volatile);
            // Check now, because the package manager would otherwise refuse only after the node has
            // been drained.
            let refusal = packages(package_manager::of(layout))?.against().await;
            match volatile.or(refusal.map(Objection::Packages)) {
                Some(why) => Ok(Some(why)),
                None => Ok(done(image_plan::against_packages(layout))?.map(Objection::Slots)),
            }
        }
    }
}

/// Installs a staged plan and waits for the transaction to finish. A plan that was rolled back must
/// be staged again first.
pub async fn apply(run: &Run<'_>) -> Result<ApplyReport, RunError> {
    let plan = match plans::load(run.layout, run.id) {
        Ok(plan) => plan,
        Err(error) => return Ok(unreadable(run.layout, run.id, &error)),
    };
    if plans::is_gone_back_from(run.layout, run.id)? {
        let id = run.id.short();
        let reason = format!("plan {id} was rolled back; to try it again, stage it again");
        return Ok(ApplyReport::Refused { reason });
    }
    let report = apply_report(run.to_its_end().await?);
    let ApplyReport::Failed { reason, .. } = report else { return Ok(report) };
    // An unreadable list of faulty packages must not hide why the transaction failed. The failure
    // then halts the group.
    let alone = packages(faulty::recall(run.layout)).is_ok_and(|faulty| faulty.is_in(&plan));
    Ok(ApplyReport::Failed { reason, alone })
}

/// Returns the report for a plan whose document is unreadable: failed if its transaction may have
/// started, otherwise refused.
pub(crate) fn unreadable(layout: &Layout, id: &PlanId, error: &PackageError) -> ApplyReport {
    let reason = chain(error);
    if plans::is_under_way(layout, id).unwrap_or(true) {
        ApplyReport::Failed { reason, alone: false }
    } else {
        ApplyReport::Refused { reason }
    }
}

/// Returns one message for each problem with a plan's packages, for the `Verify` method. The
/// transaction itself has already checked that exactly the plan was installed.
pub async fn verify_installed(
    layout: &Layout,
    id: &PlanId,
    expected: Expected,
) -> Result<Vec<String>, PackageError> {
    let plan = plans::load(layout, id)?;
    if let Some(left) = snapshot::left_behind(layout).await? {
        let why = "the node still runs on the root file system that was rolled back, and must reboot";
        return Ok(vec![format!("plan {left}: {why}")]);
    }
    package_manager::of(layout)?.problems(&plan, expected).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packages::run::tests::layout;

    #[test]
    fn a_plan_that_cannot_be_read_is_refused_only_when_it_was_never_begun() {
        let (_dir, layout, id) = layout();
        let error = plans::load(&layout, &id).unwrap_err();
        let refused = unreadable(&layout, &id, &error);
        assert!(matches!(refused, ApplyReport::Refused { .. }), "{refused:?}");
        assert!(!plans::any_under_way(&layout).unwrap());
        plans::count_attempts(&layout, &id, Way::There, 1).unwrap();
        assert!(plans::any_under_way(&layout).unwrap());
        let failed = unreadable(&layout, &id, &error);
        assert!(matches!(failed, ApplyReport::Failed { .. }), "{failed:?}");
    }
}
