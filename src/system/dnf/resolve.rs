//! The update check for dnf: lets dnf resolve the upgrade under the selection rules, and turns the
//! result into a plan with exact versions and digests.

use std::collections::BTreeMap;

use lockkeeper_config::settings::RemovalPolicy;
use lockkeeper_core::packages::{
    kept_back::{KeepBackCode, KeepBackReason, KeptBackPackage},
    origin::{AllowedOrigins, AptArchiveIdentity},
    plan::{PackageChange, Plan},
};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{PackageError, ResolvedUpdates, SelectionCriteria};
use lockkeeper_selection::{CandidatePackage, PackageSelectionRules, age::YoungVersion};

use super::{
    installed::{self, InstalledRpm},
    program,
    repoquery::{self, RepoPackage},
    table::{self, TransactionRow, TransactionTable},
};

/// Maximum number of times that dnf resolves the upgrade again. Each round excludes at least one
/// more version of a package, and no repository has more versions than this.
const MAX_RESOLVE_ROUNDS: usize = 50;
const RESOLVE_ERROR_CONTEXT: &str = "resolving the upgrade";

/// The transaction that dnf proposes, and the versions that the selection rules rejected along the
/// way.
struct DnfResolution {
    /// The transaction that dnf proposes without any selection rules.
    unrestricted: TransactionTable,
    /// The transaction that dnf proposes with the rejected versions excluded.
    selected: TransactionTable,
    /// The versions that the selection rules rejected, keyed by `name-evr.arch`.
    refused: BTreeMap<String, (TransactionRow, KeepBackReason)>,
    /// Only updates with a security advisory are selected.
    security_only: bool,
}

/// Refreshes the metadata and determines the updates to install. The system's excludes and version
/// locks are respected. No package is ever removed or downgraded.
pub async fn resolve_dnf_updates(
    layout: &SystemPathLayout,
    criteria: &SelectionCriteria,
) -> Result<ResolvedUpdates, PackageError> {
    program::require_dnf4(layout).await?;
    if criteria.packages.removals == RemovalPolicy::Allow {
        return Err(PackageError::RemovalsUnsupported);
    }
    // dnf has no security repositories. Security updates are identified by advisories instead.
    let security = criteria.packages.origins == AllowedOrigins::Security;
    let mut criteria = criteria.clone();
    if security {
        criteria.packages.origins = AllowedOrigins::All;
    }
    let rules = criteria.selection_rules(layout)?;
    refresh_dnf_metadata(layout).await?;
    let current = installed::query_installed_rpms(layout).await?;
    let resolution = resolve_with_rules(layout, &rules, security, &current).await?;
    let plan = plan_from_transaction_table(layout, &resolution.selected, &current).await?;
    let kept_back = list_kept_back(layout, &resolution, plan.as_ref(), &current).await?;
    let too_young = kept_back.iter().filter_map(|kept| {
        YoungVersion::from_rejection(&kept.name, &kept.arch, &kept.version, &kept.why.code)
    });
    Ok(ResolvedUpdates { too_young: too_young.collect(), plan, kept_back, ..Default::default() })
}

/// Refreshes the private metadata. Fails if any repository is unavailable.
async fn refresh_dnf_metadata(layout: &SystemPathLayout) -> Result<(), PackageError> {
    let refresh = program::dnf_with_private_cache(layout)?.args(["-q", "--refresh", "makecache"]);
    let output = refresh.with_network().run_unchecked().await?;
    if output.status.success() {
        Ok(())
    } else {
        Err(PackageError::Sources(program::dnf_error_message(&output)))
    }
}

/// Runs dnf's resolver repeatedly, excluding the versions that the rules reject, until they accept
/// its result.
async fn resolve_with_rules(
    layout: &SystemPathLayout,
    rules: &PackageSelectionRules,
    security: bool,
    current: &[InstalledRpm],
) -> Result<DnfResolution, PackageError> {
    let all = simulate_dnf_upgrade(layout, false, &[]).await?;
    let found = if security { simulate_dnf_upgrade(layout, true, &[]).await? } else { all.clone() };
    let mut resolution = DnfResolution {
        unrestricted: all,
        selected: found,
        refused: BTreeMap::new(),
        security_only: security,
    };
    for _ in 0..MAX_RESOLVE_ROUNDS {
        let refused = rejected_versions(layout, rules, &resolution.selected, current).await?;
        if refused.is_empty() {
            let Some(row) = resolution.selected.removes.first() else { return Ok(resolution) };
            let message = format!("dnf would remove {}", row.nevra());
            return Err(PackageError::Failed { operation: RESOLVE_ERROR_CONTEXT, message });
        }
        for (row, why) in refused {
            resolution.refused.insert(row.nevra(), (row, why));
        }
        let excluded: Vec<&String> = resolution.refused.keys().collect();
        resolution.selected = simulate_dnf_upgrade(layout, security, &excluded).await?;
    }
    let message = "dnf keeps proposing excluded packages".to_owned();
    Err(PackageError::Failed { operation: RESOLVE_ERROR_CONTEXT, message })
}

async fn simulate_dnf_upgrade(
    layout: &SystemPathLayout,
    security: bool,
    excluded: &[&String],
) -> Result<TransactionTable, PackageError> {
    let mut upgrade = program::dnf_with_private_cache(layout)?.args([
        "-C",
        "--assumeno",
        // Do not let a package whose newest version is uninstallable block the other updates.
        "--setopt=best=False",
        "--setopt=installonly_limit=0",
    ]);
    if security {
        upgrade = upgrade.arg("--security");
    }
    upgrade = upgrade.args(excluded.iter().map(|name| format!("--exclude={name}")));
    let output = upgrade.arg("upgrade").run_unchecked().await?;
    // With `--assumeno`, dnf exits with an error even though it resolved the upgrade.
    let aborted = output.stderr.lines().any(|line| line == "Operation aborted.");
    if output.status.success() || aborted {
        return table::parse_dnf_transaction_table(&output.stdout);
    }
    Err(PackageError::Failed {
        operation: RESOLVE_ERROR_CONTEXT,
        message: program::dnf_error_message(&output),
    })
}

/// Returns the proposed versions that the rules reject, or that would downgrade or remove a
/// package.
async fn rejected_versions(
    layout: &SystemPathLayout,
    rules: &PackageSelectionRules,
    found: &TransactionTable,
    current: &[InstalledRpm],
) -> Result<Vec<(TransactionRow, KeepBackReason)>, PackageError> {
    let offers =
        repoquery::find_by_nevra(layout, found.incoming().map(TransactionRow::nevra)).await?;
    let rejection = |row: &TransactionRow| {
        let is_same = |offer: &&RepoPackage| is_same_package(offer, row);
        let releases: Vec<AptArchiveIdentity> =
            offers.iter().filter(is_same).map(repo_as_archive).collect();
        let candidate = CandidatePackage {
            name: &row.name,
            arch: &row.arch,
            version: &row.evr,
            is_new: installed::newest_installed_rpm(current, &row.name, &row.arch).is_none(),
            releases: &releases,
        };
        let downgrade_or_removal = || {
            if found.downgrades.contains(row) {
                return Some(KeepBackReason::new(
                    KeepBackCode::Downgrade,
                    "dnf would install an older version",
                ));
            }
            let gone = row.replaces.join(", ");
            let text = format!("it would remove {gone}");
            (!gone.is_empty()).then(|| KeepBackReason::new(KeepBackCode::Removes, text))
        };
        rules
            .keep_back_reason(candidate)
            .or_else(downgrade_or_removal)
            .map(|why| (row.clone(), why))
    };
    Ok(found.incoming().filter_map(rejection).collect())
}

/// Describes a dnf repository as an archive for origin patterns. Its id, the only field available,
/// becomes the origin.
fn repo_as_archive(offer: &RepoPackage) -> AptArchiveIdentity {
    AptArchiveIdentity { origin: offer.repository.clone(), ..AptArchiveIdentity::default() }
}

async fn plan_from_transaction_table(
    layout: &SystemPathLayout,
    found: &TransactionTable,
    current: &[InstalledRpm],
) -> Result<Option<Plan>, PackageError> {
    let offers =
        repoquery::find_by_nevra(layout, found.incoming().map(TransactionRow::nevra)).await?;
    let change = |row: &TransactionRow, from: Option<&InstalledRpm>| {
        let no_digest = || PackageError::NoDigest { package: row.nevra() };
        let offer = offers.iter().find(|o| is_same_package(o, row) && o.sha256.is_some());
        let offer = offer.ok_or_else(no_digest)?;
        Ok(PackageChange {
            name: row.name.clone(),
            arch: row.arch.clone(),
            from: from.map(|current| current.evr.clone()),
            to: row.evr.clone(),
            sha256: offer.sha256.clone().ok_or_else(no_digest)?,
            size: offer.size,
            origin: offer.repository.clone(),
            source: None,
        })
    };
    let new = found.installs.iter().map(|row| change(row, None));
    let newer = found.upgrades.iter();
    let newer = newer
        .map(|row| change(row, installed::newest_installed_rpm(current, &row.name, &row.arch)));
    Ok(Plan::new(new.chain(newer).collect::<Result<_, PackageError>>()?))
}

/// Returns the packages that have a newer version but are not in the plan, each with the reason.
async fn list_kept_back(
    layout: &SystemPathLayout,
    resolution: &DnfResolution,
    plan: Option<&Plan>,
    current: &[InstalledRpm],
) -> Result<Vec<KeptBackPackage>, PackageError> {
    let kept = |name: &str, arch: &str, version: &str, why| KeptBackPackage {
        name: name.to_owned(),
        arch: arch.to_owned(),
        installed: installed::newest_installed_rpm(current, name, arch)
            .map(|current| current.evr.clone()),
        version: version.to_owned(),
        why,
        security: false,
    };
    let mut all: Vec<KeptBackPackage> = resolution
        .refused
        .values()
        .map(|(row, why)| kept(&row.name, &row.arch, &row.evr, why.clone()))
        .collect();
    for offer in repoquery::available_upgrades(layout).await? {
        let same = |name: &str, arch: &str, evr: &str| {
            (name, arch, evr) == (&offer.name, &offer.arch, &offer.evr)
        };
        let packages = plan.map_or_default(|plan| plan.packages.as_slice());
        let is_planned = packages.iter().any(|p| same(&p.name, &p.arch, &p.to));
        let is_listed = all.iter().any(|kept| same(&kept.name, &kept.arch, &kept.version));
        if !is_planned && !is_listed {
            let why = resolution.keep_back_reason(&offer);
            all.push(kept(&offer.name, &offer.arch, &offer.evr, why));
        }
    }
    all.sort_by(|a, b| (&a.name, &a.arch).cmp(&(&b.name, &b.arch)));
    Ok(all)
}

impl DnfResolution {
    /// Explains why dnf did not select a newer version that the selection rules allow.
    fn keep_back_reason(&self, offer: &RepoPackage) -> KeepBackReason {
        let among = |mut rows: std::slice::Iter<'_, TransactionRow>| {
            rows.any(|row| is_same_package(offer, row))
        };
        if among(self.unrestricted.skips.iter()) {
            return KeepBackReason::new(KeepBackCode::Unmet, "its dependencies are not available");
        }
        if !self.unrestricted.incoming().any(|row| is_same_package(offer, row)) {
            let text =
                "dnf is configured to exclude it (excludepkgs, dnf versionlock, or a module)";
            return KeepBackReason::new(KeepBackCode::Held, text);
        }
        if self.security_only && !among(self.selected.skips.iter()) {
            return KeepBackReason::new(KeepBackCode::Origin, "it has no security advisory");
        }
        KeepBackReason::new(KeepBackCode::Needs, "it needs a package that is kept back")
    }
}

fn is_same_package(offer: &RepoPackage, row: &TransactionRow) -> bool {
    (&offer.name, &offer.arch, &offer.evr) == (&row.name, &row.arch, &row.evr)
}
