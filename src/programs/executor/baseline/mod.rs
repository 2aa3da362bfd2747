//! Takes the baseline before an update, and checks it at each health poll afterwards. The rules are
//! in [`lockkeeper_workloads::baseline`]; this module makes the measurements.

pub(crate) mod containers;
mod files;
pub mod firewall;
pub(crate) mod guests;
mod helper_unit;
mod settings;
mod sites;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use lockkeeper_core::{error::format_error_chain, glob::matches_any_glob, packages::plan::PlanId};
use lockkeeper_host::processes::list_processes;
use lockkeeper_inspect::{loader, login_modules, sockets};
use lockkeeper_workloads::{
    baseline::{
        BaselineFact,
        judge::{BaselineComparison, BaselineFactStatus, network_probes_for_facts},
        observed::{BaselineMeasurements, SSSD_UNIT},
        select::{is_renumbered, select_baseline_facts},
    },
    record::WorkloadRecord,
};
use tokio::time::Instant;
use tracing::{info, warn};

use self::helper_unit::measure_network;
use crate::{
    calls::is_own_executable_replaced,
    context::ExecutorContext,
    conversions::or_dbus_failed_error,
    workloads::{config_test, programs, record_file, users},
};

const RIVAL_STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// Whether taking the baseline may start test containers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NetworkBaselinePurpose {
    Update,
    /// `rebootctl workloads`, which changes nothing.
    Preview,
}

/// A fact that does not hold.
#[derive(Debug)]
pub(crate) struct BaselineViolation {
    pub(crate) fact: BaselineFact,
    pub(crate) text: String,
    /// The fact may only be late, so `verify.fail_fast` does not apply.
    pub(crate) may_come_late: bool,
}

/// The result of checking the baseline once.
#[derive(Debug, Default)]
pub(crate) struct BaselineReport {
    pub(crate) violations: Vec<BaselineViolation>,
    /// Facts that do not hold, but say nothing about the update. They become incidents when the cycle ends.
    pub(crate) lost: Vec<BaselineFact>,
    /// Problems that make the machine unhealthy for now, but belong to no fact.
    pub(crate) problems: Vec<String>,
    /// For each stopped workload whose port is taken, a clause that names the holder.
    pub(crate) port_holders: BTreeMap<String, String>,
}

/// Returns `record` with the facts that hold now. If the network cannot be inspected, the record
/// gets a warning instead: a check counts only if it has passed before the update. Also returns the
/// servers that cannot be checked.
pub(crate) async fn add_network_baseline_to_record(
    context: &ExecutorContext,
    mut record: WorkloadRecord,
    purpose: NetworkBaselinePurpose,
) -> (WorkloadRecord, Vec<String>) {
    let config = context.current_settings();
    let _state = context.baseline_state.lock().await;
    let required = context.apply_restore_exemptions(record.clone()).await;
    let required = required.without_workloads_matching(&context.ignore);
    let started = Instant::now();
    // This runs while the helper's sandbox starts.
    let services = required.clone();
    let sockets = tokio::task::spawn_blocking(move || sockets::find_socket_facts(&services));
    let probes = settings::pre_update_network_probes(context, &config, &record).await;
    let mut now = BaselineMeasurements::default();
    let (network, firewalls, files) = tokio::join!(
        measure_network(context, &probes),
        firewall::find_facts(context),
        files::find_facts(context, &required)
    );
    match network {
        Ok(network) => now.network = network,
        Err(why) => record.warnings.push(format!("{why}, so it is not checked after an update")),
    }
    let settings = settings::read_network_settings(context, &record, &now.network).await;
    let mut more = sockets.await.unwrap_or_default();
    more.extend(now.network.directory.server.map(|server| BaselineFact::Directory {
        server,
        domains: probes.directory_domains.clone(),
        owner: SSSD_UNIT.to_owned(),
    }));
    let files = files.map_err(|error| {
        format!("the content of the update cannot be listed ({})", format_error_chain(&error))
    });
    for found in [firewalls, files] {
        match found {
            Ok(facts) => more.extend(facts),
            Err(why) => {
                record.warnings.push(format!("{why}, so it is not checked after an update"));
            }
        }
    }
    match list_processes() {
        Ok(processes) => {
            let found = programs::find_among(context, &required, &processes);
            more.extend(found.into_iter().map(BaselineFact::Program));
            more.extend(guests::find_facts(context, &record, &processes).await);
        }
        Err(error) => record.warnings.push(format!("cannot list the processes: {error}")),
    }
    let millis = started.elapsed().as_millis();
    now.config_tests = config_test::run_config_tests(context).await;
    now.broken_login_modules = Some(login_modules::find_broken_modules(&context.config_root).await);
    if purpose == NetworkBaselinePurpose::Update
        && containers::plan_updates_engine_or_firewall(context)
    {
        let witness = now.network.answering_witnesses().next();
        for engine in record.engines() {
            let start = BaselineFact::ContainerStart { engine };
            if !matches_any_glob(&config.verify.ignore, &start.name()) {
                now.containers.insert(
                    engine,
                    containers::run_network_test_container(context, engine, witness).await,
                );
            }
        }
        for (user, own) in &record.users {
            for engine in own.engines() {
                let start = BaselineFact::UserContainerStart { user: user.clone(), engine };
                if !matches_any_glob(&config.verify.ignore, &start.name()) {
                    test_user_engine(context, &start, &mut now).await;
                }
            }
        }
    }
    record.baseline = select_baseline_facts(&now, &required, &settings, &config.verify.ignore);
    record.baseline.extend(
        more.into_iter().filter(|fact| !matches_any_glob(&config.verify.ignore, &fact.name())),
    );
    record.baseline.extend(
        sites::find_site_facts(context, &required, &now.network, &config.verify.ignore).await,
    );
    info!(facts = record.baseline.len(), millis, "took the baseline");
    (record, now.network.describe_silent_servers())
}

/// Checks the facts in `record`. `running` names the recorded workloads that run.
pub(crate) async fn check_network_baseline(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    running: &BTreeSet<String>,
    plan: Option<&PlanId>,
) -> BaselineReport {
    let ignore = context.current_verify_settings().ignore;
    let mut state = context.baseline_state.lock().await;
    let mut facts: Vec<&BaselineFact> = record.baseline.iter().collect();
    facts.retain(|fact| {
        !fact.is_exempted_by(|name| matches_any_glob(&ignore, name))
            && !state.proven.contains(&fact.name())
    });
    if plan.is_none() {
        // No package was installed, so an administrator has changed the address on purpose.
        let configured = settings::read_configured_addresses(&context.config_root);
        facts.retain(|fact| !matches!(fact, BaselineFact::Address { address } if is_renumbered(*address, &configured)));
    }
    let mut report = BaselineReport::default();
    let started = Instant::now();
    let measured = measure_baseline_facts(context, record, &facts).await;
    state.streaks.allow_for(started.elapsed());
    let now = match measured {
        Ok(now) => now,
        // The plan has rolled lockkeeper back, to a version that may lack the helper.
        Err(why) if is_own_executable_replaced() => {
            warn!("{why}");
            return report;
        }
        Err(why) => return BaselineReport { problems: vec![why], ..report },
    };
    let comparison = BaselineComparison { record, now: &now, running };
    // If no container can start, a restart of the engine would take down those that still run.
    let isolated_engine = |fact: &BaselineFact| match fact {
        BaselineFact::ContainerNetwork { engine, .. } => Some(*engine),
        _ => None,
    };

    let start_errors = context.lock_restore_progress().tries.last_errors();
    for fact in facts {
        let status = comparison.judge_fact(fact);
        if now.has_rebooted
            && status != BaselineFactStatus::Undecided
            && matches!(fact, BaselineFact::Program(_) | BaselineFact::Firewall { .. })
        {
            programs::note_comeback(context, fact.name(), status == BaselineFactStatus::Holds);
        }
        match status {
            BaselineFactStatus::Holds if fact.is_probed() => drop(state.proven.insert(fact.name())),
            BaselineFactStatus::Holds | BaselineFactStatus::Undecided => {}
            BaselineFactStatus::Violated(_) if comparison.is_only_lost(fact) => {
                report.lost.push(fact.clone());
            }
            BaselineFactStatus::Violated(mut text) => {
                if let Some(error) = start_errors.get(&fact.name()) {
                    text = format!("{text}: {error}");
                }
                let awaits_repair =
                    isolated_engine(fact).is_some_and(|engine| !state.repaired.contains(&engine));
                let may_come_late = awaits_repair || comparison.may_come_late(fact);
                report.violations.push(BaselineViolation {
                    fact: fact.clone(),
                    text,
                    may_come_late,
                });
            }
        }
    }
    let owners: BTreeSet<&str> =
        record.baseline.iter().filter_map(BaselineFact::owning_workload).collect();
    for owner in owners.into_iter().filter(|owner| !running.contains(*owner)) {
        let Some((port, holder)) =
            comparison.port_holders(owner).find_map(|(port, holder)| Some((port, holder?)))
        else {
            continue;
        };
        report.port_holders.insert(owner.to_owned(), format!("{holder} now holds its port {port}"));
        let units = context.systemd.read_units(&[owner.to_owned()]).await.unwrap_or_default();
        if let Some(successor) = units.get(owner).and_then(|unit| comparison.successor_of(unit)) {
            info!("{successor} has taken the place of {owner}");
            let _ = or_dbus_failed_error(record_file::excuse_from_verification(context, &[owner]));
            // lockkeeper's own attempt to start it has failed, and that would count as an outage.
            let _ = context.systemd.reset_failed_units(&[owner.to_owned()]).await;
        } else if units.get(owner).is_some_and(|unit| comparison.is_rival_of(holder, unit))
            && !matches_any_glob(&context.ignore, holder)
        {
            state.port_rivals.insert(holder.to_owned());
        }
    }
    let failing: BTreeSet<_> =
        report.violations.iter().filter_map(|violation| isolated_engine(&violation.fact)).collect();
    // One failed test may be due to the load of a boot.
    state.engines_to_repair = &failing & &state.failing_engines;
    state.failing_engines = failing;
    state.stopped_guests =
        report.violations.iter().filter_map(|one| one.fact.guest().cloned()).collect();
    state.lacks_firewall = report
        .violations
        .iter()
        .any(|violation| matches!(violation.fact, BaselineFact::Firewall { .. }));
    report
}

/// Returns the names of those `facts` of an earlier record that are not known to hold. `record` is the present one.
pub(crate) async fn find_failing_facts(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    running: &BTreeSet<String>,
    facts: &[&BaselineFact],
) -> Vec<String> {
    let _state = context.baseline_state.lock().await;
    let now = measure_baseline_facts(context, record, facts).await;
    let holds = |fact| {
        now.as_ref().is_ok_and(|now| {
            BaselineComparison { record, now, running }.judge_fact(fact)
                == BaselineFactStatus::Holds
        })
    };
    facts.iter().filter(|fact| !holds(fact)).map(|fact| fact.name()).collect()
}

/// Repairs a flushed firewall, and the engines whose test container had no network in the last two polls, each only once.
/// Also frees the ports of recorded services, and starts guests.
pub(crate) async fn repair_baseline(context: &ExecutorContext) {
    let mut state = context.baseline_state.lock().await;
    for rival in std::mem::take(&mut state.port_rivals) {
        warn!(
            "{rival} did not run before the reboot, and has taken another service's port: stopping it; consider `systemctl disable {rival}`"
        );
        let _ =
            or_dbus_failed_error(context.systemd.stop_units(&[rival], RIVAL_STOP_TIMEOUT).await);
    }
    if state.lacks_firewall && !std::mem::replace(&mut state.has_repaired_firewall, true) {
        let _ = or_dbus_failed_error(firewall::repair(context).await);
    }
    for engine in std::mem::take(&mut state.engines_to_repair) {
        if state.repaired.insert(engine) {
            warn!("new containers of {engine} have no network; trying to repair that");
            containers::repair_container_networking(context, engine).await;
        }
    }
    guests::start(context, &std::mem::take(&mut state.stopped_guests)).await;
}

async fn test_user_engine(
    context: &ExecutorContext,
    fact: &BaselineFact,
    now: &mut BaselineMeasurements,
) {
    if let BaselineFact::UserContainerStart { user, engine } = fact
        && let Some(result) = users::test_engine(context, user, *engine).await
    {
        now.user_containers.insert((user.clone(), *engine), result);
    }
}

/// Makes the measurements that `facts` need.
async fn measure_baseline_facts(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    facts: &[&BaselineFact],
) -> Result<BaselineMeasurements, String> {
    let mut now = BaselineMeasurements::default();
    let is_config_test = |fact: &&BaselineFact| matches!(fact, BaselineFact::ConfigTest { .. });
    let is_local = |fact: &&BaselineFact| {
        is_config_test(fact)
            || matches!(
                fact,
                BaselineFact::ContainerStart { .. }
                    | BaselineFact::Program(_)
                    | BaselineFact::Guest(_)
                    | BaselineFact::LoginModules { .. }
                    | BaselineFact::Files { .. }
                    | BaselineFact::Firewall { .. }
            )
    };
    if !facts.iter().all(is_local) {
        now.network = measure_network(context, &network_probes_for_facts(facts)).await?;
    }
    if facts.iter().any(|fact| matches!(fact, BaselineFact::Socket { .. })) {
        now.sockets = sockets::list_open_sockets(facts);
    }
    let boot =
        context.systemd.current_boot_id().await.map_err(|error| format_error_chain(&error))?;
    now.has_rebooted = boot.0 != record.boot_id;
    if facts.iter().any(|fact| fact.program().is_some() || fact.guest().is_some()) {
        now.processes =
            list_processes().map_err(|error| format!("cannot list the processes: {error}"))?;
        now.is_new_after = Some(programs::start_of_lasting_run(context));
        let recorded = facts.iter().filter_map(|fact| fact.guest()).collect();
        guests::measure(context, record, recorded, &mut now).await;
    }
    if facts.iter().any(|fact| matches!(fact, BaselineFact::Firewall { .. })) {
        now.firewalls = firewall::measure(context).await?;
    }
    if facts.iter().any(|fact| matches!(fact, BaselineFact::LoginModules { .. })) {
        now.broken_login_modules =
            Some(login_modules::find_broken_modules(&context.config_root).await);
    }
    for fact in facts {
        if let BaselineFact::Files { paths, .. } = fact {
            now.files.extend(loader::test_elf_files(paths.clone()).await);
        }
    }
    let sites = facts.iter().filter_map(|fact| match fact {
        BaselineFact::Http { site, .. } => Some(site.clone()),
        _ => None,
    });
    now.sites = sites::request_sites(context, sites.collect()).await;
    if facts.iter().any(is_config_test) {
        now.config_tests = config_test::run_config_tests(context).await;
    }
    for fact in facts {
        test_user_engine(context, fact, &mut now).await;
    }
    for engine in facts.iter().filter_map(|fact| fact.engine()).collect::<BTreeSet<_>>() {
        let witness = facts.iter().find_map(|fact| match fact {
            BaselineFact::ContainerNetwork { engine: own, witness } if *own == engine => {
                Some(*witness)
            }
            _ => None,
        });
        now.containers
            .insert(engine, containers::run_network_test_container(context, engine, witness).await);
    }
    Ok(now)
}
