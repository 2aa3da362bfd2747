//! Inspects, pulls, tags and removes the images of a container engine.

use std::{path::Path, time::Duration};

use bollard::{
    errors::Error as ApiError,
    query_parameters::{
        CreateImageOptionsBuilder, InspectImageOptions, RemoveImageOptions, TagImageOptionsBuilder,
    },
};
use futures_util::StreamExt as _;
use lockkeeper_core::{
    error::format_error_chain,
    image_name::{TaggedImageReference, strip_digest_prefix},
    packages::version::NamedVersion,
};
use lockkeeper_host::trust::resolve_trusted_program;
use lockkeeper_systemd::scripts::{self, ScriptSpec};
use lockkeeper_workloads::{container::ContainerEngine, container_images::newer_tags::Platform};
use tokio::time::timeout;
use zbus::Connection;

use super::{EngineClient, error::ContainerError, login::own_home};

/// The unit in which `docker pull` runs. It outlives a cancelled call unless it is stopped.
pub const PULL_UNIT: &str = "lockkeeper-pull.service";
pub(super) const DOCKER_CLI: &str = "/usr/bin/docker";
const PODMAN_CLI: &str = "/usr/bin/podman";
/// How long `docker pull` may take. The layers that are complete by then are kept.
const CLI_PULL_TIMEOUT: Duration = Duration::from_hours(2);
/// A pull is aborted if it reports no progress for this long.
const PULL_IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// An image in the engine's local store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalContainerImage {
    /// The image id, without the `sha256:` prefix.
    pub id: String,
    /// The registry digests that the image was pulled from, each as `repository@digest`.
    pub digests: Vec<String>,
    pub is_tagged: bool,
    pub platform: Platform,
    /// The image's own environment.
    pub variables: Vec<NamedVersion>,
}

impl EngineClient {
    /// Returns the local image that `reference` points to, or `None` if there is none.
    pub async fn inspect_image(
        &self,
        reference: &str,
    ) -> Result<Option<LocalContainerImage>, ContainerError> {
        match self.api.inspect_image(reference, None::<InspectImageOptions>).await {
            Ok(image) => Ok(image.id.map(|id| LocalContainerImage {
                id: strip_digest_prefix(&id).to_owned(),
                digests: image.repo_digests.unwrap_or_default(),
                is_tagged: image.repo_tags.iter().flatten().any(|name| !name.contains(['@', '<'])),
                platform: Platform {
                    architecture: image.architecture.unwrap_or_default(),
                    variant: image.variant.unwrap_or_default(),
                },
                variables: image
                    .config
                    .and_then(|config| config.env)
                    .iter()
                    .flatten()
                    .filter_map(|line| line.split_once('='))
                    .map(|(name, value)| NamedVersion::new(name, value))
                    .collect(),
            })),
            Err(ApiError::DockerResponseServerError { status_code: 404, .. }) => Ok(None),
            Err(error) => Err(self.request_error_mapper(&format!("inspect {reference}"))(error)),
        }
    }

    /// Pulls `tag`, which may be a digest, with the current user's login to its registry. Afterwards the local tag
    /// points to the pulled image.
    pub async fn pull_image(
        &self,
        bus: &Connection,
        tag: &TaggedImageReference<'_>,
    ) -> Result<(), ContainerError> {
        // Only the command line reads the logins. Docker's snap has none at this path.
        let cli = if self.engine() == ContainerEngine::Docker { DOCKER_CLI } else { PODMAN_CLI };
        let Ok(program) = resolve_trusted_program(Path::new("/"), Path::new(cli)) else {
            return self.pull_through_api(tag).await;
        };
        let separator = if tag.tag.contains(':') { '@' } else { ':' };
        let spec = ScriptSpec {
            unit: PULL_UNIT,
            description: "lockkeeper: pull a container image",
            program: &program,
            arguments: &[
                "pull",
                "--quiet",
                "--",
                &format!("{}{separator}{}", tag.repository, tag.tag),
            ],
            environment: &[&self.docker_host_variable(), &format!("HOME={}", own_home())],
            input: &[],
            limit: CLI_PULL_TIMEOUT,
        };
        let ended = scripts::run_script_in_unit(bus, &spec).await;
        let failure =
            ended.map_err(|error| ContainerError::Pull(format_error_chain(&error)))?.failure();
        failure.map_or(Ok(()), |failure| Err(ContainerError::Pull(failure.into_message())))
    }

    /// Makes Docker's command line use this engine, whatever its configuration says.
    pub(super) fn docker_host_variable(&self) -> String {
        format!("DOCKER_HOST=unix://{}", self.socket_path().display())
    }

    async fn pull_through_api(&self, tag: &TaggedImageReference<'_>) -> Result<(), ContainerError> {
        let options = CreateImageOptionsBuilder::new().from_image(tag.repository).tag(tag.tag);
        let api = self.api.clone().with_timeout(PULL_IDLE_TIMEOUT);
        let mut progress = std::pin::pin!(api.create_image(Some(options.build()), None, None));
        let action = format!("pull {}:{}", tag.repository, tag.tag);
        loop {
            match timeout(PULL_IDLE_TIMEOUT, progress.next()).await {
                Ok(Some(Ok(_))) => {}
                Ok(Some(Err(error))) => return Err(self.request_error_mapper(&action)(error)),
                Ok(None) => return Ok(()),
                Err(_) => {
                    return Err(self.request_error_mapper(&action)(ApiError::RequestTimeoutError));
                }
            }
        }
    }

    /// Points `tag` to the local image `id`.
    pub async fn tag_image(
        &self,
        id: &str,
        tag: &TaggedImageReference<'_>,
    ) -> Result<(), ContainerError> {
        let options = TagImageOptionsBuilder::new().repo(tag.repository).tag(tag.tag).build();
        let action = format!("tag {id} as {}:{}", tag.repository, tag.tag);
        self.api.tag_image(id, Some(options)).await.map_err(self.request_error_mapper(&action))
    }

    /// Removes the image `id`. The engine refuses that while a container has it.
    pub async fn remove_image(&self, id: &str) -> Result<(), ContainerError> {
        let removed = self.api.remove_image(id, None::<RemoveImageOptions>, None).await;
        removed.map(drop).map_err(self.request_error_mapper(&format!("remove the image {id}")))
    }

    /// Returns whether the engine may reach `registry` without TLS.
    pub async fn is_insecure_registry(&self, registry: &str) -> bool {
        let host = registry.rsplit_once(':').map_or(registry, |(host, _)| host);
        let info = super::raw_http::request_json(self.socket_path(), "/info", None).await;
        host == "localhost"
            || host.parse::<std::net::Ipv4Addr>().is_ok_and(|address| address.is_loopback())
            || info.is_ok_and(|info| {
                info["RegistryConfig"]["IndexConfigs"][registry]["Secure"] == false
            })
    }
}
