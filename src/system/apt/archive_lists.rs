//! Fetches and reads the package lists of any system, for the publisher of a channel. apt verifies them with
//! this machine's keys, and uses its proxies, credentials and pins, but none of its packages.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use lockkeeper_core::{error::format_error_chain, packages::origin::AptArchiveIdentity};
use lockkeeper_host::{
    command::HostCommand, layout::SystemPathLayout, os_release::running_distribution,
};
use lockkeeper_packages::durable;
use lockkeeper_releases::{
    package_index::stanza_field,
    signed_index::{SIGNATURE_FILES, SignedIndex},
};

use super::{
    AptError, apt_get, broken_sources, control, program, refresh, releases, source_entries,
    stale_lists,
};

/// The compressions of an index that a release carries, the best first.
const COMPRESSIONS: [&str; 5] = [".xz", ".zst", ".bz2", ".gz", ""];

/// One `Packages` file of an archive.
#[derive(Debug)]
pub struct ArchiveList {
    pub archive: AptArchiveIdentity,
    pub priority: i32,
    /// The address below which the entries' `Filename`s are.
    pub base_url: String,
    pub text: String,
    /// The same file as the archive has signed it, with the address of each of its files by SHA-256.
    pub signed: Option<(SignedIndex, BTreeMap<String, String>)>,
}

/// Where the sources for a system come from.
#[derive(Clone, Copy, Debug)]
pub enum Sources<'a> {
    /// A file in one of the formats of sources.list(5).
    File(&'a Path),
    /// This machine's, for this release of its distribution.
    Own { codename: &'a str },
}

/// Refreshes the lists in `dir` for `arches`, of which the first is the native one. Returns the lists of the
/// archives that `is_wanted` accepts, and a sentence for each source that is broken.
pub async fn fetch_archive_lists(
    dir: &Path,
    sources: Sources<'_>,
    arches: &[&str],
    is_wanted: impl Fn(&AptArchiveIdentity) -> bool,
) -> Result<(Vec<ArchiveList>, Vec<String>), AptError> {
    let (layout, copies) = &set_up_apt(dir, sources, arches).await?;
    let with_originals = |text: String| {
        copies.iter().fold(text, |text, (copy, file)| {
            text.replace(&*copy.to_string_lossy(), &file.to_string_lossy())
        })
    };
    let stale = match refresh::refresh_private_apt_lists(layout).await {
        Ok(stale) => stale,
        Err(error) => return Ok((Vec::new(), vec![with_originals(format_error_chain(&error))])),
    };
    stale_lists::hide_stale_lists(layout, &stale).await?;
    let archives = releases::query_configured_archives(layout).await?;
    let targets = apt_get::apt_command_with_private_lists(layout, "apt-get");
    let targets = targets.args(["indextargets", "Identifier: Packages"]);
    let targets = apt_get::run_apt(targets, "listing the archives").await?;
    apt_get::remove_private_apt_cache(layout)?;
    let mut lists = Vec::new();
    for target in control::stanzas(&targets) {
        let field = |name| control::stanza_field(target, name).unwrap_or_default();
        let Some(configured) = archives.get(field("Description")) else { continue };
        // As with installed packages, an archive such as backports brings no updates.
        if configured.priority <= releases::INSTALLED_VERSION_PIN_PRIORITY
            || !is_wanted(&configured.release)
        {
            continue;
        }
        let text =
            HostCommand::new("/usr/lib/apt/apt-helper").args(["cat-file", field("Filename")]);
        lists.push(ArchiveList {
            archive: configured.release.clone(),
            priority: configured.priority,
            base_url: field("Repo-URI").to_owned(),
            text: text.output().await?,
            signed: find_signed_index(field("Filename"), field("MetaKey"), field("Base-URI")),
        });
    }
    let broken = broken_sources::broken_source_verdicts(layout);
    Ok((lists, broken.iter().map(|one| with_originals(one.text.to_string())).collect()))
}

/// Returns the layout for apt, and the copy that it reads of each file of sources.
async fn set_up_apt(
    dir: &Path,
    sources: Sources<'_>,
    arches: &[&str],
) -> Result<(SystemPathLayout, Vec<(PathBuf, PathBuf)>), AptError> {
    let own = SystemPathLayout::for_running_system(Path::new("/nonexistent"));
    let parts = dir.join("sources.list.d");
    durable::create_dir(&dir.join("var/lib/dpkg"))?;
    durable::create_dir(dir)?;
    durable::recreate_dir(&parts)?;
    let (files, rename): (Vec<PathBuf>, _) = match sources {
        Sources::File(file) => (vec![file.to_owned()], None),
        Sources::Own { codename } => {
            let mut files = source_entries::list_sources_files(&own).await?;
            files.retain(|file| file.exists());
            (
                files,
                Some((running_distribution().codename, codename))
                    .filter(|(own, _)| !own.is_empty()),
            )
        }
    };
    let mut copies = Vec::new();
    for (number, file) in files.iter().enumerate() {
        let text = fs::read_to_string(file).map_err(AptError::io("read", file))?;
        let text = rename.iter().fold(text, |text, (own, other)| text.replace(own, other));
        let name = format!("{number:02}-{}", file.file_name().unwrap_or_default().display());
        durable::write_root_only_file(&parts.join(&name), &text)?;
        copies.push((parts.join(name), file.clone()));
    }
    let (status, first, last) =
        (dir.join("var/lib/dpkg/status"), dir.join("first.conf"), dir.join("last.conf"));
    durable::write_world_readable_file(&status, "")?;
    let [main] = program::query_apt_config_paths(&own, ["Dir::Etc::main/f"]).await?;
    let mut lines =
        Vec::from_iter(main.is_file().then(|| format!("#include \"{}\";\n", main.display())));
    lines.push("#clear APT::Architectures;\n".to_owned());
    if !matches!(sources, Sources::Own { codename } if codename == running_distribution().codename)
    {
        lines.push("#clear APT::Default-Release;\n".to_owned());
    }
    let settings = [
        ("Dir::State::status", status.display().to_string()),
        ("Dir::Etc::SourceList", "/dev/null".to_owned()),
        ("Dir::Etc::SourceParts", parts.display().to_string()),
        ("APT::Architecture", arches.first().copied().unwrap_or_default().to_owned()),
        ("APT::Architectures", arches.join(",")),
        ("APT::Architecture-Variants", String::new()),
    ];
    lines.extend(settings.map(|(key, value)| format!("{key} \"{value}\";\n")));
    durable::write_world_readable_file(&last, &lines.concat())?;
    // apt reads its main file after the machine's apt.conf.d, which may set the same keys.
    durable::write_world_readable_file(
        &first,
        &format!("Dir::Etc::main \"{}\";\n", last.display()),
    )?;
    Ok((SystemPathLayout::for_root_dir(dir, dir, &first), copies))
}

/// Looks the index `key` up in the Release file beside its local `list`. `url` is that file's directory.
fn find_signed_index(
    list: &str,
    key: &str,
    url: &str,
) -> Option<(SignedIndex, BTreeMap<String, String>)> {
    let prefix = &list[..list.rfind(&key.replace('/', "_"))?];
    let local = |name: &str| PathBuf::from(format!("{prefix}{name}"));
    let names = SIGNATURE_FILES.split_at(1);
    let names =
        [names.0, names.1].into_iter().find(|all| all.iter().all(|name| local(name).exists()))?;
    let release = String::from_utf8_lossy(&fs::read(local(names[0])).ok()?).into_owned();
    let listed = stanza_field(&release, "SHA256")?;
    let (path, sha256) = COMPRESSIONS.iter().find_map(|suffix| {
        let path = format!("{key}{suffix}");
        let line = listed.lines().find(|line| line.split_whitespace().nth(2) == Some(&path))?;
        Some((path, line.split_whitespace().next()?.to_ascii_lowercase()))
    })?;
    let mut urls = BTreeMap::from([(sha256.clone(), format!("{url}{path}"))]);
    let mut index = SignedIndex { path, sha256, signature: BTreeMap::new() };
    for name in names {
        let (sha256, _) = durable::file_sha256_and_size(&local(name)).ok()?;
        urls.insert(sha256.clone(), format!("file:{}", local(name).display()));
        index.signature.insert((*name).to_owned(), sha256);
    }
    index.is_valid().then_some((index, urls))
}
