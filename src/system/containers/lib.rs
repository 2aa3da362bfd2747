//! Talks to Docker and Podman over their local sockets. This crate finds the engines of the system
//! or of a user, lists and controls containers and images, and recreates Compose projects with
//! [`compose`]. [`snapd`] is the client for snaps, which are updated in the same way.
//!
//! An engine that is not installed is skipped. An engine that is active but does not respond is an
//! error, because its running containers are then unknown.

use std::{
    os::unix::fs::FileTypeExt,
    path::{Path, PathBuf},
    time::Duration,
};

use tokio::net::UnixStream;
use tracing::warn;

pub use self::{
    client::EngineClient,
    error::ContainerError,
    images::{LocalContainerImage, PULL_UNIT},
    sockets::has_replaced_socket,
};
use lockkeeper_core::error::format_error_chain;
use lockkeeper_host::accounts::UnixCredentials;
use lockkeeper_systemd::{Systemd, SystemdError, jobs::UnitJobOutcome};
use lockkeeper_workloads::record::{Container, ContainerEngine, StoppedContainer, SystemdUnit};

pub mod address_conflict;
mod addresses;
mod client;
pub mod compose;
pub mod compose_approval;
mod compose_check;
mod compose_files;
mod compose_labels;
mod compose_review;
mod error;
mod events;
#[cfg(test)]
mod fake;
mod images;
pub mod kube;
pub mod login;
mod podman;
mod podman_compat;
mod published;
mod raw_http;
pub mod reader;
pub mod real_sources;
pub mod snapd;
mod sockets;
pub mod standalone;
mod test_container;
mod user_files;
mod yaml;

const PODMAN_SOCKET_UNIT: &str = "podman.socket";
/// How long systemd may take to start `podman.socket`.
const PODMAN_SOCKET_START_TIMEOUT: Duration = Duration::from_secs(30);

/// The containers of all active engines.
#[derive(Debug, Default)]
pub struct ContainerInventory {
    pub running: Vec<Container>,
    pub stopped: Vec<StoppedContainer>,
    /// Warnings about broken engines that were skipped because none of their containers is running.
    pub engine_warnings: Vec<String>,
}

/// Returns whether `user` can control the system's container engines. That is true for root, and
/// for users who can write to an engine's socket.
#[must_use]
pub fn has_engine_access(user: &UnixCredentials) -> bool {
    let sockets = ["/run/docker.sock", "/run/podman/podman.sock"];
    user.uid == 0 || sockets.iter().any(|socket| user.may_write(Path::new(socket)))
}

/// Lists the running and stopped containers of all active engines.
pub async fn list_all_containers(systemd: &Systemd) -> Result<ContainerInventory, ContainerError> {
    let (clients, engine_warnings) = connect_engines_skipping_broken_idle_podman(systemd).await?;
    let mut inventory = ContainerInventory { engine_warnings, ..ContainerInventory::default() };
    for client in clients {
        let mut running = client.list_running_containers().await?;
        client.mark_missing_namespace_owners(&mut running).await?;
        inventory.running.extend(running);
        inventory.stopped.extend(client.list_stopped_containers().await?);
    }
    Ok(inventory)
}

/// Connects to every active container engine. A broken Podman with no running containers is skipped
/// with a warning; any other failure is an error.
pub async fn connect_active_engines(
    systemd: &Systemd,
) -> Result<Vec<EngineClient>, ContainerError> {
    let (clients, engine_warnings) = connect_engines_skipping_broken_idle_podman(systemd).await?;
    for warning in engine_warnings {
        warn!("{warning}");
    }
    Ok(clients)
}

/// Like [`connect_active_engines`], but wakes a Podman without running containers only if it `has_had` some.
pub async fn connect_busy_engines(
    systemd: &Systemd,
    has_had: bool,
) -> Result<Vec<EngineClient>, ContainerError> {
    let mut clients = Vec::new();
    if !is_docker_stopped(systemd).await? {
        clients.extend(connect_engine(ContainerEngine::Docker, systemd).await?);
    }
    if has_had || podman::may_have_running_containers().unwrap_or(true) {
        clients.extend(connect_engine(ContainerEngine::Podman, systemd).await?);
    }
    Ok(clients)
}

async fn connect_engines_skipping_broken_idle_podman(
    systemd: &Systemd,
) -> Result<(Vec<EngineClient>, Vec<String>), ContainerError> {
    let (mut clients, mut engine_warnings) = (Vec::new(), Vec::new());
    if !is_docker_stopped(systemd).await? {
        clients.extend(connect_engine(ContainerEngine::Docker, systemd).await?);
    }
    match connect_podman_unless_broken(systemd).await {
        Ok(client) => clients.extend(client),
        // Podman has no daemon, so it is safe to skip if none of its containers is running.
        Err(error) if !podman::may_have_running_containers().unwrap_or(true) => {
            let why = format_error_chain(&error);
            engine_warnings.push(format!(
                "{why}; none of its containers is running, so updates continue without it"
            ));
        }
        Err(error) => return Err(error),
    }
    Ok((clients, engine_warnings))
}

/// Connects to Podman. If no Podman container is running, checks `podman info` first, because
/// activating a broken Podman through its socket is slow and leaves a failed service behind.
async fn connect_podman_unless_broken(
    systemd: &Systemd,
) -> Result<Option<EngineClient>, ContainerError> {
    let engine = ContainerEngine::Podman;
    let is_installed = systemd.read_unit(PODMAN_SOCKET_UNIT).await?.load == "loaded";
    if is_installed
        && !podman::may_have_running_containers().unwrap_or(true)
        && let Some(why) = podman::diagnose_podman_failure(systemd).await
    {
        return Err(ContainerError::Broken { engine, why });
    }
    connect_engine(engine, systemd).await
}

/// Connects to `engine`, activating it through its socket if necessary. Returns `None` if the
/// engine is not present.
pub async fn connect_engine(
    engine: ContainerEngine,
    systemd: &Systemd,
) -> Result<Option<EngineClient>, ContainerError> {
    match engine {
        ContainerEngine::Docker => connect_docker(systemd).await,
        ContainerEngine::Podman => match connect_podman(systemd).await {
            // If Podman exits immediately, the connection error is useless, so get the real cause
            // from `podman info`.
            Err(
                error @ (ContainerError::Unreachable { .. }
                | ContainerError::SocketStartFailed { .. }),
            ) => {
                let why = podman::diagnose_podman_failure(systemd).await;
                Err(why.map_or(error, |why| ContainerError::Broken { engine, why }))
            }
            other => other,
        },
    }
}

async fn connect_docker(systemd: &Systemd) -> Result<Option<EngineClient>, ContainerError> {
    let engine = ContainerEngine::Docker;
    let sockets = match systemd.runtime_dir() {
        None => vec!["/run/docker.sock".into(), "/var/run/docker.sock".into()],
        Some(runtime) => vec![runtime.join("docker.sock")],
    };
    let service = read_docker_service_unit(systemd).await?.active;
    let socket = systemd.read_unit("docker.socket").await?.active;
    let is_active = |state: &str| matches!(state, "active" | "activating" | "reloading");
    let expected = is_active(&service) || is_active(&socket);
    let Some(path) = sockets.iter().find(|socket| is_socket(socket)) else {
        let path = sockets.into_iter().next().unwrap_or_default();
        return if expected { Err(ContainerError::NoSocket { engine, path }) } else { Ok(None) };
    };
    if resolves_to_same_file(path, &podman_socket(systemd)) {
        return Ok(None);
    }
    match EngineClient::connect(engine, path).await {
        Ok(client) => Ok(Some(client)),
        Err(_) if !expected && is_abandoned_socket(path).await => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns Docker's systemd service: `docker.service`, or the snap's service if only the snap is
/// running or installed.
pub async fn read_docker_service_unit(systemd: &Systemd) -> Result<SystemdUnit, SystemdError> {
    let packaged = systemd.read_unit("docker.service").await?;
    if !is_service_stopped(&packaged) {
        return Ok(packaged);
    }
    let snap = systemd.read_unit("snap.docker.dockerd.service").await?;
    let only_installed = snap.load == "loaded" && packaged.load != "loaded";
    Ok(if only_installed || !is_service_stopped(&snap) { snap } else { packaged })
}

fn is_service_stopped(service: &SystemdUnit) -> bool {
    matches!(service.active.as_str(), "inactive" | "failed")
}

/// Returns whether Docker's service is installed but stopped. No Docker container is running in
/// that case, so there is no need to activate Docker, or to fail because it is already broken.
async fn is_docker_stopped(systemd: &Systemd) -> Result<bool, SystemdError> {
    let service = read_docker_service_unit(systemd).await?;
    Ok(service.load == "loaded" && is_service_stopped(&service))
}

async fn connect_podman(systemd: &Systemd) -> Result<Option<EngineClient>, ContainerError> {
    let name = PODMAN_SOCKET_UNIT.to_owned();
    let unit = systemd.read_unit(&name).await?;
    if unit.load != "loaded" {
        return Ok(None);
    }
    if unit.active != "active" {
        let mut results =
            systemd.start_units(std::slice::from_ref(&name), PODMAN_SOCKET_START_TIMEOUT).await?;
        match results.remove(&name) {
            Some(UnitJobOutcome::Done) | None => {}
            Some(result) => {
                return Err(ContainerError::SocketStartFailed { why: result.to_string() });
            }
        }
    }
    let socket = podman_socket(systemd);
    EngineClient::connect(ContainerEngine::Podman, &socket).await.map(Some)
}

/// Returns the path of Podman's socket, for the system or for a user. The `podman-docker` package
/// links Docker's socket to it, and the containers found there belong to Podman.
fn podman_socket(systemd: &Systemd) -> PathBuf {
    systemd.runtime_dir().unwrap_or(Path::new("/run")).join("podman/podman.sock")
}

/// Returns whether `path` and `other` resolve to the same file after following symlinks.
fn resolves_to_same_file(path: &Path, other: &Path) -> bool {
    let real = |path: &Path| path.canonicalize().ok();
    real(path).is_some_and(|path| Some(path) == real(other))
}

/// Returns whether the socket refuses connections, as one left behind by a removed engine does. An
/// engine that accepts connections but does not respond is still present, perhaps under another
/// unit name.
async fn is_abandoned_socket(path: &Path) -> bool {
    let connected = UnixStream::connect(path).await;
    connected.is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
}

fn is_socket(path: &Path) -> bool {
    path.metadata().is_ok_and(|meta| meta.file_type().is_socket())
}

#[cfg(test)]
mod tests {
    use std::os::unix::{fs::symlink, net::UnixListener};

    use super::*;

    #[tokio::test]
    async fn socket_is_abandoned_only_if_it_refuses_connections() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("engine.sock");
        let hanging = UnixListener::bind(&path).unwrap();
        assert!(!is_abandoned_socket(&path).await);
        drop(hanging);
        assert!(is_socket(&path) && is_abandoned_socket(&path).await);
    }

    #[test]
    fn symlink_to_podman_socket_is_recognised_as_podman() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let _podman = UnixListener::bind(at("podman.sock")).unwrap();
        let _docker = UnixListener::bind(at("docker.sock")).unwrap();
        symlink("podman.sock", at("link.sock")).unwrap();
        assert!(resolves_to_same_file(&at("link.sock"), &at("podman.sock")));
        assert!(!resolves_to_same_file(&at("docker.sock"), &at("podman.sock")));
        assert!(!resolves_to_same_file(&at("none.sock"), &at("gone.sock")));
    }
}
