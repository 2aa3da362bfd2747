//! Charges a failing workload to the confirmed change that owns it: between cycles, and while a later change
//! is being verified.

use std::collections::BTreeMap;

use lockkeeper_api::error::Error;
use lockkeeper_core::{
    change::{Change, ChangeItem},
    cycle::{
        failure_reason::{shorten_failure_reason, with_disturbances},
        service::{LateFailure, ServiceReport},
    },
    glob::matches_any_glob,
    health::{HealthReport, is_system_unit},
    quarantine::QuarantineEntry,
};
use lockkeeper_host::clock;
use lockkeeper_inspect::edited_config::find_edited_file;
use lockkeeper_workloads::{
    in_service::ServiceMemory,
    late_failures::{AUTOMATIC_ROLLBACK_PERIOD, find_failing_services, has_failed_by_itself},
};

use super::{attribution::Attribution, record_file, service_memory::load_memory};
use crate::{
    changes::{
        self,
        store::ConfirmedChange,
        updater::{Failure, Failures, LikelyCause},
        watched,
    },
    context::ExecutorContext,
    conversions::or_dbus_failed_error,
    disturbances,
    error::WorkloadError,
};

/// Adds the services that have failed since their update to the cycle's record, so that they are started,
/// and have to work, after its rollback or its successor.
pub(crate) fn expect_failed_services(context: &ExecutorContext) -> Result<(), WorkloadError> {
    let failed = load_memory(context).late_failures;
    let before = watched::load(context)?.into_iter().flat_map(|confirmed| confirmed.record.units);
    let expected: BTreeMap<_, _> = before
        .filter(|unit| failed.contains(&unit.name))
        .map(|unit| (unit.name.clone(), unit))
        .collect();
    record_file::edit_workload_record(context, |mut record| {
        record.failing.retain(|name| !failed.contains(name));
        record.units.retain(|unit| !failed.contains(&unit.name));
        record.units.extend(expected.into_values());
        record
    })
}

/// Adds to `report` the changes whose workloads fail now, and notes those of the first in `memory`. That is
/// one which can be rolled back at once, or else the packages, whose rollback the next update would discard.
pub(super) async fn report_late_failure(
    context: &ExecutorContext,
    memory: &mut ServiceMemory,
    report: &mut ServiceReport,
) -> Result<(), Error> {
    let (systemd, now) = (&context.systemd, clock::wall_clock_now());
    let all = watched::load(context)?;
    let mut names = Vec::new();
    if !all.is_empty() {
        names.extend(or_dbus_failed_error(systemd.auto_restart_counts().await)?.into_keys());
        names.extend(or_dbus_failed_error(systemd.failing_units().await)?.into_keys());
    }
    let recorded = all.iter().flat_map(|confirmed| &confirmed.record.units);
    names.extend(
        recorded.filter(|unit| unit.file.starts_with("/etc/init.d/")).map(|unit| unit.name.clone()),
    );
    names.retain(|name| !matches_any_glob(&context.ignore, name));
    let units = or_dbus_failed_error(systemd.read_units(&names).await)?;
    let events =
        if names.is_empty() { Vec::new() } else { systemd.unit_journal_events(None, &names).await };

    let mut found = Vec::new();
    for (newer, confirmed) in all.iter().enumerate().map(|(index, one)| (&all[..index], one)) {
        let ConfirmedChange { change, at, record, .. } = confirmed;
        let latest = newer.first().unwrap_or(confirmed).at;
        let of_service = |(name, text): (String, String)| {
            let unit = units.get(&name);
            let edited = unit.and_then(|unit| {
                find_edited_file(&context.layout.path_under_root("etc"), unit, *at)
            });
            let cause = match &edited {
                Some(_) => LikelyCause::Configuration,
                None if unit.is_some_and(|unit| {
                    has_failed_by_itself(unit, &events, (*at, latest, now))
                }) =>
                {
                    LikelyCause::Update
                }
                None => LikelyCause::Unknown,
            };
            let edited = edited.map(|file| format!(", and {file} was edited after the update"));
            (name, Failure { text: text + &edited.unwrap_or_default(), cause })
        };
        // An engine that does not answer is not the fault of an image, and not the end of its failure either.
        let crashes = changes::updater(change.kind).find_crashes(context, confirmed).await;
        let mut failures = match or_dbus_failed_error(crashes) {
            Err(error) if !confirmed.failing.is_empty() => return Err(error),
            crashes => crashes.unwrap_or_default(),
        };
        failures.extend(
            find_failing_services(&units, &events, record, (*at, now)).into_iter().map(of_service),
        );
        failures.retain(|name, _| {
            !memory.accepted.contains(name)
                && newer.iter().all(|other| other.change.item_restarting(name).is_none())
        });
        report.needs_polling |=
            change.items.iter().flat_map(|item| &item.restarts).any(|name| !is_system_unit(name));
        found.extend(charge(context, confirmed, failures).await?);
    }

    found.sort_by_key(|(failure, _)| (!failure.may_roll_back, failure.change.is_some()));
    let mut found = found.into_iter();
    let (failure, names) = found.next().unzip();
    let since = memory.note_late_failures(names.into_iter().flatten().collect(), now);
    report.late_failure = failure.zip(since).map(|(failure, since)| {
        let others = found.map(|(other, _)| LateFailure { since, ..other }).collect();
        LateFailure { since, others, ..failure }
    });
    Ok(())
}

/// Adds to the failed `report` of the `job`'s change which change from the last hour owns what fails. If the job's
/// own workloads fail too, that is looked for only after its rollback.
pub(crate) async fn find_owner(
    context: &ExecutorContext,
    job: &Change,
    is_rolled_back: bool,
    report: &mut HealthReport,
) -> Result<(), Error> {
    if !is_rolled_back && report.missing.iter().any(|name| job.item_restarting(name).is_some()) {
        return Ok(());
    }
    let now = clock::wall_clock_now();
    let is_recent = |confirmed: &&ConfirmedChange| {
        confirmed.change.name != job.name
            && now.duration_since(confirmed.at) <= AUTOMATIC_ROLLBACK_PERIOD
    };
    for confirmed in watched::load(context)?.iter().filter(is_recent) {
        let describe = |name: &String| {
            let text = report
                .failing
                .iter()
                .find(|text| text.starts_with(name))
                .map_or(name.clone(), ToString::to_string);
            (name.clone(), Failure { text, cause: LikelyCause::Update })
        };
        let mut failures: Failures = report.missing.iter().map(describe).collect();
        // These quote what the workload has printed.
        failures.extend(
            changes::updater(confirmed.change.kind)
                .find_crashes(context, confirmed)
                .await
                .unwrap_or_default(),
        );
        if let Some((failure, names)) = charge(context, confirmed, failures).await? {
            // After a rollback, the failing workloads get the full time to recover.
            report.conclusive = !is_rolled_back && context.keeps_failing(&names).await;
            report.owner = Some(Box::new(failure));
            break;
        }
    }
    Ok(())
}

/// Returns the failure of the `confirmed` change, with its workloads, if any of the `failures` is its own.
async fn charge(
    context: &ExecutorContext,
    confirmed: &ConfirmedChange,
    mut failures: Failures,
) -> Result<Option<(LateFailure, Vec<String>)>, Error> {
    let ConfirmedChange { change, at, record, .. } = confirmed;
    let (suspects, tie, plan): (Vec<_>, _, _) = if change.kind.is_contained() {
        failures.retain(|name, _| change.item_restarting(name).is_some());
        (
            failures
                .keys()
                .filter_map(|name| change.item_restarting(name))
                .map(ChangeItem::suspect)
                .collect(),
            None,
            None,
        )
    } else {
        let names: Vec<String> = failures.keys().cloned().collect();
        let found = Attribution::find(context, &change.id, &names, &record.units)
            .await
            .map_err(|error| Error::failed(&error))?;
        let changed = found.changed_units();
        failures.retain(|name, _| changed.contains(name));
        let (suspects, ties): (_, Vec<_>) = found.direct_suspects().into_iter().unzip();
        (suspects, ties.into_iter().next(), Some(found.plan))
    };
    let names: Vec<String> = failures.keys().cloned().collect();
    watched::note_failing(context, change, &names)?;
    if failures.is_empty() {
        return Ok(None);
    }
    let may_roll_back = change.converts.is_none()
        && failures.values().all(|failure| failure.cause == LikelyCause::Update);
    let is_edited = failures.values().all(|failure| failure.cause == LikelyCause::Configuration);
    let texts: Vec<String> =
        failures.into_values().map(|failure| failure.text).chain(tie).collect();
    let disturbances = disturbances::find(context, *at, &Vec::from_iter(&names)).await;
    let reason =
        shorten_failure_reason(&with_disturbances(&texts.join("; ").into(), &disturbances));
    let entry =
        QuarantineEntry::new(suspects, plan.as_ref(), ("", &reason), *at).with_image_ids([change]);
    let failure = LateFailure {
        entry: QuarantineEntry { plan: Some(change.id.clone()), ..entry },
        since: clock::wall_clock_now(),
        may_roll_back,
        is_edited,
        services: if change.kind.is_contained() {
            [].into()
        } else {
            names.iter().cloned().collect()
        },
        disturbances,
        change: change.kind.is_contained().then(|| Box::new(change.clone())),
        converts: change.converts.clone(),
        others: Vec::new(),
    };
    Ok(Some((failure, names)))
}
