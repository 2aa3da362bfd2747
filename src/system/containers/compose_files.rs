//! Finds all files that Compose reads for a project, and checks who can change them. Compose runs as
//! root, so that must only be users who can use Docker, and thereby have root's rights anyway.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use lockkeeper_core::digest::encode_hex;
use lockkeeper_host::{
    accounts::{LocalAccounts, UnixCredentials},
    trust::{UntrustedFileError, resolve_path_of_trusted_users},
};
use lockkeeper_workloads::container::ComposeSource;
use sha2::{Digest as _, Sha256};
use yaml_rust2::{Yaml, YamlLoader};

/// Ends a cycle of includes through symbolic links.
const MAX_PROJECT_FILES: usize = 1000;

#[derive(Debug, thiserror::Error)]
pub enum ProjectFileError {
    #[error(
        "{0}, and Compose would run as root: let only root and users of Docker write the project's files"
    )]
    Untrusted(UntrustedFileError),
    #[error("cannot read {}: {why}", path.display())]
    Unreadable { path: PathBuf, why: String },
    #[error("{} refers to {name}, and lockkeeper cannot tell who can write that: use a plain path", path.display())]
    UnknownReference { path: PathBuf, name: String },
}

/// A file that a Compose file refers to.
#[derive(Debug, PartialEq, Eq)]
enum Reference<'a> {
    ComposeFile(&'a str),
    Variables(&'a str),
    /// The directory of an included project, in which Compose reads `.env`.
    Directory(&'a str),
}

struct FileWalk<'a> {
    root: &'a Path,
    is_trusted: &'a dyn Fn(&UnixCredentials) -> bool,
    seen: BTreeSet<(PathBuf, PathBuf)>,
    digest: Sha256,
}

/// Checks the project's files, and returns a digest of them all.
pub(super) fn digest_trusted_files(
    root: &Path,
    source: &ComposeSource,
    is_trusted: &dyn Fn(&UnixCredentials) -> bool,
) -> Result<String, ProjectFileError> {
    let mut walk = FileWalk { root, is_trusted, seen: BTreeSet::new(), digest: Sha256::new() };
    for file in source.env_files.iter().chain([&source.directory.join(".env")]) {
        walk.read_if_present(file)?;
    }
    for file in &source.files {
        walk.follow(file, &source.directory)?;
    }
    Ok(encode_hex(&walk.digest.finalize()))
}

/// Returns the home directories with which the project may have been started: that of its owner,
/// and root's.
pub(super) fn possible_homes(source: &ComposeSource) -> Vec<PathBuf> {
    let owner = fs::metadata(&source.directory).map_or(0, |directory| directory.uid());
    let own = LocalAccounts::read().with_uid(owner).map(|account| account.home.clone());
    own.filter(|_| owner != 0).into_iter().chain(["/root".into()]).collect()
}

impl FileWalk<'_> {
    /// A file that is missing must not be one that an untrusted user could create.
    fn read_if_present(&mut self, path: &Path) -> Result<Option<Vec<u8>>, ProjectFileError> {
        let unreadable = |error: io::Error| ProjectFileError::Unreadable {
            path: path.into(),
            why: error.to_string(),
        };
        let content = match resolve_path_of_trusted_users(self.root, path, self.is_trusted) {
            // Python's virtual environments are often directories named `.env`.
            Ok(resolved) if resolved.is_file() => Some(fs::read(resolved).map_err(unreadable)?),
            Ok(_) => None,
            Err(UntrustedFileError::Inspect { source, .. })
                if source.kind() == io::ErrorKind::NotFound =>
            {
                None
            }
            Err(error) => return Err(ProjectFileError::Untrusted(error)),
        };
        self.digest.update(path.as_os_str().as_encoded_bytes());
        self.digest.update(Sha256::digest(content.as_deref().unwrap_or_default()));
        Ok(content)
    }

    /// Reads a Compose file, and those that it refers to by paths relative to `base`.
    fn follow(&mut self, path: &Path, base: &Path) -> Result<(), ProjectFileError> {
        let unreadable = |why: String| ProjectFileError::Unreadable { path: path.into(), why };
        if !self.seen.insert((path.into(), base.into())) {
            return Ok(());
        } else if self.seen.len() > MAX_PROJECT_FILES {
            return Err(unreadable("the project has too many files".to_owned()));
        }
        let missing = "it does not exist; a project without any files needs the label lockkeeper.update=true on each service";
        let content = self.read_if_present(path)?.ok_or_else(|| unreadable(missing.to_owned()))?;
        let text = String::from_utf8_lossy(&content);
        let documents = YamlLoader::load_from_str(text.trim_start_matches('\u{feff}'));
        for document in documents.map_err(|error| unreadable(error.to_string()))? {
            for references in find_references(&document) {
                self.follow_together(&references, path, base)?;
            }
        }
        Ok(())
    }

    /// Follows the `references` of one include, or of one service, in the file `path`.
    fn follow_together(
        &mut self,
        references: &[Reference<'_>],
        path: &Path,
        base: &Path,
    ) -> Result<(), ProjectFileError> {
        let mut directory = None;
        for reference in references {
            let (Reference::ComposeFile(name)
            | Reference::Variables(name)
            | Reference::Directory(name)) = reference;
            if name.contains(['$', ':']) || name.starts_with('~') {
                return Err(ProjectFileError::UnknownReference {
                    path: path.into(),
                    name: (*name).to_owned(),
                });
            }
            let file = base.join(name);
            match reference {
                Reference::Directory(_) => directory = Some(file),
                Reference::Variables(_) => drop(self.read_if_present(&file)?),
                Reference::ComposeFile(_) => {
                    let directory =
                        directory.get_or_insert_with(|| file.parent().unwrap_or(base).into());
                    self.read_if_present(&directory.join(".env"))?;
                    self.follow(&file, directory)?;
                }
            }
        }
        Ok(())
    }
}

/// Returns the values of `key` in a mapping and in those that it merges with `<<`.
fn values<'a>(mapping: &'a Yaml, key: &str) -> Vec<&'a Yaml> {
    let own = Some(&mapping[key]).filter(|value| !value.is_badvalue());
    own.into_iter()
        .chain(items(&mapping["<<"]).iter().flat_map(|merged| values(merged, key)))
        .collect()
}

/// Compose takes a single value wherever it takes a list.
fn items(value: &Yaml) -> &[Yaml] {
    match value {
        Yaml::Array(all) => all,
        Yaml::BadValue => &[],
        single => std::slice::from_ref(single),
    }
}

/// Returns the paths that `key` has in a mapping: strings, or mappings with `path`.
fn paths<'a>(mapping: &'a Yaml, key: &str) -> Vec<&'a str> {
    let all = values(mapping, key).into_iter().flat_map(items);
    all.flat_map(|item| item.as_str().map_or_else(|| paths(item, "path"), |path| vec![path]))
        .collect()
}

/// Returns the services in `mapping`, including the merged ones.
fn services(mapping: &Yaml) -> Vec<&Yaml> {
    let all = mapping.as_hash().into_iter().flatten();
    all.flat_map(|(name, value)| match name.as_str() {
        Some("<<") => items(value).iter().flat_map(services).collect(),
        _ => vec![value],
    })
    .collect()
}

/// Returns the references of each include and of each service. A directory precedes its files.
fn find_references(document: &Yaml) -> Vec<Vec<Reference<'_>>> {
    let mut all: Vec<Vec<Reference<'_>>> = Vec::new();
    for include in values(document, "include").into_iter().flat_map(items) {
        let directory = paths(include, "project_directory").into_iter().map(Reference::Directory);
        let files =
            include.as_str().into_iter().chain(paths(include, "path")).map(Reference::ComposeFile);
        let variables = paths(include, "env_file").into_iter().map(Reference::Variables);
        all.push(directory.chain(files).chain(variables).collect());
    }
    for service in values(document, "services").into_iter().flat_map(services) {
        let extended =
            values(service, "extends").into_iter().flat_map(|extends| paths(extends, "file"));
        let variables = ["env_file", "label_file"].into_iter().flat_map(|key| paths(service, key));
        all.push(
            extended
                .map(Reference::ComposeFile)
                .chain(variables.map(Reference::Variables))
                .collect(),
        );
    }
    all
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
        ("b/base.yml", "services:\n  db: {env_file: db.env, volumes: ['./mounted.yml:/x']}\n"),
        ("b/db.env", ""),
        ("b/mounted.yml", ""),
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
        let digest = || digest_trusted_files(dir.path(), &source, &|_| true);
        for (name, text) in FILES {
            let (before, path, is_read) =
                (digest().unwrap(), dir.path().join(name), name != "b/mounted.yml");
            fs::write(&path, format!("{text}# changed\n")).unwrap();
            assert_eq!(digest().unwrap() != before, is_read, "{name}");
            fs::set_permissions(&path, fs::Permissions::from_mode(0o646)).unwrap();
            assert_eq!(matches!(digest(), Err(ProjectFileError::Untrusted(_))), is_read, "{name}");
            fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        }
    }

    #[test]
    fn references_that_cannot_be_followed_are_refused() {
        let (dir, source) = project();
        for (text, expected) in [
            ("services: {web: {env_file: '${STAGE}.env'}}", "refers to ${STAGE}.env"),
            ("include: ['oci://example.com/app']", "refers to oci://"),
            ("include: [missing.yml]", "it does not exist"),
            ("services: [", "cannot read"),
        ] {
            fs::write(dir.path().join("compose.yml"), text).unwrap();
            let error =
                digest_trusted_files(dir.path(), &source, &|_| true).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
