//! Finds out exactly what blocks a kept-back update, by simulating the installation of that package
//! alone.

use std::collections::BTreeMap;

use lockkeeper_core::packages::{
    choice::{Code, KeptBack, Objection},
    removal::RemovalObstacle,
};
use lockkeeper_host::layout::Layout;

use crate::apt::{AptError, apt_get, hidden, simulation};

/// The maximum number of kept-back packages to simulate, because each simulation may take a second.
const MOST: usize = 12;

/// Refines the reasons of updates that are kept back because of other packages. `use_pins` says
/// whether the search has hidden any versions from apt. `refused_removals` lists the packages that
/// must not be removed, with the reason.
pub(crate) async fn say_more(
    layout: &Layout,
    kept: &mut [KeptBack],
    hiding: bool,
    needed: &BTreeMap<String, RemovalObstacle>,
) -> Result<(), AptError> {
    let places: Vec<usize> =
        (0..kept.len()).filter(|place| kept[*place].why.code.is_about_others()).collect();
    for place in places.into_iter().take(MOST) {
        let said = ask(layout, &kept[place], hiding).await?;
        if removes_nothing(&kept[place], &said) {
            kept[place].why = recommends(&kept[place].name);
        } else if let Some(why) = why(&kept[place], said, kept, needed) {
            kept[place].why = why;
        }
    }
    Ok(())
}

/// The result of simulating the installation of a single kept-back update.
enum Said {
    /// The installation would remove these packages. The list is empty if nothing blocks it.
    Removes(Vec<String>),
    /// The installation fails because of these unmet dependencies. The list is empty if apt names
    /// none.
    Needs(Vec<String>),
}

async fn ask(layout: &Layout, entry: &KeptBack, hiding: bool) -> Result<Said, AptError> {
    let exact = format!("{}:{}={}", entry.name, entry.arch, entry.version);
    let mut ask = apt_get::with_our_lists(layout, "apt-get");
    if hiding {
        ask = hidden::from(layout, ask);
    }
    let done = ask.args(["-s", "install", &exact]).finish().await?;
    if !done.status.success() {
        return Ok(Said::Needs(unmet(&done.stdout, &entry.name)));
    }
    Ok(Said::Removes(simulation::parse(&done.stdout)?.removes))
}

/// Returns whether an update was kept back for removing packages, although only another update
/// would remove them.
fn removes_nothing(entry: &KeptBack, said: &Said) -> bool {
    entry.why.code == Code::Removes && matches!(said, Said::Removes(names) if names.is_empty())
}

/// Returns a more specific reason for a kept-back update, or `None` if the simulation does not
/// agree with the known reason.
fn why(
    entry: &KeptBack,
    said: Said,
    others: &[KeptBack],
    needed: &BTreeMap<String, RemovalObstacle>,
) -> Option<Objection> {
    let why_not = |name: &String| {
        let name = name.split(':').next().unwrap_or(name);
        needed.get(name).map(|why| format!("; {name} cannot be removed: {why}"))
    };
    match (&entry.why.code, said) {
        (code, Said::Removes(names)) if !names.is_empty() => {
            let because: String = names.iter().filter_map(why_not).collect();
            let text = format!("it would remove {}{because}", names.join(", "));
            (*code != Code::Needs || !because.is_empty())
                .then(|| Objection::new(Code::Removes, text))
        }
        (code @ (Code::Needs | Code::Unmet), Said::Needs(needs)) if !needs.is_empty() => {
            Some(Objection::new(code.clone(), because(&needs, others)))
        }
        _ => None,
    }
}

/// Extracts a package's unmet dependencies from apt's output, such as ` name : Depends: lib (>= 2)
/// but 1 is to be installed` and its continuation lines.
fn unmet(text: &str, name: &str) -> Vec<String> {
    let list = text.split_once("unmet dependencies:\n").map_or("", |(_, list)| list);
    let lines: Vec<&str> = list.lines().take_while(|line| line.starts_with(' ')).collect();
    let is_it = |line: &&str| {
        line.contains(" : ") && line.trim_start().split([' ', ':']).next() == Some(name)
    };
    let start = lines.iter().position(is_it).unwrap_or(0);
    let needs = |line: &&str| {
        let needs = line.split_once(" : ").map_or(*line, |(_, needs)| needs);
        needs.trim().to_owned()
    };
    let more = lines.iter().skip(start + 1).take_while(|line| !line.contains(" : "));
    lines.get(start).into_iter().chain(more).map(needs).collect()
}

/// Describes the unmet dependency that is the root cause, and why that dependency is kept back, if
/// known. apt's newer solver also lists dependencies that are only unmet because another one is.
fn because(needs: &[String], others: &[KeptBack]) -> String {
    let kept = |needs: &String| {
        let needed = needs.split_once(": ").and_then(|(_, rest)| rest.split([' ', ':']).next());
        others.iter().find(|other| Some(other.name.as_str()) == needed)
    };
    let by_itself =
        |needs: &&String| kept(needs).is_some_and(|other| other.why.code != Code::Needs);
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
pub(crate) fn recommends(name: &str) -> Objection {
    let text = format!(
        "a package that it or one of its dependencies recommends cannot be installed; `apt-get install {name}` \
            updates it without that package"
    );
    Objection::new(Code::Unmet, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Output that is identical in apt 2.6 and 3.0.
    const SAID: &str = "Some packages could not be installed.\n\n\
                        The following packages have unmet dependencies:\n \
                        beta : Depends: delta (>= 2) but 1.0 is to be installed\n \
                        gamma : Depends: nowhere but it is not installable\nE: Unable\n";

    fn kept(name: &str, code: Code, text: &str) -> KeptBack {
        KeptBack {
            name: name.to_owned(),
            arch: "all".to_owned(),
            installed: None,
            version: "2".to_owned(),
            why: Objection::new(code, text),
            security: false,
        }
    }

    #[test]
    fn what_is_needed_is_told_with_why_it_is_not_there() {
        let delta = kept("delta", Code::Held, "it is on hold");
        let beta = kept("beta", Code::Needs, "?");
        let said = |name| Said::Needs(unmet(SAID, name));
        let none = BTreeMap::new();
        assert_eq!(
            why(&beta, said("beta"), std::slice::from_ref(&delta), &none).unwrap().text,
            "Depends: delta (>= 2) but 1.0 is to be installed; delta is kept back: it is on hold"
        );
        assert_eq!(
            why(&beta, said("gamma"), &[delta], &none).unwrap().text,
            "Depends: nowhere but it is not installable"
        );
        assert_eq!(unmet("E: no", "beta"), Vec::<String>::new());
    }

    #[test]
    fn of_all_that_the_newer_solver_misses_the_cause_is_told() {
        let said = "The following packages have unmet dependencies:\n \
                    app : Depends: new but it is not going to be installed\n       \
                    Depends: lib (>= 2) but 1 is to be installed\n \
                    other : Depends: x but it is not installable\nE: Unable\n";
        let needs = unmet(said, "app");
        assert_eq!(needs.len(), 2, "{needs:?}");
        assert_eq!(because(&needs, &[]), "Depends: lib (>= 2) but 1 is to be installed");
        let both = [kept("new", Code::Needs, "?"), kept("lib", Code::Held, "it is on hold")];
        assert!(because(&needs, &both).ends_with("lib is kept back: it is on hold"));
        assert_eq!(unmet(said, "other"), ["Depends: x but it is not installable"]);
    }

    #[test]
    fn an_answer_of_another_kind_changes_nothing() {
        let removes = kept("a", Code::Removes, "x");
        let none = BTreeMap::new();
        assert_eq!(why(&removes, Said::Needs(vec!["y".to_owned()]), &[], &none), None);
        assert_eq!(why(&removes, Said::Removes(Vec::new()), &[], &none), None);
        let unmet = kept("a", Code::Unmet, "x");
        let gone = || Said::Removes(vec!["b:i386".to_owned()]);
        let found = why(&unmet, gone(), &[], &none).unwrap();
        assert_eq!(
            (found.code, found.text.as_str()),
            (Code::Removes, "it would remove b:i386")
        );
        let needs = kept("a", Code::Needs, "x");
        assert_eq!(why(&needs, gone(), &[], &none), None);
        let needed = BTreeMap::from([("b".to_owned(), RemovalObstacle::Essential)]);
        let found = why(&unmet, gone(), &[], &needed).unwrap();
        assert_eq!(found.code, Code::Removes);
        assert_eq!(found.text, "it would remove b:i386; b cannot be removed: the system needs it");
    }
}
