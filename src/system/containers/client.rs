//! A client for the Docker Engine API, which Podman also implements. It lists, inspects, starts and
//! stops containers, and converts the responses to `lockkeeper_core` types.

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
    time::Duration,
};

use bollard::{
    API_DEFAULT_VERSION, Docker,
    errors::Error as ApiError,
    models::{
        ContainerInspectResponse, ContainerState, ContainerStateStatusEnum, ContainerSummary,
        HealthConfig, HealthStatusEnum, HostConfig, RestartPolicyNameEnum,
    },
    query_parameters::{
        ListContainersOptionsBuilder, LogsOptionsBuilder, RemoveContainerOptionsBuilder,
        RenameContainerOptionsBuilder,
    },
};
use futures_util::StreamExt as _;
use jiff::Timestamp;
use lockkeeper_core::{
    error::format_error_chain,
    image_name::{is_short_id, strip_digest_prefix},
};
use lockkeeper_systemd::restore_policies;
use lockkeeper_workloads::{
    container::PullRule,
    orphan::unknown_namespace_owners,
    owner,
    record::{Container, ContainerEngine, ContainerHealth, RestartPolicy, StoppedContainer},
};

use super::{
    compose_labels::{parse_compose_labels, parse_compose_origin},
    error::ContainerError,
    podman_compat,
    published::{published_ports, published_sites},
};

/// The timeout for API requests. It allows for a socket-activated Docker that has to start first.
const ENGINE_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for starting or stopping one container.
const START_STOP_TIMEOUT: Duration = Duration::from_secs(120);

/// How many more times a container is inspected while Podman reports that it is still exiting.
const MAX_EXIT_POLLS: usize = 10;
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A connection to Docker or Podman.
#[derive(Clone, Debug)]
pub struct EngineClient {
    engine: ContainerEngine,
    socket: PathBuf,
    pub(super) api: Docker,
}

impl EngineClient {
    /// Connects and negotiates an API version. No fixed version works everywhere: Debian 12's
    /// Docker supports at most 1.41, and Docker 29 requires at least 1.44.
    pub(super) async fn connect(
        engine: ContainerEngine,
        socket: &Path,
    ) -> Result<Self, ContainerError> {
        let path = socket.to_string_lossy();
        let api =
            Docker::connect_with_unix(&path, ENGINE_REQUEST_TIMEOUT.as_secs(), API_DEFAULT_VERSION);
        let api = api.map_err(|source| ContainerError::Unreachable { engine, source })?;
        let api = api.negotiate_version().await;
        let api = api.map_err(|source| ContainerError::Unreachable { engine, source })?;
        Ok(Self { engine, socket: socket.to_owned(), api })
    }

    #[must_use]
    pub const fn engine(&self) -> ContainerEngine {
        self.engine
    }

    /// Returns the path of the socket that this client is connected to.
    #[must_use]
    pub fn socket_path(&self) -> &Path {
        &self.socket
    }

    pub(super) async fn data_directory(&self) -> Result<PathBuf, ContainerError> {
        let info = self.api.info().await.map_err(self.request_error_mapper("describe itself"))?;
        Ok(info.docker_root_dir.unwrap_or_default().into())
    }

    pub async fn list_running_containers(&self) -> Result<Vec<Container>, ContainerError> {
        let rows = self.list_containers_by_status(&["running"]).await?;
        let ids: Vec<&str> = rows.iter().filter_map(|row| row.id.as_deref()).collect();
        self.inspect_workloads(&ids).await
    }

    /// Leaves out the containers that only hold a unit's pod together: they get another name at each start.
    async fn inspect_workloads(&self, ids: &[&str]) -> Result<Vec<Container>, ContainerError> {
        let mut all = self.inspect_named_containers(ids).await?;
        all.retain(|container| {
            let is_of_pod =
                |(id, kind): (&str, &str)| is_short_id(id) && matches!(kind, "infra" | "service");
            container.unit.is_none() || !container.name.split_once('-').is_some_and(is_of_pod)
        });
        Ok(all)
    }

    /// Lists the containers that are neither dead nor being removed, sorted by name.
    pub async fn list_containers(&self) -> Result<Vec<Container>, ContainerError> {
        let states = ["created", "exited", "paused", "running", "restarting"];
        // Podman does not know the last state.
        let count = states.len() - usize::from(self.engine == ContainerEngine::Podman);
        let rows = self.list_containers_by_status(&states[..count]).await?;
        let ids: Vec<&str> = rows.iter().filter_map(|row| row.id.as_deref()).collect();
        let mut all = self.inspect_workloads(&ids).await?;
        all.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(all)
    }

    /// Sets `missing_namespace_owner` on each running container that shares a namespace with a
    /// removed container.
    pub(super) async fn mark_missing_namespace_owners(
        &self,
        running: &mut [Container],
    ) -> Result<(), ContainerError> {
        let known: Vec<String> = running.iter().map(|container| container.id.clone()).collect();
        for container in running {
            for join in unknown_namespace_owners(&container.shares_with, &known) {
                if self.inspect_container_raw(join).await?.is_none() {
                    container.missing_namespace_owner = Some(join.clone());
                }
            }
        }
        Ok(())
    }

    /// Lists the containers that exist but are not running.
    pub async fn list_stopped_containers(&self) -> Result<Vec<StoppedContainer>, ContainerError> {
        // Paused containers count as stopped, because an engine may also run them again after a
        // boot.
        let rows = self.list_containers_by_status(&["created", "exited", "paused"]).await?;
        let names = rows.into_iter().filter_map(|row| row.names?.into_iter().next());
        let engine = self.engine;
        Ok(names
            .map(|name| StoppedContainer { engine, name: strip_leading_slash(&name) })
            .collect())
    }

    pub(super) async fn list_containers_by_status(
        &self,
        states: &[&str],
    ) -> Result<Vec<ContainerSummary>, ContainerError> {
        let states = states.iter().map(|state| (*state).to_owned()).collect();
        let filters: HashMap<String, Vec<String>> = HashMap::from([("status".to_owned(), states)]);
        let options = ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
        match self.api.list_containers(Some(options)).await {
            Err(error @ (ApiError::JsonDataError { .. } | ApiError::JsonSerdeError { .. })) => {
                let rows = podman_compat::list_containers_translating_podman_states(
                    &self.socket,
                    &serde_json::json!(filters),
                )
                .await;
                rows.ok_or_else(|| self.request_error_mapper("list")(error))
            }
            rows => rows.map_err(self.request_error_mapper("list")),
        }
    }

    /// Inspects a container by name or id. Returns `None` if the container does not exist.
    pub async fn inspect_container(&self, name: &str) -> Result<Option<Container>, ContainerError> {
        Ok(self
            .inspect_container_raw(name)
            .await?
            .map(|response| container_from_response(self.engine, response)))
    }

    /// Returns the engine's raw inspect response for a container name or id, or `None` if the
    /// container does not exist.
    pub(super) async fn inspect_container_raw(
        &self,
        name: &str,
    ) -> Result<Option<ContainerInspectResponse>, ContainerError> {
        let mut polls = 0;
        loop {
            let mut response = self.request_inspection(name).await?;
            let status = response.as_mut().and_then(|seen| seen.state.as_mut()?.status.as_mut());
            match status {
                // Podman's state for a container that is about to exit. Some versions never report
                // the exit, so the polling is limited.
                Some(ContainerStateStatusEnum::STOPPED) if polls < MAX_EXIT_POLLS => polls += 1,
                Some(status @ ContainerStateStatusEnum::STOPPED) => {
                    *status = ContainerStateStatusEnum::EXITED;
                    return Ok(response);
                }
                _ => return Ok(response),
            }
            tokio::time::sleep(EXIT_POLL_INTERVAL).await;
        }
    }

    async fn request_inspection(
        &self,
        name: &str,
    ) -> Result<Option<ContainerInspectResponse>, ContainerError> {
        let action = format!("inspect {name}");
        let to_error = self.request_error_mapper(&action);
        match self.api.inspect_container(name, None).await {
            Ok(response) => Ok(Some(response)),
            // Podman's answer for a container that is removed during the request.
            Err(ApiError::DockerResponseServerError { message, .. })
                if message.ends_with("no such container") =>
            {
                Ok(None)
            }
            Err(ApiError::DockerResponseServerError { status_code: 404, .. }) => Ok(None),
            Err(error @ (ApiError::JsonDataError { .. } | ApiError::JsonSerdeError { .. })) => {
                let response = podman_compat::inspect_podman_container(&self.socket, name).await;
                response.map(Some).ok_or_else(|| to_error(error))
            }
            Err(error) => Err(to_error(error)),
        }
    }

    /// Inspects the named containers, skipping those that do not exist. Stops at the first error,
    /// because a hung engine would otherwise time out once per container, and the result would be
    /// incomplete anyway.
    pub async fn inspect_named_containers(
        &self,
        names: &[&str],
    ) -> Result<Vec<Container>, ContainerError> {
        let mut found = Vec::new();
        for name in names {
            found.extend(self.inspect_container(name).await?);
        }
        Ok(found)
    }

    /// Starts an existing container. Does nothing if the container is already running.
    pub async fn start_container(&self, name: &str) -> Result<(), ContainerError> {
        let api = self.api.clone().with_timeout(START_STOP_TIMEOUT);
        api.start_container(name, None)
            .await
            .map(drop)
            .map_err(self.request_error_mapper(&format!("start {name}")))
    }

    /// Stops a container, allowing it its configured stop timeout. Does nothing if the container is
    /// not running.
    pub async fn stop_container(&self, name: &str) -> Result<(), ContainerError> {
        let api = self.api.clone().with_timeout(START_STOP_TIMEOUT);
        api.stop_container(name, None)
            .await
            .map(drop)
            .map_err(self.request_error_mapper(&format!("stop {name}")))
    }

    /// Restarts a container. The engine does both steps, so an interruption cannot leave it stopped.
    pub async fn restart_container(&self, name: &str) -> Result<(), ContainerError> {
        let api = self.api.clone().with_timeout(START_STOP_TIMEOUT);
        api.restart_container(name, None)
            .await
            .map_err(self.request_error_mapper(&format!("restart {name}")))
    }

    /// Removes a stopped container, but keeps its volumes.
    pub async fn remove_container(&self, name: &str) -> Result<(), ContainerError> {
        let options = RemoveContainerOptionsBuilder::new().force(false).v(false).build();
        let removed = self.api.remove_container(name, Some(options)).await;
        removed.map_err(self.request_error_mapper(&format!("remove {name}")))
    }

    pub async fn rename_container(&self, id: &str, name: &str) -> Result<(), ContainerError> {
        let options = RenameContainerOptionsBuilder::new().name(name).build();
        let renamed = self.api.rename_container(id, options).await;
        renamed.map_err(self.request_error_mapper(&format!("rename a container to {name}")))
    }

    /// Returns the last lines that a container has printed, or none if the engine does not keep them.
    pub async fn last_output(&self, name: &str, lines: usize) -> String {
        let options = LogsOptionsBuilder::new().stdout(true).stderr(true).tail(&lines.to_string());
        let output = self.api.logs(name, Some(options.build())).take(lines);
        let output = output.map(|line| line.map_or_default(|line| line.to_string()));
        tokio::time::timeout(ENGINE_REQUEST_TIMEOUT, output.collect()).await.unwrap_or_default()
    }

    pub(super) fn request_error_mapper(
        &self,
        action: &str,
    ) -> impl FnOnce(ApiError) -> ContainerError {
        let (engine, action) = (self.engine, action.to_owned());
        move |source| ContainerError::Request { engine, action, source }
    }
}

impl ContainerError {
    /// Returns the engine's own error message if there is one, and otherwise the full error chain.
    #[must_use]
    pub fn engine_message(&self) -> String {
        match self {
            Self::Request {
                source: ApiError::DockerResponseServerError { message, .. }, ..
            } => message.trim().to_owned(),
            other => format_error_chain(other),
        }
    }
}

/// Converts the engine's inspect response to a [`Container`].
fn container_from_response(
    engine: ContainerEngine,
    response: ContainerInspectResponse,
) -> Container {
    let state = response.state.unwrap_or_default();
    let config = response.config.unwrap_or_default();
    let host = response.host_config.unwrap_or_default();
    let labels = config.labels.unwrap_or_default();
    let name = strip_leading_slash(&response.name.unwrap_or_default());
    let paused = state.paused.unwrap_or_default();
    let restarting = state.restarting.unwrap_or_default();
    let (start_period, starting_for) = health_check_timing(config.healthcheck.as_ref());
    let label_pairs = labels.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let network = host.network_mode.as_deref().unwrap_or_default();
    let mounted = response.mounts.iter().flatten().filter_map(|mount| {
        Some((PathBuf::from(mount.source.as_ref()?), PathBuf::from(mount.destination.as_ref()?)))
    });
    let mounted = mounted.collect();
    let binds = response
        .mounts
        .into_iter()
        .flatten()
        .filter(|mount| mount.name.as_deref().is_none_or(str::is_empty));
    // Engines report the year 1 as the finish time of a container that has never exited.
    let parse_time = |text: Option<String>| {
        text.and_then(|text| text.parse::<Timestamp>().ok()).filter(|at| at.as_second() > 0)
    };
    Container {
        starter: owner::detect_container_starter(label_pairs, network),
        engine,
        id: response.id.unwrap_or_default(),
        restore_policy: restore_policies::restore_policy_from_labels(
            &engine.workload_name(&name),
            &labels,
        ),
        compose: parse_compose_labels(&labels),
        compose_origin: parse_compose_origin(&labels),
        pull_rule: PullRule::default(),
        bind_sources: binds.filter_map(|mount| mount.source).map(PathBuf::from).collect(),
        mounted,
        real_sources: Vec::new(),
        detached_source: None,
        pid: state.pid.and_then(|pid| u32::try_from(pid).ok()).unwrap_or_default(),
        image_id: strip_digest_prefix(&response.image.unwrap_or_default()).to_owned(),
        shares_with: prerequisite_containers(&host),
        missing_namespace_owner: None,
        was_out_of_memory: state.oom_killed.unwrap_or_default(),
        ports: published_ports(&host),
        sites: published_sites(&host),
        inner_ports: host
            .port_bindings
            .iter()
            .flatten()
            .filter_map(|(port, _)| port.strip_suffix("/tcp")?.parse().ok())
            .collect(),
        name,
        image: config.image.unwrap_or_default(),
        policy: convert_restart_policy(host.restart_policy.and_then(|policy| policy.name)),
        unit: labels.get("PODMAN_SYSTEMD_UNIT").filter(|unit| !unit.is_empty()).cloned(),
        removes_itself: host.auto_remove.unwrap_or_default(),
        status: state.status.map_or_default(|status| status.to_string()),
        running: state.running.unwrap_or_default() && !paused && !restarting,
        restarting,
        health: container_health_from_state(&state),
        start_period,
        max_starting_time: starting_for,
        command: response.path.into_iter().chain(response.args.unwrap_or_default()).collect(),
        created: response.created.and_then(|text| text.parse::<Timestamp>().ok()),
        exit_code: state.exit_code.unwrap_or_default(),
        error: match state.error {
            _ if state.oom_killed == Some(true) => "it ran out of memory".to_owned(),
            error => error.unwrap_or_default(),
        },
        restarts: response.restart_count.and_then(|n| u32::try_from(n).ok()).unwrap_or_default(),
        started: parse_time(state.started_at),
        finished: parse_time(state.finished_at),
    }
}

/// Returns the start period of a container's health check, and the longest time that the engine may
/// need to determine the container's health. Unset values get the defaults that Docker and Podman
/// share.
fn health_check_timing(check: Option<&HealthConfig>) -> (Duration, Duration) {
    let non_negative = |nanos: Option<i64>| nanos.and_then(|nanos| u64::try_from(nanos).ok());
    let time = |nanos, default| match non_negative(nanos) {
        None | Some(0) => Duration::from_secs(default),
        Some(nanos) => Duration::from_nanos(nanos),
    };
    let Some(check) = check else { return (Duration::ZERO, Duration::ZERO) };
    let tries = non_negative(check.retries).filter(|tries| *tries > 0).unwrap_or(3);
    let tries = u32::try_from(tries).unwrap_or(u32::MAX);
    let once = time(check.interval, 30).saturating_add(time(check.timeout, 30));
    let start_period = time(check.start_period, 0);
    // Allow for one extra check, which may have begun just before the start period ended.
    let checks = once.saturating_mul(tries.saturating_add(1));
    (start_period, start_period.saturating_add(checks))
}

/// Strips the slash that engines put in front of container names.
fn strip_leading_slash(name: &str) -> String {
    name.trim_start_matches('/').to_owned()
}

/// Returns the containers that must exist before this container starts, because it shares their
/// namespaces, uses their volumes or is linked to them.
fn prerequisite_containers(host: &HostConfig) -> Vec<String> {
    let modes = [&host.network_mode, &host.ipc_mode, &host.pid_mode];
    let shared = modes.into_iter().filter_map(|mode| mode.as_deref()?.strip_prefix("container:"));
    let first = |text: &String| strip_leading_slash(text.split(':').next().unwrap_or_default());
    let volumes = host.volumes_from.iter().flatten().map(first);
    let links = host.links.iter().flatten().map(first);
    shared.map(str::to_owned).chain(volumes).chain(links).collect()
}

fn convert_restart_policy(name: Option<RestartPolicyNameEnum>) -> RestartPolicy {
    match name {
        None | Some(RestartPolicyNameEnum::EMPTY | RestartPolicyNameEnum::NO) => RestartPolicy::No,
        Some(RestartPolicyNameEnum::ON_FAILURE) => RestartPolicy::OnFailure,
        Some(RestartPolicyNameEnum::UNLESS_STOPPED) => RestartPolicy::UnlessStopped,
        Some(RestartPolicyNameEnum::ALWAYS) => RestartPolicy::Always,
    }
}

fn container_health_from_state(state: &ContainerState) -> ContainerHealth {
    match state.health.as_ref().and_then(|health| health.status) {
        None | Some(HealthStatusEnum::EMPTY | HealthStatusEnum::NONE) => ContainerHealth::Unchecked,
        Some(HealthStatusEnum::STARTING) => ContainerHealth::Starting,
        Some(HealthStatusEnum::HEALTHY) => ContainerHealth::Healthy,
        Some(HealthStatusEnum::UNHEALTHY) => ContainerHealth::Unhealthy,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use lockkeeper_workloads::{
        container::ContainerStartCondition,
        restore_policy::{RestoreMode, RestorePolicy},
    };

    use super::*;

    /// Parses an abbreviated JSON inspect response into a [`Container`].
    fn container_from_inspect_json(text: &str) -> Container {
        container_from_response(ContainerEngine::Docker, serde_json::from_str(text).unwrap())
    }

    #[test]
    fn labels_provide_dependencies_and_restore_mode() {
        let web = container_from_inspect_json(
            r#"{"Id":"0a1b","Name":"/shop-web-1","State":{"Status":"running","Running":true},
            "Config":{"Image":"web","Labels":{"lockkeeper.restore":"best-effort",
            "com.docker.compose.project":"shop","com.docker.compose.service":"web",
            "com.docker.compose.depends_on":"db:service_healthy:false"}}}"#,
        );
        assert_eq!((web.name.as_str(), web.id.as_str()), ("shop-web-1", "0a1b"));
        assert_eq!(web.restore_policy.effective_mode(), RestoreMode::BestEffort);
        let compose = web.compose.unwrap();
        assert_eq!((compose.project.as_str(), compose.service.as_str()), ("shop", "web"));
        assert_eq!(compose.depends_on[0].until, ContainerStartCondition::Healthy);
        let plain = container_from_inspect_json(r#"{"Name":"plain","Config":{}}"#);
        assert!(
            plain.compose.is_none()
                && plain.shares_with.is_empty()
                && plain.restore_policy == RestorePolicy::default()
        );
    }

    #[test]
    fn shared_namespaces_volumes_and_links_are_detected() {
        let joined = container_from_inspect_json(
            r#"{"Name":"/b","HostConfig":{"NetworkMode":"container:0a1b","IpcMode":"private",
            "PidMode":"container:pid-of","VolumesFrom":["data:ro"],"Links":["/db:/b/database"]}}"#,
        );
        assert_eq!(joined.shares_with, ["0a1b", "pid-of", "data", "db"]);
        let standalone = container_from_inspect_json(
            r#"{"Name":"/b","HostConfig":{"NetworkMode":"bridge","Links":null}}"#,
        );
        assert!(standalone.shares_with.is_empty());
    }

    #[tokio::test]
    async fn exiting_container_is_inspected_again() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("engine.sock");
        let requests = crate::fake::spawn_fake_engine(&socket, |request| {
            static INSPECT_COUNT: AtomicUsize = AtomicUsize::new(0);
            if request.contains("/version") {
                Some((200, r#"{"ApiVersion":"1.41"}"#))
            } else if INSPECT_COUNT.fetch_add(1, Ordering::Relaxed) < 4 {
                Some((200, r#"{"Name":"/web","State":{"Status":"stopped"}}"#))
            } else {
                Some((200, r#"{"Name":"/web","State":{"Status":"exited","ExitCode":7}}"#))
            }
        });
        let client = EngineClient::connect(ContainerEngine::Podman, &socket).await.unwrap();
        let seen = client.inspect_container("web").await.unwrap().unwrap();
        assert_eq!((seen.status.as_str(), seen.exit_code), ("exited", 7));
        assert_eq!(
            requests.lock().unwrap().iter().filter(|line| line.contains("/web/")).count(),
            5
        );
    }

    #[tokio::test]
    async fn podman_specific_states_are_translated() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("engine.sock");
        let _requests = crate::fake::spawn_fake_engine(&socket, |request| {
            Some((
                200,
                match request {
                    line if line.contains("/version") => r#"{"ApiVersion":"1.41"}"#,
                    line if line.contains("/containers/json?") && line.contains("exited") => {
                        r#"[{"Names":["/left"],"State":"configured"}]"#
                    }
                    line if line.contains("/left/") => {
                        r#"{"Name":"/left","State":{"Status":"stopped","Health":{"Status":"stopped"}}}"#
                    }
                    _ => {
                        r#"{"Name":"/web","State":{"Status":"running","Running":true,"Health":{"Status":"reset"}}}"#
                    }
                },
            ))
        });
        let client = EngineClient::connect(ContainerEngine::Podman, &socket).await.unwrap();
        let web = client.inspect_container("web").await.unwrap().unwrap();
        assert!(web.running && web.health == ContainerHealth::Starting, "{web:?}");
        let left = client.inspect_container("left").await.unwrap().unwrap();
        assert!(!left.running && left.status == "exited", "{left:?}");
        let stopped = StoppedContainer { engine: ContainerEngine::Podman, name: "left".to_owned() };
        assert_eq!(client.list_stopped_containers().await.unwrap(), [stopped]);
    }

    #[tokio::test]
    async fn hung_engine_times_out_only_once() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("engine.sock");
        let requests = crate::fake::spawn_fake_engine(&socket, |request| {
            if request.contains("/version") {
                Some((200, r#"{"ApiVersion":"1.41"}"#))
            } else if request.contains("/containers/gone/") {
                Some((404, r#"{"message":"no such container"}"#))
            } else if request.contains("/containers/going/") {
                Some((500, r#"{"message":"a does not exist in database: no such container"}"#))
            } else if request.contains("/containers/good/") {
                Some((200, r#"{"Name":"/good","Config":{}}"#))
            } else {
                None
            }
        });
        let client = EngineClient::connect(ContainerEngine::Docker, &socket).await.unwrap();
        let seen = client.inspect_named_containers(&["gone", "going", "good"]).await.unwrap();
        assert_eq!(seen.into_iter().map(|c| c.name).collect::<Vec<_>>(), ["good"]);
        let client =
            EngineClient { api: client.api.with_timeout(Duration::from_millis(500)), ..client };
        let error = client.inspect_named_containers(&["a", "b", "c"]).await.unwrap_err();
        assert!(error.to_string().contains("inspect a"), "{error}");
        let requests = requests.lock().unwrap();
        assert!(!requests.iter().any(|line| line.contains("/containers/b/")), "{requests:?}");
    }
}
