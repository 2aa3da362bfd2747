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

use lockkeeper_config::confd::Resource;
use lockkeeper_core::template::{Keys, Template, TemplateError, Value};
use lockkeeper_host::{
    command::{Command, CommandError},
    state_file::sync_dir,
};
use tokio::time::timeout;

/// Time limit for a resource's `check_cmd` or `reload_cmd`.
const PATIENCE: Duration = Duration::from_secs(60);

/// Why a generated file could not be updated. The service keeps using its current configuration.
#[derive(Debug, thiserror::Error)]
pub enum DeliveryError {
    /// A file operation failed.
    #[error("cannot {what} {path}")]
    File {
        /// The failed operation, as a verb for the message: "read", "write".
        what: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// A template is invalid, or needs a key that does not exist.
    #[error("{path}: {source}")]
    Template {
        path: PathBuf,
        source: TemplateError,
    },
    /// `check_cmd` or `reload_cmd` failed.
    #[error("{dest}: {what} failed")]
    Command {
        /// Path of the generated file.
        dest: PathBuf,
        /// Name of the setting that holds the command: `check_cmd` or `reload_cmd`.
        what: &'static str,
        source: Box<CommandError>,
    },
    /// `check_cmd` or `reload_cmd` did not finish in time.
    #[error("{dest}: {what} took longer than {} s", COMMAND_TIMEOUT.as_secs())]
    Late {
        /// Path of the generated file.
        dest: PathBuf,
        /// Name of the setting that holds the command: `check_cmd` or `reload_cmd`.
        what: &'static str,
    },
}

/// The result of successfully bringing a generated file up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivered {
    /// The file was already up to date.
    Same,
    /// The file was replaced, and `reload_cmd` succeeded.
    New,
    /// The file was already up to date, and a reload left over from an earlier attempt has now
    /// succeeded.
    Read,
}

/// Renders the resource's template with `keys`, and replaces its destination file if that differs.
/// After an error, calling this again continues where it stopped.
pub async fn deliver(resource: &Resource, keys: &Keys) -> Result<Delivered, DeliveryError> {
    let text = fs::read_to_string(&resource.template)
        .map_err(|source| file("read", &resource.template, source))?;
    let made = Template::parse(&text).and_then(|template| template.render(&Value::Nothing, keys));
    let path = || resource.template.clone();
    let made = made.map_err(|source| DeliveryError::Template { path: path(), source })?;

    let (staged, owed) = (beside(&resource.dest, "staged"), beside(&resource.dest, "unread"));
    if is_so(resource, &made) {
        if !owed.exists() {
            return Ok(Delivered::Same);
        }
        reload(resource, &owed).await?;
        return Ok(Delivered::Read);
    }
    stage(resource, &staged, &made).map_err(|source| file("write", &staged, source))?;
    if let Err(error) = check(resource, &staged).await {
        let _ = fs::remove_file(&staged);
        return Err(error);
    }
    File::create(&owed).map_err(|source| file("write", &owed, source))?;
    sync_folder(&owed)?;
    fs::rename(&staged, &resource.dest)
        .map_err(|source| file("replace", &resource.dest, source))?;
    sync_folder(&owed)?;
    reload(resource, &owed).await?;
    Ok(Delivered::New)
}

/// Returns the path `.NAME.KIND` next to `path`. The file is hidden, so that a service's include
/// patterns do not match it.
#[must_use]
pub fn beside(path: &Path, kind: &str) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!(".{name}.{kind}"))
}

/// Returns whether the destination file exists with this content and with the resource's mode and
/// owner.
fn is_so(resource: &Resource, text: &str) -> bool {
    let Ok(meta) = fs::metadata(&resource.dest) else { return false };
    fs::read(&resource.dest).is_ok_and(|found| found == text.as_bytes())
        && resource.mode.is_none_or(|mode| meta.mode() & 0o7777 == mode)
        && resource.uid.is_none_or(|uid| meta.uid() == uid)
        && resource.gid.is_none_or(|gid| meta.gid() == gid)
}

fn stage(resource: &Resource, staged: &Path, text: &str) -> io::Result<()> {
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

async fn check(resource: &Resource, staged: &Path) -> Result<(), DeliveryError> {
    let Some(command) = &resource.check_cmd else { return Ok(()) };
    let src = BTreeMap::from([("src".to_owned(), staged.to_string_lossy().into_owned())]);
    let path = || resource.file.clone();
    let command = Template::parse(command)
        .and_then(|template| template.render(&Value::Map(src), &Keys::default()))
        .map_err(|source| DeliveryError::Template { path: path(), source })?;
    shell(resource, "check_cmd", &command).await
}

async fn reload(resource: &Resource, owed: &Path) -> Result<(), DeliveryError> {
    if let Some(command) = &resource.reload_cmd {
        shell(resource, "reload_cmd", command).await?;
    }
    fs::remove_file(owed).map_err(|source| file("remove", owed, source))
}

async fn shell(resource: &Resource, what: &'static str, line: &str) -> Result<(), DeliveryError> {
    let dest = || resource.dest.clone();
    match timeout(PATIENCE, Command::new("/bin/sh").args(["-c", line]).output()).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(source)) => {
            Err(DeliveryError::Command { dest: dest(), what, source: source.into() })
        }
        Err(_elapsed) => Err(DeliveryError::Late { dest: dest(), what }),
    }
}

fn sync_folder(of: &Path) -> Result<(), DeliveryError> {
    sync_dir(of).map_err(|source| file("sync the directory of", of, source))
}

fn file(what: &'static str, path: &Path, source: io::Error) -> DeliveryError {
    DeliveryError::File { what, path: path.to_owned(), source }
}
