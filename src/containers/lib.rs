//! Docker and Podman, over their local sockets: finds the engines of the system or of a user, lists and controls
//! containers and images, and recreates services with [`compose`].
//!
//! An engine that is not installed is simply not there. One that is installed and at work but does
//! not answer is an error: what runs in it is not known.

use std::{
    collections::BTreeMap,
    os::unix::fs::FileTypeExt,
    path::{Path, PathBuf},
    time::Duration,
};

use tokio::net::UnixStream;
use tracing::warn;

pub use self::{client::Client, error::ContainerError};
use lockkeeper_core::{
    error::chain,
    workloads::record::{Container, Engine, Stopped, Unit},
};
use lockkeeper_host::accounts::Credentials;
use lockkeeper_systemd::{Systemd, SystemdError, jobs::Started};

mod addresses;
mod client;
pub mod compose;
mod error;
mod events;
#[cfg(test)]
mod fake;
mod foreign;
mod images;
mod podman;

const PODMAN_SOCKET: &str = "podman.socket";
/// How long systemd may take to open Podman's socket.
const OPENING: Duration = Duration::from_secs(30);

/// The containers of every engine that is at work.
#[derive(Debug, Default)]
pub struct Found {
    /// Those that run.
    pub running: Vec<Container>,
    /// Those that do not.
    pub stopped: Vec<Stopped>,
    /// Sentences for engines that do not work, and of which nothing runs.
    pub without: Vec<String>,
}

/// Whether `user` can control the system's container engines: root, and users who may write to their sockets.
#[must_use]
pub fn has_engine_access(user: &Credentials) -> bool {
    let sockets = ["/run/docker.sock", "/run/podman/podman.sock"];
    user.uid == 0 || sockets.iter().any(|socket| user.may_write(Path::new(socket)))
}

/// All containers.
pub async fn all(systemd: &Systemd) -> Result<Found, ContainerError> {
    let (clients, without) = usable(systemd).await?;
    let mut found = Found { without, ..Found::default() };
    for client in clients {
        let mut running = client.running().await?;
        client.note_lacks(&mut running).await?;
        found.running.extend(running);
        found.stopped.extend(client.stopped().await?);
    }
    Ok(found)
}

/// A client of every engine that is at work.
pub async fn at_work(systemd: &Systemd) -> Result<Vec<Client>, ContainerError> {
    let (clients, without) = usable(systemd).await?;
    for sentence in without {
        warn!("{sentence}");
    }
    Ok(clients)
}

async fn usable(systemd: &Systemd) -> Result<(Vec<Client>, Vec<String>), ContainerError> {
    let (mut clients, mut without) = (Vec::new(), Vec::new());
    if !docker_is_down(systemd).await? {
        clients.extend(connect(Engine::Docker, systemd).await?);
    }
    match podman(systemd).await {
        Ok(client) => clients.extend(client),
        // It has no daemon: where nothing of it runs, nothing is lost without it.
        Err(error) if !podman::may_run().unwrap_or(true) => {
            let why = chain(&error);
            without
                .push(format!("{why}; none of its containers runs, and updates go on without it"));
        }
        Err(error) => return Err(error),
    }
    Ok((clients, without))
}

/// Where nothing of it runs it is asked first how it is: to wake one that is broken takes long, and leaves a
/// failed service behind.
async fn podman(systemd: &Systemd) -> Result<Option<Client>, ContainerError> {
    let engine = Engine::Podman;
    let is_there = systemd.unit(PODMAN_SOCKET).await?.load == "loaded";
    if is_there
        && !podman::may_run().unwrap_or(true)
        && let Some(why) = podman::complaint(systemd).await
    {
        return Err(ContainerError::Broken { engine, why });
    }
    connect(engine, systemd).await
}

/// Clients of the given engines; those that are not there any more, or do not answer, with the
/// reason.
pub async fn connect_all(
    engines: &[Engine],
    systemd: &Systemd,
) -> BTreeMap<Engine, Result<Client, String>> {
    let mut clients = BTreeMap::new();
    for engine in engines {
        let client = match connect(*engine, systemd).await {
            Ok(Some(client)) => Ok(client),
            Ok(None) => Err(format!("{engine} is not running")),
            Err(error) => Err(chain(&error)),
        };
        clients.insert(*engine, client);
    }
    clients
}

/// A client of `engine`; `None` when it is not there. Wakes an engine that waits on its socket.
pub async fn connect(engine: Engine, systemd: &Systemd) -> Result<Option<Client>, ContainerError> {
    match engine {
        Engine::Docker => connect_docker(systemd).await,
        Engine::Podman => match connect_podman(systemd).await {
            // What the client says of a program that ends at once helps nobody.
            Err(error @ (ContainerError::Silent { .. } | ContainerError::NotOpened { .. })) => {
                let why = podman::complaint(systemd).await;
                Err(why.map_or(error, |why| ContainerError::Broken { engine, why }))
            }
            other => other,
        },
    }
}

async fn connect_docker(systemd: &Systemd) -> Result<Option<Client>, ContainerError> {
    let engine = Engine::Docker;
    let sockets = match systemd.runtime() {
        None => vec!["/run/docker.sock".into(), "/var/run/docker.sock".into()],
        Some(runtime) => vec![runtime.join("docker.sock")],
    };
    let service = docker_service(systemd).await?.active;
    let socket = systemd.unit("docker.socket").await?.active;
    let at_work = |state: &str| matches!(state, "active" | "activating" | "reloading");
    let expected = at_work(&service) || at_work(&socket);
    let Some(path) = sockets.iter().find(|socket| is_socket(socket)) else {
        let path = sockets.into_iter().next().unwrap_or_default();
        return if expected { Err(ContainerError::NoSocket { engine, path }) } else { Ok(None) };
    };
    if leads_to(path, &podman_socket(systemd)) {
        return Ok(None);
    }
    match Client::connect(engine, path).await {
        Ok(client) => Ok(Some(client)),
        Err(_) if !expected && is_abandoned(path).await => Ok(None),
        Err(error) => Err(error),
    }
}

/// Docker's service: that of its package, or that of its snap if only the snap runs or is installed.
pub async fn docker_service(systemd: &Systemd) -> Result<Unit, SystemdError> {
    let packaged = systemd.unit("docker.service").await?;
    if !is_stopped(&packaged) {
        return Ok(packaged);
    }
    let snap = systemd.unit("snap.docker.dockerd.service").await?;
    let only_installed = snap.load == "loaded" && packaged.load != "loaded";
    Ok(if only_installed || !is_stopped(&snap) { snap } else { packaged })
}

fn is_stopped(service: &Unit) -> bool {
    matches!(service.active.as_str(), "inactive" | "failed")
}

/// Docker's service is installed and does not run: then none of its containers does, and there is
/// no need to wake it, or to trip over one that is broken already.
async fn docker_is_down(systemd: &Systemd) -> Result<bool, SystemdError> {
    let service = docker_service(systemd).await?;
    Ok(service.load == "loaded" && is_stopped(&service))
}

async fn connect_podman(systemd: &Systemd) -> Result<Option<Client>, ContainerError> {
    let name = PODMAN_SOCKET.to_owned();
    let unit = systemd.unit(&name).await?;
    if unit.load != "loaded" {
        return Ok(None);
    }
    if unit.active != "active" {
        let mut ends = systemd.start(std::slice::from_ref(&name), OPENING).await?;
        match ends.remove(&name) {
            Some(Started::Done) | None => {}
            Some(end) => return Err(ContainerError::NotOpened { why: end.to_string() }),
        }
    }
    let socket = podman_socket(systemd);
    Client::connect(Engine::Podman, &socket).await.map(Some)
}

/// Where Podman listens, for the system or for a user. The package podman-docker puts it in Docker's
/// place, too: what runs there is Podman's.
fn podman_socket(systemd: &Systemd) -> PathBuf {
    systemd.runtime().unwrap_or(Path::new("/run")).join("podman/podman.sock")
}

/// Whether `path` is a link, or a way by links, to `other`.
fn leads_to(path: &Path, other: &Path) -> bool {
    let real = |path: &Path| path.canonicalize().ok();
    real(path).is_some_and(|path| Some(path) == real(other))
}

/// What an engine leaves behind when it is removed: nobody takes a connection. One that takes it, and
/// does not answer, is there: systemd may know it by another name.
async fn is_abandoned(path: &Path) -> bool {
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
    async fn a_socket_is_abandoned_only_when_nobody_takes_a_connection() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("engine.sock");
        let hanging = UnixListener::bind(&path).unwrap();
        assert!(!is_abandoned(&path).await);
        drop(hanging);
        assert!(is_socket(&path) && is_abandoned(&path).await);
    }

    #[test]
    fn a_link_to_another_engines_socket_is_that_engine() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let _podman = UnixListener::bind(at("podman.sock")).unwrap();
        let _docker = UnixListener::bind(at("docker.sock")).unwrap();
        symlink("podman.sock", at("link.sock")).unwrap();
        assert!(leads_to(&at("link.sock"), &at("podman.sock")));
        assert!(!leads_to(&at("docker.sock"), &at("podman.sock")));
        assert!(!leads_to(&at("none.sock"), &at("gone.sock")));
    }
}
