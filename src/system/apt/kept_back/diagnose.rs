//! Finds out exactly what blocks a kept-back update, by simulating the installation of that package
//! alone.

use std::collections::BTreeMap;

use lockkeeper_core::packages::kept_back::{KeepBackCode, KeepBackReason, KeptBackPackage};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_selection::removal::PackageRemovalObstacle;

use crate::{AptError, apt_get, hidden, search::UpgradeSearch, simulation};

/// The maximum number of kept-back packages to simulate, because each simulation may take a second.
const MAX_KEPT_BACK_SIMULATIONS: usize = 12;

/// With a channel, the reasons decide whether a release is installed, so more of them are worth the time.
const MAX_SIMULATIONS_FOR_RELEASE: usize = 200;

/// Refines the reasons of updates that are kept back because of other packages.
pub(crate) async fn refine_keep_back_reasons(
    search: &UpgradeSearch<'_>,
    kept: &mut [KeptBackPackage],
) -> Result<(), AptError> {
    let UpgradeSearch { layout, rules, ref refused_removals, .. } = *search;
    let use_pins = !(search.refused.is_empty() && refused_removals.is_empty());
    let indexes: Vec<usize> = (0..kept.len())
        .filter(|index| kept[*index].why.code.is_caused_by_other_packages())
        .collect();
    let has_release = rules.release.is_some();
    let limit = if has_release { MAX_SIMULATIONS_FOR_RELEASE } else { MAX_KEPT_BACK_SIMULATIONS };
    let mut obstacles = Vec::new();
    for index in indexes.into_iter().take(limit) {
        let result = simulate_kept_back_install(layout, &kept[index], kept, use_pins).await?;
        if has_release {
            obstacles.push((index, result.clone()));
            if lacks_a_dependency(&result, kept) {
                kept[index].why.code = KeepBackCode::Unmet;
            }
        }
        if let Some(why) = blame_extra_packages(search, &result, kept) {
            kept[index].why = why;
        } else if is_wrongly_blamed_for_removals(&kept[index], &result) {
            kept[index].why = unmet_recommends_reason(&kept[index].name);
        } else if let Some(why) = refined_reason(&kept[index], result, kept, refused_removals) {
            kept[index].why = why;
        }
    }
    // A release goes on without the packages that a hold keeps back, however indirectly.
    while let Some(at) = obstacles.iter().position(|(_, result)| is_due_to_rules(result, kept)) {
        kept[obstacles.swap_remove(at).0].why.code = KeepBackCode::Needs;
    }
    Ok(())
}

/// Returns whether only the administrator's rules for other packages are in the way.
fn is_due_to_rules(result: &KeptBackInstallSimulation, others: &[KeptBackPackage]) -> bool {
    match result {
        KeptBackInstallSimulation::UnmetDependencies(needs) => {
            !needs.is_empty() && !lacks_a_dependency(result, others)
        }
        KeptBackInstallSimulation::Removes(names) => names.iter().any(|name| {
            let is_meant = |other: &KeptBackPackage| name.split(':').next() == Some(&other.name);
            others.iter().any(|other| is_meant(other) && other.why.code.is_by_admin())
        }),
    }
}

/// The result of simulating the installation of a single kept-back update.
#[derive(Clone)]
enum KeptBackInstallSimulation {
    /// The installation would remove these packages. The list is empty if nothing blocks it.
    Removes(Vec<String>),
    /// The installation fails because of these unmet dependencies. The list is empty if apt names
    /// none.
    UnmetDependencies(Vec<String>),
}

async fn simulate_kept_back_install(
    layout: &SystemPathLayout,
    entry: &KeptBackPackage,
    others: &[KeptBackPackage],
    use_pins: bool,
) -> Result<KeptBackInstallSimulation, AptError> {
    let exact = format!("{}:{}={}", entry.name, entry.arch, entry.version);
    let mut command = apt_get::apt_command_with_private_lists(layout, "apt-get");
    if use_pins {
        command = hidden::with_private_apt_pins(layout, command);
    }
    let done = command.args(["-s", "install", &exact]).run_unchecked().await?;
    if !done.status.success() {
        // apt does not remove a package on hold, and names that one's dependency instead.
        let is_broken = |name: &str| done.stdout.contains(&format!("\n {name} : "));
        let held = others
            .iter()
            .find(|other| other.why.code == KeepBackCode::Held && is_broken(&other.name));
        if let Some(held) = held.filter(|_| !is_broken(&entry.name)) {
            return Ok(KeptBackInstallSimulation::Removes(vec![held.name.clone()]));
        }
        return Ok(KeptBackInstallSimulation::UnmetDependencies(parse_unmet_dependencies(
            &done.stdout,
            &entry.name,
        )));
    }
    Ok(KeptBackInstallSimulation::Removes(simulation::parse_apt_simulation(&done.stdout)?.removes))
}

/// Names the packages that stand in the way of a release's version, because the release does not change them.
fn blame_extra_packages(
    search: &UpgradeSearch<'_>,
    result: &KeptBackInstallSimulation,
    others: &[KeptBackPackage],
) -> Option<KeepBackReason> {
    let (Some(_), KeptBackInstallSimulation::Removes(names)) = (&search.rules.release, result)
    else {
        return None;
    };
    let is_extra = |name: &&str| {
        let has_own_reason = |other: &KeptBackPackage| {
            other.name == *name
                && ![KeepBackCode::Release, KeepBackCode::Removed].contains(&other.why.code)
        };
        !others.iter().any(has_own_reason)
            && search.proposal.installs.iter().all(|install| install.name != *name)
            && search.rules.brought_by_recalled_release().all(|package| package.name != *name)
    };
    let extra: Vec<&str> =
        names.iter().filter_map(|name| name.split(':').next()).filter(is_extra).collect();
    let text = format!(
        "it would remove {}, for which the release has no matching version",
        extra.join(", ")
    );
    (!extra.is_empty()).then(|| KeepBackReason::new(KeepBackCode::Removes, text))
}

/// Returns whether a dependency is unmet for another reason than the administrator's rules.
fn lacks_a_dependency(result: &KeptBackInstallSimulation, others: &[KeptBackPackage]) -> bool {
    let KeptBackInstallSimulation::UnmetDependencies(needs) = result else { return false };
    needs.iter().any(|needs| {
        find_needed_package(needs, others).is_none_or(|other| {
            let code = &other.why.code;
            !(code.is_by_admin() || matches!(code, KeepBackCode::Origin | KeepBackCode::Needs))
        })
    })
}

/// Finds the package of a dependency such as `Depends: lib (>= 2) but 1 is to be installed`.
fn find_needed_package<'a>(
    needs: &str,
    others: &'a [KeptBackPackage],
) -> Option<&'a KeptBackPackage> {
    let needed = needs.split_once(": ").and_then(|(_, rest)| rest.split([' ', ':']).next());
    others.iter().find(|other| Some(other.name.as_str()) == needed)
}

/// Returns whether an update was kept back for removing packages, although only another update
/// would remove them.
fn is_wrongly_blamed_for_removals(
    entry: &KeptBackPackage,
    result: &KeptBackInstallSimulation,
) -> bool {
    entry.why.code == KeepBackCode::Removes
        && matches!(result, KeptBackInstallSimulation::Removes(names) if names.is_empty())
}

/// Returns a more specific reason for a kept-back update, or `None` if the simulation does not
/// agree with the known reason.
fn refined_reason(
    entry: &KeptBackPackage,
    result: KeptBackInstallSimulation,
    others: &[KeptBackPackage],
    refused_removals: &BTreeMap<String, PackageRemovalObstacle>,
) -> Option<KeepBackReason> {
    let why_not = |name: &String| {
        let name = name.split(':').next().unwrap_or(name);
        refused_removals.get(name).map(|why| format!("; {name} cannot be removed: {why}"))
    };
    match (&entry.why.code, result) {
        (code, KeptBackInstallSimulation::Removes(names)) if !names.is_empty() => {
            let because: String = names.iter().filter_map(why_not).collect();
            let text = format!("it would remove {}{because}", names.join(", "));
            (*code != KeepBackCode::Needs || !because.is_empty())
                .then(|| KeepBackReason::new(KeepBackCode::Removes, text))
        }
        (
            code @ (KeepBackCode::Needs | KeepBackCode::Unmet),
            KeptBackInstallSimulation::UnmetDependencies(needs),
        ) if !needs.is_empty() => {
            Some(KeepBackReason::new(code.clone(), describe_root_unmet_dependency(&needs, others)))
        }
        _ => None,
    }
}

/// Extracts a package's unmet dependencies from apt's output, such as ` name : Depends: lib (>= 2)
/// but 1 is to be installed` and its continuation lines.
fn parse_unmet_dependencies(text: &str, name: &str) -> Vec<String> {
    let list = text.split_once("unmet dependencies:\n").map_or("", |(_, list)| list);
    let lines: Vec<&str> = list.lines().take_while(|line| line.starts_with(' ')).collect();
    let is_package_line = |line: &&str| {
        line.contains(" : ") && line.trim_start().split([' ', ':']).next() == Some(name)
    };
    let start = lines.iter().position(is_package_line).unwrap_or(0);
    let needs = |line: &&str| {
        let needs = line.split_once(" : ").map_or(*line, |(_, needs)| needs);
        needs.trim().to_owned()
    };
    let more = lines.iter().skip(start + 1).take_while(|line| !line.contains(" : "));
    lines.get(start).into_iter().chain(more).map(needs).collect()
}

/// Describes the unmet dependency that is the root cause, and why that dependency is kept back, if
/// known. apt's newer solver also lists dependencies that are only unmet because another one is.
fn describe_root_unmet_dependency(needs: &[String], others: &[KeptBackPackage]) -> String {
    let kept = |needs: &String| find_needed_package(needs, others);
    let by_itself =
        |needs: &&String| kept(needs).is_some_and(|other| other.why.code != KeepBackCode::Needs);
    let missing = |needs: &&String| !needs.ends_with("it is not going to be installed");
    let cause = needs.iter().find(by_itself).or_else(|| needs.iter().find(missing));
    let Some(cause) = cause.or_else(|| needs.first()) else { return String::new() };
    match kept(cause) {
        Some(other) => format!("{cause}; {} is kept back: {}", other.name, other.why.text),
        None => cause.clone(),
    }
}

/// Returns the reason for an update that `apt-get upgrade` keeps back because a newly recommended
/// package cannot be installed.
pub(crate) fn unmet_recommends_reason(name: &str) -> KeepBackReason {
    let text = format!(
        "a package that it or one of its dependencies recommends cannot be installed; `apt-get install {name}` \
            updates it without that package"
    );
    KeepBackReason::new(KeepBackCode::Unmet, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Output that is identical in apt 2.6 and 3.0.
    const UNMET_DEPENDENCIES_OUTPUT: &str = "Some packages could not be installed.\n\n\
                        The following packages have unmet dependencies:\n \
                        beta : Depends: delta (>= 2) but 1.0 is to be installed\n \
                        gamma : Depends: nowhere but it is not installable\nE: Unable\n";

    fn sample_kept_back(name: &str, code: KeepBackCode, text: &str) -> KeptBackPackage {
        KeptBackPackage {
            name: name.to_owned(),
            arch: "all".to_owned(),
            installed: None,
            version: "2".to_owned(),
            why: KeepBackReason::new(code, text),
            security: false,
        }
    }

    #[test]
    fn unmet_dependency_is_reported_with_its_own_reason() {
        let delta = sample_kept_back("delta", KeepBackCode::Held, "it is on hold");
        let beta = sample_kept_back("beta", KeepBackCode::Needs, "?");
        let result = |name| {
            KeptBackInstallSimulation::UnmetDependencies(parse_unmet_dependencies(
                UNMET_DEPENDENCIES_OUTPUT,
                name,
            ))
        };
        let none = BTreeMap::new();
        assert_eq!(
            refined_reason(&beta, result("beta"), std::slice::from_ref(&delta), &none)
                .unwrap()
                .text,
            "Depends: delta (>= 2) but 1.0 is to be installed; delta is kept back: it is on hold"
        );
        assert_eq!(
            refined_reason(&beta, result("gamma"), &[delta], &none).unwrap().text,
            "Depends: nowhere but it is not installable"
        );
        assert_eq!(parse_unmet_dependencies("E: no", "beta"), Vec::<String>::new());
    }

    #[test]
    fn root_cause_is_picked_from_the_newer_solvers_output() {
        let output = "The following packages have unmet dependencies:\n \
                    app : Depends: new but it is not going to be installed\n       \
                    Depends: lib (>= 2) but 1 is to be installed\n \
                    other : Depends: x but it is not installable\nE: Unable\n";
        let needs = parse_unmet_dependencies(output, "app");
        assert_eq!(needs.len(), 2, "{needs:?}");
        assert_eq!(
            describe_root_unmet_dependency(&needs, &[]),
            "Depends: lib (>= 2) but 1 is to be installed"
        );
        let both = [
            sample_kept_back("new", KeepBackCode::Needs, "?"),
            sample_kept_back("lib", KeepBackCode::Held, "it is on hold"),
        ];
        assert!(
            describe_root_unmet_dependency(&needs, &both)
                .ends_with("lib is kept back: it is on hold")
        );
        assert_eq!(
            parse_unmet_dependencies(output, "other"),
            ["Depends: x but it is not installable"]
        );
    }

    #[test]
    fn reason_is_refined_only_by_a_matching_simulation_result() {
        let removes = sample_kept_back("a", KeepBackCode::Removes, "x");
        let none = BTreeMap::new();
        assert_eq!(
            refined_reason(
                &removes,
                KeptBackInstallSimulation::UnmetDependencies(vec!["y".to_owned()]),
                &[],
                &none
            ),
            None
        );
        assert_eq!(
            refined_reason(&removes, KeptBackInstallSimulation::Removes(Vec::new()), &[], &none),
            None
        );
        let unmet = sample_kept_back("a", KeepBackCode::Unmet, "x");
        let gone = || KeptBackInstallSimulation::Removes(vec!["b:i386".to_owned()]);
        let found = refined_reason(&unmet, gone(), &[], &none).unwrap();
        assert_eq!((found.code, &*found.text), (KeepBackCode::Removes, "it would remove b:i386"));
        let needs = sample_kept_back("a", KeepBackCode::Needs, "x");
        assert_eq!(refined_reason(&needs, gone(), &[], &none), None);
        let refused_removals =
            BTreeMap::from([("b".to_owned(), PackageRemovalObstacle::Essential)]);
        let found = refined_reason(&unmet, gone(), &[], &refused_removals).unwrap();
        assert_eq!(found.code, KeepBackCode::Removes);
        assert_eq!(found.text, "it would remove b:i386; b cannot be removed: the system needs it");
    }
}
