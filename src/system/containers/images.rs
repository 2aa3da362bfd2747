//! Image operations of a container engine: listing the images that running containers use, and
//! inspecting, pulling and tagging images.

use std::time::Duration;

use bollard::{
    errors::Error as ApiError,
    query_parameters::{CreateImageOptionsBuilder, TagImageOptionsBuilder},
};
use futures_util::StreamExt as _;
use lockkeeper_core::image_name::TaggedImageReference;
use lockkeeper_workloads::container_images::pull::ContainerImageUsage;
use tokio::time::timeout;

use super::{EngineClient, error::ContainerError};

/// A pull is aborted if it reports no progress for this long.
const PULL_IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// An image in the engine's local store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalContainerImage {
    /// The image id, without the `sha256:` prefix.
    pub id: String,
    /// The registry digests that the image was pulled from, each as `repository@digest`.
    pub digests: Vec<String>,
}

impl EngineClient {
    /// Lists the image references of the running containers, with the id of the image that each
    /// container runs.
    pub async fn list_image_usage(&self) -> Result<Vec<ContainerImageUsage>, ContainerError> {
        let mut seen = Vec::new();
        for id in
            self.list_containers_by_status(&["running"]).await?.into_iter().filter_map(|row| row.id)
        {
            let Some(response) = self.inspect_container_raw(&id).await? else { continue };
            let name = response.name.unwrap_or_default().trim_start_matches('/').to_owned();
            let reference = response.config.and_then(|config| config.image);
            if let (Some(reference), Some(image)) = (reference, response.image) {
                seen.push((name, reference, strip_digest_prefix(&image)));
            }
        }
        Ok(ContainerImageUsage::group_by_reference(seen))
    }

    /// Returns the local image that `reference` points to, or `None` if there is none.
    pub async fn inspect_image(
        &self,
        reference: &str,
    ) -> Result<Option<LocalContainerImage>, ContainerError> {
        match self.api.inspect_image(reference).await {
            Ok(image) => Ok(image.id.map(|id| LocalContainerImage {
                id: strip_digest_prefix(&id),
                digests: image.repo_digests.unwrap_or_default(),
            })),
            Err(ApiError::DockerResponseServerError { status_code: 404, .. }) => Ok(None),
            Err(error) => Err(self.request_error_mapper(&format!("inspect {reference}"))(error)),
        }
    }

    /// Returns the id of the image that a container runs, or `None` if the container does not
    /// exist.
    pub async fn container_image_id(
        &self,
        container: &str,
    ) -> Result<Option<String>, ContainerError> {
        Ok(self
            .inspect_container_raw(container)
            .await?
            .and_then(|response| response.image.as_deref().map(strip_digest_prefix)))
    }

    /// Pulls `tag` from its registry. Afterwards the local tag points to the pulled image.
    pub async fn pull_image(&self, tag: &TaggedImageReference<'_>) -> Result<(), ContainerError> {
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
}

/// Strips the `sha256:` prefix, which Podman includes in some responses and omits in others.
fn strip_digest_prefix(id: &str) -> String {
    id.strip_prefix("sha256:").unwrap_or(id).to_owned()
}
