//! Runs Compose on a project, in a transient unit: as its owner, or as root.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_core::text::shell_quote;
use lockkeeper_host::{
    state_file::StateFileError,
    trust::{UntrustedFileError, resolve_trusted_program},
};
use lockkeeper_systemd::{
    oneshot::OneshotError,
    scripts::{self, Rights, ScriptFailure, ScriptResult, ScriptSpec},
};
use lockkeeper_workloads::{
    container_images::compose::{ComposeProject, ComposeStyle, name_before_interrupted_recreation},
    record::ContainerEngine,
};
use tracing::warn;

use super::{
    client::EngineClient, compose_approval::Approvals, compose_files::ProjectFiles,
    compose_labels::parse_compose_labels, error::ContainerError, images::DOCKER_CLI,
    reader::Reader,
};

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
/// The timeout for Compose commands that change nothing.
pub(super) const COMPOSE_QUERY_TIMEOUT: Duration = Duration::from_secs(60);
/// `up` waits for health checks and migrations, which must not be cut short.
const COMPOSE_UP_TIMEOUT: Duration = Duration::from_hours(7 * 24);

/// Why Compose cannot recreate a project.
#[derive(Debug, thiserror::Error)]
pub enum ComposeError {
    #[error("Compose is not installed")]
    NotInstalled,
    #[error("its name contains unsupported characters")]
    BadName,
    #[error("{} does not exist; if it has moved, run `docker compose up -d --force-recreate` there; a project without any files needs the label lockkeeper.update=true on each service", .0.display())]
    Missing(PathBuf),
    #[error(
        "{why}, and whoever can change its files could become root: to review them, run `rebootctl allow {}`",
        quote_path(directory)
    )]
    Unapproved { why: String, directory: PathBuf },
    #[error("{0}")]
    Refused(String),
    #[error("its files cannot be read: {0}")]
    Unreadable(String),
    #[error(transparent)]
    Approval(#[from] StateFileError),
    #[error("cannot use the approved copy of its files")]
    Copy(#[source] io::Error),
    #[error("the output of `docker compose config` cannot be read: {0}")]
    BadModel(String),
    #[error(transparent)]
    UntrustedProgram(#[from] UntrustedFileError),
    #[error(transparent)]
    Run(#[from] OneshotError),
    #[error(transparent)]
    Engine(#[from] ContainerError),
    #[error("Compose {0}")]
    Failed(ScriptFailure),
    #[error(
        "its files, variables or images differ from those that it was started with ({0}): run `docker compose up -d`, with all variables in .env"
    )]
    Changed(String),
}

/// Runs Compose for the projects of one engine.
#[derive(Clone, Debug)]
pub struct Compose<'a> {
    pub reader: Reader<'a>,
    /// The user who reads the project's own files, if they are not trusted.
    pub reads_as: Option<u32>,
    pub client: &'a EngineClient,
    pub approvals: Approvals,
    /// The beginning of the units' names. Two processes need different ones.
    pub unit_prefix: &'static str,
}

/// Returns whether Compose would still read the trusted files that have the digest `files`.
#[must_use]
pub fn has_checked_files(project: &ComposeProject, files: &str) -> bool {
    project.caller.copy.is_some()
        || ProjectFiles::read(&project.source).is_ok_and(|found| {
            found.doubt.is_none() && (found.digest == files || project.caller.uid.is_none())
        })
}

pub(super) fn is_compose_1(version: &str) -> bool {
    version.trim_start_matches('v').starts_with("1.")
}

impl Compose<'_> {
    pub(super) async fn version(
        &self,
        project: &ComposeProject,
        limit: Duration,
    ) -> Result<String, ComposeError> {
        // This gets no options, because Compose would read the files that they name.
        Ok(output_if_successful(self.run_program(project, &["version", "--short"], limit).await?)?
            .trim()
            .to_owned())
    }

    /// Brings the project's containers to the images that their references point to now, as `up -d`
    /// does. Nothing is pulled or built. `files` is the digest that the project's files must have.
    pub async fn up(&self, project: &ComposeProject, files: &str) -> Result<(), ComposeError> {
        if !has_checked_files(project, files) {
            return Err(ComposeError::Changed("during the update".to_owned()));
        }
        // This also waits for an `up` that has outlived its caller, because the unit is the same.
        let is_compose_1 = is_compose_1(&self.version(project, COMPOSE_UP_TIMEOUT).await?);
        self.clean_up_interrupted_recreations(&project.name).await?;
        let up = async |mode, services: &BTreeMap<String, usize>| {
            let mut start = vec!["up", mode];
            start.extend(project.omits_dependencies.then_some("--no-deps"));
            output_if_successful(
                self.run(
                    project,
                    &up_arguments(&start, services, is_compose_1),
                    COMPOSE_UP_TIMEOUT,
                )
                .await?,
            )
        };
        up("--detach", &project.started).await?;
        if !project.stopped.is_empty() {
            // Older versions recreate a service, and leave it stopped, if its dependencies differ from the last `up`.
            let services = if project.omits_dependencies {
                project.stopped.clone()
            } else {
                project.all_services()
            };
            up("--no-start", &services).await?;
        }
        Ok(())
    }

    /// Compose would take a container with a temporary name for a further replica, or leave it so.
    async fn clean_up_interrupted_recreations(&self, project: &str) -> Result<(), ContainerError> {
        self.remove_dead_containers(project).await?;
        let mut all = self.client.list_containers().await?;
        all.retain(|container| {
            container.compose.as_ref().is_some_and(|labels| labels.project == project)
        });
        for container in &all {
            let Some(name) = name_before_interrupted_recreation(&container.name) else { continue };
            if all.iter().any(|other| other.name == name) {
                self.client.stop_container(&container.id).await?;
                self.client.remove_container(&container.id).await?;
            } else {
                self.client.rename_container(&container.id, name).await?;
            }
        }
        Ok(())
    }

    /// Docker calls a container dead if its removal was interrupted. It can never start again, but keeps its name.
    async fn remove_dead_containers(&self, project: &str) -> Result<(), ContainerError> {
        if self.client.engine() != ContainerEngine::Docker {
            return Ok(());
        }
        for row in self.client.list_containers_by_status(&["dead"]).await? {
            let (Some(id), Some(labels)) = (row.id, row.labels) else { continue };
            if parse_compose_labels(&labels).is_some_and(|labels| labels.project == project) {
                // If the update needs its name, the next step fails and says so.
                if let Err(error) = self.client.remove_container(&id).await {
                    warn!("Compose project {project}: a dead container stays: {error}");
                }
            }
        }
        Ok(())
    }

    /// Returns the standard output.
    pub(super) async fn query(
        &self,
        project: &ComposeProject,
        subcommand: &[impl AsRef<str>],
    ) -> Result<String, ComposeError> {
        output_if_successful(self.run(project, subcommand, COMPOSE_QUERY_TIMEOUT).await?)
    }

    /// Returns how Compose has ended, with its standard error, and its standard output.
    pub(super) async fn run(
        &self,
        project: &ComposeProject,
        subcommand: &[impl AsRef<str>],
        limit: Duration,
    ) -> Result<(ScriptResult, String), ComposeError> {
        let ComposeProject { name, source, caller, .. } = project;
        let option = |name: &str, path: &PathBuf| format!("--{name}={}", path.display());
        let mut options =
            vec![format!("--project-name={name}"), option("project-directory", &source.directory)];
        if let Some(copy) = &caller.copy {
            options.extend([option("file", copy), option("env-file", &copy.with_extension("env"))]);
        } else {
            options.extend(source.files.iter().map(|file| option("file", file)));
            options.extend(source.env_files.iter().map(|file| option("env-file", file)));
        }
        let words = options.iter().map(String::as_str).chain(subcommand.iter().map(AsRef::as_ref));
        self.run_program(project, &words.collect::<Vec<_>>(), limit).await
    }

    async fn run_program(
        &self,
        project: &ComposeProject,
        arguments: &[&str],
        limit: Duration,
    ) -> Result<(ScriptResult, String), ComposeError> {
        let ComposeProject { name, source, caller, .. } = project;
        if !is_plain_name(name) {
            return Err(ComposeError::BadName);
        }
        let (program, plugin) = find_compose_program(project.style == ComposeStyle::Version1)?;
        let uid = caller.uid.unwrap_or_default();
        // Docker runs the plugins in this directory.
        let config = if uid == 0 { Path::new("/root") } else { &caller.home }.join(".docker");
        let variables = [
            self.client.docker_host_variable(),
            format!("DOCKER_CONFIG={}", config.display()),
            format!("HOME={}", caller.home.display()),
            format!("PWD={}", source.directory.display()),
            format!("COMPOSE_COMPATIBILITY={}", project.style == ComposeStyle::Compatible),
        ];
        let mut environment: Vec<&str> = variables.iter().map(String::as_str).collect();
        let rights =
            self.reads_as.filter(|_| caller.copy.is_none()).map_or(Rights::Of(uid), |reader| {
                // The model must be the one that root would get. Each thread's stack counts towards the limit.
                environment.extend(["USER=root", "LOGNAME=root", "GOMAXPROCS=2"]);
                Rights::Reader(reader)
            });
        let spec = ScriptSpec {
            unit: &format!("{}-{name}.service", self.unit_prefix),
            description: &format!("lockkeeper: Compose project {name}"),
            program: &program,
            arguments: &plugin.iter().chain(arguments).copied().collect::<Vec<_>>(),
            environment: &environment,
            input: &[],
            limit,
        };
        Ok(scripts::run_script_as(self.reader.bus, &spec, rights).await?)
    }
}

fn output_if_successful((ended, output): (ScriptResult, String)) -> Result<String, ComposeError> {
    ended.failure().map_or(Ok(output), |failure| Err(ComposeError::Failed(failure)))
}

pub(super) fn up_arguments(
    start: &[&str],
    services: &BTreeMap<String, usize>,
    is_compose_1: bool,
) -> Vec<String> {
    // Compose 1 has no `--pull`, and never pulls an image that exists locally.
    let pull = (!is_compose_1).then_some("--pull=never");
    let options = start.iter().copied().chain(pull).chain(["--no-build"]).map(str::to_owned);
    let scales = services.iter().map(|(service, count)| format!("--scale={service}={count}"));
    options.chain(scales).chain(services.keys().cloned()).collect()
}

/// Leaves an ordinary path bare, because only then does its command become an incident's next step.
fn quote_path(path: &Path) -> String {
    let path = path.to_string_lossy();
    if is_plain_name(&path.replace('/', "")) { path.into_owned() } else { shell_quote(&path) }
}

pub(super) fn is_plain_name(word: &str) -> bool {
    !word.is_empty()
        && !word.starts_with('-')
        && word.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

/// Returns the program, and the subcommand by which Docker runs it if it is the plugin.
fn find_compose_program(
    prefers_standalone: bool,
) -> Result<(PathBuf, Option<&'static str>), ComposeError> {
    let root = Path::new("/");
    let found = |paths: &'static [&str]| paths.iter().map(Path::new).find(|path| path.exists());
    match (found(&COMPOSE_PLUGIN_PATHS), found(&STANDALONE_COMPOSE_PATHS)) {
        (Some(plugin), standalone) if standalone.is_none() || !prefers_standalone => {
            resolve_trusted_program(root, plugin)?;
            Ok((resolve_trusted_program(root, Path::new(DOCKER_CLI))?, Some("compose")))
        }
        (_, Some(standalone)) => Ok((resolve_trusted_program(root, standalone)?, None)),
        (_, None) => Err(ComposeError::NotInstalled),
    }
}
