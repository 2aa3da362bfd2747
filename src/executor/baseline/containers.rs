//! Tests whether an engine can start containers that have a network, and repairs it if not.
//! Containers that keep running through an update prove neither.

use std::{net::SocketAddr, path::Path, time::Duration};

use lockkeeper_containers as containers;
use lockkeeper_core::{
    baseline::{observed::TestContainer, select::changes_container_stack},
    error::chain,
    glob::any_matches,
    workloads::record::Engine,
};
use lockkeeper_packages::plans;
use lockkeeper_systemd::scripts::{self, ScriptSpec};
use tracing::warn;

use super::helper;
use crate::context::ExecutorContext;

const REPAIR_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns whether a staged plan updates a container engine, its runtime or the firewall.
pub(super) fn is_stack_about_to_change(context: &ExecutorContext) -> bool {
    let layout = &context.layout;
    let ids = plans::list_package_plans(layout).unwrap_or_default();
    let staged = ids.iter().filter(|id| plans::is_staged(layout, id));
    staged.filter_map(|id| plans::load(layout, id).ok()).any(|plan| changes_container_stack(&plan))
}

/// Runs the executor's own program in a new container, where it connects to `witness`.
pub(super) async fn test(
    context: &ExecutorContext,
    engine: Engine,
    witness: Option<SocketAddr>,
) -> TestContainer {
    let run = async {
        let program = context.own_program().map_err(|error| chain(&error))?;
        let program = program.to_string_lossy().into_owned();
        let client = containers::connect(engine, &context.systemd).await;
        let client = client.map_err(|error| chain(&error))?.ok_or("it is not running")?;
        let libraries =
            ["/usr", "/lib", "/lib64"].into_iter().filter(|dir| Path::new(dir).exists());
        let mut paths: Vec<String> = libraries.map(str::to_owned).collect();
        paths.extend((!program.starts_with("/usr/")).then(|| program.clone()));
        let mut command = vec![program, helper::CONNECT_SUBCOMMAND.to_owned()];
        command.extend(witness.map(|witness| witness.to_string()));
        client.run_test_container(&paths, &command).await.map_err(|error| error.engine_message())
    };
    match run.await {
        Ok(0) => TestContainer::Connected,
        Ok(status) if status == i64::from(helper::EXIT_NO_ANSWER) => TestContainer::Isolated,
        Ok(status) => TestContainer::NotStarted(format!("a test container exited with {status}")),
        Err(why) => TestContainer::NotStarted(why),
    }
}

/// Makes the engine set up its firewall rules again. The next poll shows whether that has helped,
/// and restores the containers that a restart has stopped.
pub(super) async fn repair(context: &ExecutorContext, engine: Engine) {
    let result = match engine {
        Engine::Docker => restart_docker(context).await,
        Engine::Podman => reload_podman_networks(context).await,
    };
    if let Err(why) = result {
        warn!("cannot repair {engine}: {why}");
    }
}

async fn restart_docker(context: &ExecutorContext) -> Result<(), String> {
    let systemd = &context.systemd;
    let unit = containers::docker_service(systemd).await.map_err(|error| chain(&error))?.name;
    if any_matches(&context.services.never, &unit) || any_matches(&context.ignore, &unit) {
        return Err(format!("the configuration forbids restarting {unit}"));
    }
    systemd.restart(&[unit], REPAIR_TIMEOUT).await.map(drop).map_err(|error| chain(&error))
}

async fn reload_podman_networks(context: &ExecutorContext) -> Result<(), String> {
    let spec = ScriptSpec {
        unit: "lockkeeper-repair-podman.service",
        description: "lockkeeper: reload the networks of Podman's containers",
        program: Path::new("/usr/bin/podman"),
        arguments: &["network", "reload", "--all"],
        environment: &[],
        input: &[],
        limit: REPAIR_TIMEOUT,
    };
    let result = scripts::run(context.systemd.bus(), &spec).await.map_err(|error| chain(&error))?;
    result.failure().map_or(Ok(()), |failure| Err(format!("podman {failure}")))
}
