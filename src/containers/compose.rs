//! Services of Compose: by which files a container was made, and having it recreated by them.

use std::{
    collections::HashMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_core::container_images::recreate::Service;
use lockkeeper_host::trust::{Untrusted, trusted, trusted_file};
use lockkeeper_systemd::{
    oneshot::OneshotError,
    scripts::{self, Order},
};
use zbus::Connection;

use super::{Client, error::ContainerError};

/// Where Docker looks for its own `compose`.
const PLUGINS: [&str; 4] = [
    "/usr/local/lib/docker/cli-plugins/docker-compose",
    "/usr/local/libexec/docker/cli-plugins/docker-compose",
    "/usr/lib/docker/cli-plugins/docker-compose",
    "/usr/libexec/docker/cli-plugins/docker-compose",
];
/// Where Compose is as a program of its own.
const ALONE: [&str; 2] = ["/usr/local/bin/docker-compose", "/usr/bin/docker-compose"];
/// The plugin is run by it.
const DOCKER: &str = "/usr/bin/docker";
/// How long Compose may take to read its files.
const READING: Duration = Duration::from_secs(60);
/// How long it may take to stop a container and to start another one.
const MAKING: Duration = Duration::from_secs(300);

/// Why Compose cannot recreate a service.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum ComposeError {
    #[error("there is no Compose here")]
    NotInstalled,
    #[error("its project or service has an unusual name")]
    BadName,
    #[error("its files are not in {}", .0.display())]
    Elsewhere(PathBuf),
    #[error("{} cannot be read or refers to other files, and who may write those is not looked at", .0.display())]
    Includes(PathBuf),
    #[error(transparent)]
    Untrusted(#[from] Untrusted),
    #[error(transparent)]
    Run(#[from] OneshotError),
    #[error("Compose {0}")]
    Failed(scripts::Complaint),
    #[error("Compose does not say what it would be made by")]
    NoHash,
    #[error("its files, or their variables, are not those it was made by")]
    Changed,
}

/// The Compose that is there.
enum Program {
    /// A part of Docker's own client.
    Plugin(PathBuf),
    /// A program of its own.
    Alone(PathBuf),
}

impl Client {
    /// The service that a container was made for; `None` when its labels do not say it all.
    pub async fn service(
        &self,
        container: &str,
        scale: usize,
    ) -> Result<Option<Service>, ContainerError> {
        let config = self.look(container).await?.and_then(|answer| answer.config);
        let labels = config.and_then(|config| config.labels).unwrap_or_default();
        Ok(of_labels(&labels, scale))
    }
}

fn of_labels(labels: &HashMap<String, String>, scale: usize) -> Option<Service> {
    let label = |name: &str| labels.get(&format!("com.docker.compose.{name}")).cloned();
    let directory = PathBuf::from(label("project.working_dir")?);
    // Older ones have them as they were given.
    let files = label("project.config_files")?;
    let files = files.split(',').map(|file| directory.join(file)).collect();
    Some(Service {
        project: label("project")?,
        service: label("service")?,
        files,
        directory,
        hash: label("config-hash")?,
        scale,
    })
}

/// Whether a container of the service would be made by the very configuration it was made by. Otherwise:
/// why not. Its files may have been changed since, or it was brought up with other variables.
pub async fn would_be_the_same(
    bus: &Connection,
    client: &Client,
    of: &Service,
) -> Result<(), ComposeError> {
    let said = run(bus, client, of, &["config", "--hash", &of.service], READING).await?;
    let hash =
        said.lines().find_map(|line| line.trim().strip_prefix(&*of.service)?.strip_prefix(' '));
    match hash {
        Some(hash) if hash.trim() == of.hash => Ok(()),
        Some(_) => Err(ComposeError::Changed),
        None => Err(ComposeError::NoHash),
    }
}

/// Has the containers of a service recreated, where they would be others now; nothing else of the project
/// is touched, and nothing is pulled or built.
pub async fn up(bus: &Connection, client: &Client, of: &Service) -> Result<(), ComposeError> {
    let scale = format!("{}={}", of.service, of.scale);
    let mut words = vec!["up", "--detach", "--no-deps", "--no-build", "--scale", &scale];
    // The first Compose never pulls what is here, and does not know the option.
    let version = run(bus, client, of, &["version", "--short"], READING).await?;
    if !version.trim().trim_start_matches('v').starts_with("1.") {
        words.extend(["--pull", "never"]);
    }
    words.push(&of.service);
    run(bus, client, of, &words, MAKING).await.map(drop)
}

/// Runs Compose on the service's project, by files that only root can change. Answers with what it said.
async fn run(
    bus: &Connection,
    client: &Client,
    of: &Service,
    words: &[&str],
    limit: Duration,
) -> Result<String, ComposeError> {
    check(Path::new("/"), of)?;
    let (program, plugin) = match program()? {
        Program::Plugin(program) => (program, true),
        Program::Alone(program) => (program, false),
    };
    let text = |path: &Path| path.to_string_lossy().into_owned();
    let directory = text(&of.directory);
    let files: Vec<String> = of.files.iter().map(|file| text(file)).collect();
    let mut arguments = if plugin { vec!["compose"] } else { Vec::new() };
    arguments.extend(["--project-name", &of.project, "--project-directory", &directory]);
    arguments.extend(files.iter().flat_map(|file| ["--file", file]));
    arguments.extend(words);
    let order = Order {
        unit: &format!("lockkeeper-compose-{}-{}.service", of.project, of.service),
        description: &format!("Compose's project {}, for lockkeeper", of.project),
        program: &program,
        arguments: &arguments,
        // Whatever Docker's client is set to: this is the engine whose containers were looked at.
        environment: &[&format!("DOCKER_HOST=unix://{}", client.socket().display())],
        input: &[],
        limit,
    };
    let ended = scripts::run(bus, &order).await?;
    match ended.complaint() {
        None => Ok(ended.said),
        Some(complaint) => Err(ComposeError::Failed(complaint)),
    }
}

/// Whether what Compose would read first is root's alone: its files, and the variables beside them.
fn check(root: &Path, of: &Service) -> Result<(), ComposeError> {
    let plain = |word: &str| {
        word.starts_with(|c: char| c.is_ascii_alphanumeric())
            && word.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
    };
    if !plain(&of.project) || !plain(&of.service) {
        return Err(ComposeError::BadName);
    }
    // Then each folder on the way to it is looked at with the files.
    if !of.files.iter().any(|file| file.parent() == Some(&of.directory)) {
        return Err(ComposeError::Elsewhere(of.directory.clone()));
    }
    let variables = of.directory.join(".env");
    // Also a link that leads nowhere.
    let variables = variables.symlink_metadata().is_ok().then_some(&variables);
    for file in of.files.iter().chain(variables) {
        trusted_file(root, file)?;
    }
    match of.files.iter().find(|file| !fs::read_to_string(file).is_ok_and(|text| is_whole(&text))) {
        Some(file) => Err(ComposeError::Includes(file.clone())),
        None => Ok(()),
    }
}

/// Whether what a project's file says of its services is all in it: it neither includes another one nor
/// extends services of another one. What may be such a key counts as one.
fn is_whole(text: &str) -> bool {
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

fn program() -> Result<Program, ComposeError> {
    let root = Path::new("/");
    let found = |paths: &'static [&str]| paths.iter().map(Path::new).find(|path| path.exists());
    if let Some(plugin) = found(&PLUGINS) {
        trusted(root, plugin)?;
        return Ok(Program::Plugin(trusted(root, Path::new(DOCKER))?));
    }
    match found(&ALONE) {
        Some(alone) => Ok(Program::Alone(trusted(root, alone)?)),
        None => Err(ComposeError::NotInstalled),
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _};

    use super::*;

    fn labels(files: &str) -> HashMap<String, String> {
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
    fn files_are_taken_from_the_folder_of_the_project() {
        let files = of_labels(&labels("docker-compose.yml,/etc/shop.yml"), 1).unwrap().files;
        assert_eq!(files, ["/srv/shop/docker-compose.yml", "/etc/shop.yml"].map(PathBuf::from));
        let mut without = labels("x");
        without.remove("com.docker.compose.config-hash");
        assert!(of_labels(&without, 1).is_none());
    }

    #[test]
    fn a_file_that_refers_to_others_is_not_whole() {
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
            assert_eq!(is_whole(text), expected, "{text}");
        }
    }

    #[test]
    fn files_of_others_and_odd_names_are_refused() {
        let service = of_labels(&labels("docker-compose.yml"), 1).unwrap();
        let refused = |of: Service| check(Path::new("/"), &of).unwrap_err().to_string();
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("docker-compose.yml");
        fs::write(&file, "").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o666)).unwrap();
        let open =
            Service { directory: dir.path().to_owned(), files: vec![file], ..service.clone() };
        assert!(refused(open).contains("can be written by others"));
        let elsewhere = Service { files: vec!["/etc/shop.yml".into()], ..service.clone() };
        assert_eq!(refused(elsewhere), "its files are not in /srv/shop");
        let odd = Service { service: "-x".to_owned(), ..service };
        assert_eq!(refused(odd), "its project or service has an unusual name");
    }
}
