//! One version in several archives, of which only some are wanted: is it the same file?
//!
//! To apt it is one version, and it says only where it would take it from. So it is asked once more, with
//! lists in which the other archives have no packages.

use std::{collections::BTreeSet, path::Path};

use lockkeeper_core::packages::choice::Rules;
use lockkeeper_host::layout::Layout;

use super::{
    AptError, apt_get, durable, releases,
    uris::{self, Uri},
};

/// The files that the wanted archives have of these `name:arch=version`, as their signed indexes say.
pub(super) async fn wanted(
    layout: &Layout,
    rules: &Rules,
    exact: impl Iterator<Item = String>,
) -> Result<Vec<Uri>, AptError> {
    let dir = layout.wanted();
    let unwanted = unwanted(layout, rules).await?;
    let is_wanted = |file: &Path| !unwanted.contains(&file.display().to_string());
    durable::link_files(&apt_get::lists(layout), &dir, is_wanted)?;
    let lists = format!("Dir::State::Lists={}", dir.display());
    let apt_get = apt_get::with_our_lists(layout, "apt-get")
        .args(["-o", &lists])
        // What it has read of all lists is not meant.
        .args(["-o", "Dir::Cache::pkgcache="]);
    let found = uris::ask(apt_get, exact).await;
    durable::remove(&dir)?;
    found
}

/// The files of our lists that are the indexes of archives that are not wanted.
async fn unwanted(layout: &Layout, rules: &Rules) -> Result<BTreeSet<String>, AptError> {
    let archives = releases::sources(layout).await?;
    let format = "$(DESCRIPTION)\t$(FILENAME)";
    let indexes = apt_get::with_our_lists(layout, "apt-get")
        .args(["indextargets", "--format", format, "Identifier: Packages"])
        .output()
        .await?;
    let is_unwanted = |line: &str| {
        let (name, file) = line.split_once('\t')?;
        // An archive that apt does not know has nothing to say.
        let wanted = archives.get(name).is_some_and(|source| rules.wants(&source.release));
        (!wanted).then(|| file.to_owned())
    };
    Ok(indexes.lines().filter_map(is_unwanted).collect())
}
