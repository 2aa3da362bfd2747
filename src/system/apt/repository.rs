//! Presents staged .deb files to apt as a flat repository with its own index, pins and
//! sources.list.
//!
//! Everything except the .deb files is derived from them and from the plan, and is rewritten before
//! each use. So only the digests of the .deb files need to be trusted.

use std::{
    collections::BTreeSet,
    fmt::Write,
    fs, io,
    path::{Path, PathBuf},
};

use lockkeeper_core::{
    digest::encode_hex,
    packages::{
        deb_version,
        kernel_name::KernelPart,
        plan::{PackageChange, PackageRemoval, Plan, PlanId},
    },
};
use lockkeeper_host::{command::HostCommand, layout::SystemPathLayout};
use lockkeeper_packages::{durable, going_back::GoingBack, plans};
use sha2::{Digest, Sha256};

use super::{
    AptError, apt_get, control, installed, program, removals,
    simulation::{self, Simulation},
};

/// A flat local apt repository that holds the new packages of a plan, or the previous versions for
/// its rollback.
#[derive(Clone, Debug)]
pub struct LocalRepository {
    /// The plan that the repository belongs to.
    id: PlanId,
    dir: PathBuf,
    packages: Vec<PackageChange>,
    removes: Vec<PackageRemoval>,
}

impl LocalRepository {
    /// Returns the repository of a plan's staged packages.
    #[must_use]
    pub fn for_stage(layout: &SystemPathLayout, plan: &Plan) -> Self {
        Self {
            id: plan.id.clone(),
            dir: layout.plan_dir(&plan.id),
            packages: plan.packages.clone(),
            removes: plan.removes.clone(),
        }
    }

    /// Returns the repository for a plan's rollback, which holds the previous versions in
    /// `packages`.
    #[must_use]
    pub fn for_rollback(
        layout: &SystemPathLayout,
        id: &PlanId,
        packages: Vec<PackageChange>,
    ) -> Self {
        Self { id: id.clone(), dir: layout.rollback_dir(id), packages, removes: Vec::new() }
    }

    /// Returns the repository for a batch of packages that are saved while they soak on the canary
    /// group.
    #[must_use]
    pub fn for_soaking_batch(layout: &SystemPathLayout, batch: &Plan) -> Self {
        let dir = layout.soaking_packages_dir().join(batch.id.as_str());
        Self { dir, ..Self::for_stage(layout, batch) }
    }

    /// Returns a place for packages that are downloaded only to see whether that works.
    pub(super) fn for_trial_download(layout: &SystemPathLayout, plan: &Plan) -> Self {
        Self { dir: layout.state_dir().join("trial-download"), ..Self::for_stage(layout, plan) }
    }

    /// Returns the id of the plan that the repository belongs to.
    #[must_use]
    pub fn id(&self) -> &PlanId {
        &self.id
    }

    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the temporary directory for downloads into the repository.
    pub(super) fn download_dir(&self) -> PathBuf {
        self.dir.join("download")
    }

    #[must_use]
    pub fn packages(&self) -> &[PackageChange] {
        &self.packages
    }

    /// Returns the packages that are removed when the repository's packages are installed.
    #[must_use]
    pub fn removes(&self) -> &[PackageRemoval] {
        &self.removes
    }

    /// Returns the `Packages` index that [`build_local_repository_index`] wrote last, or an empty string if there is
    /// none.
    pub fn read_packages_index(&self) -> Result<String, AptError> {
        read_index(&self.dir)
    }

    /// Flushes every .deb file and the repository's directories to disk.
    pub fn sync_to_disk(&self) -> Result<(), AptError> {
        for package in &self.packages {
            durable::sync_path_to_disk(&deb_path(&self.dir, package))?;
        }
        durable::sync_path_to_disk(&self.dir.join("debs"))?;
        durable::sync_path_to_disk(&self.dir)
    }
}

/// The `Origin` in the repository's `Release` file. The pins match on it, so it must be present.
const LOCAL_REPOSITORY_ORIGIN: &str = "lockkeeper";

/// Returns the path of a package's .deb in a stage. The file name omits the version, because apt
/// would interpret `:` and `%` in it.
#[must_use]
pub fn deb_path(plan_dir: &Path, package: &PackageChange) -> PathBuf {
    plan_dir.join("debs").join(deb_name(package))
}

fn deb_name(package: &PackageChange) -> String {
    format!("{}_{}.deb", package.name, package.arch)
}

/// Verifies the size and SHA-256 of every .deb in a repository.
pub async fn verify_debs(repository: &LocalRepository) -> Result<(), AptError> {
    let owned = repository.clone();
    // Hashing a large stage takes seconds, and D-Bus calls must be served meanwhile.
    let verify_all =
        move || owned.packages.iter().try_for_each(|p| verify_deb(&owned.dir, &owned.id, p));
    tokio::task::spawn_blocking(verify_all).await.unwrap_or_else(|panic| {
        Err(AptError::Failed { operation: "hashing the stage", message: panic.to_string() })
    })
}

fn verify_deb(dir: &Path, id: &PlanId, package: &PackageChange) -> Result<(), AptError> {
    let path = deb_path(dir, package);
    let damaged = |why| AptError::Damaged { id: id.clone(), why };
    let (sha256, size) = durable::file_sha256_and_size(&path)
        .map_err(|error| damaged(format!("{} cannot be read: {error}", deb_name(package))))?;
    if (&sha256, size) == (&package.sha256, package.size) {
        return Ok(());
    }
    Err(damaged(format!(
        "{} does not match the digest of version {}",
        deb_name(package),
        package.to
    )))
}

/// Writes a repository's index, pins and sources.list, and runs `apt-get update` on it. The .deb
/// files must have been verified.
pub async fn build_local_repository_index(
    layout: &SystemPathLayout,
    repository: &LocalRepository,
) -> Result<(), AptError> {
    let LocalRepository { id, dir, packages, .. } = repository;
    let mut index = String::new();
    for package in packages {
        let control = program::noninteractive_command(layout, "dpkg-deb")
            .arg("-f")
            .arg(deb_path(dir, package))
            .output()
            .await?;
        index.push_str(&render_index_entry(id, package, &control)?);
    }
    durable::write_world_readable_file(&dir.join("Packages"), &index)?;
    durable::write_world_readable_file(
        &dir.join("Release"),
        &render_release_file("stage", &index),
    )?;
    durable::write_world_readable_file(&dir.join("prefs"), &render_preferences(packages))?;
    durable::write_world_readable_file(&dir.join("sources.list"), &sources_list_line(dir))?;
    for subdir in ["empty", "lists", "cache"] {
        durable::recreate_dir(&dir.join(subdir))?;
    }
    durable::sync_path_to_disk(dir)?;
    let apt_get = apt_get::apt_command_for_staged_repo(layout, dir, "apt-get");
    let update = apt_get.args(["-qq", "--error-on=any", "update"]);
    apt_get::run_apt(update, "reading the stage's index").await.map(drop)
}

/// Returns the `Packages` index of a plan's stage, or an empty string if there is none.
pub fn read_staged_packages_index(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<String, AptError> {
    read_index(&layout.plan_dir(id))
}

fn read_index(dir: &Path) -> Result<String, AptError> {
    let path = dir.join("Packages");
    match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        read => read.map_err(AptError::io("read", path)),
    }
}

/// Returns the packages in an index that depend on or recommend `name`, or a virtual package that
/// `name` provides.
#[must_use]
pub fn find_dependents_in_index(index: &str, name: &str) -> Vec<String> {
    let is_target = |stanza: &&str| control::stanza_field(stanza, "Package") == Some(name);
    let own = control::stanzas(index).find(is_target);
    let provided =
        own.and_then(|stanza| control::stanza_field(stanza, "Provides")).unwrap_or_default();
    let provided_names: Vec<&str> =
        std::iter::once(name).chain(control::dependency_package_names(provided)).collect();
    let needs = |stanza: &&str| {
        ["Pre-Depends", "Depends", "Recommends"].iter().any(|field| {
            let relation = control::stanza_field(stanza, field).unwrap_or_default();
            control::dependency_package_names(relation)
                .any(|needed| provided_names.contains(&needed))
        })
    };
    let others = control::stanzas(index).filter(|stanza| !is_target(stanza)).filter(needs);
    let names: BTreeSet<&str> =
        others.filter_map(|stanza| control::stanza_field(stanza, "Package")).collect();
    names.into_iter().map(str::to_owned).collect()
}

/// Returns whether any of the changes is a downgrade. In an update, only a channel's release can
/// request one.
#[must_use]
pub(crate) fn has_downgrade(packages: &[PackageChange]) -> bool {
    packages.iter().any(|package| {
        let from = package.from.as_ref();
        from.is_some_and(|from| deb_version::compare_deb_versions(from, &package.to).is_gt())
    })
}

/// Returns the apt command that installs exactly the repository's packages and performs its
/// removals.
pub async fn local_repository_install_command(
    layout: &SystemPathLayout,
    repository: &LocalRepository,
) -> Result<HostCommand, AptError> {
    let mut apt_get = apt_get::apt_command_for_staged_repo(layout, &repository.dir, "apt-get");
    if has_downgrade(&repository.packages) {
        apt_get = apt_get.arg("--allow-downgrades");
    }
    // `upgrade` would keep back a package whose new recommendation is not in the plan.
    apt_get = apt_get.arg("dist-upgrade");
    // Nothing may depend on a new kernel's optional modules. As automatic ones, they go with that kernel.
    for package in repository.packages.iter().filter(|package| package.from.is_none()) {
        if KernelPart::parse(&package.name).is_some_and(KernelPart::has_optional_modules) {
            apt_get = apt_get.args(["--mark-auto", &package.name]);
        }
    }
    if let Some(going_back) = GoingBack::load(&repository.dir)? {
        apt_get = apt_get.args(going_back.restored);
    }
    if repository.removes.is_empty() {
        return Ok(apt_get.arg("--no-remove"));
    }
    let removes = removals::apt_removal_arguments(
        &installed::query_dpkg_packages(layout).await?,
        &repository.removes,
    );
    Ok(apt_get.args(removes))
}

/// Simulates installing the repository's packages on the current system, without network access.
pub(crate) async fn simulate_local_repository_install(
    layout: &SystemPathLayout,
    repository: &LocalRepository,
) -> Result<Simulation, AptError> {
    let simulate = local_repository_install_command(layout, repository).await?.arg("-s");
    simulation::parse_apt_simulation(&apt_get::run_apt(simulate, "simulating the upgrade").await?)
}

/// Deletes a plan's stage and the data saved for its rollback. The plan's JSON documents stay.
pub fn clear_stage_and_rollback(layout: &SystemPathLayout, id: &PlanId) -> Result<(), AptError> {
    clear_staged_packages(layout, id)?;
    plans::discard_rollback(layout, id)
}

/// Deletes a plan's stage, but keeps the packages saved for its rollback. The reference to the file
/// system snapshot is dropped, because a later rollback to it would lose all data written since.
pub fn clear_staged_packages(layout: &SystemPathLayout, id: &PlanId) -> Result<(), AptError> {
    plans::unmark_staged(layout, id)?;
    let dir = layout.plan_dir(id);
    let parts = [
        "snapshot.json",
        "debs",
        "download",
        "Packages",
        "Release",
        "prefs",
        "sources.list",
        "empty",
        "lists",
        "cache",
    ];
    parts.iter().try_for_each(|part| durable::remove_file_or_dir(&dir.join(part)))
}

/// Deletes the recompressed copies of packages that lockkeeper 0.4 has staged. A transaction that it has begun may
/// still read them.
pub(crate) fn remove_recompressed_copies(layout: &SystemPathLayout) -> Result<(), AptError> {
    for id in plans::list_package_plans(layout)? {
        if !plans::is_transaction_under_way(layout, &id).unwrap_or(true) {
            durable::remove_file_or_dir(&layout.plan_dir(&id).join("debs/zstd"))?;
        }
    }
    Ok(())
}

/// Renders a package's entry in `Packages`: its control data, plus the file name, size and digest.
fn render_index_entry(
    id: &PlanId,
    package: &PackageChange,
    control: &str,
) -> Result<String, AptError> {
    let expected = (package.name.as_str(), package.arch.as_str(), package.to.as_str());
    if control::stanza_name_arch_version(control) != Some(expected) {
        let why =
            format!("{} contains a different package than the plan specifies", deb_name(package));
        return Err(AptError::Damaged { id: id.clone(), why });
    }
    let (control, name) = (control.trim_end(), deb_name(package));
    let PackageChange { size, sha256, .. } = package;
    Ok(format!("{control}\nFilename: debs/{name}\nSize: {size}\nSHA256: {sha256}\n\n"))
}

pub(super) fn render_release_file(suite: &str, index: &str) -> String {
    let digest = encode_hex(&Sha256::digest(index.as_bytes()));
    format!(
        "Origin: {LOCAL_REPOSITORY_ORIGIN}\nLabel: {LOCAL_REPOSITORY_ORIGIN}\nSuite: {suite}\nDate: Thu, 01 Jan 1970 00:00:00 UTC\n\
         SHA256:\n {digest} {} Packages\n",
        index.len()
    )
}

/// Renders pins that make the planned package versions apt's only candidates.
fn render_preferences(packages: &[PackageChange]) -> String {
    let mut text =
        format!("Package: *\nPin: release o={LOCAL_REPOSITORY_ORIGIN}\nPin-Priority: -1\n");
    for package in packages {
        // apt does not accept `name:all` in a preferences file.
        let arch = Some(&package.arch).filter(|arch| *arch != "all");
        let arch = arch.map_or_default(|arch| format!(":{arch}"));
        let _ = write!(
            text,
            "\nPackage: {}{arch}\nPin: version {}\nPin-Priority: 1001\n",
            package.name, package.to
        );
    }
    text
}

/// Returns the sources.list line for a local repository. It is marked as trusted because lockkeeper
/// writes the index, whose digests determine the content.
pub(super) fn sources_list_line(dir: &Path) -> String {
    format!("deb [trusted=yes] file:{}/ ./\n", dir.display())
}

#[cfg(test)]
mod tests {
    use lockkeeper_core::packages::plan::testing;

    use super::*;

    fn sample_plan() -> Plan {
        let change = |name: &str, arch: &str, to: &str| PackageChange {
            size: 7,
            ..testing::sample_package_change(name, arch, None, to)
        };
        Plan::new(vec![change("a", "all", "1"), change("b", "i386", "2:1")]).unwrap()
    }

    #[test]
    fn pins_name_each_package_at_its_version_and_refuse_the_rest() {
        assert_eq!(
            render_preferences(&sample_plan().packages),
            "Package: *\nPin: release o=lockkeeper\nPin-Priority: -1\n\
             \nPackage: a\nPin: version 1\nPin-Priority: 1001\n\
             \nPackage: b:i386\nPin: version 2:1\nPin-Priority: 1001\n"
        );
    }

    #[test]
    fn dependents_are_listed_once_and_found_through_provides() {
        let index = "Package: web\nDepends: libc6 (>= 2), libfoo2 | libfoo1\n\n\
                     Package: web\nDepends: libfoo2\n\n\
                     Package: db\nRecommends: foo-engine\n\n\
                     Package: other\nSuggests: libfoo2\n\n\
                     Package: libfoo2\nProvides: foo-engine (= 2)\nDepends: libfoo2\n";
        assert_eq!(find_dependents_in_index(index, "libfoo2"), ["db", "web"]);
        assert_eq!(find_dependents_in_index("", "libfoo2"), Vec::<String>::new());
    }

    #[test]
    fn an_index_entry_carries_the_plans_digest_and_refuses_another_package() {
        let plan = sample_plan();
        let control = "Package: a\nArchitecture: all\nVersion: 1\nDescription: x\n y\n";
        let entry = render_index_entry(&plan.id, &plan.packages[0], control).unwrap();
        let expected = format!("Filename: debs/a_all.deb\nSize: 7\nSHA256: {}\n\n", "0".repeat(64));
        assert!(entry.starts_with(control.trim_end()) && entry.ends_with(&expected), "{entry}");
        let other = control.replace("Version: 1", "Version: 3");
        let error = render_index_entry(&plan.id, &plan.packages[0], &other).unwrap_err();
        assert!(matches!(error, AptError::Damaged { .. }), "{error:?}");
    }
}
