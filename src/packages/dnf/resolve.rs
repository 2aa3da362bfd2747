//! The update check for dnf: lets dnf resolve the upgrade under the selection rules, and turns the
//! result into a plan with exact versions and digests.

use std::collections::BTreeMap;

use lockkeeper_config::settings::Removals;
use lockkeeper_core::packages::{
    choice::{Candidate, Code, KeptBack, Objection, Origins, Release, Rules},
    plan::{PackageChange, Plan},
};
use lockkeeper_host::layout::Layout;

use super::{
    installed::{self, Installed},
    offers::{self, Offer},
    program,
    table::{self, Row, Table},
};
use crate::{PackageError, Resolved, Wanted};

/// Maximum number of times that dnf resolves the upgrade again. Each round excludes at least one
/// more version of a package, and no repository has more versions than this.
const ROUNDS: usize = 50;
const DOING: &str = "resolving the upgrade";

/// The transaction that dnf proposes, and the versions that the selection rules rejected along the
/// way.
struct Search {
    /// The transaction that dnf proposes without any selection rules.
    all: Table,
    /// The transaction that dnf proposes with the rejected versions excluded.
    found: Table,
    /// The versions that the selection rules rejected, keyed by `name-evr.arch`.
    refused: BTreeMap<String, (Row, Objection)>,
    /// Only updates with a security advisory are selected.
    security: bool,
}

/// Refreshes the metadata and determines the updates to install. The system's excludes and version
/// locks are respected. No package is ever removed or downgraded.
pub async fn resolve(layout: &Layout, wish: &Wanted) -> Result<Resolved, PackageError> {
    program::known(layout).await?;
    if wish.packages.removals == Removals::Allow {
        return Err(PackageError::NoRemovals);
    }
    // dnf has no security repositories. Security updates are identified by advisories instead.
    let security = wish.packages.origins == Origins::Security;
    let mut wish = wish.clone();
    if security {
        wish.packages.origins = Origins::All;
    }
    let rules = wish.rules(layout)?;
    refresh(layout).await?;
    let have = installed::query(layout).await?;
    let search = search(layout, &rules, security, &have).await?;
    let plan = plan(layout, &search.found, &have).await?;
    let kept_back = kept_back(layout, &search, plan.as_ref(), &have).await?;
    Ok(Resolved { plan, kept_back })
}

/// Refreshes the private metadata. Fails if any repository is unavailable.
async fn refresh(layout: &Layout) -> Result<(), PackageError> {
    let refresh = program::with_our_metadata(layout)?.args(["-q", "--refresh", "makecache"]);
    let done = refresh.online().finish().await?;
    if done.status.success() {
        Ok(())
    } else {
        Err(PackageError::Sources(program::complaint(&done)))
    }
}

/// Runs dnf's resolver repeatedly, excluding the versions that the rules reject, until they accept
/// its result.
async fn search(
    layout: &Layout,
    rules: &Rules,
    security: bool,
    have: &[Installed],
) -> Result<Search, PackageError> {
    let all = simulate(layout, false, &[]).await?;
    let found = if security { simulate(layout, true, &[]).await? } else { all.clone() };
    let mut search = Search { all, found, refused: BTreeMap::new(), security };
    for _ in 0..ROUNDS {
        let refused = refused(layout, rules, &search.found, have).await?;
        if refused.is_empty() {
            return search.found.removes.first().map_or(Ok(()), removal).map(|()| search);
        }
        for (row, why) in refused {
            search.refused.insert(full_name(&row), (row, why));
        }
        let excluded: Vec<&String> = search.refused.keys().collect();
        search.found = simulate(layout, security, &excluded).await?;
    }
    let said = "dnf keeps proposing excluded packages".to_owned();
    Err(PackageError::Said { doing: DOING, said })
}

fn removal(row: &Row) -> Result<(), PackageError> {
    let said = format!("dnf would remove {}", full_name(row));
    Err(PackageError::Said { doing: DOING, said })
}

async fn simulate(
    layout: &Layout,
    security: bool,
    excluded: &[&String],
) -> Result<Table, PackageError> {
    let mut upgrade = program::with_our_metadata(layout)?.args([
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
    let done = upgrade.arg("upgrade").finish().await?;
    // With `--assumeno`, dnf exits with an error even though it resolved the upgrade.
    let refused = done.stderr.lines().any(|line| line == "Operation aborted.");
    if done.status.success() || refused {
        return table::parse(&done.stdout);
    }
    Err(PackageError::Said { doing: DOING, said: program::complaint(&done) })
}

/// Returns the proposed versions that the rules reject, or that would downgrade or remove a
/// package.
async fn refused(
    layout: &Layout,
    rules: &Rules,
    found: &Table,
    have: &[Installed],
) -> Result<Vec<(Row, Objection)>, PackageError> {
    let offers = offers::named(layout, found.comes().map(full_name)).await?;
    let objection = |row: &Row| {
        let of = |offer: &&Offer| is_of(offer, row);
        let releases: Vec<Release> = offers.iter().filter(of).map(release).collect();
        let candidate = Candidate {
            name: &row.name,
            arch: &row.arch,
            version: &row.evr,
            is_new: installed::newest(have, &row.name, &row.arch).is_none(),
            releases: &releases,
        };
        let promise = || {
            if found.downgrades.contains(row) {
                return Some(Objection::new(Code::Downgrade, "dnf would install an older version"));
            }
            let gone = row.replaces.join(", ");
            let text = format!("it would remove {gone}");
            (!gone.is_empty()).then(|| Objection::new(Code::Removes, text))
        };
        rules.objection(candidate).or_else(promise).map(|why| (row.clone(), why))
    };
    Ok(found.comes().filter_map(objection).collect())
}

/// Describes a dnf repository as an archive for origin patterns. Its id, the only field available,
/// becomes the origin.
fn release(offer: &Offer) -> Release {
    Release { origin: offer.repository.clone(), ..Release::default() }
}

async fn plan(
    layout: &Layout,
    found: &Table,
    have: &[Installed],
) -> Result<Option<Plan>, PackageError> {
    let offers = offers::named(layout, found.comes().map(full_name)).await?;
    let change = |row: &Row, from: Option<&Installed>| {
        let no_digest = || PackageError::NoDigest { package: full_name(row) };
        let offer = offers.iter().find(|o| is_of(o, row) && o.sha256.is_some());
        let offer = offer.ok_or_else(no_digest)?;
        Ok(PackageChange {
            name: row.name.clone(),
            arch: row.arch.clone(),
            from: from.map(|have| have.evr.clone()),
            to: row.evr.clone(),
            sha256: offer.sha256.clone().ok_or_else(no_digest)?,
            size: offer.size,
            origin: offer.repository.clone(),
        })
    };
    let new = found.installs.iter().map(|row| change(row, None));
    let newer = found.upgrades.iter();
    let newer = newer.map(|row| change(row, installed::newest(have, &row.name, &row.arch)));
    Ok(Plan::new(new.chain(newer).collect::<Result<_, PackageError>>()?))
}

/// Returns the packages that have a newer version but are not in the plan, each with the reason.
async fn kept_back(
    layout: &Layout,
    search: &Search,
    plan: Option<&Plan>,
    have: &[Installed],
) -> Result<Vec<KeptBack>, PackageError> {
    let kept = |name: &str, arch: &str, version: &str, why| KeptBack {
        name: name.to_owned(),
        arch: arch.to_owned(),
        installed: installed::newest(have, name, arch).map(|have| have.evr.clone()),
        version: version.to_owned(),
        why,
        security: false,
    };
    let mut all: Vec<KeptBack> = search
        .refused
        .values()
        .map(|(row, why)| kept(&row.name, &row.arch, &row.evr, why.clone()))
        .collect();
    for offer in offers::newer(layout).await? {
        let same = |name: &str, arch: &str, evr: &str| {
            (name, arch, evr) == (&offer.name, &offer.arch, &offer.evr)
        };
        let packages = plan.map(|plan| plan.packages.as_slice()).unwrap_or_default();
        let taken = packages.iter().any(|p| same(&p.name, &p.arch, &p.to));
        let told = all.iter().any(|kept| same(&kept.name, &kept.arch, &kept.version));
        if !taken && !told {
            let why = search.reason(&offer);
            all.push(kept(&offer.name, &offer.arch, &offer.evr, why));
        }
    }
    all.sort_by(|a, b| (&a.name, &a.arch).cmp(&(&b.name, &b.arch)));
    Ok(all)
}

impl Search {
    /// Explains why dnf did not select a newer version that the selection rules allow.
    fn reason(&self, offer: &Offer) -> Objection {
        let among = |mut rows: std::slice::Iter<'_, Row>| rows.any(|row| is_of(offer, row));
        if among(self.all.skips.iter()) {
            return Objection::new(Code::Unmet, "its dependencies are not available");
        }
        if !self.all.comes().any(|row| is_of(offer, row)) {
            let text = "dnf is configured to exclude it (excludepkgs, dnf versionlock, or a module)";
            return Objection::new(Code::Held, text);
        }
        if self.security && !among(self.found.skips.iter()) {
            return Objection::new(Code::Origin, "it has no security advisory");
        }
        Objection::new(Code::Needs, "it needs a package that is kept back")
    }
}

fn is_of(offer: &Offer, row: &Row) -> bool {
    (&offer.name, &offer.arch, &offer.evr) == (&row.name, &row.arch, &row.evr)
}

fn full_name(row: &Row) -> String {
    format!("{}-{}.{}", row.name, row.evr, row.arch)
}
