//! Digests a project's files, and checks who can change them. Such a user controls Docker, and so has
//! root's rights.
//!
//! Compose does not tell which further files it has read, so this follows the keys that name them.

use std::{
    collections::{BTreeSet, VecDeque},
    io,
    path::{Path, PathBuf},
};

use lockkeeper_core::digest::encode_hex;
use lockkeeper_host::{
    accounts::UnixCredentials,
    regular_file::read_regular_file,
    trust::{UntrustedFileError, resolve_path_of_trusted_users},
};
use lockkeeper_workloads::container::ComposeSource;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::{
    user_files::{MAX_FILE_MEGABYTES, choose_reader},
    yaml,
};

/// Ends a cycle of includes through symbolic links.
const MAX_PROJECT_FILES: usize = 1000;

/// The state of a project's files.
#[derive(Debug)]
pub(super) struct ProjectFiles {
    pub digest: String,
    /// Why a user without Docker may be able to change them.
    pub doubt: Option<String>,
    /// The user who has to read them, because root does not. `digest` is then incomplete.
    pub reader: Option<u32>,
}

/// A file to check. A Compose file has the directory to which its paths are relative.
type ProjectFile = (PathBuf, Option<PathBuf>);

pub(super) fn may_use_docker(user: &UnixCredentials) -> bool {
    user.uid == 0 || user.may_write(Path::new("/run/docker.sock"))
}

impl ProjectFiles {
    /// Fails if the files are past a limit.
    pub fn read(source: &ComposeSource) -> Result<Self, String> {
        Self::read_under(Path::new("/"), source, Some(&may_use_docker))
    }

    /// Only for the [helper](super::reader).
    pub fn digest_untrusted(source: &ComposeSource) -> Result<String, String> {
        Ok(Self::read_under(Path::new("/"), source, None)?.digest)
    }

    fn read_under(
        root: &Path,
        source: &ComposeSource,
        is_trusted: Option<&dyn Fn(&UnixCredentials) -> bool>,
    ) -> Result<Self, String> {
        let (mut digest, mut doubt, mut seen) = (Sha256::new(), None, BTreeSet::new());
        let mut reader = None;
        let dot_env = source.directory.join(".env");

        let variables = source.env_files.iter().chain([&dot_env]).map(|file| (file.clone(), None));
        let files = source.files.iter().map(|file| (file.clone(), Some(source.directory.clone())));
        let mut rest: VecDeque<ProjectFile> = variables.chain(files).collect();
        while let Some((path, base)) = rest.pop_front() {
            if !seen.insert((path.clone(), base.clone())) {
                continue;
            }
            if seen.len() > MAX_PROJECT_FILES {
                return Err(format!("there are more than {MAX_PROJECT_FILES}"));
            }
            // A file that is missing must not be one that an untrusted user could create.
            match is_trusted
                .and_then(|trust| resolve_path_of_trusted_users(root, &path, trust).err())
            {
                None => {}
                Some(UntrustedFileError::Inspect { source, .. })
                    if matches!(
                        source.kind(),
                        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                    ) => {}
                Some(fault) => {
                    (doubt, reader) = (Some(fault.to_string()), Some(choose_reader(&fault)));
                    break;
                }
            }
            let content = match read_regular_file(&under_root(root, &path), MAX_FILE_MEGABYTES) {
                Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                    return Err(format!("{}: {error}", path.display()));
                }
                // It may be missing, a pipe, or a directory such as Python's `.env`.
                read => read.unwrap_or_default(),
            };
            digest.update(path.as_os_str().as_encoded_bytes());
            digest.update(Sha256::digest(&content));
            let Some(base) = base else { continue };
            match find_references(root, &base, &String::from_utf8_lossy(&content)) {
                Ok(files) => rest.extend(files),
                Err(why) => _ = doubt.get_or_insert(format!("{} {why}", path.display())),
            }
        }
        Ok(Self { digest: encode_hex(&digest.finalize()), doubt, reader })
    }
}

fn under_root(root: &Path, path: &Path) -> PathBuf {
    root.join(path.strip_prefix("/").unwrap_or(path))
}

/// Returns the files that the Compose file `text` names relative to `base`, or why they are not known.
fn find_references(root: &Path, base: &Path, text: &str) -> Result<Vec<ProjectFile>, String> {
    let documents = match yaml::read_documents(text) {
        Ok(documents) => documents,
        Err(why) if text.contains("include") || text.contains("extends") => {
            return Err(format!("may include other files, and cannot be read ({why})"));
        }
        // Compose either reports the mistake, or accepts more than our library does.
        Err(_) => Vec::new(),
    };
    // A URL, or a path with a variable, names nothing here.
    let existing = |name: &str| {
        Some(base.join(name))
            .filter(|path| under_root(root, path).exists())
            .ok_or_else(|| format!("refers to {name}, which lockkeeper cannot find"))
    };
    let mut found = Vec::new();
    for document in &documents {
        let services = document["services"].as_object().into_iter().flat_map(|all| all.values());
        // These only change their service, which the comparison with its containers notices.
        let variables =
            services.clone().flat_map(|service| [&service["env_file"], &service["label_file"]]);
        found.extend(variables.flat_map(paths).map(|name| (base.join(name), None)));
        let extended = services.map(|service| &service["extends"]["file"]);
        for reference in items(&document["include"]).iter().chain(extended) {
            let mut directory =
                reference["project_directory"].as_str().map(existing).transpose()?;
            for name in paths(&reference["env_file"]) {
                found.push((existing(name)?, None));
            }
            for name in paths(reference) {
                let file = existing(name)?;
                let own = directory.get_or_insert_with(|| file.parent().unwrap_or(base).into());
                found.extend([(own.join(".env"), None), (file, Some(own.clone()))]);
            }
        }
    }
    Ok(found)
}

/// Compose takes a single value wherever it takes a list.
fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// Returns the paths in `value`: strings, or mappings with `path`.
fn paths(value: &Value) -> Vec<&str> {
    let all = items(value).iter().flat_map(|item| items(item.get("path").unwrap_or(item)));
    all.filter_map(Value::as_str).collect()
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _};

    use super::*;

    const FILES: [(&str, &str); 12] = [
        (
            "compose.yml",
            "include: [{path: [a/one.yml]}, {path: a/two words, project_directory: c, env_file: vars}]\n\
             x-app: &app {env_file: [{path: app.env}]}\nservices:\n  web: {<<: [*app], ports: !reset []}\n",
        ),
        (".env", ""),
        ("app.env", ""),
        ("vars", ""),
        ("a/one.yml", "services:\n  db:\n    extends: {file: ../b/base.yml, service: db}\n"),
        ("a/two words", "services:\n  cache: {label_file: labels, extends: db}\n"),
        ("a/.env", ""),
        ("b/base.yml", "services:\n  db: {env_file: db.env, volumes: ['./mounted.env:/x.env']}\n"),
        ("b/db.env", ""),
        ("b/mounted.env", ""),
        ("c/.env", ""),
        ("c/labels", ""),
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
        let read = || ProjectFiles::read_under(dir.path(), &source, Some(&|_| true)).unwrap();
        for (name, text) in FILES {
            let (before, path, is_read) =
                (read().digest, dir.path().join(name), name != "b/mounted.env");
            fs::write(&path, format!("{text}# changed\n")).unwrap();
            assert_eq!(read().digest != before, is_read, "{name}");
            fs::set_permissions(&path, fs::Permissions::from_mode(0o646)).unwrap();
            assert_eq!(read().doubt.is_some(), is_read, "{name}");
            assert_eq!(read().reader.is_some(), is_read, "{name}");
            fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        }
    }

    #[test]
    fn only_a_compose_file_of_unknown_origin_needs_an_approval() {
        let (dir, source) = project();
        for (text, is_doubted) in [
            ("services: {web: {env_file: '${STAGE}.env'}}", false),
            ("services: {web: {command: '--config $DIR/web.yml'}}", false),
            ("services: [", false),
            ("include: [compose.yml]", false),
            ("include: [", true),
            ("include: [missing.yml]", true),
            ("include: ['oci://example.com/app']", true),
            ("include: [github.com/example/app]", true),
            ("include: [{path: a/one.yml, project_directory: $DIR}]", true),
            ("include: [{path: a/one.yml, env_file: $FILE}]", true),
            ("include: ['${STAGE}.yml']", true),
            ("include: ['${STAGE:-a}/one.yml']", true),
            ("services: {web: {extends: {file: ~/base.yml}}}", true),
        ] {
            fs::write(dir.path().join("compose.yml"), text).unwrap();
            let files = ProjectFiles::read_under(dir.path(), &source, Some(&|_| true)).unwrap();
            assert_eq!(files.doubt.is_some(), is_doubted, "{text}");
        }
    }
}
