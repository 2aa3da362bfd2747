//! Lists the package indexes that apt would download for the system's sources (`apt-get
//! indextargets`).

use std::{
    fs,
    path::{Path, PathBuf},
};

use lockkeeper_host::layout::{CARRIED_INDEXES_DIR, SystemPathLayout};

use super::{AptError, apt_get, source_entries::SourceEntry};

/// One `Packages` index that the system's sources refer to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct IndexTarget {
    /// The sources file and the entry in it that refers to the index.
    pub entry: SourceEntry,
    /// The URL of the directory with the repository's Release file
    /// (`http://deb.example.com/debian/dists/bookworm/`).
    pub base_uri: String,
    /// The repository's name in apt's messages (`http://deb.example.com/debian bookworm`).
    pub name: String,
    /// The suite as the source names it (`bookworm`).
    pub suite: String,
    /// The common path prefix of the repository's files in the lists directory.
    pub file_prefix: String,
    /// The local path of the index, without a compression suffix.
    pub list: PathBuf,
}

/// apt's error output when it cannot parse the sources files.
#[derive(Debug)]
pub(super) struct InvalidSources {
    pub stderr: String,
}

const INDEX_TARGETS_QUERY_FORMAT: &str =
    "$(SOURCESENTRY)\t$(BASE_URI)\t$(SITE)\t$(RELEASE)\t$(FILENAME)\t$(METAKEY)";

/// Returns all package indexes of the system's sources, downloaded or not, or apt's errors if it
/// cannot parse the sources.
pub(super) async fn query_index_targets(
    layout: &SystemPathLayout,
) -> Result<Result<Vec<IndexTarget>, InvalidSources>, AptError> {
    let query = apt_get::apt_command_with_private_lists(layout, "apt-get")
        .args(["indextargets", "--no-release-info", "--format", INDEX_TARGETS_QUERY_FORMAT])
        .arg("Identifier: Packages");
    let done = query.run_unchecked().await?;
    if !done.status.success() {
        return Ok(Err(InvalidSources { stderr: done.stderr }));
    }
    Ok(Ok(done.stdout.lines().filter_map(parse_index_target).collect()))
}

fn parse_index_target(line: &str) -> Option<IndexTarget> {
    let fields = line.split('\t').map(|field| if field.starts_with("$(") { "" } else { field });
    let fields: Vec<&str> = fields.collect();
    let [entry, base, address, release, file, key] = fields.as_slice() else { return None };
    let (path, position) = entry.rsplit_once(':')?;
    Some(IndexTarget {
        entry: (path.to_owned(), position.parse().ok()?),
        base_uri: without_url_credentials(base),
        name: format!("{address} {release}"),
        suite: (*release).to_owned(),
        file_prefix: file.strip_suffix(&key.replace('/', "_")).unwrap_or(file).to_owned(),
        list: PathBuf::from(file),
    })
}

/// Removes `user:password@` from each URL in a text. apt does so only in some of its messages.
pub(super) fn without_url_credentials(text: &str) -> String {
    let parts = text.split("://").enumerate().map(|(index, part)| {
        let end = part.find(|letter: char| letter == '/' || letter.is_whitespace());
        match part[..end.unwrap_or(part.len())].rfind('@') {
            Some(at) if index > 0 => &part[at + 1..],
            _ => part,
        }
    });
    parts.collect::<Vec<_>>().join("://")
}

impl IndexTarget {
    /// Returns whether the repository is served from a list of mirrors.
    pub(crate) fn has_mirrors(&self) -> bool {
        self.base_uri.starts_with("mirror")
    }

    /// Returns the repository's Release file from the last refresh, if there is one.
    pub(crate) fn read_release_file(&self) -> Option<String> {
        let read = |name: &&str| fs::read(format!("{}{name}", self.file_prefix)).ok();
        let file = ["InRelease", "Release"].iter().find_map(read)?;
        Some(String::from_utf8_lossy(&file).into_owned())
    }

    /// Returns whether a line of apt's output refers to this repository.
    pub(crate) fn is_named_in(&self, line: &str) -> bool {
        let mut names = [" ", "/"].iter().map(|next| format!("{}{next}", self.name));
        line.contains(&self.base_uri) || names.any(|name| line.contains(&name))
    }
}

/// Returns the host name in a repository's URI. For a mirror list, returns all its hosts, separated
/// by spaces. A [carried index](super::carried_indexes) has the host of its archive.
pub(super) fn repository_host_names(uri: &str) -> String {
    if let ("file:", Some((_, below))) =
        (uri.get(..5).unwrap_or(uri), uri.split_once(CARRIED_INDEXES_DIR))
    {
        return below.split('/').nth(2).unwrap_or_default().to_owned();
    }
    let host = |uri: &str| {
        let (_, rest) = uri.split_once("://")?;
        let host = rest.split('/').next()?.rsplit('@').next()?;
        Some(host.split(':').next().unwrap_or(host).to_owned()).filter(|host| !host.is_empty())
    };
    let Some(list) = uri.strip_prefix("mirror+file:") else { return host(uri).unwrap_or_default() };
    let list = fs::read_to_string(Path::new("/").join(list.trim_start_matches('/')));
    let list = list.unwrap_or_default();
    let servers = list.lines().filter(|line| !line.trim_start().starts_with('#'));
    let servers = servers.filter_map(|line| host(line.split_whitespace().next()?));
    servers.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_recognized_in_apts_messages() {
        let line = "/etc/apt/sources.list:3\thttp://u:p@h/d/dists/x/\thttp://h/d\tx\t\
                    /lists/h_d_dists_x_main_binary-amd64_Packages\tmain/binary-amd64/Packages";
        let found = parse_index_target(line).unwrap();
        assert_eq!(found.entry, ("/etc/apt/sources.list".to_owned(), 3));
        assert_eq!(found.file_prefix, "/lists/h_d_dists_x_");
        assert!(found.is_named_in("Err:3 http://h/d x/main amd64 Packages"));
        assert!(found.is_named_in("E: Failed to fetch http://h/d/dists/x/InRelease  gone"));
        assert!(found.is_named_in("Err:2 http://h/d x InRelease"));
        assert!(!found.is_named_in("Err:2 http://h/d x-updates InRelease"));
    }

    #[test]
    fn only_credentials_are_removed_from_a_text() {
        let text = "a@b http://u:p@w@h/x@y and https://h2 <t@example.com> ftp://u@h3";
        let expected = "a@b http://h/x@y and https://h2 <t@example.com> ftp://h3";
        assert_eq!(without_url_credentials(text), expected);
    }

    #[test]
    fn mirror_list_expands_to_its_hosts() {
        let dir = tempfile::tempdir().unwrap();
        let list = dir.path().join("debian.list");
        let text = "# ours\nhttps://u:p@one.example.com:8080/debian\tpriority:1\n\nhttp://two.example.com/\n";
        fs::write(&list, text).unwrap();
        let uri = format!("mirror+file:{}", list.display());
        assert_eq!(repository_host_names(&uri), "one.example.com two.example.com");
        assert_eq!(repository_host_names("https://deb.example.com/debian"), "deb.example.com");
        assert_eq!(repository_host_names("file:/srv/lab"), "");
        assert_eq!(repository_host_names("cdrom:[Debian 12]/"), "");
    }
}
