//! Runs the programs in `config-tests.d`, which tell whether a running service could start again.
//! Each program is named after its unit.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use lockkeeper_core::{
    cycle::config_test::{self, ConfigTestFailures},
    error::format_error_chain,
    packages::plan::PlanId,
};
use lockkeeper_packages::plans;
use lockkeeper_systemd::scripts::{self, ScriptEntry, ScriptExit, ScriptSpec};
use lockkeeper_workloads::unit::LOAD_ERRORS;
use tokio::sync::Mutex;
use tracing::warn;

use super::attribution::find_files_and_owners;
use crate::{context::ExecutorContext, error::WorkloadError};

/// Well below the two minutes that the agent waits for `FindRefusal`.
const CONFIG_TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Held while tests run, because each test has a fixed unit name.
static TEST_LOCK: Mutex<()> = Mutex::const_new(());

/// Runs the tests of all active units that are not ignored. An error holds the last lines of the
/// program's output. A test without a result, for example after a timeout, is logged and omitted.
pub(crate) async fn run_config_tests(
    context: &ExecutorContext,
) -> BTreeMap<String, Result<(), String>> {
    run_given_config_tests(context, find_config_tests(context)).await
}

/// Runs all tests that are due, and returns those that fail.
pub(crate) async fn failing_config_tests(context: &ExecutorContext) -> ConfigTestFailures {
    let mut failures = keep_failed_config_tests(run_config_tests(context).await);
    failures.extend(find_unloadable_services(context).await.unwrap_or_else(|error| {
        warn!("cannot test the services' units: {}", format_error_chain(&error));
        ConfigTestFailures::new()
    }));
    failures
}

/// A service keeps running when its unit gets an error, and the next boot skips it.
async fn find_unloadable_services(
    context: &ExecutorContext,
) -> Result<ConfigTestFailures, WorkloadError> {
    let mut names = context.systemd.list_unit_names(&LOAD_ERRORS, &["*.service"]).await?;
    let running = context.systemd.list_unit_names(&["running"], &["*.service"]).await?;
    let exempt = context.current_verify_settings().ignore;
    names.retain(|name| config_test::is_config_test_due(name, &running, &context.ignore, &exempt));
    let why = "systemd cannot load its unit, and `systemctl status` says why";
    Ok(names.into_iter().map(|name| (name, why.to_owned())).collect())
}

/// Like [`failing_config_tests`], but runs only the tests of `units`.
pub(crate) async fn failing_config_tests_of_units(
    context: &ExecutorContext,
    units: &[String],
) -> ConfigTestFailures {
    let mut tests = find_config_tests(context);
    tests.retain(|test| units.contains(&test.name));
    keep_failed_config_tests(run_given_config_tests(context, tests).await)
}

/// Returns a refusal if the plan would restart a service whose test fails.
pub(crate) async fn find_config_test_plan_refusal(
    context: &ExecutorContext,
    id: &PlanId,
) -> Option<String> {
    let mut affected = ConfigTestFailures::new();
    for (unit, output) in failing_config_tests(context).await {
        let changes = plan_changes_unit(context, id, &unit).await.unwrap_or_else(|error| {
            let why = format_error_chain(&error);
            warn!("cannot determine whether the update restarts {unit}, assuming so: {why}");
            true
        });
        if changes {
            affected.insert(unit, output);
        }
    }
    config_test::describe_config_test_refusal(&affected)
}

/// Returns whether the plan has a package that owns the unit's file or one of its programs.
async fn plan_changes_unit(
    context: &ExecutorContext,
    id: &PlanId,
    unit: &str,
) -> Result<bool, WorkloadError> {
    let plan = plans::load_stored_plan(&context.layout, id)?;
    let owners = find_files_and_owners(context, &[unit.to_owned()], &[]).await?.owners;
    Ok(owners.values().any(|packages| config_test::plan_changes_any(&plan, packages)))
}

fn find_config_tests(context: &ExecutorContext) -> Vec<ScriptEntry> {
    scripts::find_scripts(&context.config_root, &scripts::script_search_dirs("config-tests.d"))
}

fn keep_failed_config_tests(results: BTreeMap<String, Result<(), String>>) -> ConfigTestFailures {
    results.into_iter().filter_map(|(unit, result)| Some((unit, result.err()?))).collect()
}

async fn run_given_config_tests(
    context: &ExecutorContext,
    mut tests: Vec<ScriptEntry>,
) -> BTreeMap<String, Result<(), String>> {
    if tests.is_empty() {
        return BTreeMap::new();
    }
    let _guard = TEST_LOCK.lock().await;
    let names: Vec<String> =
        tests.iter().flat_map(|test| config_test::activating_units(&test.name)).collect();
    let patterns: Vec<&str> = names.iter().map(String::as_str).collect();
    let active = match context.systemd.list_unit_names(&["active", "reloading"], &patterns).await {
        Ok(active) => active,
        Err(error) => {
            warn!("cannot run the configuration tests: {}", format_error_chain(&error));
            return BTreeMap::new();
        }
    };
    let exempt = context.current_verify_settings().ignore;
    tests.retain(|test| {
        config_test::is_config_test_due(&test.name, &active, &context.ignore, &exempt)
    });
    let runs = tests.into_iter().map(|test| run_one_config_test(context, test));
    join_all(runs).await.into_iter().flatten().collect()
}

async fn run_one_config_test(
    context: &ExecutorContext,
    test: ScriptEntry,
) -> Option<(String, Result<(), String>)> {
    let ScriptEntry { name, program, .. } = test;
    let program = match program {
        Ok(program) => program,
        Err(why) => return Some((name, Err(format!("the test cannot be run: {why}")))),
    };
    let unit = format!("lockkeeper-config-test-{}.service", name.trim_end_matches(".service"));
    let description = format!("lockkeeper: configuration test of {name}");
    let spec = ScriptSpec {
        unit: &unit,
        description: &description,
        program: &program,
        arguments: &[],
        environment: &[],
        input: &[],
        limit: CONFIG_TEST_TIMEOUT,
    };
    let why = match scripts::run_script_in_unit(context.systemd.bus(), &spec).await {
        Ok(ended) if matches!(ended.exit, ScriptExit::TimedOut(_) | ScriptExit::Stopped) => {
            ended.exit.to_string()
        }
        Ok(ended) => {
            return Some((name, ended.failure().map_or(Ok(()), |why| Err(why.into_message()))));
        }
        Err(error) => format!("cannot be run: {}", format_error_chain(&error)),
    };
    warn!("the configuration test of {name} {why}; continuing without its result");
    None
}
