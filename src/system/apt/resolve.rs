//! Turns apt's proposed upgrade into a plan: an exact set of package versions with digests.

use std::{fs, time::Duration};

use jiff::tz::TimeZone;
use lockkeeper_config::settings::{PhasedUpdatePolicy, UnusedPolicy};
use lockkeeper_core::{
    change::Change,
    cycle::verdict::{NO_ALLOWED_ARCHIVE, Verdict, VerdictCode},
    error::format_error_chain,
    packages::{
        kept_back::KeepBackCode,
        plan::{PackageChange, PackageInclusionReason, Plan},
    },
};
use lockkeeper_host::{clock, layout::SystemPathLayout};
use lockkeeper_packages::{ResolvedUpdates, SelectionCriteria};
use lockkeeper_selection::{PackageSelectionRules, age::YoungVersion};

use super::{
    AptError, batches, broken_sources, duplicate_versions,
    kept_back::reasons,
    named, refused_downloads,
    releases::PolicyTable,
    removals,
    search::UpgradeSearch,
    simulation::{SimulatedInstall, Simulation},
    source_packages::SourcePackages,
    uris::{PackageDownload, find_download},
};
use crate::{going_back, kernel_modules, releases, unused};

/// Resolves the plan that the private lists and `rules` allow, or its first batch if it does not fit on
/// disk. The system's holds and pins are respected, and nothing is downgraded unless a channel's
/// release requests it.
///
/// `policy_with_stale` is apt's policy for the installed packages, from before the lists of broken
/// sources were hidden.
pub async fn resolve_plan(
    layout: &SystemPathLayout,
    rules: &PackageSelectionRules,
    request: &SelectionCriteria,
    policy_with_stale: PolicyTable,
) -> Result<ResolvedUpdates, AptError> {
    let whole = resolve_under_rules(layout, rules, request, policy_with_stale.clone()).await?;
    let can_be_split =
        request.defers_reboots && request.only.is_empty() && request.release.is_none();
    let Some(plan) =
        whole.plan.as_ref().filter(|plan| can_be_split && plan.replaces_kernel_drivers())
    else {
        return Ok(whole);
    };
    // That plan has to wait for its reboot, so the other updates go first.
    let mut rules = rules.clone();
    rules.replaces_drivers = false;
    let Some(rest) = resolve_under_rules(layout, &rules, request, policy_with_stale).await?.plan
    else {
        return Ok(whole);
    };
    let mut later = Change::from(plan).kept_back(&kernel_modules::waits_for_reboot());
    later.retain(|kept| rest.packages.iter().all(|package| package.name != kept.name));
    Ok(ResolvedUpdates { plan: Some(rest), kept_back: [whole.kept_back, later].concat(), ..whole })
}

/// Warns if the machine's archives can bring it no current fixes, or, while it `is_idle`, no updates at all. An archive
/// that is broken has a verdict of its own.
async fn warn_of_missing_archives(
    layout: &SystemPathLayout,
    rules: &PackageSelectionRules,
    security_limit: Duration,
    is_idle: bool,
) -> Result<Vec<Verdict>, AptError> {
    let indexes = releases::query_archive_indexes(layout).await?;
    let has_allowed = indexes.iter().any(|index| rules.allows_archive(&index.archive.release));
    let broken: Vec<String> = broken_sources::broken_source_urls(layout).collect();
    if !has_allowed && !broken.is_empty() {
        return Ok(Vec::new());
    }
    if is_idle && rules.release.is_none() && !indexes.is_empty() && !has_allowed {
        let text = "packages.origins matches none of this machine's archives, so no update can be installed: compare it with `apt-cache policy`";
        return Ok(vec![
            Verdict::new(VerdictCode::UpdateWaits, text),
            Verdict::new(VerdictCode::NoSecuritySource, NO_ALLOWED_ARCHIVE),
        ]);
    }
    let table = layout.path_under_root("usr/share/distro-info").join(rules.support_table_name());
    let (support, today) = (
        fs::read_to_string(table).unwrap_or_default(),
        TimeZone::UTC.to_datetime(clock::wall_clock_now()).date(),
    );
    let missing =
        rules.missing_security_source(&indexes, &broken, &support, (today, security_limit));
    Ok(Vec::from_iter(missing.map(|text| Verdict::new(VerdictCode::NoSecuritySource, text))))
}

async fn resolve_under_rules(
    layout: &SystemPathLayout,
    rules: &PackageSelectionRules,
    request: &SelectionCriteria,
    policy_with_stale: PolicyTable,
) -> Result<ResolvedUpdates, AptError> {
    // A channel has its own rollouts, and one phased package would hold back a whole release.
    let phased = if request.release.is_some() {
        PhasedUpdatePolicy::Ignore
    } else {
        request.packages.phased
    };
    let only = &request.only;
    let cleanup = Some(request.packages.remove_unused).filter(|policy| {
        *policy != UnusedPolicy::None && only.is_empty() && request.release.is_none()
    });
    let mut search = UpgradeSearch::begin(layout, rules, phased, policy_with_stale).await?;
    search.resolve_until_allowed().await?;
    let mut proposal = going_back::remove_brought_packages(&search).await?;
    if let Some(policy) = cleanup.filter(|_| !proposal.installs.is_empty()) {
        match unused::find_unused_packages(&search, policy).await {
            Ok(names) => proposal.removes.extend(names),
            Err(error) => tracing::warn!("unused packages stay: {}", format_error_chain(&error)),
        }
    }
    let plan = plan_from_simulation(layout, rules, &proposal).await?;
    let too_young = search.refused.iter().filter_map(|((name, arch, version), why)| {
        YoungVersion::from_rejection(name, arch, version, &why.code)
    });
    let too_young = too_young.collect();
    let kept_back = reasons::explain_kept_back(&search).await?;
    // A release upgrade changes the archives.
    let is_upgrading = kept_back.iter().any(|kept| kept.why.code == KeepBackCode::NewRelease);
    let warnings = if is_upgrading {
        Vec::new()
    } else {
        warn_of_missing_archives(layout, rules, request.security_limit, plan.is_none()).await?
    };
    let mut found = ResolvedUpdates { plan, kept_back, too_young, warnings, ..Default::default() };
    if found.plan.is_some() {
        search.write_constraints().await?;
    }
    if !only.is_empty() {
        found = named::keep_only_named(layout, found, only, phased).await?;
    } else if request.release.is_none() {
        found = refused_downloads::keep_back_refused_downloads(layout, found, phased).await?;
    }
    let found = batches::keep_first_batch(layout, found, request, phased).await?;
    found.named.iter().try_for_each(|named| named::refuse_if_kept_back(named, &found))?;
    Ok(found)
}

async fn plan_from_simulation(
    layout: &SystemPathLayout,
    rules: &PackageSelectionRules,
    simulation: &Simulation,
) -> Result<Option<Plan>, AptError> {
    let installs = &simulation.installs;
    if installs.is_empty() {
        return Ok(None);
    }
    let files = duplicate_versions::choose_debs(layout, rules, &Vec::from_iter(installs)).await?;
    let sources = SourcePackages::query(layout, installs).await?;
    let names = installs.iter().map(|install| format!("{}:{}", install.name, install.arch));
    let policy = releases::query_apt_policy(layout, names).await?;
    let packages = installs.iter().map(|install| {
        let mut change = to_package_change(install, &files)?;
        change.source = Some(sources.source_of(install));
        // apt prints an archive's label and suite, but a mirror may be named only by its codename.
        let archives = policy.archives_offering_version(&install.name, &install.arch, &install.to);
        if change.inclusion_reason() == PackageInclusionReason::Update
            && rules.has_security_archive(archives)
        {
            change.origin.push_str(" (security)");
        }
        Ok::<_, AptError>(change)
    });
    let plan = Plan::new(packages.collect::<Result<_, _>>()?);
    let removes = removals::removals_from_apt_names(layout, &simulation.removes).await?;
    Ok(plan.map(|plan| plan.with_removals(removes)))
}

fn to_package_change(
    install: &SimulatedInstall,
    files: &[PackageDownload],
) -> Result<PackageChange, AptError> {
    let file = find_download(install, files);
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
        source: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{simulation, uris};

    #[test]
    fn recorded_output_for_a_cpu_variant_gives_a_change_and_a_reinstall() {
        let upgrade =
            include_str!("../../../tests/fixtures/apt/debian-testing/variant-upgrade.txt");
        let files = include_str!("../../../tests/fixtures/apt/debian-testing/variant-uris.txt");
        let installs = simulation::parse_apt_simulation(upgrade).unwrap().installs;
        let [update, same] = &installs[..] else { panic!("{installs:?}") };
        assert!(same.is_reinstall() && !update.is_reinstall());
        let found =
            to_package_change(update, &uris::parse_print_uris_output(files).unwrap()).unwrap();
        assert_eq!((&*found.name, &*found.arch, &*found.to), ("lab-fast", "amd64", "1:2.0"));
        assert!(files.contains(&format!("_amd64v3.deb {} SHA256:{}", found.size, found.sha256)));
    }

    #[test]
    fn package_without_a_sha256_is_an_error() {
        let install = simulation::parse_apt_simulation("Inst a [1] (2 Lab:stable [all])")
            .unwrap()
            .installs
            .remove(0);
        for lines in ["", "'x' a_2_all.deb 5 MD5Sum:0", "'x' a_2_amd64.deb 5 SHA256:0"] {
            let files = uris::parse_print_uris_output(lines).unwrap();
            assert!(
                matches!(to_package_change(&install, &files), Err(AptError::NoDigest { .. })),
                "{lines}"
            );
        }
    }
}
