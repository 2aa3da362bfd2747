//! Narrows a plan that does not fit on the disk down to its first batch. The next check finds the next one.

use std::{collections::BTreeMap, path::PathBuf};

use lockkeeper_config::settings::{NoRollbackPolicy, PhasedUpdatePolicy};
use lockkeeper_core::{
    change::Change,
    packages::{
        forward_only::{is_grub, is_shim},
        kept_back::{KeepBackCode, KeepBackReason},
        kernel_name::{KernelPart, is_kernel_package},
        plan::{PackageChange, PackageInclusionReason, Plan},
    },
};
use lockkeeper_host::{clock, layout::SystemPathLayout};
use lockkeeper_packages::{
    ResolvedUpdates, SelectionCriteria, batch_marker, error::format_remedies,
    file_system::UsedSpace, held_space, shortage::SpaceShortage,
};

use super::{
    AptError,
    footprint::{Footprint, Steps},
    named::part_of_plan,
    space,
};

/// Keeps those updates of `found` that fit on the disk together with their rollback, security fixes first. Only if
/// none does may one go without. A release and named packages are not split. The resolver's constraints must be written.
pub(super) async fn keep_first_batch(
    layout: &SystemPathLayout,
    mut found: ResolvedUpdates,
    request: &SelectionCriteria,
    phased: PhasedUpdatePolicy,
) -> Result<ResolvedUpdates, AptError> {
    let Some(whole) = found.plan.take() else { return Ok(found) };
    let can_be_split = request.release.is_none() && request.only.is_empty();
    if can_be_split && batch_marker::end_of_pause(layout, clock::wall_clock_now())?.is_some() {
        let why = "it follows when the last batch has run for an hour, because it ends that one's rollback";
        found
            .kept_back
            .extend(Change::from(&whole).kept_back(&KeepBackReason::new(KeepBackCode::Age, why)));
        return Ok(found);
    }
    let mut search = BatchSearch {
        layout,
        whole: &whole,
        phased,
        footprint: Footprint::of_offered(layout, &whole).await?,
        reclaimable: held_space::reclaimable_space(layout)?,
        least: match request.packages.policy_if_rollback_impossible() {
            // Several named packages can be asked for one at a time.
            NoRollbackPolicy::Allow if request.only.len() <= 1 => Steps::WithoutSaving,
            NoRollbackPolicy::Allow | NoRollbackPolicy::Refuse => Steps::All,
        },
        too_large: BTreeMap::new(),
    };
    let Some(shortage) = search.shortage(&whole, Steps::All)? else {
        return Ok(ResolvedUpdates { plan: Some(whole), ..found });
    };
    let groups = if can_be_split { group_by_source(&whole) } else { vec![whole.clone()] };
    found.plan = search.first_batch(&groups).await?;

    let later = format!(
        "it follows in a later batch, because {} has no room for all",
        shortage.mount.display()
    );
    let mut left =
        Change::from(&whole).kept_back(&KeepBackReason::new(KeepBackCode::NotRequested, later));
    let batch = || found.plan.iter().flat_map(|plan| &plan.packages);
    left.retain(|kept| {
        batch().all(|package| (&package.name, &package.arch) != (&kept.name, &kept.arch))
    });
    let mut remedies = BTreeMap::<PathBuf, String>::new();
    for kept in &mut left {
        let own = search.too_large.get(&kept.name);
        let Some(shortage) = own.or(found.plan.is_none().then_some(&shortage)) else { continue };
        if !remedies.contains_key(&shortage.mount) {
            let found = space::suggest_disk_space_remedies(layout, shortage).await;
            remedies.insert(shortage.mount.clone(), format_remedies(&found));
        }
        // The free space is left out, because it changes from one check to the next.
        let (mount, need) = (shortage.mount.display(), shortage.resource.format(shortage.need));
        let text = format!(
            "{mount} has no room for it: {need} must be free, with the services' reserve{}",
            remedies[&shortage.mount]
        );
        kept.why = KeepBackReason::new(KeepBackCode::Space, text);
    }
    found.is_batch = left.iter().any(|kept| kept.why.code == KeepBackCode::NotRequested);
    found.kept_back.extend(left);
    found.kept_back.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(found)
}

struct BatchSearch<'a> {
    layout: &'a SystemPathLayout,
    whole: &'a Plan,
    phased: PhasedUpdatePolicy,
    footprint: Footprint<'a>,
    reclaimable: UsedSpace,
    /// The steps without which no package is installed.
    least: Steps,
    /// The packages that would not fit in any batch, by name, with what they lack together with their rollback.
    too_large: BTreeMap<String, SpaceShortage>,
}

impl BatchSearch<'_> {
    fn shortage(&self, part: &Plan, steps: Steps) -> Result<Option<SpaceShortage>, AptError> {
        space::find_shortage(self.layout, self.footprint.needs(part, steps), self.reclaimable)
    }

    async fn first_batch(&mut self, groups: &[Plan]) -> Result<Option<Plan>, AptError> {
        let (mut batch, mut does_fix_wait) = (None, false);
        for group in groups {
            let is_fix = has_security_fix(group);
            if does_fix_wait && !is_fix && batch.is_some() {
                break;
            }
            match self.extend(batch.as_ref(), group, Steps::All).await? {
                Some(larger) => batch = Some(larger),
                // No later batch would have room for it either.
                None if group.packages.iter().any(|one| self.too_large.contains_key(&one.name)) => {
                }
                None => does_fix_wait |= is_fix,
            }
        }
        for group in groups {
            if batch.is_none() && self.least != Steps::All {
                batch = self.extend(None, group, self.least).await?;
            }
        }
        // What is left may need each other in ways that the groups do not show.
        if batch.is_none() && self.shortage(self.whole, self.least)?.is_none() {
            return Ok(Some(self.whole.clone()));
        }
        Ok(batch)
    }

    /// Returns `batch` with `group` and what that needs, if there is room for the `steps`.
    async fn extend(
        &mut self,
        batch: Option<&Plan>,
        group: &Plan,
        steps: Steps,
    ) -> Result<Option<Plan>, AptError> {
        let has = |plan: Option<&Plan>, package: &PackageChange| {
            plan.is_some_and(|plan| plan.packages.contains(package))
        };
        let mut larger = self.select(|package| has(batch, package) || has(Some(group), package));
        // A simulation takes a second, so it is made only for what fits by itself.
        if let Some(wanted) = &larger
            && self.shortage(wanted, steps)?.is_none()
        {
            larger = self.with_dependencies(wanted).await?;
        }
        let Some(larger) = larger else { return Ok(None) };
        if self.shortage(&larger, steps)?.is_none() {
            return Ok(Some(larger));
        }
        if let Some(added) =
            self.select(|package| has(Some(&larger), package) && !has(batch, package))
            && self.shortage(&added, self.least)?.is_some()
            && let Some(shortage) = self.shortage(&added, Steps::All)?
        {
            for package in added.packages {
                self.too_large.entry(package.name).or_insert_with(|| shortage.clone());
            }
        }
        Ok(None)
    }

    fn select(&self, is_wanted: impl Fn(&PackageChange) -> bool) -> Option<Plan> {
        Plan::new(
            self.whole.packages.iter().filter(|package| is_wanted(package)).cloned().collect(),
        )
    }

    async fn with_dependencies(&self, part: &Plan) -> Result<Option<Plan>, AptError> {
        if part.packages.len() == self.whole.packages.len() {
            return Ok(Some(self.whole.clone()));
        }
        match part_of_plan(self.layout, self.whole, &part.packages, self.phased).await {
            Err(AptError::Failed { .. }) => Ok(None),
            found => found,
        }
    }
}

fn has_security_fix(group: &Plan) -> bool {
    group
        .packages
        .iter()
        .any(|package| package.inclusion_reason() == PackageInclusionReason::Security)
}

/// Returns the updates that go together: those of one source package, all of the kernel, and shim with GRUB. Security
/// fixes come first, and small groups before large ones. New packages come with those that need them, except for a
/// kernel's, which nothing may depend on.
pub(super) fn group_by_source(plan: &Plan) -> Vec<Plan> {
    let source = |package: &PackageChange| package.source_version().name;
    let is_of_kernel = |package: &&PackageChange| {
        is_kernel_package(&package.name) || KernelPart::parse(&package.name).is_some()
    };
    let kernel_sources: Vec<String> =
        plan.packages.iter().filter(is_of_kernel).map(source).collect();
    let mut groups = BTreeMap::<String, Vec<PackageChange>>::new();
    for package in
        plan.packages.iter().filter(|package| package.from.is_some() || is_of_kernel(package))
    {
        let name = match source(package) {
            name if kernel_sources.contains(&name) => "the kernel".to_owned(),
            _ if is_shim(&package.name) || is_grub(&package.name) => "the boot loader".to_owned(),
            name => name,
        };
        groups.entry(name).or_default().push(package.clone());
    }
    let mut groups: Vec<Plan> = groups.into_values().filter_map(Plan::new).collect();
    groups.sort_by_key(|group| (!has_security_fix(group), group.download_bytes()));
    groups
}

#[cfg(test)]
mod tests {
    use lockkeeper_core::packages::{plan::testing::sample_package_change, version::NamedVersion};

    use super::*;

    #[test]
    fn sources_the_kernel_and_the_boot_loader_stay_together_and_fixes_come_first() {
        let packages = [
            ("libssl3", "openssl", Some("1"), "Debian-Security", 9),
            ("openssl", "openssl", Some("1"), "Debian", 9),
            ("tzdata", "tzdata", Some("1"), "Debian", 1),
            ("libnew", "tzdata", None, "Debian", 1),
            ("shim-signed", "shim-signed", Some("1"), "Debian", 1),
            ("grub-efi-amd64-bin", "grub2", Some("1"), "Debian", 1),
            ("linux-image-generic", "linux-meta", Some("1"), "Debian", 1),
            ("linux-generic", "linux-meta", Some("1"), "Debian", 1),
            ("linux-modules-extra-6.8.0-2-generic", "linux", None, "Debian", 1),
        ];
        let packages = packages.map(|(name, source, from, origin, size)| PackageChange {
            source: Some(NamedVersion::new(source, "2")),
            origin: origin.to_owned(),
            size,
            ..sample_package_change(name, "amd64", from, "2")
        });
        let names = |group: &Plan| {
            group.packages.iter().map(|package| &*package.name).collect::<Vec<_>>().join(" ")
        };
        let groups = group_by_source(&Plan::new(packages.into()).unwrap());
        assert_eq!(
            groups.iter().map(names).collect::<Vec<_>>(),
            [
                "libssl3 openssl",
                "tzdata",
                "grub-efi-amd64-bin shim-signed",
                "linux-generic linux-image-generic linux-modules-extra-6.8.0-2-generic"
            ]
        );
    }
}
