//! Digests a project's files, and checks who can change them. Whoever can do that controls Docker, and so
//! has root's rights.
//!
//! Compose does not tell which further files it has read. So every word that could name one counts: that
//! needs no knowledge of the format, and a word too many only asks for an approval.

use std::{
    collections::{BTreeSet, VecDeque},
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use lockkeeper_core::digest::encode_hex;
use lockkeeper_host::{
    accounts::UnixCredentials,
    trust::{UntrustedFileError, resolve_path_of_trusted_users},
};
use lockkeeper_workloads::container::ComposeSource;
use rustix::fs::OFlags;
use sha2::{Digest as _, Sha256};

/// Ends a cycle of includes through symbolic links.
const MAX_PROJECT_FILES: usize = 1000;
const MAX_FILE_BYTES: u64 = 16 << 20;

/// The state of a project's files.
#[derive(Debug)]
pub(super) struct ProjectFiles {
    pub digest: String,
    /// Why a user without Docker may be able to change them.
    pub doubt: Option<String>,
}

pub(super) fn may_use_docker(user: &UnixCredentials) -> bool {
    user.uid == 0 || user.may_write(Path::new("/run/docker.sock"))
}

impl ProjectFiles {
    pub fn read(source: &ComposeSource) -> Self {
        Self::read_under(Path::new("/"), source, &may_use_docker)
    }

    fn read_under(
        root: &Path,
        source: &ComposeSource,
        is_trusted: &dyn Fn(&UnixCredentials) -> bool,
    ) -> Self {
        let (mut digest, mut doubt, mut seen) = (Sha256::new(), None, BTreeSet::new());
        let dot_env = source.directory.join(".env");
        // Each Compose file has the directory to which its paths are relative.
        let variables = source.env_files.iter().chain([&dot_env]).map(|file| (file.clone(), None));
        let files = source.files.iter().map(|file| (file.clone(), Some(source.directory.clone())));
        let mut rest: VecDeque<(PathBuf, Option<PathBuf>)> = variables.chain(files).collect();
        while let Some((path, base)) = rest.pop_front() {
            if !seen.insert(path.clone()) {
                continue;
            }
            if seen.len() > MAX_PROJECT_FILES {
                doubt = Some("it has too many files".to_owned());
                break;
            }
            // A file that is missing must not be one that an untrusted user could create.
            match resolve_path_of_trusted_users(root, &path, is_trusted) {
                Ok(_) => {}
                Err(UntrustedFileError::Inspect { source, .. })
                    if matches!(
                        source.kind(),
                        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                    ) => {}
                Err(error) => _ = doubt.get_or_insert(error.to_string()),
            }
            let content = read_regular_file(&root.join(path.strip_prefix("/").unwrap_or(&path)));
            digest.update(path.as_os_str().as_encoded_bytes());
            digest.update(Sha256::digest(&content));
            let Some(base) = base else { continue };
            for (word, is_compose_file) in find_file_names(&String::from_utf8_lossy(&content)) {
                let file = base.join(word);
                if !is_compose_file {
                    rest.push_back((file, None));
                } else if word.contains(['$', '~', '}']) {
                    doubt.get_or_insert(format!("lockkeeper cannot tell who can write {word}"));
                } else if let Some(directory) = file.parent() {
                    rest.extend([
                        (directory.join(".env"), None),
                        (file.clone(), Some(directory.into())),
                    ]);
                }
            }
        }
        Self { digest: encode_hex(&digest.finalize()), doubt }
    }
}

/// Returns the files of variables that Compose itself reads, as one.
pub(super) fn read_variables(source: &ComposeSource) -> Vec<u8> {
    let default = [source.directory.join(".env")];
    let files = if source.env_files.is_empty() { &default } else { &source.env_files[..] };
    files.iter().map(|file| read_regular_file(file)).collect::<Vec<_>>().join(&b'\n')
}

/// Returns nothing for a missing file, a pipe, or a directory such as Python's `.env`.
fn read_regular_file(path: &Path) -> Vec<u8> {
    let mut content = Vec::new();
    let flags = (OFlags::NONBLOCK | OFlags::NOCTTY).bits().cast_signed();
    if fs::metadata(path).is_ok_and(|found| found.is_file())
        && let Ok(file) = File::options().read(true).custom_flags(flags).open(path)
    {
        let _ = file.take(MAX_FILE_BYTES).read_to_end(&mut content);
    }
    content
}

/// Returns the words of a Compose file that may name a file of variables, or, with `true`, another
/// Compose file. A word with a colon is a mount or a key.
fn find_file_names(text: &str) -> Vec<(&str, bool)> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let words =
        lines.flat_map(|line| line.split(|c: char| c.is_whitespace() || "\"',[]".contains(c)));
    let words: Vec<_> =
        words.map(|word| word.trim_start_matches('{').trim_end_matches('}')).collect();
    let refers =
        words.iter().any(|word| matches!(word.trim_end_matches(':'), "include" | "extends"));
    let classify = |word| {
        let path = Path::new(word);
        let (name, extension) = (path.file_name()?.to_str()?, path.extension().unwrap_or_default());
        let is_compose_file = refers && (extension == "yml" || extension == "yaml");
        let is_mount = str::contains(word, ':') && !str::contains(word, ":-");
        let is_named_so = is_compose_file || extension == "env" || name.starts_with(".env");
        (is_named_so && !is_mount).then_some((word, is_compose_file))
    };
    words.into_iter().filter_map(classify).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    const FILES: [(&str, &str); 8] = [
        (
            "compose.yml",
            "include: [{path: [a/one.yml]}]\nx-app: &app {env_file: [{path: app.env}]}\nservices:\n  web: {<<: *app, ports: !reset []}\n",
        ),
        (".env", ""),
        ("app.env", ""),
        ("a/one.yml", "services:\n  db:\n    extends: {file: ../b/base.yml, service: db}\n"),
        ("a/.env", ""),
        ("b/base.yml", "services:\n  db: {env_file: db.env, volumes: ['./mounted.env:/x.env']}\n"),
        ("b/db.env", ""),
        ("b/mounted.env", ""),
    ];

    fn project() -> (tempfile::TempDir, ComposeSource) {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in FILES {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let files = vec!["/compose.yml".into()];
        let source = ComposeSource { directory: "/".into(), files, env_files: Vec::new() };
        (dir, source)
    }

    #[test]
    fn every_file_that_compose_reads_is_checked_and_digested() {
        let (dir, source) = project();
        let read = || ProjectFiles::read_under(dir.path(), &source, &|_| true);
        for (name, text) in FILES {
            let (before, path, is_read) =
                (read().digest, dir.path().join(name), name != "b/mounted.env");
            fs::write(&path, format!("{text}# changed\n")).unwrap();
            assert_eq!(read().digest != before, is_read, "{name}");
            fs::set_permissions(&path, fs::Permissions::from_mode(0o646)).unwrap();
            assert_eq!(read().doubt.is_some(), is_read, "{name}");
            fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        }
    }

    #[test]
    fn only_a_compose_file_of_unknown_origin_needs_an_approval() {
        let (dir, source) = project();
        for (text, is_doubted) in [
            ("services: {web: {env_file: '${STAGE}.env'}}", false),
            ("services: {web: {command: '--config $DIR/web.yml'}}", false),
            ("# include: [$STAGE.yml]\nservices: [", false),
            ("include: [compose.yml, missing.yml]", false),
            ("include: ['${STAGE}.yml']", true),
            ("include: ['${STAGE:-a}/one.yml']", true),
            ("services: {web: {extends: {file: ~/base.yml}}}", true),
        ] {
            fs::write(dir.path().join("compose.yml"), text).unwrap();
            let files = ProjectFiles::read_under(dir.path(), &source, &|_| true);
            assert_eq!(files.doubt.is_some(), is_doubted, "{text}");
        }
    }
}
