//! The places that hold a copy of a channel: a directory, a server that rsync reaches, or a bucket.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use lockkeeper_channel::{metadata::list_channel_files, names::TIMESTAMP_PATH};
use lockkeeper_core::digest::is_sha256;
use lockkeeper_host::{
    command::{CommandError, HostCommand},
    state_file,
};
use tempfile::TempDir;

use crate::bucket::{BucketError, HttpCachePolicy, S3_URL_PREFIX, S3Bucket};

/// Why a copy of a channel cannot be read or changed.
#[derive(Debug, thiserror::Error)]
pub enum DestinationError {
    #[error("{0}: {1}")]
    File(PathBuf, io::Error),
    #[error(transparent)]
    Rsync(#[from] CommandError),
    #[error(transparent)]
    Bucket(#[from] BucketError),
}

type Result<T> = std::result::Result<T, DestinationError>;

fn file_error(path: &Path) -> impl FnOnce(io::Error) -> DestinationError + use<> {
    let path = path.to_owned();
    move |error| DestinationError::File(path, error)
}

/// A copy of a channel. Files are named by their path below it: `metadata/timestamp.json`.
pub(crate) enum Destination {
    Directory(PathBuf),
    Rsync {
        /// Ends with a slash.
        address: String,
        /// Has the server's `metadata` as of [`Destination::reload`].
        scratch: TempDir,
    },
    Bucket(Box<S3Bucket>),
}

impl Destination {
    pub(crate) fn parse(target: &str) -> Result<Self> {
        Ok(if target.starts_with(S3_URL_PREFIX) {
            Self::Bucket(Box::new(S3Bucket::from_env(target)?))
        } else if target.contains(':') && !Path::new(target).exists() {
            let address = format!("{}/", target.trim_end_matches('/'));
            Self::Rsync {
                address,
                scratch: tempfile::tempdir().map_err(file_error(Path::new("/tmp")))?,
            }
        } else {
            Self::Directory(target.into())
        })
    }

    /// Makes [`Self::read`] return the current metadata.
    pub(crate) async fn reload(&self) -> Result<()> {
        let Self::Rsync { address, scratch } = self else { return Ok(()) };
        let options = ["--checksum", "--delete", "--include=/metadata/***", "--exclude=*", "--"];
        // Nothing has been published yet, or the server cannot be read at all.
        let is_harmless = |said: &str| {
            ["No such file", "write only", "write-only"].iter().any(|words| said.contains(words))
        };
        match rsync().args(options).arg(address).arg(scratch.path()).output().await {
            Err(CommandError::Status { stderr, .. }) if is_harmless(&stderr) => Ok(()),
            result => Ok(result.map(drop)?),
        }
    }

    /// Reads a metadata file, or returns `None` if there is none.
    pub(crate) async fn read(&self, file: &str) -> Result<Option<Vec<u8>>> {
        let path = match self {
            Self::Directory(dir) => dir.join(file),
            Self::Rsync { scratch, .. } => scratch.path().join(file),
            Self::Bucket(bucket) => return Ok(bucket.download(file).await?),
        };
        match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(file_error(&path)),
        }
    }

    pub(crate) async fn list(&self) -> Result<Vec<String>> {
        match self {
            Self::Directory(dir) => list_channel_files(dir).map_err(file_error(dir)),
            Self::Rsync { address, .. } => {
                let only = [
                    "--list-only",
                    "--include=/metadata/***",
                    "--include=/targets/***",
                    "--exclude=*",
                    "--",
                ];
                let lines = rsync().args(only).arg(address).output().await?;
                let files = lines.lines().filter(|line| line.starts_with('-'));
                Ok(files
                    .filter_map(|line| line.split_whitespace().nth(4))
                    .map(str::to_owned)
                    .collect())
            }
            Self::Bucket(bucket) => Ok(bucket.list().await?),
        }
    }

    /// Copies those `files` of the directory `public` that differ, and returns how many did.
    pub(crate) async fn upload(&self, public: &Path, files: &[String]) -> Result<usize> {
        let mut new = 0;
        match self {
            Self::Directory(dir) => {
                for file in files {
                    let to = dir.join(file);
                    new += usize::from(
                        copy_if_changed(file, &public.join(file), &to).map_err(file_error(&to))?,
                    );
                }
            }
            Self::Rsync { address, .. } => {
                // Metadata can change without a change in size or time.
                let has_digests = files.iter().all(|file| digest_in_name(file).is_some());
                let compare = if has_digests { "--size-only" } else { "--checksum" };
                let options =
                    [compare, "--times", "--chmod=D755,F644", "--delay-updates", "--out-format=%n"];
                let copy =
                    rsync().args(options).arg("--files-from=-").with_stdin(lines_as_input(files)?);
                let copied = copy.arg("--").arg(public.join("")).arg(address).output().await?;
                new = copied.lines().filter(|line| files.iter().any(|file| file == line)).count();
            }
            Self::Bucket(bucket) => {
                for file in files {
                    let caching = if file == TIMESTAMP_PATH {
                        HttpCachePolicy::Revalidate
                    } else {
                        HttpCachePolicy::Immutable
                    };
                    let path = public.join(file);
                    new += usize::from(
                        bucket
                            .upload_if_changed(file, &path, digest_in_name(file), caching)
                            .await?,
                    );
                }
            }
        }
        Ok(new)
    }

    pub(crate) async fn delete(&self, files: &[String]) -> Result<()> {
        match self {
            Self::Directory(dir) => {
                files
                    .iter()
                    .map(|file| dir.join(file))
                    .try_for_each(|path| fs::remove_file(&path).map_err(file_error(&path)))?;
            }
            Self::Rsync { .. } if files.is_empty() => {}
            Self::Rsync { address, scratch } => {
                // rsync deletes what the filter includes and the source lacks.
                let empty = scratch.path().join("empty");
                for part in ["metadata", "targets"] {
                    fs::create_dir_all(empty.join(part)).map_err(file_error(&empty))?;
                }
                let patterns: Vec<String> = files.iter().map(|file| format!("/{file}")).collect();
                let only = [
                    "--delete",
                    "--include=/metadata/",
                    "--include=/targets/",
                    "--include-from=-",
                    "--exclude=*",
                ];
                let delete = rsync().args(only).with_stdin(lines_as_input(&patterns)?);
                delete.arg("--").arg(empty.join("")).arg(address).output().await?;
            }
            Self::Bucket(bucket) => {
                for file in files {
                    bucket.delete(file).await?;
                }
            }
        }
        Ok(())
    }
}

#[allow(clippy::disallowed_methods, reason = "ssh finds the user's agent through the environment")]
fn rsync() -> HostCommand {
    let rsync = HostCommand::new("rsync").arg("--recursive").with_network();
    match std::env::var_os("SSH_AUTH_SOCK") {
        Some(socket) => rsync.env("SSH_AUTH_SOCK", socket),
        None => rsync,
    }
}

fn lines_as_input(lines: &[String]) -> Result<fs::File> {
    let write = || {
        let file = tempfile::NamedTempFile::new()?;
        fs::write(&file, lines.join("\n") + "\n")?;
        file.reopen()
    };
    write().map_err(file_error(Path::new("/tmp")))
}

/// Returns the SHA-256 digest with which the name of a target file begins.
pub(crate) fn digest_in_name(file: &str) -> Option<&str> {
    let (digest, _) = file.strip_prefix("targets/")?.split_once('.')?;
    is_sha256(digest).then_some(digest)
}

/// For a file with a digest in its name, comparing sizes is enough: copies are renamed into place only when
/// they are complete.
fn copy_if_changed(file: &str, from: &Path, to: &Path) -> io::Result<bool> {
    let size = fs::metadata(from)?.len();
    if fs::metadata(to).is_ok_and(|metadata| metadata.is_file() && metadata.len() == size)
        && (digest_in_name(file).is_some() || fs::read(from)? == fs::read(to)?)
    {
        return Ok(false);
    }
    to.parent().map_or(Ok(()), fs::create_dir_all)?;
    state_file::replace_file_from_reader(to, &mut fs::File::open(from)?, 0o644).map(|()| true)
}
