//! `Restore`: start what ran before and does not run now.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::join;
use lockkeeper_core::workloads::{
    record::{Record, RecordedContainer, RecordedUnit, Unit},
    restore_policy::{LONGEST_HEALTH_TIMEOUT, Restore},
    waves::{Wave, waves},
    workload_state::{Observed, WorkloadState},
    wrapped::is_made_up,
};
use lockkeeper_host::clock;
use lockkeeper_systemd::jobs::Started;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::{
    bring_up::bring_up,
    ends, leftover,
    look::{look, look_closely},
    record, record_file, resurrected,
    seen::Seen,
    users,
};
use crate::{context::Context, error::WorkloadError};

/// How often the node is looked at while others bring things back.
const EVERY: Duration = Duration::from_millis(500);
/// How often systemd is asked whether the boot is over.
const BOOTING: Duration = Duration::from_millis(100);
/// A simple service counts as started before its program is: its state is read this much later.
const SETTLING: Duration = Duration::from_secs(1);
/// What a boot makes by a script (rc.local, cron's `@reboot`) may come this long after its end.
const NAMELESS: Duration = Duration::from_secs(10);
/// How long all units together may take to start.
const STARTING: Duration = Duration::from_secs(180);
/// The same where others wait to hear how the node is.
const AGAIN: Duration = Duration::from_secs(20);
/// As long as something comes up, what is still down is tried again at once, so often: it may have needed that.
const PASSES: usize = 4;
/// How often a user's process, which is not asked again, tries what does not come up.
const TRIES: usize = 6;
/// What stands for reading unit files again among the names of what is tried.
const RELOAD: &str = "daemon-reload";

/// Lets systemd and the engines do their part, at most for `grace`, then starts what is still down, in the order
/// of before, and gives those with a time limit of their own the time to become healthy. Answers with what it
/// started. What does not come up is tried [`again`], and left to `Verify` to judge.
pub async fn restore(context: &Context, grace: Duration) -> Result<Vec<String>, WorkloadError> {
    record::renew(context, record::Before::Restore).await;
    let Some(record) = record_file::load(context)? else {
        info!("there is no record: nothing to restore");
        return Ok(Vec::new());
    };
    by(context, &context.spared(record).await, grace).await
}

/// Starts once more what was down at the last look and still is, each after a pause that grows. Answers with what
/// it started.
pub async fn again(context: &Context) -> Result<Vec<String>, WorkloadError> {
    let down = context.bringing().down.clone();
    if down.is_empty() {
        return Ok(Vec::new());
    }
    let Some(record) = record_file::load(context)? else { return Ok(Vec::new()) };
    let record = context.spared(record).await;
    let seen = look_closely(context, &record).await?;
    let seen = with_late_files(context, &record, seen).await?;
    let due = |name: &str| down.contains(name) && is_due(context, name);
    pass(context, &record, &seen, &due, AGAIN).await
}

fn is_due(context: &Context, name: &str) -> bool {
    context.bringing().tries.is_due(name, clock::mono())
}

/// The same by a given record: the system's, or that of the user whose process this is.
pub(crate) async fn by(
    context: &Context,
    record: &Record,
    grace: Duration,
) -> Result<Vec<String>, WorkloadError> {
    let mut seen = await_others(context, record, Instant::now() + grace).await?;
    ends::explain(context, record, &mut seen).await?;
    let mut started = Vec::new();
    let booted = context.systemd.this_boot().await?.0 != record.boot_id;
    if booted && record.containers.iter().any(|own| is_down_by_hand(own, &seen.observed)) {
        // Units need not wait for that.
        let units = |name: &str| record.units.iter().any(|unit| unit.name == name);
        started.extend(pass(context, record, &seen, &units, STARTING).await?);
        sleep(NAMELESS).await;
        seen = look_closely(context, record).await?;
    }
    report_gone(record, &seen.observed);
    resurrected::see_to(context, record).await;
    // What users run may need the system's units, and goes its way beside the containers.
    let own = async {
        let started = bring_back(context, record, seen).await?;
        await_health(context, record).await.map(|seen| (started, seen))
    };
    let (own, of_users) = join(own, users::restore(context, record, grace)).await;
    let (own, seen) = own?;
    started.extend(own.into_iter().chain(of_users));
    context.bringing().restored = Some(clock::wall());
    for text in seen.observed.missed(record, Restore::BestEffort) {
        warn!("{text}: it need not be back, so the node does not fail for it");
    }
    Ok(started)
}

/// Starts what is down, and what needed that and has failed without it once more.
async fn bring_back(
    context: &Context,
    record: &Record,
    mut seen: Seen,
) -> Result<Vec<String>, WorkloadError> {
    let (mut started, mut tries) = (Vec::new(), 1);
    seen = with_late_files(context, record, seen).await?;
    for _ in 0..PASSES {
        if down(record, &seen.observed).is_empty() {
            return Ok(started);
        }
        // A boot's own jobs may take their time to fail once more: they are for later.
        let late: Vec<String> = seen.observed.failed_at_boot(record).collect();
        let due = |name: &str| !late.iter().any(|late| late == name);
        let up = pass(context, record, &seen, &due, STARTING).await?;
        let stuck = up.is_empty();
        started.extend(up);
        if stuck {
            break;
        }
        seen = look_closely(context, record).await?;
    }
    while context.systemd.runtime().is_some() && tries < TRIES {
        seen = look_closely(context, record).await?;
        let down = down(record, &seen.observed);
        if down.is_empty() {
            break;
        }
        if down.iter().any(|name| is_due(context, name)) {
            tries += 1;
            let due = |name: &str| is_due(context, name);
            started.extend(pass(context, record, &seen, &due, STARTING).await?);
        }
        sleep(EVERY).await;
    }
    Ok(started)
}

/// Has systemd read its files again where some have appeared since: on the disk of the application itself.
async fn with_late_files(
    context: &Context,
    record: &Record,
    seen: Seen,
) -> Result<Seen, WorkloadError> {
    if !seen.observed.lacks_a_reload(record) || !is_due(context, RELOAD) {
        return Ok(seen);
    }
    info!("files of units have appeared since systemd read them: having it read them again");
    context.bringing().tries.note(RELOAD, None, clock::mono());
    context.systemd.reload().await?;
    look_closely(context, record).await
}

/// Starts what is down and `due`, in the order of before; answers with what is up now by that.
async fn pass(
    context: &Context,
    record: &Record,
    seen: &Seen,
    due: &impl Fn(&str) -> bool,
    limit: Duration,
) -> Result<Vec<String>, WorkloadError> {
    let now = &seen.observed;
    let deadline = Instant::now() + limit;
    let units = units_down(record, now).filter(|name| due(name)).collect::<Vec<_>>();
    let places = 0..record.containers.len();
    let places = places.filter(|at| is_down(&record.containers[*at], now));
    let places = places.filter(|at| due(&record.containers[*at].to_string())).collect::<Vec<_>>();
    let (mut started, mut ends) = (Vec::new(), BTreeMap::new());
    for wave in waves(record, &units, &places) {
        match wave {
            Wave::Units(names) => {
                let left = deadline.saturating_duration_since(Instant::now());
                ends.extend(context.systemd.start(&names, left).await?);
            }
            Wave::Containers(places) => {
                started.extend(bring_up(context, seen, record, &places).await);
            }
        }
    }
    started.extend(settled(context, ends).await?);
    // Of those that failed before as well, and are started again by systemd.
    let failing = context.systemd.failing().await?;
    let failing = failing.into_values().filter(|unit| due(&unit.name)).collect::<Vec<_>>();
    let cleared = clear_leftovers(context, record, &failing).await;
    if !cleared.is_empty() {
        let ends = context.systemd.start(&cleared, STARTING).await?;
        started.extend(settled(context, ends).await?);
    }
    Ok(started)
}

/// Names of everything that lockkeeper would start now.
pub(crate) fn down(record: &Record, now: &Observed) -> BTreeSet<String> {
    let containers = record.containers.iter().filter(|own| is_down(own, now));
    let mut down: BTreeSet<String> = units_down(record, now).collect();
    down.extend(containers.map(ToString::to_string));
    down.extend(now.lacks_a_reload(record).then(|| RELOAD.to_owned()));
    down
}

fn is_down(own: &RecordedContainer, now: &Observed) -> bool {
    own.restore != Restore::No && matches!(now.container(own), WorkloadState::Down(_))
}

/// Nobody has named it, and lockkeeper would start it.
fn is_down_by_hand(own: &RecordedContainer, now: &Observed) -> bool {
    is_made_up(&own.name) && matches!(now.container(own), WorkloadState::Down(_))
}

/// Looks until every container that may take its time is healthy, or its time is over.
async fn await_health(context: &Context, record: &Record) -> Result<Seen, WorkloadError> {
    let deadline = Instant::now() + LONGEST_HEALTH_TIMEOUT;
    loop {
        let seen = look(context, record).await?;
        let patient = |c: &&RecordedContainer| {
            c.restore == Restore::Required && seen.observed.may_become_healthy(c)
        };
        if record.containers.iter().find(patient).is_none() || Instant::now() >= deadline {
            return Ok(seen);
        }
        sleep(EVERY).await;
    }
}

/// Looks until nothing more is to be expected from others, or until `deadline`.
async fn await_others(
    context: &Context,
    record: &Record,
    deadline: Instant,
) -> Result<Seen, WorkloadError> {
    loop {
        let state = context.systemd.state().await?;
        let booting = matches!(state.as_str(), "initializing" | "starting");
        let late = Instant::now() >= deadline;
        // A boot has other things to do than to be looked at.
        if !booting || late {
            let seen = look(context, record).await?;
            if late || !expecting(record, &seen.observed) {
                return Ok(seen);
            }
        }
        let pause = if booting { BOOTING } else { EVERY };
        sleep(pause.min(deadline.saturating_duration_since(Instant::now()))).await;
    }
}

/// Whether systemd or an engine is still going to bring something up. An engine answers only when it has started
/// what it starts at boot: what is down then, such as a container that a hook has stopped, waits for nobody.
fn expecting(record: &Record, now: &Observed) -> bool {
    let mut units = record.units.iter().filter(|u| u.restore != Restore::No);
    let mut containers = record.containers.iter().filter(|c| c.restore != Restore::No);
    units
        .any(|unit| matches!(now.unit(unit), WorkloadState::Coming(_) | WorkloadState::Starting(_)))
        || containers.any(|own| matches!(now.container(own), WorkloadState::Coming(_)))
}

/// The units that nobody is going to start: those of before, and what the boot has started in vain.
fn units_down<'a>(record: &'a Record, now: &'a Observed) -> impl Iterator<Item = String> + 'a {
    let is_down = |unit: &&RecordedUnit| matches!(now.unit(unit), WorkloadState::Down(_));
    wanted(record).filter(is_down).map(|unit| unit.name.clone()).chain(now.failed_at_boot(record))
}

/// Nothing is mounted by way of what needs it, either.
fn wanted(record: &Record) -> impl Iterator<Item = &RecordedUnit> {
    record.units.iter().filter(|unit| unit.restore != Restore::No && unit.mounts.is_none())
}

/// The units that may start now, since what was left of their containers is removed.
async fn clear_leftovers(context: &Context, record: &Record, failing: &[Unit]) -> Vec<String> {
    let mut cleared = Vec::new();
    for unit in failing.iter().filter(|unit| wanted(record).any(|own| own.name == unit.name)) {
        if leftover::clear(context, record, unit).await {
            cleared.push(unit.name.clone());
        }
    }
    cleared
}

/// Which of the units that were started are up, a moment later; what was said of the others is remembered.
async fn settled(
    context: &Context,
    ends: BTreeMap<String, Started>,
) -> Result<Vec<String>, WorkloadError> {
    if ends.is_empty() {
        return Ok(Vec::new());
    }
    sleep(SETTLING).await;
    let names: Vec<String> = ends.keys().cloned().collect();
    let units = context.systemd.units(&names).await?;
    let mut started = Vec::new();
    for (name, end) in ends {
        let active = units.get(&name).map(|unit| unit.active.as_str()).unwrap_or_default();
        let up = matches!(active, "active" | "activating" | "reloading");
        // That it has failed, it says itself.
        let plain = end == Started::Done || end == Started::Ended("failed".to_owned());
        let said = (!up && !plain).then(|| end.to_string());
        context.bringing().tries.note(&name, said.as_deref(), clock::mono());
        if up {
            started.push(name);
        } else {
            warn!("{name} could not be started: {end}, and it is {active}");
        }
    }
    Ok(started)
}

fn report_gone(record: &Record, now: &Observed) {
    let units = record.units.iter().map(|u| now.unit(u));
    let containers = record.containers.iter().map(|c| now.container(c));
    for standing in units.chain(containers) {
        if let WorkloadState::Gone(text) = standing {
            warn!("{text}: it ran before and is not missed");
        }
    }
}
