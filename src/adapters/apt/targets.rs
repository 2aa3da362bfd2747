//! The lists that apt would fetch, and what is known of the archives that they are of
//! (`apt-get indextargets`).

use std::{collections::BTreeMap, fs, path::Path};

use super::{AptError, apt_get, entries::Entry, program};
use crate::{
    adapters::{command::Command, layout::Layout},
    core::packages::choice::Release,
};

/// One list of packages, as the system's sources name it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    /// What names it.
    pub entry: Entry,
    /// Where the archive's Release file is (`http://deb.example.com/debian/dists/bookworm/`).
    pub base: String,
    /// How apt names the archive in its messages (`http://deb.example.com/debian bookworm`).
    pub name: String,
    /// What the names of its files among the lists begin with.
    pub files: String,
    /// `main`; a flat archive has none.
    pub component: String,
}

const FIELDS: &str = "$(SOURCESENTRY)\t$(BASE_URI)\t$(SITE)\t$(RELEASE)\t$(FILENAME)\t$(METAKEY)\t$(COMPONENT)\t\
                      $(ORIGIN)\t$(LABEL)\t$(SUITE)\t$(CODENAME)";

/// What an archive says of itself, by its address and component.
pub(super) type Known = BTreeMap<(String, String), Release>;

/// All that the system's sources name, whether or not it was ever there.
pub(super) async fn all(layout: &Layout) -> Result<Vec<Target>, AptError> {
    let apt_get = apt_get::with_our_lists(layout, "apt-get");
    let lines = ask(apt_get, &["--no-release-info"]).await?;
    Ok(lines.lines().filter_map(|line| Some(target(line)?.0)).collect())
}

/// What our own lists know of the archives, or the system's do.
pub(super) async fn known(layout: &Layout) -> Result<Known, AptError> {
    let mut known = Known::new();
    // The later one counts.
    for apt_get in [program::program(layout, "apt-get"), apt_get::with_our_lists(layout, "apt-get")]
    {
        let lines = ask(apt_get, &[]).await?;
        let found = lines.lines().filter_map(target).filter(|(_, release)| {
            // Without a Release file nothing is filled in.
            !release.suite.is_empty() || !release.codename.is_empty() || !release.origin.is_empty()
        });
        known.extend(found.map(|(target, release)| ((target.base, target.component), release)));
    }
    Ok(known)
}

async fn ask(apt_get: Command, options: &[&str]) -> Result<String, AptError> {
    let asked = apt_get.arg("indextargets").args(options).args(["--format", FIELDS]);
    Ok(asked.arg("Identifier: Packages").output().await?)
}

fn target(line: &str) -> Option<(Target, Release)> {
    let fields = line.split('\t').map(|field| if field.starts_with("$(") { "" } else { field });
    let fields: Vec<&str> = fields.collect();
    let [entry, base, address, release, file, key, component, of @ ..] = fields.as_slice() else {
        return None;
    };
    let [origin, label, suite, codename] = of else { return None };
    let (path, place) = entry.rsplit_once(':')?;
    let says = Release {
        origin: (*origin).to_owned(),
        label: (*label).to_owned(),
        suite: (*suite).to_owned(),
        codename: (*codename).to_owned(),
        component: (*component).to_owned(),
        site: sites(address),
        base: (*address).to_owned(),
    };
    let target = Target {
        entry: (path.to_owned(), place.parse().ok()?),
        base: (*base).to_owned(),
        name: format!("{address} {release}"),
        files: file.strip_suffix(&key.replace('/', "_"))?.to_owned(),
        component: (*component).to_owned(),
    };
    Some((target, says))
}

impl Target {
    /// Its packages are on one of several servers.
    pub fn has_mirrors(&self) -> bool {
        self.base.starts_with("mirror")
    }

    /// Is a line of apt's about this archive?
    pub fn is_named_in(&self, line: &str) -> bool {
        line.contains(&self.base) || line.contains(&format!("{} ", self.name))
    }
}

/// The host that packages are fetched from, or each that they may be, with a space between them.
pub(super) fn sites(uri: &str) -> String {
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
    fn an_archive_that_was_never_there_has_said_nothing() {
        let line = "/etc/apt/sources.list:3\thttp://h/d/dists/x/\thttp://h/d\tx\t\
                    /lists/h_d_dists_x_main_binary-amd64_Packages\tmain/binary-amd64/Packages\tmain\t\
                    $(ORIGIN)\t$(LABEL)\t$(SUITE)\t$(CODENAME)";
        let (found, release) = target(line).unwrap();
        assert_eq!(found.entry, ("/etc/apt/sources.list".to_owned(), 3));
        assert_eq!(found.files, "/lists/h_d_dists_x_");
        assert_eq!((release.origin.as_str(), release.site.as_str()), ("", "h"));
        assert!(found.is_named_in("E: Failed to fetch http://h/d/dists/x/InRelease  gone"));
        assert!(found.is_named_in("Err:2 http://h/d x InRelease"));
        assert!(!found.is_named_in("Err:2 http://h/d x-updates InRelease"));
    }

    #[test]
    fn a_list_of_mirrors_stands_for_its_servers() {
        let dir = tempfile::tempdir().unwrap();
        let list = dir.path().join("debian.list");
        let text = "# ours\nhttps://u:p@one.example.com:8080/debian\tpriority:1\n\nhttp://two.example.com/\n";
        fs::write(&list, text).unwrap();
        let uri = format!("mirror+file:{}", list.display());
        assert_eq!(sites(&uri), "one.example.com two.example.com");
        assert_eq!(sites("https://deb.example.com/debian"), "deb.example.com");
        assert_eq!(sites("file:/srv/lab"), "");
        assert_eq!(sites("cdrom:[Debian 12]/"), "");
    }
}
