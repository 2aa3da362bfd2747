//! Image operations of a container engine: listing the images that running containers use, and
//! inspecting, pulling and tagging images.

use std::time::Duration;

use bollard::{
    errors::Error as ApiError,
    query_parameters::{CreateImageOptionsBuilder, TagImageOptionsBuilder},
};
use futures_util::StreamExt as _;
use lockkeeper_core::container_images::{name::Tag, pull::Named};
use tokio::time::timeout;

use super::{Client, error::ContainerError};

/// A pull is aborted if it reports no progress for this long.
const SILENCE: Duration = Duration::from_secs(300);

/// An image in the engine's local store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Here {
    /// The image id, without the `sha256:` prefix.
    pub id: String,
    /// The registry digests that the image was pulled from, each as `repository@digest`.
    pub digests: Vec<String>,
}

impl Client {
    /// Lists the image references of the running containers, with the id of the image that each
    /// container runs.
    pub async fn named(&self) -> Result<Vec<Named>, ContainerError> {
        let mut seen = Vec::new();
        for id in self.list(&["running"]).await?.into_iter().filter_map(|row| row.id) {
            let Some(answer) = self.look(&id).await? else { continue };
            let name = answer.name.unwrap_or_default().trim_start_matches('/').to_owned();
            let reference = answer.config.and_then(|config| config.image);
            if let (Some(reference), Some(image)) = (reference, answer.image) {
                seen.push((name, reference, bare(&image)));
            }
        }
        Ok(Named::group(seen))
    }

    /// Returns the local image that `reference` points to, or `None` if there is none.
    pub async fn image(&self, reference: &str) -> Result<Option<Here>, ContainerError> {
        match self.api.inspect_image(reference).await {
            Ok(image) => Ok(image
                .id
                .map(|id| Here { id: bare(&id), digests: image.repo_digests.unwrap_or_default() })),
            Err(ApiError::DockerResponseServerError { status_code: 404, .. }) => Ok(None),
            Err(error) => Err(self.failed(&format!("inspect {reference}"))(error)),
        }
    }

    /// Returns the id of the image that a container runs, or `None` if the container does not
    /// exist.
    pub async fn image_of(&self, container: &str) -> Result<Option<String>, ContainerError> {
        Ok(self.look(container).await?.and_then(|answer| answer.image.as_deref().map(bare)))
    }

    /// Pulls `tag` from its registry. Afterwards the local tag points to the pulled image.
    pub async fn pull(&self, tag: &Tag<'_>) -> Result<(), ContainerError> {
        let options = CreateImageOptionsBuilder::new().from_image(tag.repository).tag(tag.tag);
        let api = self.api.clone().with_timeout(SILENCE);
        let mut said = std::pin::pin!(api.create_image(Some(options.build()), None, None));
        let what = format!("pull {}:{}", tag.repository, tag.tag);
        loop {
            match timeout(SILENCE, said.next()).await {
                Ok(Some(Ok(_))) => {}
                Ok(Some(Err(error))) => return Err(self.failed(&what)(error)),
                Ok(None) => return Ok(()),
                Err(_) => return Err(self.failed(&what)(ApiError::RequestTimeoutError)),
            }
        }
    }

    /// Points `tag` to the local image `id`.
    pub async fn tag(&self, id: &str, tag: &Tag<'_>) -> Result<(), ContainerError> {
        let options = TagImageOptionsBuilder::new().repo(tag.repository).tag(tag.tag).build();
        let what = format!("tag {id} as {}:{}", tag.repository, tag.tag);
        self.api.tag_image(id, Some(options)).await.map_err(self.failed(&what))
    }
}

/// Strips the `sha256:` prefix, which Podman includes in some responses and omits in others.
fn bare(id: &str) -> String {
    id.strip_prefix("sha256:").unwrap_or(id).to_owned()
}
