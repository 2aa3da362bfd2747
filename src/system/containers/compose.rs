//! Runs Compose on a project, in a transient unit: to compare its containers with its files, and to
//! recreate them.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_host::{
    accounts::UnixCredentials,
    trust::{UntrustedFileError, resolve_trusted_program},
};
use lockkeeper_systemd::{
    oneshot::OneshotError,
    scripts::{self, ScriptFailure, ScriptSpec},
};
use lockkeeper_workloads::{
    container::{ComposeSource, Container},
    container_images::compose::{
        ComposeProject, ComposeStyle, ProjectCheck, ServicesByProfile, config_hashes,
        find_difference_in_dry_run, find_difference_in_hashes, name_before_interrupted_recreation,
    },
};
use zbus::Connection;

use super::{
    client::EngineClient,
    compose_files::{ProjectFileError, digest_trusted_files, possible_homes},
    error::ContainerError,
    images::DOCKER_CLI,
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
const COMPOSE_QUERY_TIMEOUT: Duration = Duration::from_secs(60);
/// `up` waits for health checks and migrations, which must not be cut short.
const COMPOSE_UP_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);

/// Why Compose cannot recreate a project.
#[derive(Debug, thiserror::Error)]
pub enum ComposeError {
    #[error("Compose is not installed")]
    NotInstalled,
    #[error("its name contains unsupported characters")]
    BadName,
    #[error(transparent)]
    Files(#[from] ProjectFileError),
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
#[derive(Clone, Copy, Debug)]
pub struct Compose<'a> {
    pub bus: &'a Connection,
    pub client: &'a EngineClient,
}

/// Returns the digest of a project's files, if only users of Docker can change them.
pub fn digest_project_files(source: &ComposeSource) -> Result<String, ComposeError> {
    let socket = Path::new("/run/docker.sock");
    let is_trusted = |user: &UnixCredentials| user.uid == 0 || user.may_write(socket);
    Ok(digest_trusted_files(Path::new("/"), source, &is_trusted)?)
}

impl Compose<'_> {
    /// Checks that the `containers` of one project were created from its files as they are now.
    /// `last` is the result of an earlier check.
    pub async fn check_project(
        &self,
        containers: &[Container],
        last: Option<&ProjectCheck>,
    ) -> Result<ProjectCheck, ComposeError> {
        let bare = ComposeProject::new(containers, &ServicesByProfile::new(), "/root".into());
        let (files, config_hashes) =
            (digest_project_files(&bare.source)?, config_hashes(containers));
        let is_compose_1 = self.is_compose_1(&bare, COMPOSE_QUERY_TIMEOUT).await?;
        let still_holds = |last: &&ProjectCheck| {
            (&last.files, &last.config_hashes, last.is_compose_1)
                == (&files, &config_hashes, is_compose_1)
        };
        if let Some(last) = last.filter(still_holds) {
            return Ok(last.clone());
        }
        let (profiles, mut difference) = (self.list_services(&bare).await?, None);
        for home in possible_homes(&bare.source) {
            let project = ComposeProject::new(containers, &profiles, home.clone());
            match self.find_difference(&project, containers, is_compose_1).await? {
                None => {
                    return Ok(ProjectCheck { files, config_hashes, is_compose_1, home, profiles });
                }
                found => difference = difference.or(found),
            }
        }
        Err(ComposeError::Changed(difference.unwrap_or_default()))
    }

    async fn is_compose_1(
        &self,
        project: &ComposeProject,
        limit: Duration,
    ) -> Result<bool, ComposeError> {
        let version = self.run(project, &["version", "--short"], limit).await?;
        Ok(version.lines().any(|line| line.trim().trim_start_matches('v').starts_with("1.")))
    }

    async fn list_services(
        &self,
        project: &ComposeProject,
    ) -> Result<ServicesByProfile, ComposeError> {
        // Warnings are in the same output, and have spaces.
        let names = |output: String| {
            output.lines().filter(|line| is_plain_name(line)).map(str::to_owned).collect()
        };
        let default = names(self.query(project, &["config", "--services"]).await?);
        let mut all = ServicesByProfile::from([(String::new(), default)]);
        // Compose before 1.28 has no profiles.
        for profile in
            names(self.query(project, &["config", "--profiles"]).await.unwrap_or_default())
        {
            let output =
                self.query(project, &["--profile", &profile, "config", "--services"]).await;
            // A profile cannot be used alone if its services need those of another.
            let output = match output {
                Err(_) => self.query(project, &["--profile", "*", "config", "--services"]).await?,
                Ok(output) => output,
            };
            let own = &names(output) - &all[""];
            all.insert(profile, own);
        }
        Ok(all)
    }

    async fn find_difference(
        &self,
        project: &ComposeProject,
        containers: &[Container],
        is_compose_1: bool,
    ) -> Result<Option<String>, ComposeError> {
        let all: BTreeMap<_, _> =
            project.started.clone().into_iter().chain(project.stopped.clone()).collect();
        if is_compose_1 {
            let services = all.into_keys().collect::<Vec<_>>().join(",");
            let output = self.query(project, &["config", "--hash", &services]).await?;
            let orphan = containers.iter().find(|own| own.is_started() && !project.starts(own));
            let orphan = orphan.map(|own| format!("{} is not in them", own.name));
            return Ok(orphan.or_else(|| find_difference_in_hashes(&output, project, containers)));
        }
        let arguments =
            up_arguments(&["--dry-run", "--ansi", "never", "up", "--no-start"], &all, false);
        let output = self.run(project, &arguments, COMPOSE_QUERY_TIMEOUT).await?;
        Ok(find_difference_in_dry_run(&output, containers))
    }

    /// Brings the project's containers to the images that their references point to now, as `up -d`
    /// does. Nothing is pulled or built. `files` is the digest that the project's files must have.
    pub async fn up(&self, project: &ComposeProject, files: &str) -> Result<(), ComposeError> {
        if digest_project_files(&project.source)? != files {
            return Err(ComposeError::Changed("during the update".to_owned()));
        }
        // This also waits for an `up` that has outlived its caller, because the unit is the same.
        let is_compose_1 = self.is_compose_1(project, COMPOSE_UP_TIMEOUT).await?;
        self.clean_up_interrupted_recreations(&project.name).await?;
        let arguments = up_arguments(&["up", "--detach"], &project.started, is_compose_1);
        self.run(project, &arguments, COMPOSE_UP_TIMEOUT).await?;
        if !project.stopped.is_empty() {
            let all = project.started.clone().into_iter().chain(project.stopped.clone()).collect();
            let arguments = up_arguments(&["up", "--no-start"], &all, is_compose_1);
            self.run(project, &arguments, COMPOSE_UP_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Compose would take a container with a temporary name for a further replica, or leave it so.
    async fn clean_up_interrupted_recreations(&self, project: &str) -> Result<(), ContainerError> {
        let mut all = self.client.list_containers().await?;
        all.retain(|own| own.compose.as_ref().is_some_and(|labels| labels.project == project));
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

    async fn query(
        &self,
        project: &ComposeProject,
        subcommand: &[&str],
    ) -> Result<String, ComposeError> {
        self.run(project, subcommand, COMPOSE_QUERY_TIMEOUT).await
    }

    async fn run(
        &self,
        project: &ComposeProject,
        subcommand: &[impl AsRef<str>],
        limit: Duration,
    ) -> Result<String, ComposeError> {
        let ComposeProject { name, source, home, .. } = project;
        if !is_plain_name(name) {
            return Err(ComposeError::BadName);
        }
        let (program, plugin) = find_compose_program(project.style == ComposeStyle::Version1)?;
        let option = |name: &str, path: &PathBuf| format!("--{name}={}", path.display());
        let mut options =
            vec![format!("--project-name={name}"), option("project-directory", &source.directory)];
        options.extend(source.files.iter().map(|file| option("file", file)));
        options.extend(source.env_files.iter().map(|file| option("env-file", file)));
        let words = options.iter().map(String::as_str).chain(subcommand.iter().map(AsRef::as_ref));
        let spec = ScriptSpec {
            unit: &format!("lockkeeper-compose-{name}.service"),
            description: &format!("lockkeeper: Compose project {name}"),
            program: &program,
            arguments: &plugin.into_iter().chain(words).collect::<Vec<_>>(),
            environment: &[
                &self.client.docker_host_variable(),
                "DOCKER_CONFIG=/root/.docker",
                &format!("HOME={}", home.display()),
                &format!("PWD={}", source.directory.display()),
                &format!("COMPOSE_COMPATIBILITY={}", project.style == ComposeStyle::Compatible),
            ],
            input: &[],
            limit,
        };
        let ended = scripts::run_script_in_unit(self.bus, &spec).await?;
        ended.failure().map_or(Ok(ended.output), |failure| Err(ComposeError::Failed(failure)))
    }
}

fn up_arguments(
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

fn is_plain_name(word: &str) -> bool {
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
