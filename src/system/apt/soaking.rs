//! Saves packages while they wait for `canary.soak` or `packages.min_age`, because most repositories
//! keep only the newest version. A machine would otherwise never get a package that is released more
//! often than that.
//!
//! Each update check saves its new packages as one batch: a flat repository below
//! [`SystemPathLayout::soaking_packages_dir`]. Later checks add the batches with a version that has finished soaking to
//! apt's sources, so resolving and staging work as for any repository.

use std::{fs, path::Path};

use lockkeeper_core::{
    error::format_error_chain,
    packages::{
        deb_version,
        kept_back::{KeepBackCode, KeptBackPackage},
        origin::AllowedOrigins,
        plan::{PackageChange, Plan},
    },
};
use lockkeeper_host::{layout::SystemPathLayout, state_file};
use lockkeeper_packages::{durable, file_system::SpaceRequirement};
use lockkeeper_selection::canary::SoakedVersions;
use serde::{Deserialize, Serialize};

use super::{
    AptError,
    download::download_packages,
    installed::{self, DpkgPackage},
    repository::{self, LocalRepository},
    space,
};

const SOAKING_BATCH_SCHEMA_VERSION: u32 = 1;
/// The file that describes a batch. It is written last, so a batch without it is incomplete.
const SOAKING_BATCH_MANIFEST_FILE: &str = "batch.json";

#[derive(Serialize, Deserialize)]
struct SoakingBatchManifest {
    schema: u32,
    /// The value of `packages.origins` under which the batch was downloaded.
    origins: String,
    plan: Plan,
}

/// The packages that a machine has saved while they soak on the canary group.
pub(super) struct SoakingPackageStore<'a> {
    layout: &'a SystemPathLayout,
    verified: &'a SoakedVersions,
    origins: String,
    batches: Vec<Plan>,
}

impl<'a> SoakingPackageStore<'a> {
    /// Loads the saved batches, and deletes those that are damaged or no longer useful.
    pub(super) async fn open(
        layout: &'a SystemPathLayout,
        verified: &'a SoakedVersions,
        origins: &AllowedOrigins,
    ) -> Result<Self, AptError> {
        let mut store =
            Self { layout, verified, origins: format!("{origins:?}"), batches: Vec::new() };
        let installed = installed::query_dpkg_packages(layout).await?;
        for entry in fs::read_dir(layout.soaking_packages_dir()).into_iter().flatten().flatten() {
            match store.load_batch(&entry.path(), &installed).await {
                Some(batch) => store.batches.push(batch),
                None => durable::remove_file_or_dir(&entry.path())?,
            }
        }
        Ok(store)
    }

    async fn load_batch(&self, directory: &Path, installed: &[DpkgPackage]) -> Option<Plan> {
        let manifest = state_file::read_state_file::<SoakingBatchManifest>(
            &directory.join(SOAKING_BATCH_MANIFEST_FILE),
            SOAKING_BATCH_SCHEMA_VERSION,
        );
        let SoakingBatchManifest { origins, plan, .. } = manifest.ok()??;
        let is_useful = |package: &PackageChange| {
            let current = installed::find_dpkg_entry_for_change(installed, package)
                .filter(|current| current.is_complete());
            // A halted canary group lists no versions, but its versions become valid again after
            // `resume`.
            (self.verified.halted.is_some()
                || self.has_finished_soaking(package)
                || self.is_soaking(package))
                && current.is_none_or(|current| {
                    deb_version::compare_deb_versions(&package.to, &current.version).is_gt()
                })
        };
        let keep = origins == self.origins
            && plan.packages.iter().any(is_useful)
            && repository::verify_debs(&LocalRepository::for_soaking_batch(self.layout, &plan))
                .await
                .is_ok();
        keep.then_some(plan)
    }

    /// Returns a sources.list line for each batch with a version that has finished soaking.
    pub(super) fn sources_list_lines(&self) -> Vec<String> {
        let has_soaked =
            |batch: &&Plan| batch.packages.iter().any(|package| self.has_finished_soaking(package));
        let source = |batch| {
            repository::sources_list_line(
                LocalRepository::for_soaking_batch(self.layout, batch).dir(),
            )
        };
        self.batches.iter().filter(has_soaked).map(source).collect()
    }

    /// Resets the origin of each saved package in `plan` to the repository that it was downloaded
    /// from, because the origin identifies security updates.
    pub(super) fn restore_origins(&self, plan: &mut Plan) {
        for package in &mut plan.packages {
            if let Some(saved) = self.saved_packages().find(|saved| saved.sha256 == package.sha256)
            {
                package.origin.clone_from(&saved.origin);
            }
        }
    }

    /// Returns whether a package that waits has a soaking version that is not saved
    /// yet.
    pub(super) fn has_unsaved_versions(&self, kept_back: &[KeptBackPackage]) -> bool {
        kept_back
            .iter()
            .filter(|kept| {
                matches!(
                    kept.why.code,
                    KeepBackCode::Canary | KeepBackCode::Age | KeepBackCode::SecurityAge
                )
            })
            .any(|kept| {
                let name = format!("{}:{}", kept.name, kept.arch);
                let is_saved = |version: &String| {
                    self.saved_packages().any(|p| p.name_arch_key() == name && p.to == *version)
                };
                self.verified
                    .soaking_until
                    .get(&name)
                    .is_some_and(|soaking| !soaking.keys().all(is_saved))
            })
    }

    /// Saves the soaking packages of `future`, the plan that will apply once all versions have
    /// finished soaking. A failure only loses the saved copy, so it does not fail the update check.
    pub(super) async fn save_soaking_packages(&self, future: Result<Option<Plan>, AptError>) {
        let saved = async {
            let mut packages = future?.map_or_default(|plan| plan.packages);
            packages.retain(|package| {
                (self.is_soaking(package)
                    || (package.from.is_none() && !self.has_finished_soaking(package)))
                    && self.saved_packages().all(|saved| saved.sha256 != package.sha256)
            });
            let Some(plan) = Plan::new(packages) else { return Ok(()) };
            let batch = LocalRepository::for_soaking_batch(self.layout, &plan);
            let need = SpaceRequirement::new(batch.dir().to_owned(), plan.download_bytes());
            space::fail_if_short(self.layout, vec![need]).await?;
            durable::create_dir(&self.layout.soaking_packages_dir())?;
            durable::recreate_dir(batch.dir())?;
            download_packages(self.layout, &batch).await?;
            repository::verify_debs(&batch).await?;
            repository::build_local_repository_index(self.layout, &batch).await?;
            batch.sync_to_disk()?;
            let manifest = SoakingBatchManifest {
                schema: SOAKING_BATCH_SCHEMA_VERSION,
                origins: self.origins.clone(),
                plan,
            };
            Ok::<(), AptError>(state_file::write_state_file(
                &batch.dir().join(SOAKING_BATCH_MANIFEST_FILE),
                &manifest,
            )?)
        };
        if let Err(error) = saved.await {
            tracing::warn!(
                "cannot save the packages that are soaking: {}",
                format_error_chain(&error)
            );
        }
    }

    fn saved_packages(&self) -> impl Iterator<Item = &PackageChange> {
        self.batches.iter().flat_map(|batch| &batch.packages)
    }

    fn has_finished_soaking(&self, package: &PackageChange) -> bool {
        self.verified.is_allowed(&package.name_arch_key(), &package.to)
    }

    fn is_soaking(&self, package: &PackageChange) -> bool {
        self.verified.soak_end(&package.name_arch_key(), &package.to).is_some()
    }
}
