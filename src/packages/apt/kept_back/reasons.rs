//! Determines the reason for each available update that is not in the plan.

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_config::settings::Phased;
use lockkeeper_core::packages::{
    choice::{Code, KeptBack, Objection, Rules},
    deb_version,
};
use lockkeeper_host::layout::Layout;

use super::alone::{self, recommends};
use crate::apt::{
    AptError,
    installed::{self, Installed},
    pinned, releases,
    search::{Search, Sight, WHOLE, simulate},
    simulation::{Install, Simulation},
};

/// A package's name and architecture.
type Package = (String, String);

/// Returns the packages that have a newer version but are not in the search's result, sorted and
/// each with its reason. `phased` must be the setting that the search used.
pub(crate) async fn explain(
    layout: &Layout,
    rules: &Rules,
    search: &Search,
    phased: Phased,
) -> Result<Vec<KeptBack>, AptError> {
    let mut kept = refused(search);
    let name = |install: &Install| (install.name.clone(), install.arch.clone());
    let taken: BTreeSet<Package> = search.found.installs.iter().map(name).collect();
    for install in &search.all.installs {
        let package = name(install);
        if !taken.contains(&package) && !kept.contains_key(&package) {
            let why = Objection::new(Code::Needs, "it needs a package that is kept back");
            let entry = KeptBack {
                name: install.name.clone(),
                arch: install.arch.clone(),
                installed: install.from.clone(),
                version: install.to.clone(),
                why,
                security: false,
            };
            kept.insert(package, entry);
        }
    }
    kept.retain(|package, _| !taken.contains(package));
    let apts: Vec<&String> = search.all.kept.iter().chain(&search.all.deferred).collect();
    if !apts.is_empty() {
        kept.extend(by_apt(layout, rules, search, phased, &apts).await?);
    }
    for pinned in pinned::find(layout).await? {
        let package = (pinned.name.clone(), pinned.arch.clone());
        if !taken.contains(&package) {
            kept.entry(package).or_insert(pinned);
        }
    }
    // Another build of the installed version is not an update.
    kept.retain(|_, entry| entry.installed.as_ref() != Some(&entry.version));
    let mut kept: Vec<KeptBack> = kept.into_values().collect();
    let hiding = !(search.refused.is_empty() && search.needed.is_empty());
    alone::say_more(layout, &mut kept, hiding, &search.needed).await?;
    if !kept.is_empty() {
        let names = kept.iter().map(|entry| format!("{}:{}", entry.name, entry.arch));
        let known = releases::look_up(layout, names).await?;
        for entry in &mut kept {
            let from = known.releases(&entry.name, &entry.arch, &entry.version);
            entry.security = rules.is_security(from);
        }
    }
    Ok(kept)
}

/// Returns the updates that the administrator's rules have rejected, with the newest rejected
/// version of each package.
fn refused(search: &Search) -> BTreeMap<Package, KeptBack> {
    let mut kept: BTreeMap<Package, KeptBack> = BTreeMap::new();
    let from = |name: &str, arch: &str| {
        let same = |p: &&Install| p.name == name && p.arch == arch;
        search.all.installs.iter().find(same).and_then(|install| install.from.clone())
    };
    for ((name, arch, to), why) in &search.refused {
        let package = (name.clone(), arch.clone());
        let newer = |known: &KeptBack| deb_version::compare(to, &known.version).is_gt();
        if kept.get(&package).is_none_or(newer) {
            let entry = KeptBack {
                name: name.clone(),
                arch: arch.clone(),
                installed: from(name, arch),
                version: to.clone(),
                why: why.clone(),
                security: false,
            };
            kept.insert(package, entry);
        }
    }
    kept
}

/// Explains the updates that apt itself keeps back, regardless of the administrator's rules.
async fn by_apt(
    layout: &Layout,
    rules: &Rules,
    search: &Search,
    phased: Phased,
    names: &[&String],
) -> Result<Vec<(Package, KeptBack)>, AptError> {
    let installed = installed::query(layout).await?;
    let held: BTreeSet<String> = installed::held(layout).await?.into_iter().collect();
    let have: Vec<&Installed> =
        names.iter().filter_map(|name| installed::named(&installed, name)).collect();
    let full = |have: &Installed| format!("{}:{}", have.name, have.arch);
    let known = releases::look_up(layout, have.iter().map(|have| full(have))).await?;
    let deferred = |have: &Installed| search.all.deferred.iter().any(|name| have.is_called(name));
    let unexplained = have.iter().any(|have| !held.contains(&full(have)) && !deferred(have));
    let whole = if unexplained {
        Some(simulate(layout, WHOLE, Phased::Ignore, Sight::Everything).await?)
    } else {
        None
    };
    let takes = |all: &Option<Simulation>, have: &Installed| {
        let mut installs = all.iter().flat_map(|all| &all.installs);
        installs.any(|p| p.name == have.name && p.arch == have.arch)
    };
    // apt before 2.7 does not list phased updates as deferred. Detect them by repeating the
    // simulation with phasing.
    let in_phase = if have.iter().any(|have| takes(&whole, have)) {
        Some(simulate(layout, WHOLE, phased, Sight::Everything).await?)
    } else {
        None
    };
    let phase = || {
        let text = "the update is phased, and has not reached this machine yet";
        Objection::new(Code::Phased, text)
    };
    let left = |have: &Installed, why| {
        let candidate = known.candidate(&have.name, &have.arch).unwrap_or_default().to_owned();
        let kept = KeptBack {
            name: have.name.clone(),
            arch: have.arch.clone(),
            installed: Some(have.version.clone()),
            version: candidate,
            why,
            security: false,
        };
        ((have.name.clone(), have.arch.clone()), kept)
    };
    let entry = |have: &Installed| {
        let candidate = known.candidate(&have.name, &have.arch).unwrap_or_default();
        let too_new = rules.too_new(known.releases(&have.name, &have.arch, candidate));
        let why = if let Some(why) = too_new {
            why
        } else if held.contains(&full(have)) {
            Objection::new(Code::Held, "it is on hold (`apt-mark unhold` releases it)")
        } else if deferred(have) {
            phase()
        } else {
            let removes = whole.as_ref().map(|whole| whole.removes.join(", ")).unwrap_or_default();
            let goes =
                whole.iter().flat_map(|whole| &whole.removes).any(|name| have.is_called(name));
            if goes {
                return left(
                    have,
                    Objection::new(Code::Removed, "another update would remove it"),
                );
            }
            match (takes(&whole, have), removes.is_empty()) {
                (true, false) => {
                    Objection::new(Code::Removes, format!("it would remove {removes}"))
                }
                (true, true) if takes(&in_phase, have) => recommends(&have.name),
                (true, true) => phase(),
                (false, _) => Objection::new(Code::Unmet, "its dependencies cannot be installed"),
            }
        };
        left(have, why)
    };
    Ok(have.into_iter().map(entry).collect())
}
