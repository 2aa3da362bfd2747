//! Generates a configuration file from a confd template resource, for `rebootctl balancer`. The new
//! file is staged next to the old one, tested with `check_cmd` and renamed into place; then
//! `reload_cmd` runs.
//!
//! The last good file stays in place on any error. A marker file records the pending reload before
//! the rename, so that a crash between rename and reload is repaired at the next start.

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown},
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_config::confd::TemplateResource;
use lockkeeper_host::{
    command::{CommandError, HostCommand},
    state_file::fsync_parent_dir,
};
use lockkeeper_template::{ConfdTemplate, TemplateError, TemplateEtcdKeys, TemplateValue};
use tokio::time::timeout;

/// Time limit for a resource's `check_cmd` or `reload_cmd`.
const CONFD_COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a generated file could not be updated. The service keeps using its current configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfdSyncError {
    /// A file operation failed.
    #[error("cannot {action} {path}")]
    File {
        /// The failed operation, as a verb for the message: "read", "write".
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// A template is invalid, or needs a key that does not exist.
    #[error("{path}: {source}")]
    Template { path: PathBuf, source: TemplateError },
    /// `check_cmd` or `reload_cmd` failed.
    #[error("{dest}: {setting} failed")]
    Command {
        /// Path of the generated file.
        dest: PathBuf,
        /// Name of the setting that holds the command: `check_cmd` or `reload_cmd`.
        setting: &'static str,
        source: Box<CommandError>,
    },
    /// `check_cmd` or `reload_cmd` did not finish in time.
    #[error("{dest}: {setting} took longer than {} s", CONFD_COMMAND_TIMEOUT.as_secs())]
    Timeout {
        /// Path of the generated file.
        dest: PathBuf,
        /// Name of the setting that holds the command: `check_cmd` or `reload_cmd`.
        setting: &'static str,
    },
}

/// The result of successfully bringing a generated file up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfdSyncOutcome {
    /// The file was already up to date.
    Unchanged,
    /// The file was replaced, and `reload_cmd` succeeded.
    Updated,
    /// The file was already up to date, and a reload left over from an earlier attempt has now
    /// succeeded.
    Reloaded,
}

/// Renders the resource's template with `keys`, and replaces its destination file if that differs.
/// After an error, calling this again continues where it stopped.
pub async fn sync_confd_resource(
    resource: &TemplateResource,
    keys: &TemplateEtcdKeys,
) -> Result<ConfdSyncOutcome, ConfdSyncError> {
    let text = fs::read_to_string(&resource.template)
        .map_err(|source| confd_file_error("read", &resource.template, source))?;
    let rendered =
        ConfdTemplate::parse(&text).and_then(|template| template.render(&TemplateValue::Nil, keys));
    let path = || resource.template.clone();
    let rendered = rendered.map_err(|source| ConfdSyncError::Template { path: path(), source })?;

    let (staged, reload_marker) = (
        hidden_sibling_path(&resource.dest, "staged"),
        hidden_sibling_path(&resource.dest, "unread"),
    );
    if is_generated_file_current(resource, &rendered) {
        if !reload_marker.exists() {
            return Ok(ConfdSyncOutcome::Unchanged);
        }
        run_confd_reload_cmd(resource, &reload_marker).await?;
        return Ok(ConfdSyncOutcome::Reloaded);
    }
    write_confd_candidate_file(resource, &staged, &rendered)
        .map_err(|source| confd_file_error("write", &staged, source))?;
    if let Err(error) = run_confd_check_cmd(resource, &staged).await {
        let _ = fs::remove_file(&staged);
        return Err(error);
    }
    File::create(&reload_marker)
        .map_err(|source| confd_file_error("write", &reload_marker, source))?;
    sync_parent_dir(&reload_marker)?;
    fs::rename(&staged, &resource.dest)
        .map_err(|source| confd_file_error("replace", &resource.dest, source))?;
    sync_parent_dir(&reload_marker)?;
    run_confd_reload_cmd(resource, &reload_marker).await?;
    Ok(ConfdSyncOutcome::Updated)
}

/// Returns the path `.NAME.KIND` next to `path`. The file is hidden, so that a service's include
/// patterns do not match it.
#[must_use]
pub fn hidden_sibling_path(path: &Path, kind: &str) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!(".{name}.{kind}"))
}

/// Returns whether the destination file exists with this content and with the resource's mode and
/// owner.
fn is_generated_file_current(resource: &TemplateResource, text: &str) -> bool {
    let Ok(meta) = fs::metadata(&resource.dest) else { return false };
    fs::read(&resource.dest).is_ok_and(|found| found == text.as_bytes())
        && resource.mode.is_none_or(|mode| meta.mode() & 0o7777 == mode)
        && resource.uid.is_none_or(|uid| meta.uid() == uid)
        && resource.gid.is_none_or(|gid| meta.gid() == gid)
}

fn write_confd_candidate_file(
    resource: &TemplateResource,
    staged: &Path,
    text: &str,
) -> io::Result<()> {
    match fs::remove_file(staged) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mode = match fs::metadata(&resource.dest) {
        _ if resource.mode.is_some() => resource.mode,
        Ok(meta) => Some(meta.mode() & 0o777),
        Err(_) => None,
    };
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(staged)?;
    file.write_all(text.as_bytes())?;
    if resource.uid.is_some() || resource.gid.is_some() {
        fchown(&file, resource.uid, resource.gid)?;
    }
    file.set_permissions(fs::Permissions::from_mode(mode.unwrap_or(0o644)))?;
    file.sync_all()
}

async fn run_confd_check_cmd(
    resource: &TemplateResource,
    staged: &Path,
) -> Result<(), ConfdSyncError> {
    let Some(command) = &resource.check_cmd else { return Ok(()) };
    let src = BTreeMap::from([("src".to_owned(), staged.to_string_lossy().into_owned())]);
    let path = || resource.file.clone();
    let command = ConfdTemplate::parse(command)
        .and_then(|template| {
            template.render(&TemplateValue::Map(src), &TemplateEtcdKeys::default())
        })
        .map_err(|source| ConfdSyncError::Template { path: path(), source })?;
    run_shell_command(resource, "check_cmd", &command).await
}

async fn run_confd_reload_cmd(
    resource: &TemplateResource,
    reload_marker: &Path,
) -> Result<(), ConfdSyncError> {
    if let Some(command) = &resource.reload_cmd {
        run_shell_command(resource, "reload_cmd", command).await?;
    }
    fs::remove_file(reload_marker)
        .map_err(|source| confd_file_error("remove", reload_marker, source))
}

async fn run_shell_command(
    resource: &TemplateResource,
    setting: &'static str,
    line: &str,
) -> Result<(), ConfdSyncError> {
    let dest = || resource.dest.clone();
    match timeout(CONFD_COMMAND_TIMEOUT, HostCommand::new("/bin/sh").args(["-c", line]).output())
        .await
    {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(source)) => {
            Err(ConfdSyncError::Command { dest: dest(), setting, source: source.into() })
        }
        Err(_elapsed) => Err(ConfdSyncError::Timeout { dest: dest(), setting }),
    }
}

fn sync_parent_dir(path: &Path) -> Result<(), ConfdSyncError> {
    fsync_parent_dir(path).map_err(|source| confd_file_error("sync the directory of", path, source))
}

fn confd_file_error(action: &'static str, path: &Path, source: io::Error) -> ConfdSyncError {
    ConfdSyncError::File { action, path: path.to_owned(), source }
}
