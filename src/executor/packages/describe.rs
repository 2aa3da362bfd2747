//! The `Describe` and `Changelogs` methods: details of a staged plan for display to administrators.
//! No decision depends on them.

use lockkeeper_api::executor::{Back, Changelog, PackageDetails, PlanDetails};
use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_host::layout::Layout;
use lockkeeper_packages::{
    PackageError, package_manager, plans,
    way_back::{Earlier, How},
};

/// Returns the details of a staged plan: why each package is included and how it would be rolled
/// back.
pub async fn describe(layout: &Layout, id: &PlanId) -> Result<PlanDetails, PackageError> {
    let plan = plans::load(layout, id)?;
    let manager = package_manager::of(layout)?;
    let back = plans::way_back(layout, id)?.filter(|back| back.is_of(&plan));
    // The rollback plan has one entry per package, in the same order as the update plan.
    let earlier = |place: usize| back.as_ref().and_then(|back| back.packages.get(place));
    let mut packages = Vec::new();
    for (place, package) in plan.packages.iter().enumerate() {
        let needed_by = match package.from {
            None => manager.needed_by(id, &package.name).await?,
            Some(_) => Vec::new(),
        };
        packages.push(PackageDetails {
            name: package.name.clone(),
            arch: package.arch.clone(),
            why: package.why().word().to_owned(),
            needed_by,
            asks_for_reboot: package.asks_for_reboot(),
            way_back: earlier(place).map(way_back),
        });
    }
    let without_way_back = back.map(|back| back.missing()).unwrap_or_default();
    let release = plans::source(layout, id)?.map(|source| source.version);
    let old_kernels = Vec::new();
    Ok(PlanDetails { id: id.clone(), release, slot: None, packages, without_way_back, old_kernels })
}

fn way_back(earlier: &Earlier) -> Back {
    match &earlier.how {
        How::Remove { .. } => Back::Remove,
        How::Archive { .. } => Back::Archive,
        How::Repacked { .. } => Back::Repacked,
        How::Missing { why, .. } => Back::Missing { why: why.clone() },
    }
}

/// Returns the new changelog entries of the plan's packages named `name`, or of all its packages if
/// `name` is empty.
pub async fn changelogs(
    layout: &Layout,
    id: &PlanId,
    name: &str,
) -> Result<Vec<Changelog>, PackageError> {
    let plan = plans::load(layout, id)?;
    let manager = package_manager::of(layout)?;
    let mut found = Vec::new();
    for package in plan.packages.iter().filter(|p| name.is_empty() || p.name == name) {
        let news = manager.news(id, package).await?;
        let (text, urgency) = news.map(|news| (news.text, news.urgency)).unzip();
        found.push(Changelog {
            name: package.name.clone(),
            arch: package.arch.clone(),
            urgency: urgency.flatten(),
            text,
        });
    }
    Ok(found)
}
