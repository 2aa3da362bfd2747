//! Turns apt's proposed upgrade into a plan: an exact set of package versions with digests.

use lockkeeper_config::settings::{Phased, WithoutWayBack};
use lockkeeper_core::packages::{
    choice::Rules,
    plan::{PackageChange, Plan},
};
use lockkeeper_host::layout::Layout;

use super::{
    AptError,
    kept_back::reasons,
    releases::Known,
    removals,
    search::{Search, exact, file_of},
    simulation::{Install, Simulation},
    space,
    uris::{self, Uri},
};
use crate::Resolved;

/// Resolves the plan that the private lists and `rules` allow, limited to the packages that fit on
/// disk. The system's holds and pins are respected, and nothing is downgraded unless a channel's
/// release requests it. If plans without a rollback are refused, the rollback must fit on disk too.
///
/// `policy_with_stale` is apt's policy for the installed packages, from before the lists of broken
/// sources were hidden.
pub async fn resolve(
    layout: &Layout,
    rules: &Rules,
    phased: Phased,
    without_rollback: WithoutWayBack,
    with_stale: Known,
) -> Result<Resolved, AptError> {
    let mut search = Search::begin(layout, rules, phased, with_stale).await?;
    // Dropping one package may also drop its dependents and free enough space, so start by dropping
    // only one.
    let mut most = 1;
    let plan = loop {
        search.settle(layout, rules, phased).await?;
        let plan = plan(layout, &search.found).await?;
        let Some(wanted) = &plan else { break plan };
        let without = space::too_much(layout, wanted, without_rollback, most).await?;
        if without.is_empty() {
            break plan;
        }
        search.leave_out(without)?;
        search.look_again(layout, phased).await?;
        most *= 2;
    };
    Ok(Resolved { plan, kept_back: reasons::explain(layout, rules, &search, phased).await? })
}

async fn plan(layout: &Layout, found: &Simulation) -> Result<Option<Plan>, AptError> {
    let installs = &found.installs;
    if installs.is_empty() {
        return Ok(None);
    }
    let files = uris::look_up(layout, installs.iter().map(exact)).await?;
    let packages = installs.iter().map(|install| change(install, &files));
    let plan = Plan::new(packages.collect::<Result<_, _>>()?);
    let removes = removals::of(layout, &found.removes).await?;
    Ok(plan.map(|plan| plan.removing(removes)))
}

fn change(install: &Install, files: &[Uri]) -> Result<PackageChange, AptError> {
    let file = file_of(install, files);
    let (Some(size), Some(sha256)) = (file.map(|f| f.size), file.and_then(|f| f.sha256.clone()))
    else {
        return Err(AptError::NoDigest { package: format!("{} {}", install.name, install.to) });
    };
    Ok(PackageChange {
        name: install.name.clone(),
        arch: install.arch.clone(),
        from: install.from.clone(),
        to: install.to.clone(),
        sha256,
        size,
        origin: install.origin.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apt::simulation;

    #[test]
    fn recorded_output_for_a_cpu_variant_gives_a_change_and_a_reinstall() {
        let upgrade =
            include_str!("../../../tests/fixtures/apt/debian-testing/variant-upgrade.txt");
        let files = include_str!("../../../tests/fixtures/apt/debian-testing/variant-uris.txt");
        let installs = simulation::parse(upgrade).unwrap().installs;
        let [update, same] = &installs[..] else { panic!("{installs:?}") };
        assert!(same.is_reinstall() && !update.is_reinstall());
        let found = change(update, &uris::parse(files).unwrap()).unwrap();
        assert_eq!((&*found.name, &*found.arch, &*found.to), ("lab-fast", "amd64", "1:2.0"));
        assert!(files.contains(&format!("_amd64v3.deb {} SHA256:{}", found.size, found.sha256)));
    }

    #[test]
    fn a_package_without_a_sha256_makes_no_plan() {
        let install =
            simulation::parse("Inst a [1] (2 Lab:stable [all])").unwrap().installs.remove(0);
        for lines in ["", "'x' a_2_all.deb 5 MD5Sum:0", "'x' a_2_amd64.deb 5 SHA256:0"] {
            let files = uris::parse(lines).unwrap();
            assert!(matches!(change(&install, &files), Err(AptError::NoDigest { .. })), "{lines}");
        }
    }
}
