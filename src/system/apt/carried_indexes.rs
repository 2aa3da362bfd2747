//! Presents the archives' signed indexes that a release carries to apt, as local repositories without package
//! files. apt verifies each with the keys of the machine's own source for that archive, so the channel cannot
//! add anything to an archive. Origins, pins and the label `security` work as for the archive itself.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use lockkeeper_core::digest::encode_hex;
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::durable;
use lockkeeper_releases::{
    document::is_path_and_url_safe_name,
    package_index::stanza_field,
    signed_index::{CarriedIndexes, SignedIndex},
};
use sha2::{Digest, Sha256};

use super::{
    AptError, broken_sources,
    index_targets::{self, IndexTarget},
    source_entries::read_source_option,
};

/// Writes the repositories for those `carried` indexes that the machine's last refresh has not fetched itself,
/// deletes all others, and returns their lines for sources.list(5). An index of an archive that the machine has
/// no source for is left out.
pub(super) async fn set_up_repositories(
    layout: &SystemPathLayout,
    carried: Option<&CarriedIndexes>,
) -> Result<Vec<String>, AptError> {
    let parent = layout.carried_indexes_dir();
    let Some(carried) = carried else {
        return durable::remove_file_or_dir(&parent).map(|()| Vec::new());
    };
    let broken: BTreeSet<String> = broken_sources::broken_source_urls(layout).collect();
    let mut own = index_targets::query_index_targets(layout).await?.unwrap_or_default();
    own.retain(|source| !source.base_uri.contains(&*parent.to_string_lossy()));
    let own: Vec<_> = own.iter().map(|source| (source, source.read_release_file())).collect();
    let (mut lines, mut dirs) = (Vec::new(), BTreeSet::new());
    for index in &carried.indexes {
        let signed = index.signature.values().next().and_then(|sha256| carried.files.get(sha256));
        let signed = String::from_utf8_lossy(signed.map_or(&[], Vec::as_slice));
        let is_same = |(source, release): &&(&IndexTarget, Option<String>)| {
            is_same_index(source, index) && is_same_archive(source, release.as_deref(), &signed)
        };
        let Some((source, _)) = own.iter().find(is_same) else { continue };
        let is_fetched = own.iter().filter(is_same).any(|(source, release)| {
            !broken.contains(&source.base_uri)
                && release.as_ref().is_some_and(|release| release.contains(&index.sha256))
        });
        let is_verified = read_source_option(&source.entry, "trusted")?.is_none_or(|is| is == "no");
        if !is_verified || is_fetched {
            continue;
        }
        let keys = read_source_option(&source.entry, "signed-by")?;
        // apt refuses a repository whose date goes back, so each has a directory of its own.
        let name = Sha256::digest(format!("{index:?} {keys:?} {}", source.suite));
        let dir = parent.join(&encode_hex(&name)[..16]);
        lines.push(write_repository(&dir, (source, keys), index, carried)?);
        dirs.insert(dir);
    }
    let present = fs::read_dir(&parent).into_iter().flatten().flatten().map(|entry| entry.path());
    present
        .filter(|dir| !dirs.contains(dir))
        .try_for_each(|dir| durable::remove_file_or_dir(&dir))?;
    Ok(lines)
}

/// Returns whether `source` is for the component and the architecture of `index`.
fn is_same_index(source: &IndexTarget, index: &SignedIndex) -> bool {
    let plain = Path::new(&index.path).with_extension("");
    source.list
        == Path::new(&(source.file_prefix.clone() + &plain.to_string_lossy().replace('/', "_")))
}

/// Compares the Release file of one of the machine's sources, if it has been fetched, with a carried one.
fn is_same_archive(source: &IndexTarget, own: Option<&str>, carried: &str) -> bool {
    let field = |name: &&str| stanza_field(carried, name);
    match own {
        Some(own) => {
            let is_equal = |name: &&str| stanza_field(own, name) == field(name);
            // Not the suite: Debian's `stable` becomes `oldstable`.
            ["Origin", "Label", "Codename"].iter().all(is_equal)
        }
        None => ["Suite", "Codename"].iter().any(|name| field(name) == Some(&source.suite)),
    }
}

/// Writes the repository for `index` below `dir`, and returns its line. `keys` is the source's `signed-by`.
fn write_repository(
    dir: &Path,
    (source, keys): (&IndexTarget, Option<String>),
    index: &SignedIndex,
    carried: &CarriedIndexes,
) -> Result<String, AptError> {
    let hosts = index_targets::repository_host_names(&source.base_uri);
    let host = hosts.split(' ').find(|host| is_path_and_url_safe_name(host));
    let base = dir.join(host.unwrap_or("local"));
    let mut options = vec!["check-valid-until=no by-hash=no pdiffs=no".to_owned()];
    let (files, suite) = match index.component_and_arch() {
        Some((component, arch)) => {
            options.push(format!("arch={arch}{}", if arch == "all" { "" } else { " arch-=all" }));
            (base.join("dists").join(&source.suite), format!("{} {component}", source.suite))
        }
        None => (base.clone(), "./".to_owned()),
    };
    for (path, sha256) in index.files() {
        write_once(&files.join(path), carried.files.get(sha256).map_or(&[], Vec::as_slice))?;
    }
    if let Some(keys) = keys {
        options.push(format!("signed-by={}", one_line_keys(&keys, dir.join("key.asc"))?));
    }
    Ok(format!("deb [{}] file:{}/ {suite}", options.join(" "), base.display()))
}

/// Returns a value of `Signed-By` as the one-line format has it. An embedded key is written to `file`.
fn one_line_keys(keys: &str, file: PathBuf) -> Result<String, AptError> {
    if !keys.contains("-----BEGIN PGP") {
        let names = keys.split([',', ' ', '\t', '\n']).filter(|name| !name.is_empty());
        return Ok(names.collect::<Vec<_>>().join(","));
    }
    let lines = keys.lines().map(str::trim).map(|line| if line == "." { "" } else { line });
    write_once(&file, lines.flat_map(|line| [line, "\n"]).collect::<String>().as_bytes())?;
    Ok(file.into_os_string().to_string_lossy().into_owned())
}

/// Writes a file that apt's own user can read, unless it is there.
fn write_once(path: &Path, content: &[u8]) -> Result<(), AptError> {
    if fs::read(path).is_ok_and(|present| present == content) {
        return Ok(());
    }
    let missing: Vec<&Path> = path.ancestors().skip(1).take_while(|dir| !dir.exists()).collect();
    missing.into_iter().rev().try_for_each(durable::create_dir)?;
    durable::write_world_readable_file(path, content)
}
