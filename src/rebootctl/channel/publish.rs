//! `rebootctl channel publish`: copies the channel's signed files to a local directory, an rsync
//! destination or an S3 bucket.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use lockkeeper_core::digest::{encode_hex, is_sha256};
use lockkeeper_host::{command::HostCommand, state_file};
use lockkeeper_publish::bucket::{self, HttpCachePolicy, S3Bucket};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::{error::CliError, output::print_text};

/// The subdirectories of `public/` that are published.
const PUBLISHED_CHANNEL_DIRS: [&str; 2] = ["targets", "metadata"];
/// The TUF timestamp file. It is uploaded last, because it tells clients that all other files are
/// in place.
const TUF_TIMESTAMP_FILE: &str = "metadata/timestamp.json";
/// The first version of the root metadata, which identifies a channel.
const FIRST_TUF_ROOT_FILE: &str = "metadata/1.root.json";

/// Copies the channel's public files to `target`. The timestamp goes last, so that concurrent
/// readers see either the old channel or the new one.
pub(super) async fn publish_channel(dir: &Path, target: &str) -> Result<u8, CliError> {
    let public = dir.join("public");
    if !public.join(TUF_TIMESTAMP_FILE).is_file() {
        let message = format!(
            "{} contains no channel: create one with `rebootctl channel init`",
            dir.display()
        );
        return Err(CliError::Failed(message));
    }
    let remote = target.contains(':') && !Path::new(target).exists();
    let summary = if target.starts_with(bucket::S3_URL_PREFIX) {
        publish_to_bucket(&public, target).await?
    } else if remote {
        publish_with_rsync(&public, target).await?
    } else {
        publish_to_directory(&public, target)?
    };
    print_text(&format!("{target} is up to date: {summary}\n"))
}

/// Fails if `target` has changes that this directory lacks: made from another copy of the
/// directory, or made here before an older copy was restored. `read_published` reads a file from
/// the target; a file that cannot be read does not prevent publishing.
fn refuse_if_destination_diverged(
    public: &Path,
    target: &str,
    read_published: impl Fn(&str) -> Option<Vec<u8>>,
) -> Result<(), CliError> {
    let read_local = |file: &str| fs::read(public.join(file)).ok();
    let Some(published) = read_published(TUF_TIMESTAMP_FILE)
        .filter(|text| Some(text) != read_local(TUF_TIMESTAMP_FILE).as_ref())
    else {
        return Ok(());
    };
    if read_published(FIRST_TUF_ROOT_FILE) != read_local(FIRST_TUF_ROOT_FILE) {
        return Ok(());
    }
    let (published, local): (Value, Value) = (
        parse_json_or_null(&published),
        parse_json_or_null(&read_local(TUF_TIMESTAMP_FILE).unwrap_or_default()),
    );
    let snapshot = &published["signed"]["meta"]["snapshot.json"];
    let (Some(number), Some(digest)) =
        (snapshot["version"].as_u64(), snapshot["hashes"]["sha256"].as_str())
    else {
        return Ok(());
    };
    let known = match read_local(&format!("metadata/{number}.snapshot.json")) {
        Some(text) => encode_hex(&Sha256::digest(text)) == digest,
        // Old snapshots may have been deleted locally, so accept any version older than the current
        // one.
        None => Some(number) < local["signed"]["meta"]["snapshot.json"]["version"].as_u64(),
    };
    if known {
        return Ok(());
    }
    let public = public.display();
    Err(CliError::Failed(format!(
        "{target} has changes that are missing from this directory: a colleague made them, or you did before \
            an older copy of the directory was restored. Nothing was published. Fetch the changes, then repeat \
            your own: rebootctl channel mirror WHERE-NODES-FETCH-IT {public} --root {public}/{FIRST_TUF_ROOT_FILE}"
    )))
}

fn parse_json_or_null(text: &[u8]) -> Value {
    serde_json::from_slice(text).unwrap_or_default()
}

async fn publish_with_rsync(public: &Path, target: &str) -> Result<String, CliError> {
    let from = format!("{}/", public.display());
    let to = format!("{}/", target.trim_end_matches('/'));
    let download_dir = tempfile::tempdir()?;
    let only = ["--recursive", "--include=/metadata/", "--include=/metadata/timestamp.json"];
    let only = HostCommand::new("rsync")
        .args(only)
        .args(["--include=/metadata/1.root.json", "--exclude=*"]);
    // Ignore errors: the download fails if nothing has been published yet, or if the target is
    // write-only.
    let _ = only.arg("--").arg(&to).arg(download_dir.path()).output().await;
    refuse_if_destination_diverged(public, target, |file| {
        fs::read(download_dir.path().join(file)).ok()
    })?;
    let all = ["--recursive", "--times", "--chmod=D755,F644", "--delay-updates"];
    let rounds: [&[&str]; 2] = [
        &["--exclude=/metadata/timestamp.json", "--exclude=/.seen"],
        &["--include=/metadata/", "--include=/metadata/timestamp.json", "--exclude=*"],
    ];
    for round in rounds {
        let rsync = HostCommand::new("rsync").args(all).args(round).arg("--").arg(&from).arg(&to);
        rsync.output().await.map_err(|error| CliError::from_error(&error))?;
    }
    Ok("by rsync".to_owned())
}

async fn publish_to_bucket(public: &Path, target: &str) -> Result<String, CliError> {
    let bucket = S3Bucket::from_env(target).map_err(|error| CliError::Failed(error.to_string()))?;
    let (last, first) =
        (bucket.download(TUF_TIMESTAMP_FILE).await, bucket.download(FIRST_TUF_ROOT_FILE).await);
    refuse_if_destination_diverged(public, target, |file| {
        if file == TUF_TIMESTAMP_FILE { last.clone() } else { first.clone() }
    })?;
    let (files, mut new) = (files_in_upload_order(public)?, 0);
    for file in &files {
        let name = file.to_string_lossy();
        let caching = if file == Path::new(TUF_TIMESTAMP_FILE) {
            HttpCachePolicy::Revalidate
        } else {
            HttpCachePolicy::Immutable
        };
        let put = bucket
            .upload_if_changed(&name, &public.join(file), digest_from_file_name(file), caching)
            .await;
        new += usize::from(put.map_err(|why| CliError::Failed(format!("{target}: {why}")))?);
    }
    Ok(format!("{new} of {} files are new", files.len()))
}

fn publish_to_directory(public: &Path, target: &str) -> Result<String, CliError> {
    refuse_if_destination_diverged(public, target, |file| {
        fs::read(Path::new(target).join(file)).ok()
    })?;
    let target = Path::new(target);
    let (files, mut new) = (files_in_upload_order(public)?, 0);
    for part in PUBLISHED_CHANNEL_DIRS {
        let subdir = target.join(part);
        fs::create_dir_all(&subdir).map_err(io_error_at(&subdir))?;
    }
    for file in &files {
        let (from, path) = (public.join(file), target.join(file));
        if is_published_copy_current(file, &from, &path).map_err(io_error_at(file))? {
            continue;
        }
        let mut source = fs::File::open(&from).map_err(io_error_at(file))?;
        state_file::replace_file_from_reader(&path, &mut source, 0o644)
            .map_err(io_error_at(&path))?;
        new += 1;
    }
    Ok(format!("{new} of {} files are new", files.len()))
}

/// Returns the SHA-256 digest that the name of a file in `targets/` starts with.
fn digest_from_file_name(file: &Path) -> Option<&str> {
    let (digest, _) = file.strip_prefix("targets").ok()?.to_str()?.split_once('.')?;
    is_sha256(digest).then_some(digest)
}

/// Returns whether `copy` is already up to date. For a file in `targets/`, comparing sizes is
/// enough: its name contains its digest, and copies are renamed into place only when complete.
fn is_published_copy_current(file: &Path, from: &Path, copy: &Path) -> io::Result<bool> {
    let size = fs::metadata(from)?.len();
    if !fs::metadata(copy).is_ok_and(|metadata| metadata.is_file() && metadata.len() == size) {
        return Ok(false);
    }
    Ok(digest_from_file_name(file).is_some() || fs::read(from)? == fs::read(copy)?)
}

/// Lists the files to publish in a safe upload order, with the timestamp last.
fn files_in_upload_order(public: &Path) -> Result<Vec<PathBuf>, CliError> {
    let mut files = Vec::new();
    for part in PUBLISHED_CHANNEL_DIRS {
        let from = public.join(part);
        for entry in fs::read_dir(&from).map_err(io_error_at(&from))? {
            let name = entry.map_err(io_error_at(&from))?.file_name();
            files.push(Path::new(part).join(name));
        }
    }
    files.sort_by_key(|file| file == Path::new(TUF_TIMESTAMP_FILE));
    Ok(files)
}

fn io_error_at(path: &Path) -> impl FnOnce(io::Error) -> CliError {
    let path = path.to_owned();
    move |error| CliError::Failed(format!("{}: {error}", path.display()))
}
