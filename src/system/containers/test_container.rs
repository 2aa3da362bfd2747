//! Runs a short-lived test container, to see whether the engine can still start containers. It uses
//! an empty image and the host's own programs, so nothing is pulled.

use std::time::Duration;

use bollard::{
    body_full,
    errors::Error as ApiError,
    models::{ContainerCreateBody, HostConfig},
    query_parameters::{
        CreateContainerOptionsBuilder, CreateImageOptionsBuilder, RemoveContainerOptionsBuilder,
        RemoveImageOptions,
    },
};
use futures_util::{StreamExt as _, TryStreamExt as _};
use tokio::time::timeout;

use super::{EngineClient, error::ContainerError};

const TEST_CONTAINER_NAME: &str = "lockkeeper-test-container";
const TEST_CONTAINER_IMAGE: &str = "localhost/lockkeeper/test-container";
/// An empty tar archive consists of two blocks of zeros.
const EMPTY_TAR_ARCHIVE: &[u8] = &[0; 1024];
const TEST_CONTAINER_TIMEOUT: Duration = Duration::from_secs(30);

impl EngineClient {
    /// Runs `command` without privileges in a new container on the default network, with the host's
    /// `paths` mounted read-only. Returns its exit status, and leaves nothing behind.
    pub async fn run_test_container(
        &self,
        paths: &[String],
        command: &[String],
    ) -> Result<i64, ContainerError> {
        // A power cut may have left an earlier one.
        self.remove_test_container().await;
        let result =
            timeout(TEST_CONTAINER_TIMEOUT, self.create_and_await_test_container(paths, command))
                .await;
        self.remove_test_container().await;
        let result = result.unwrap_or(Err(ApiError::RequestTimeoutError));
        result.map_err(self.request_error_mapper("run a test container"))
    }

    async fn create_and_await_test_container(
        &self,
        paths: &[String],
        command: &[String],
    ) -> Result<i64, ApiError> {
        let import =
            CreateImageOptionsBuilder::new().from_src("-").repo(TEST_CONTAINER_IMAGE).tag("latest");
        let archive = body_full(EMPTY_TAR_ARCHIVE.into());
        let import = self.api.create_image(Some(import.build()), Some(archive), None);
        import.try_collect::<Vec<_>>().await?;
        let host_config = HostConfig {
            binds: Some(paths.iter().map(|path| format!("{path}:{path}:ro")).collect()),
            cap_drop: Some(vec!["ALL".to_owned()]),
            ..HostConfig::default()
        };
        let container = ContainerCreateBody {
            image: Some(TEST_CONTAINER_IMAGE.to_owned()),
            cmd: Some(command.to_vec()),
            user: Some("65534:65534".to_owned()),
            host_config: Some(host_config),
            ..ContainerCreateBody::default()
        };
        let options = CreateContainerOptionsBuilder::new().name(TEST_CONTAINER_NAME).build();
        self.api.create_container(Some(options), container).await?;
        self.api.start_container(TEST_CONTAINER_NAME, None).await?;
        match std::pin::pin!(self.api.wait_container(TEST_CONTAINER_NAME, None)).next().await {
            Some(Ok(exit)) => Ok(exit.status_code),
            Some(Err(ApiError::DockerContainerWaitError { code, .. })) => Ok(code),
            Some(Err(error)) => Err(error),
            None => Err(ApiError::RequestTimeoutError),
        }
    }

    /// Ignores errors, because usually there is nothing to remove.
    async fn remove_test_container(&self) {
        let options = RemoveContainerOptionsBuilder::new().force(true).build();
        let _ = self.api.remove_container(TEST_CONTAINER_NAME, Some(options)).await;
        let _ = self.api.remove_image(TEST_CONTAINER_IMAGE, None::<RemoveImageOptions>, None).await;
    }
}
