//! `lockkeeper-hub backup` and `lockkeeper-hub restore`.
//!
//! A backup is a tar archive: the configuration directory as `etc`, the store's files as `state`, and
//! last a file `complete` with the version of this format and a checksum of all other files.

use std::{
    ffi::OsStr,
    fs::{self, DirBuilder, File},
    io::{self, BufReader, BufWriter, Read as _, Write as _},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, lchown},
    path::{Component, Path, PathBuf},
    time::Duration,
};

use lockkeeper_config::hub::{
    HubLockStoreKind, HubSettings, load_hub_settings, parse_hub_settings,
};
use lockkeeper_core::digest::encode_hex;
use lockkeeper_host::{clock, state_file::fsync_parent_dir};
use lockkeeper_lock::LockStore;
use lockkeeper_named_files::hub_files;
use sha2::{Digest as _, Sha256};

use crate::{
    database::{open_embedded_lock_store, verify_last_database_commit},
    init::{
        error::InitError,
        files::has_no_settings,
        writer::{FileWriter, create_and_lock_dir, file_error, pending_path},
    },
    recovery::begin_recovery,
};

const END_MARK: &str = "complete";
/// Begins the names of the directories with what a restore has replaced.
const REPLACED_PREFIX: &str = "before-restore-";
const MAX_READS_OF_A_FILE: usize = 200;

/// The names and contents of the files of a backup so far.
#[derive(Default)]
struct Checksum(Sha256);

impl Checksum {
    fn add(&mut self, name: &Path, content: &[u8]) {
        self.0.update(Sha256::digest(name.as_os_str().as_encoded_bytes()));
        self.0.update(Sha256::digest(content));
    }

    fn end_mark(&self) -> Vec<u8> {
        format!("1 {}\n", encode_hex(&self.0.clone().finalize())).into()
    }
}

type Archive = (tar::Builder<BufWriter<File>>, Checksum);

fn dir_of(file: &Path) -> &Path {
    file.parent().unwrap_or(Path::new("/"))
}

/// The embedded store and the hub's other state consist of all that is named like the store's file.
fn is_state(hub: &HubSettings, path: &Path) -> bool {
    let stem = hub.embedded_path.with_extension("").to_string_lossy().into_owned() + ".";
    path == hub.embedded_path || path.to_string_lossy().starts_with(&stem)
}

fn state_entries(hub: &HubSettings) -> io::Result<Vec<PathBuf>> {
    let all = list_dir(dir_of(&hub.embedded_path))?;
    Ok(all.into_iter().filter(|path| is_state(hub, path)).collect())
}

fn list_dir(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?,
    };
    let is_replaced = |name: &OsStr| name.to_string_lossy().starts_with(REPLACED_PREFIX);
    Ok(entries.into_iter().filter(|path| !path.file_name().is_some_and(is_replaced)).collect())
}

/// Writes a backup of the hub, which may be running, to `out`. Returns notes on what is not in it.
pub fn write_backup(config: &Path, out: &Path) -> Result<Vec<String>, InitError> {
    let (hub, etc) = (load_hub_settings(config)?, dir_of(config));
    let is_embedded = hub.store == HubLockStoreKind::Embedded;
    if let Some(missing) = [config]
        .into_iter()
        .chain(is_embedded.then_some(&*hub.embedded_path))
        .find(|path| !path.exists())
    {
        return Err(InitError::Refused(format!(
            "there is no hub to back up: {} is missing",
            missing.display()
        )));
    }
    if has_no_settings(config) {
        return Err(InitError::Refused(format!(
            "there is no hub to back up: {} has no settings",
            config.display()
        )));
    }
    if out.exists() && !out.is_file() {
        return Err(InitError::Refused(format!("{} is not a regular file", out.display())));
    }
    let _lock = create_and_lock_dir(etc)?;
    let (out, temporary) =
        (std::path::absolute(out).map_err(file_error("write", out))?, pending_path(out));
    let write = || {
        let (own, state) = (list_dir(etc)?, state_entries(&hub)?);
        let _ = fs::remove_file(&temporary);
        let file = File::options().write(true).create_new(true).mode(0o600).open(&temporary)?;
        let mut archive = (tar::Builder::new(BufWriter::new(file)), Checksum::default());
        for (top, paths) in [("etc", own), ("state", state)] {
            paths.iter().try_for_each(|path| append(&mut archive, path, Path::new(top), &hub))?;
        }
        let end_mark = archive.1.end_mark();
        append_file(&mut archive, Path::new(END_MARK), 0o600, &end_mark)?;
        archive.0.into_inner()?.into_inner()?.sync_all()?;
        fs::rename(&temporary, &out)?;
        fsync_parent_dir(&out)
    };
    write()
        .inspect_err(|_| drop(fs::remove_file(&temporary)))
        .map_err(file_error("write", &out))?;
    let outside = hub_files(&hub).into_iter().filter(|(_, path)| !path.starts_with(etc));
    let mut notes: Vec<_> =
        outside.map(|(key, path)| format!("{} ({key})", path.display())).collect();
    notes.extend((!is_embedded).then(|| "the lock and the records, which are in etcd".to_owned()));
    Ok(notes)
}

fn append(archive: &mut Archive, path: &Path, within: &Path, hub: &HubSettings) -> io::Result<()> {
    let name = within.join(path.file_name().unwrap_or_default());
    // The hub's user owns the state directory, so root follows no link there.
    let found =
        if within.starts_with("etc") { fs::metadata(path) } else { fs::symlink_metadata(path) };
    let appended = found.and_then(|found| {
        if found.is_dir() {
            list_dir(path)?.iter().try_for_each(|inner| append(archive, inner, &name, hub))
        } else if found.is_file() {
            let content = read_at_rest(path)?;
            if path == hub.embedded_path {
                verify_last_database_commit(&content).map_err(io::Error::other)?;
            }
            append_file(archive, &name, found.mode(), &content)
        } else {
            Ok(())
        }
    });
    match appended {
        // The hub has just deleted a record or a document.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other.map_err(|error| io::Error::other(format!("{}: {error}", path.display()))),
    }
}

/// Reads a file until it has the same content twice. The database is then as after a power cut, which
/// it survives.
fn read_at_rest(path: &Path) -> io::Result<Vec<u8>> {
    let mut last = fs::read(path)?;
    for _ in 0..MAX_READS_OF_A_FILE {
        let again = fs::read(path)?;
        if again == last {
            return Ok(again);
        }
        last = again;
    }
    Err(io::Error::other("it keeps changing"))
}

fn append_file(
    (archive, checksum): &mut Archive,
    name: &Path,
    mode: u32,
    content: &[u8],
) -> io::Result<()> {
    checksum.add(name, content);
    let mut header = tar::Header::new_gnu();
    header.set_size(content.len() as u64);
    header.set_mode(mode & 0o666);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(clock::wall_clock_now().as_second().unsigned_abs());
    archive.append_data(&mut header, name, content)
}

/// A backup that has been read to its end, and found whole.
#[derive(Debug)]
pub struct Backup {
    file: PathBuf,
    config: PathBuf,
    config_text: Vec<u8>,
    settings: HubSettings,
}

/// Passes the name, mode and content of each file in the archive to `visit`.
fn read_archive(
    file: &Path,
    mut visit: impl FnMut(&Path, u32, Vec<u8>) -> io::Result<()>,
) -> io::Result<()> {
    for entry in tar::Archive::new(BufReader::new(File::open(file)?)).entries()? {
        let (mut entry, mut content) = (entry?, Vec::new());
        entry.read_to_end(&mut content)?;
        let name = entry.path()?;
        if !entry.header().entry_type().is_file()
            || !name.components().all(|part| matches!(part, Component::Normal(_)))
        {
            return Err(io::Error::other("it has an entry that no backup of the hub has"));
        }
        visit(&name, entry.header().mode()?, content)?;
    }
    Ok(())
}

impl Backup {
    /// Checks the backup in `file` for a hub whose configuration is `config`. Changes nothing.
    pub fn check(file: &Path, config: &Path) -> Result<Self, InitError> {
        let config_name = Path::new("etc").join(config.file_name().unwrap_or_default());
        File::open(file).map_err(file_error("read", file))?;
        let (mut config_text, mut is_complete, mut checksum) = (None, false, Checksum::default());
        let read = read_archive(file, |name, _, content| {
            is_complete = name == Path::new(END_MARK) && content == checksum.end_mark();
            checksum.add(name, &content);
            if name == config_name {
                config_text = Some(content);
            }
            Ok(())
        });
        let config_text = config_text.filter(|_| read.is_ok() && is_complete).ok_or_else(|| {
            InitError::Refused(format!(
                "{} is not a whole backup of the hub, and nothing was changed: it is damaged, \
                 cut off, compressed, or from a newer version",
                file.display()
            ))
        })?;
        let settings = parse_hub_settings(config, &String::from_utf8_lossy(&config_text))?;
        Ok(Self { file: file.to_owned(), config: config.to_owned(), config_text, settings })
    }

    /// Replaces the files of the hub, which must be stopped, and returns the directories that have the
    /// old ones. The configuration goes first and returns last, so a hub never starts with half of them.
    pub async fn restore(&self, (uid, gid): (u32, u32)) -> Result<Vec<PathBuf>, InitError> {
        let (hub, etc) = (&self.settings, dir_of(&self.config));
        let state = dir_of(&hub.embedded_path);
        let _lock = create_and_lock_dir(etc)?;
        let aside =
            format!("{REPLACED_PREFIX}{}", clock::wall_clock_now().strftime("%Y%m%dT%H%M%S%.3f"));
        let mut kept = Vec::new();
        let mut extract = || {
            let mut own = list_dir(etc)?;
            own.retain(|path| !self.file.canonicalize().is_ok_and(|file| file.starts_with(path)));
            own.sort_by_key(|path| *path != self.config);
            for path in own
                .into_iter()
                .chain(state_entries(hub)?)
                .filter(|path| path.symlink_metadata().is_ok())
            {
                let dir = dir_of(&path).join(&aside);
                if !kept.contains(&dir) {
                    DirBuilder::new().mode(0o700).create(&dir)?;
                    kept.push(dir.clone());
                }
                fs::rename(&path, dir.join(path.file_name().unwrap_or_default()))?;
            }
            read_archive(&self.file, |name, mode, content| {
                if let Ok(name) = name.strip_prefix("state") {
                    DirBuilder::new()
                        .recursive(true)
                        .mode(0o700)
                        .create(dir_of(&state.join(name)))?;
                    File::options()
                        .write(true)
                        .create_new(true)
                        .mode(0o600)
                        .open(state.join(name))?
                        .write_all(&content)?;
                } else if let Some(path) = name
                    .strip_prefix("etc")
                    .ok()
                    .map(|name| etc.join(name))
                    // A store in the configuration's directory is in the archive twice.
                    .filter(|path| *path != self.config && !is_state(hub, path))
                {
                    fs::create_dir_all(dir_of(&path))?;
                    FileWriter::new(gid)
                        .write(&path, content, mode & 0o644 | 0o040)
                        .map_err(io::Error::other)?;
                }
                Ok(())
            })
        };
        extract().map_err(file_error("restore", &self.file))?;
        if hub.store == HubLockStoreKind::Embedded {
            begin_recovery(&LockStore::Local(open_embedded_lock_store(
                &hub.embedded_path,
                Duration::ZERO,
            )?))
            .await?;
        }
        let hand_over = || {
            state_entries(hub)?.iter().try_for_each(|path| sync_and_give_away(path, (uid, gid)))?;
            // systemd takes over a state directory that belongs to somebody else.
            if state.exists() { File::open(state)?.sync_all() } else { Ok(()) }
        };
        hand_over().map_err(file_error("write", state))?;
        FileWriter::new(gid).write(&self.config, &self.config_text, 0o644)?;
        Ok(kept)
    }
}

fn sync_and_give_away(path: &Path, (uid, gid): (u32, u32)) -> io::Result<()> {
    if path.is_dir() {
        list_dir(path)?.iter().try_for_each(|inner| sync_and_give_away(inner, (uid, gid)))?;
    }
    lchown(path, Some(uid), Some(gid))?;
    File::open(path)?.sync_all()
}
