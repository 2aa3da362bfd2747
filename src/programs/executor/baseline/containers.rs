//! Tests whether an engine can start containers that have a network, and repairs it if not.
//! Containers that keep running through an update prove neither.

use std::{net::SocketAddr, path::Path, time::Duration};

use lockkeeper_containers as containers;
use lockkeeper_core::{error::format_error_chain, glob::matches_any_glob};
use lockkeeper_inspect::network;
use lockkeeper_packages::plans;
use lockkeeper_systemd::scripts::{self, ScriptSpec};
use lockkeeper_workloads::{
    baseline::{observed::TestContainerOutcome, select::changes_container_stack},
    record::{Container, ContainerEngine, RestartPolicy},
    restore_policy::RestoreMode,
};
use tracing::warn;

use crate::{context::ExecutorContext, error::AnyError, workloads::record_file};

const CONTAINER_NETWORK_REPAIR_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns whether a staged plan updates a container engine, its runtime or the firewall.
pub(super) fn plan_updates_engine_or_firewall(context: &ExecutorContext) -> bool {
    plans::load_staged_plans(&context.layout).iter().any(changes_container_stack)
}

/// Runs the executor's own program in a new container, where it connects to `witness`.
pub(crate) async fn run_network_test_container(
    context: &ExecutorContext,
    engine: ContainerEngine,
    witness: Option<SocketAddr>,
) -> TestContainerOutcome {
    let run = async {
        let program = context.executor_binary_path().map_err(|error| format_error_chain(&error))?;
        let program = program.to_string_lossy().into_owned();
        let client = containers::connect_engine(engine, &context.systemd).await;
        let client =
            client.map_err(|error| format_error_chain(&error))?.ok_or("it is not running")?;
        let libraries =
            ["/usr", "/lib", "/lib64"].into_iter().filter(|dir| Path::new(dir).exists());
        let mut paths: Vec<String> = libraries.map(str::to_owned).collect();
        paths.extend((!program.starts_with("/usr/")).then(|| program.clone()));
        let mut command = vec![program, network::CONTAINER_CONNECT_TEST_SUBCOMMAND.to_owned()];
        command.extend(witness.map(|witness| witness.to_string()));
        client.run_test_container(&paths, &command).await.map_err(|error| error.engine_message())
    };
    match run.await {
        Ok(0) => TestContainerOutcome::Connected,
        Ok(status) if status == i64::from(network::EXIT_ADDRESS_NOT_ANSWERING) => {
            TestContainerOutcome::Isolated
        }
        Ok(status) => {
            TestContainerOutcome::NotStarted(format!("a test container exited with {status}"))
        }
        Err(why) => TestContainerOutcome::NotStarted(why),
    }
}

/// Makes the engine set up its firewall rules again. The next poll shows whether that has helped,
/// and restores the containers that a restart has stopped.
pub(super) async fn repair_container_networking(
    context: &ExecutorContext,
    engine: ContainerEngine,
) {
    let result = match engine {
        ContainerEngine::Docker => restart_docker(context).await,
        ContainerEngine::Podman => reload_podman_networks(context).await,
    };
    if let Err(why) = result {
        warn!("cannot repair {engine}: {}", format_error_chain(&*why));
    }
}

async fn restart_docker(context: &ExecutorContext) -> Result<(), AnyError> {
    let systemd = &context.systemd;
    let unit = containers::read_docker_service_unit(systemd).await?.name;
    let exempt = [&context.services.never, &context.services.by_reboot, &context.ignore];
    if exempt.iter().any(|globs| matches_any_glob(globs, &unit)) {
        return Err(format!("the configuration forbids restarting {unit}").into());
    }
    if let Some(name) = find_container_lost_in_restart(context).await? {
        return Err(
            format!("container {name} would not come back after a restart of {unit}").into()
        );
    }
    systemd.restart_running_units(&[unit], CONTAINER_NETWORK_REPAIR_TIMEOUT).await?;
    Ok(())
}

/// Returns a running container of Docker that neither Docker nor lockkeeper would start again.
async fn find_container_lost_in_restart(
    context: &ExecutorContext,
) -> Result<Option<String>, AnyError> {
    let record = record_file::load_workload_record(context)?;
    let recorded = record.map_or_default(|record| record.containers);
    let running = containers::list_all_containers(&context.systemd).await?.running;
    let comes_back = |now: &Container| {
        let is_restored = recorded.iter().any(|restored| {
            restored.id == now.id
                && restored.restore != RestoreMode::No
                && (restored.unit.is_some() || !restored.removes_itself)
        });
        is_restored || matches!(now.policy, RestartPolicy::Always | RestartPolicy::UnlessStopped)
    };
    let mut of_docker = running.into_iter().filter(|now| now.engine == ContainerEngine::Docker);
    Ok(of_docker.find(|now| !comes_back(now)).map(|now| now.name))
}

async fn reload_podman_networks(context: &ExecutorContext) -> Result<(), AnyError> {
    let spec = ScriptSpec {
        unit: "lockkeeper-repair-podman.service",
        description: "lockkeeper: reload the networks of Podman's containers",
        program: Path::new("/usr/bin/podman"),
        arguments: &["network", "reload", "--all"],
        environment: &[],
        input: &[],
        limit: CONTAINER_NETWORK_REPAIR_TIMEOUT,
    };
    let result = scripts::run_script_in_unit(context.systemd.bus(), &spec).await?;
    result.failure().map_or(Ok(()), |failure| Err(format!("podman {failure}").into()))
}
