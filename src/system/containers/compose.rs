//! Recreates the containers of a Compose service by running Compose in a transient unit. Before
//! that, it verifies that only root can write the project's files.

use std::{
    collections::HashMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_host::trust::{UntrustedFileError, resolve_trusted_file, resolve_trusted_program};
use lockkeeper_systemd::{
    oneshot::OneshotError,
    scripts::{self, ScriptSpec},
};
use lockkeeper_workloads::container_images::recreate::ComposeService;
use zbus::Connection;

use super::{EngineClient, error::ContainerError};

/// The paths at which Docker searches for its `compose` plugin.
const COMPOSE_PLUGIN_PATHS: [&str; 4] = [
    "/usr/local/lib/docker/cli-plugins/docker-compose",
    "/usr/local/libexec/docker/cli-plugins/docker-compose",
    "/usr/lib/docker/cli-plugins/docker-compose",
    "/usr/libexec/docker/cli-plugins/docker-compose",
];
/// The paths of the standalone `docker-compose` program.
const STANDALONE_COMPOSE_PATHS: [&str; 2] =
    ["/usr/local/bin/docker-compose", "/usr/bin/docker-compose"];
/// The Docker CLI, which runs the Compose plugin.
const DOCKER_CLI: &str = "/usr/bin/docker";
/// The timeout for Compose commands that only read the project's files.
const COMPOSE_QUERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for `compose up`, which stops the old container and starts a new one.
const COMPOSE_UP_TIMEOUT: Duration = Duration::from_secs(300);

/// Why Compose cannot recreate a service.
#[derive(Debug, thiserror::Error)]
pub enum ComposeError {
    #[error("Compose is not installed")]
    NotInstalled,
    #[error("its Compose project or service name contains unsupported characters")]
    BadName,
    #[error("none of its Compose files is in the project directory {}", .0.display())]
    FilesOutsideProjectDir(PathBuf),
    #[error("{} cannot be read, or refers to other files whose permissions lockkeeper does not check", .0.display())]
    NotSelfContained(PathBuf),
    #[error(transparent)]
    Untrusted(#[from] UntrustedFileError),
    #[error(transparent)]
    Run(#[from] OneshotError),
    #[error("Compose {0}")]
    Failed(scripts::ScriptFailure),
    #[error("Compose did not report a configuration hash for the service")]
    NoHash,
    #[error("its Compose files or variables differ from those that it was created with")]
    ConfigChanged,
}

/// The installed variant of Compose, with the path of the program to run.
enum ComposeProgram {
    /// The `docker compose` plugin, which is run through the Docker CLI.
    Plugin(PathBuf),
    /// The standalone `docker-compose` program.
    Standalone(PathBuf),
}

impl EngineClient {
    /// Returns the Compose service that a container belongs to, or `None` if a required label is
    /// missing.
    pub async fn compose_service(
        &self,
        container: &str,
        scale: usize,
    ) -> Result<Option<ComposeService>, ContainerError> {
        let config =
            self.inspect_container_raw(container).await?.and_then(|response| response.config);
        let labels = config.and_then(|config| config.labels).unwrap_or_default();
        Ok(compose_service_from_labels(&labels, scale))
    }
}

fn compose_service_from_labels(
    labels: &HashMap<String, String>,
    scale: usize,
) -> Option<ComposeService> {
    let label = |name: &str| labels.get(&format!("com.docker.compose.{name}")).cloned();
    let directory = PathBuf::from(label("project.working_dir")?);
    // Older Compose versions store the file paths as they were typed, so they may be relative.
    let files = label("project.config_files")?;
    let files = files.split(',').map(|file| directory.join(file)).collect();
    Some(ComposeService {
        project: label("project")?,
        service: label("service")?,
        files,
        directory,
        hash: label("config-hash")?,
        scale,
    })
}

/// Verifies that Compose would recreate the service with the configuration that it was originally
/// created with. This fails if the files have changed since, or if the project was started with
/// different variables.
pub async fn verify_compose_config_unchanged(
    bus: &Connection,
    client: &EngineClient,
    compose: &ComposeService,
) -> Result<(), ComposeError> {
    let output = run_compose(
        bus,
        client,
        compose,
        &["config", "--hash", &compose.service],
        COMPOSE_QUERY_TIMEOUT,
    )
    .await?;
    let hash = output
        .lines()
        .find_map(|line| line.trim().strip_prefix(&*compose.service)?.strip_prefix(' '));
    match hash {
        Some(hash) if hash.trim() == compose.hash => Ok(()),
        Some(_) => Err(ComposeError::ConfigChanged),
        None => Err(ComposeError::NoHash),
    }
}

/// Recreates the containers of a Compose service if they are out of date. Other services of the
/// project are not touched, and no image is pulled or built.
pub async fn recreate_compose_service(
    bus: &Connection,
    client: &EngineClient,
    compose: &ComposeService,
) -> Result<(), ComposeError> {
    let scale = format!("{}={}", compose.service, compose.scale);
    let mut subcommand = vec!["up", "--detach", "--no-deps", "--no-build", "--scale", &scale];
    // Compose 1 has no `--pull` option, and never pulls an image that exists locally.
    let version =
        run_compose(bus, client, compose, &["version", "--short"], COMPOSE_QUERY_TIMEOUT).await?;
    if !version.trim().trim_start_matches('v').starts_with("1.") {
        subcommand.extend(["--pull", "never"]);
    }
    subcommand.push(&compose.service);
    run_compose(bus, client, compose, &subcommand, COMPOSE_UP_TIMEOUT).await.map(drop)
}

/// Runs Compose on the service's project and returns its output. Refuses to run unless only root
/// can modify the project's files.
async fn run_compose(
    bus: &Connection,
    client: &EngineClient,
    compose: &ComposeService,
    subcommand: &[&str],
    timeout: Duration,
) -> Result<String, ComposeError> {
    verify_compose_files_trusted(Path::new("/"), compose)?;
    let (program, plugin) = match find_compose_program()? {
        ComposeProgram::Plugin(program) => (program, true),
        ComposeProgram::Standalone(program) => (program, false),
    };
    let text = |path: &Path| path.to_string_lossy().into_owned();
    let directory = text(&compose.directory);
    let files: Vec<String> = compose.files.iter().map(|file| text(file)).collect();
    let mut arguments = if plugin { vec!["compose"] } else { Vec::new() };
    arguments.extend(["--project-name", &compose.project, "--project-directory", &directory]);
    arguments.extend(files.iter().flat_map(|file| ["--file", file]));
    arguments.extend(subcommand);
    let order = ScriptSpec {
        unit: &format!("lockkeeper-compose-{}-{}.service", compose.project, compose.service),
        description: &format!("lockkeeper: Compose project {}", compose.project),
        program: &program,
        arguments: &arguments,
        // Override the Docker CLI's configuration, so that Compose uses the engine whose containers
        // were inspected.
        environment: &[&format!("DOCKER_HOST=unix://{}", client.socket_path().display())],
        input: &[],
        limit: timeout,
    };
    let ended = scripts::run_script_in_unit(bus, &order).await?;
    match ended.failure() {
        None => Ok(ended.output),
        Some(complaint) => Err(ComposeError::Failed(complaint)),
    }
}

/// Verifies that only root can modify the project's Compose files and its `.env` file, and that the
/// Compose files refer to no others.
fn verify_compose_files_trusted(root: &Path, compose: &ComposeService) -> Result<(), ComposeError> {
    let is_safe_name = |word: &str| {
        word.starts_with(|c: char| c.is_ascii_alphanumeric())
            && word.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
    };
    if !is_safe_name(&compose.project) || !is_safe_name(&compose.service) {
        return Err(ComposeError::BadName);
    }
    // Require a Compose file directly in the project directory, so that checking the file also
    // checks that directory and its parents.
    if !compose.files.iter().any(|file| file.parent() == Some(&compose.directory)) {
        return Err(ComposeError::FilesOutsideProjectDir(compose.directory.clone()));
    }
    let variables = compose.directory.join(".env");
    // A dangling `.env` symlink must be checked too.
    let variables = variables.symlink_metadata().is_ok().then_some(&variables);
    for file in compose.files.iter().chain(variables) {
        resolve_trusted_file(root, file)?;
    }
    match compose.files.iter().find(|file| {
        !fs::read_to_string(file).is_ok_and(|text| is_compose_file_self_contained(&text))
    }) {
        Some(file) => Err(ComposeError::NotSelfContained(file.clone())),
        None => Ok(()),
    }
}

/// Returns whether a Compose file neither includes another file nor extends services from another
/// file. The test is textual and conservative: anything that looks like such a key counts.
fn is_compose_file_self_contained(text: &str) -> bool {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let text = lines.collect::<Vec<_>>().join("\n");
    let has = |key: &str| {
        text.match_indices(key).any(|(at, _)| {
            let before = text[..at].chars().next_back();
            let rest = text[at + key.len()..].trim_start_matches(['"', '\'']).trim_start();
            before.is_none_or(|c| c.is_whitespace() || "{,\"'".contains(c)) && rest.starts_with(':')
        })
    };
    let extends_others = has("extends") && has("file");
    !has("include") && !extends_others
}

fn find_compose_program() -> Result<ComposeProgram, ComposeError> {
    let root = Path::new("/");
    let found = |paths: &'static [&str]| paths.iter().map(Path::new).find(|path| path.exists());
    if let Some(plugin) = found(&COMPOSE_PLUGIN_PATHS) {
        resolve_trusted_program(root, plugin)?;
        return Ok(ComposeProgram::Plugin(resolve_trusted_program(root, Path::new(DOCKER_CLI))?));
    }
    match found(&STANDALONE_COMPOSE_PATHS) {
        Some(standalone) => {
            Ok(ComposeProgram::Standalone(resolve_trusted_program(root, standalone)?))
        }
        None => Err(ComposeError::NotInstalled),
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _};

    use super::*;

    fn sample_compose_labels(files: &str) -> HashMap<String, String> {
        let labels = [
            ("project", "shop"),
            ("service", "web"),
            ("project.working_dir", "/srv/shop"),
            ("project.config_files", files),
            ("config-hash", "0a"),
        ];
        labels.map(|(k, v)| (format!("com.docker.compose.{k}"), v.to_owned())).into()
    }

    #[test]
    fn relative_files_are_resolved_against_the_project_directory() {
        let files = compose_service_from_labels(
            &sample_compose_labels("docker-compose.yml,/etc/shop.yml"),
            1,
        )
        .unwrap()
        .files;
        assert_eq!(files, ["/srv/shop/docker-compose.yml", "/etc/shop.yml"].map(PathBuf::from));
        let mut without = sample_compose_labels("x");
        without.remove("com.docker.compose.config-hash");
        assert!(compose_service_from_labels(&without, 1).is_none());
    }

    #[test]
    fn file_that_refers_to_others_is_not_self_contained() {
        for (text, expected) in [
            ("services:\n  web: {image: x}\n", true),
            ("# include: [a.yml]\nservices: {}\n", true),
            ("services:\n  web:\n    extends: {service: base}\n", true),
            ("services:\n  web:\n    volumes: ['./include:/include']\n", true),
            ("include: [parts/web.yml]\n", false),
            ("{\"services\": {}, \"include\" : [\"a.yml\"]}", false),
            ("? include\n: [a.yml]\n", false),
            ("services:\n  web:\n    extends:\n      file: base.yml\n      service: x\n", false),
        ] {
            assert_eq!(is_compose_file_self_contained(text), expected, "{text}");
        }
    }

    #[test]
    fn untrusted_files_and_unsafe_names_are_refused() {
        let service =
            compose_service_from_labels(&sample_compose_labels("docker-compose.yml"), 1).unwrap();
        let refused = |compose: ComposeService| {
            verify_compose_files_trusted(Path::new("/"), &compose).unwrap_err().to_string()
        };
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("docker-compose.yml");
        fs::write(&file, "").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o666)).unwrap();
        let open = ComposeService {
            directory: dir.path().to_owned(),
            files: vec![file],
            ..service.clone()
        };
        assert!(refused(open).contains("can be written by others"));
        let elsewhere = ComposeService { files: vec!["/etc/shop.yml".into()], ..service.clone() };
        assert_eq!(
            refused(elsewhere),
            "none of its Compose files is in the project directory /srv/shop"
        );
        let odd = ComposeService { service: "-x".to_owned(), ..service };
        assert_eq!(
            refused(odd),
            "its Compose project or service name contains unsupported characters"
        );
    }
}
