//! Takes the baseline before an update, and checks it at each health poll afterwards. The rules are
//! in [`lockkeeper_core::baseline`]; this module makes the measurements.

mod containers;
pub mod helper;
mod iproute;
mod settings;

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_core::{
    baseline::{
        Fact,
        judge::{Comparison, FactStatus, probes_for},
        observed::{Measurements, NetworkProbes, NetworkState},
        select::select_facts,
    },
    error::chain,
    glob::any_matches,
    workloads::record::WorkloadRecord,
};
use lockkeeper_systemd::helper::{HelperUnit, run_helper};
use tokio::time::Instant;
use tracing::{info, warn};

use crate::{context::ExecutorContext, workloads::config_test};

/// Whether taking the baseline may start test containers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BaselinePurpose {
    Update,
    /// `rebootctl workloads`, which changes nothing.
    Preview,
}

/// A fact that does not hold.
#[derive(Debug)]
pub(crate) struct Violation {
    pub(crate) fact: Fact,
    pub(crate) text: String,
}

/// The result of checking the baseline once.
#[derive(Debug, Default)]
pub(crate) struct BaselineReport {
    pub(crate) violations: Vec<Violation>,
    /// Problems that make the machine unhealthy for now, but belong to no fact.
    pub(crate) problems: Vec<String>,
    /// For each stopped workload whose port is taken, a clause that names the holder.
    pub(crate) port_holders: BTreeMap<String, String>,
}

/// Returns `record` with the facts that hold now. If the network cannot be inspected, the record
/// gets a warning instead: a check counts only if it has passed before the update.
pub(crate) async fn with_baseline(
    context: &ExecutorContext,
    mut record: WorkloadRecord,
    purpose: BaselinePurpose,
) -> WorkloadRecord {
    let config = context.current_settings();
    let _state = context.baseline_state.lock().await;
    let started = Instant::now();
    let settings = settings::read_network_settings(context, &record).await;
    let probes = settings::initial_probes(&context.config_root, &config, &settings);
    let mut now = Measurements::default();
    match measure_network(context, &probes).await {
        Ok(network) => now.network = network,
        Err(why) => record.warnings.push(format!("{why}, so it is not checked after an update")),
    }
    let millis = started.elapsed().as_millis();
    now.config_tests = config_test::run_config_tests(context).await;
    if purpose == BaselinePurpose::Update && containers::is_stack_about_to_change(context) {
        let witness = now.network.answering_witnesses().next();
        for engine in record.engines() {
            let start = Fact::ContainerStart { engine };
            if !any_matches(&config.verify.ignore, &start.name()) {
                now.containers.insert(engine, containers::test(context, engine, witness).await);
            }
        }
    }
    let required = context.apply_restore_exemptions(record.clone()).await;
    let required = required.without_matching(&context.ignore);
    record.baseline = select_facts(&now, &required, &settings, &config.verify.ignore);
    info!(facts = record.baseline.len(), millis, "took the baseline");
    record
}

/// Checks the facts in `record`. `running` names the recorded workloads that run.
pub(crate) async fn check_baseline(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    running: &BTreeSet<String>,
) -> BaselineReport {
    let ignore = context.verify_settings().ignore;
    let mut state = context.baseline_state.lock().await;
    let mut facts: Vec<&Fact> = record.baseline.iter().collect();
    facts.retain(|fact| {
        let name = fact.name();
        !any_matches(&ignore, &name) && !state.proven.contains(&name)
    });
    let mut report = BaselineReport::default();
    let now = match measure(context, &facts).await {
        Ok(now) => now,
        Err(why) => return BaselineReport { problems: vec![why], ..report },
    };
    let comparison = Comparison { record, now: &now, running };
    for fact in facts {
        match comparison.judge(fact) {
            FactStatus::Holds if fact.is_probed() => drop(state.proven.insert(fact.name())),
            FactStatus::Holds | FactStatus::Undecided => {}
            FactStatus::Violated(text) => {
                report.violations.push(Violation { fact: fact.clone(), text });
            }
        }
    }
    let owners: BTreeSet<&str> = record.baseline.iter().filter_map(Fact::owner).collect();
    for owner in owners.into_iter().filter(|owner| !running.contains(*owner)) {
        let holder = comparison.describe_port_holder(owner);
        report.port_holders.extend(holder.map(|clause| (owner.to_owned(), clause)));
    }
    for Violation { fact, text } in &report.violations {
        if let Some(engine) = fact.engine()
            && state.repaired.insert(engine)
        {
            warn!("{text}; trying to repair that");
            containers::repair(context, engine).await;
        }
    }
    report
}

/// Makes the measurements that `facts` need.
async fn measure(context: &ExecutorContext, facts: &[&Fact]) -> Result<Measurements, String> {
    let mut now = Measurements::default();
    let is_config_test = |fact: &&Fact| matches!(fact, Fact::ConfigTest { .. });
    if !facts.iter().all(is_config_test) {
        now.network = measure_network(context, &probes_for(facts)).await?;
    }
    if facts.iter().any(is_config_test) {
        now.config_tests = config_test::run_config_tests(context).await;
    }
    for engine in facts.iter().filter_map(|fact| fact.engine()).collect::<BTreeSet<_>>() {
        let witness = facts.iter().find_map(|fact| match fact {
            Fact::ContainerNetwork { engine: own, witness } if *own == engine => Some(*witness),
            _ => None,
        });
        now.containers.insert(engine, containers::test(context, engine, witness).await);
    }
    Ok(now)
}

/// Runs [`helper`] in a unit that has the machine's network, and no privileges.
async fn measure_network(
    context: &ExecutorContext,
    probes: &NetworkProbes,
) -> Result<NetworkState, String> {
    let run = async {
        let program = context.own_program().map_err(|error| chain(&error))?;
        let unit = HelperUnit {
            // The drop-in for this prefix sets the user. No probe's name contains a colon.
            unit: "lockkeeper-ask-baseline:network.service",
            description: "lockkeeper: inspection of the network",
            argv: &[&program.to_string_lossy(), helper::SUBCOMMAND],
            uid: None,
            limit: helper::TIME_LIMIT,
        };
        let request = serde_json::to_vec(probes).map_err(|error| chain(&error))?;
        let response = run_helper(context.systemd.bus(), &unit, &request).await;
        let response = response.map_err(|error| chain(&error))?;
        serde_json::from_str::<Result<NetworkState, String>>(&response)
            .map_err(|error| chain(&error))?
    };
    run.await.map_err(|why| format!("the network cannot be inspected ({why})"))
}
