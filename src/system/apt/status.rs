//! Produces copies of dpkg's status file for apt simulations: with holds added or removed, or with a
//! plan installed.

use std::fs;

use lockkeeper_core::packages::plan::Plan;
use lockkeeper_host::layout::SystemPathLayout;

use super::{AptError, control};

/// Returns the content of dpkg's status file with all holds removed.
pub(crate) fn dpkg_status_without_holds(layout: &SystemPathLayout) -> Result<String, AptError> {
    Ok(change_dpkg_selections(&read_dpkg_status_file(layout)?, |_| Some(("hold", "install"))))
}

/// Returns the content of dpkg's status file with a hold on each package whose name and
/// architecture `should_hold` accepts.
pub fn dpkg_status_with_holds(
    layout: &SystemPathLayout,
    should_hold: impl Fn(&str, &str) -> bool,
) -> Result<String, AptError> {
    let held = |stanza: &str| {
        let name = control::stanza_field(stanza, "Package")?;
        let arch = control::stanza_field(stanza, "Architecture")?;
        should_hold(name, arch).then_some(("install", "hold"))
    };
    Ok(change_dpkg_selections(&read_dpkg_status_file(layout)?, held))
}

/// Replaces the stanzas of the plan's packages in `status` with those in the stage's `index`.
pub(crate) fn status_after_installation(status: &str, index: &str, plan: &Plan) -> String {
    let new = plan.packages.iter().map(|package| (&package.name, &package.arch));
    let changed: Vec<_> = new.chain(plan.removes.iter().map(|p| (&p.name, &p.arch))).collect();
    let is_changed = |stanza: &&str| {
        let name = control::stanza_field(stanza, "Package").unwrap_or_default();
        let arch = control::stanza_field(stanza, "Architecture").unwrap_or_default();
        // A package may change between `all` and the machine's architecture.
        changed.iter().any(|package| {
            package.0 == name && (package.1 == arch || package.1 == "all" || arch == "all")
        })
    };
    let kept = control::stanzas(status).filter(|stanza| !is_changed(stanza));
    let kept = kept.map(|stanza| format!("{}\n\n", stanza.trim()));
    let added = control::stanzas(index).map(str::trim);
    kept.chain(added.map(|stanza| format!("{stanza}\nStatus: install ok installed\n\n"))).collect()
}

pub(crate) fn read_dpkg_status_file(layout: &SystemPathLayout) -> Result<String, AptError> {
    let path = layout.path_under_root("var/lib/dpkg/status");
    let status = fs::read(&path).map_err(AptError::io("read", &path))?;
    Ok(String::from_utf8_lossy(&status).into_owned())
}

/// Changes the selection state, which is the first word of `Status`, in each stanza for which
/// `change` returns the current and the new state.
fn change_dpkg_selections<'a>(
    status: &str,
    change: impl Fn(&str) -> Option<(&'a str, &'a str)>,
) -> String {
    let stanzas = status.split_inclusive("\n\n").map(|stanza| {
        let Some((from, to)) = change(stanza) else { return stanza.to_owned() };
        let lines = stanza.split_inclusive('\n').map(|line| {
            let rest = line.strip_prefix("Status: ").and_then(|rest| rest.strip_prefix(from));
            match rest.filter(|rest| rest.starts_with(' ')) {
                Some(rest) => format!("Status: {to}{rest}"),
                None => line.to_owned(),
            }
        });
        lines.collect()
    });
    stanzas.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_chosen_packages_selection_state_changes() {
        let status = "Package: a\nStatus: install ok installed\nArchitecture: all\n\n\
                      Package: b\nStatus: hold ok installed\nArchitecture: amd64\n";
        let held = change_dpkg_selections(status, |stanza| {
            (control::stanza_field(stanza, "Package") == Some("a")).then_some(("install", "hold"))
        });
        assert_eq!(held, status.replace("install ok", "hold ok"));
        let free = change_dpkg_selections(status, |_| Some(("hold", "install")));
        assert_eq!(free, status.replace("hold ok", "install ok"));
    }
}
