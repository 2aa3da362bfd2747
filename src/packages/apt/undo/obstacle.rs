//! Checks before a rollback that it is possible, and afterwards that it is complete.

use lockkeeper_core::packages::plan::PackageChange;
use lockkeeper_host::{command::Command, layout::Layout};

use super::ready::Ready;
use crate::{
    Refusal,
    apt::{
        AptError, apt_get, durable,
        installed::{self, Installed},
        repair,
        simulation::{self, Difference, Downgrades, Install, Simulation},
        sources, status,
    },
    way_back::How,
};

/// Returns a refusal if apt cannot roll back, for example because a package installed since depends
/// on the new versions. The check is skipped while dpkg has unfinished work, because apt cannot
/// simulate anything then.
pub(super) async fn find(layout: &Layout, ready: &Ready) -> Result<Option<Refusal>, AptError> {
    if repair::is_needed(layout).await? {
        return Ok(None);
    }
    let have = installed::query(layout).await?;
    let status = without_holds(layout, ready)?;
    let done = downgrade(layout, ready, &have).args(["-s", "-o", &status]).finish().await?;
    if done.status.success() {
        let Some(difference) = difference(ready, &have, &simulation::parse(&done.stdout)?) else {
            return Ok(None);
        };
        let by = who(layout, ready, &have, &status).await?;
        return Ok(Some(Refusal::Needed { by, difference }));
    }
    let unmet = unmet(&done.stdout);
    if unmet.is_empty() {
        return Ok(Some(Refusal::AptRefuses { output: sources::complaint(done.said()) }));
    }
    Ok(Some(Refusal::UnmetDependencies(unmet)))
}

/// Returns the packages that depend on the update: those that apt would remove to install the
/// previous versions, if it were allowed to.
async fn who(
    layout: &Layout,
    ready: &Ready,
    have: &[Installed],
    status: &str,
) -> Result<Vec<String>, AptError> {
    let exact = ready.open(have).into_iter().map(installed::exact_name);
    let options = ["-s", "-o", status, "install", "--allow-downgrades"];
    let install = apt_get::with_stage(layout, ready.earlier.dir(), "apt-get").args(options);
    let done = install.args(exact).args(removes(ready, have)).finish().await?;
    let mut names = simulation::parse(&done.stdout)?.removes;
    let going = ready.going(have);
    names.retain(|name| !going.iter().any(|going| going.have.is_called(name)));
    Ok(names)
}

/// Returns an apt option that simulates the system without holds, which are only lifted when the
/// rollback really runs. apt's own option to ignore holds has no effect from apt 3.2 on.
fn without_holds(layout: &Layout, ready: &Ready) -> Result<String, AptError> {
    let copy = ready.earlier.dir().join("status");
    durable::write(&copy, &status::without_holds(layout)?)?;
    Ok(format!("Dir::State::status={}", copy.display()))
}

/// Extracts unmet dependencies from apt's output, such as ` own : Depends: alpha (>= 1.1) but 1.0
/// is to be installed`.
fn unmet(said: &str) -> Vec<String> {
    let lines = said.lines().filter(|line| line.starts_with(' ') && line.contains(" : "));
    lines.map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
}

/// Describes the changes in apt's simulation that are not part of the rollback. apt may do less
/// than the rollback, but never more.
pub(super) fn surprises(ready: &Ready, have: &[Installed], next: &Simulation) -> Vec<String> {
    let mine = |install: &&Install| {
        let same = |p: &PackageChange| (&p.name, &p.to) == (&install.name, &install.to);
        !ready.earlier.packages().iter().any(same)
    };
    let going = ready.going(have);
    let stays = |name: &&String| !going.iter().any(|going| going.have.is_called(name));
    let with =
        next.installs.iter().filter(mine).map(|p| format!("it would install {} {}", p.name, p.to));
    let without = next.removes.iter().filter(stays).map(|name| format!("it would remove {name}"));
    with.chain(without).collect()
}

/// Compares apt's simulation with the changes that the rollback needs. Returns `None` if they match
/// exactly.
fn difference(ready: &Ready, have: &[Installed], next: &Simulation) -> Option<Difference> {
    let back = ready.open(have).into_iter().map(installed::exact_name).collect();
    let going = ready.going(have);
    let goes: Vec<(&str, &str)> =
        going.iter().map(|going| (going.have.name.as_str(), going.have.arch.as_str())).collect();
    next.difference(&back, &goes, Downgrades::Wanted)
}

/// Describes the problem of a package that is broken, or is not back at its previous `version`.
fn astray(now: &Installed, version: Option<&str>) -> Option<String> {
    if now.is_broken() {
        return Some(now.sentence());
    }
    (Some(now.version.as_str()) != version).then(|| format!("{} is at {}", now.name, now.version))
}

/// Describes each way in which the packages still differ from their state before the plan.
pub(super) async fn left(layout: &Layout, ready: &Ready) -> Result<Vec<String>, AptError> {
    let have = installed::query(layout).await?;
    let unsaved = &ready.staying.unsaved;
    let mut left = Vec::new();
    if !unsaved.is_empty() {
        let names: Vec<&str> = unsaved.iter().map(String::as_str).collect();
        let missing = ready.back.missing().join("; ");
        left.push(format!("not rolled back: {} (cannot roll back to {missing})", names.join(", ")));
    }
    let pairs = ready.plan.packages.iter().zip(&ready.back.packages);
    for (package, earlier) in pairs.filter(|(package, _)| !unsaved.contains(&package.name)) {
        let Some(now) = installed::find(&have, package) else {
            left.extend(package.from.as_ref().map(|_| format!("{} is no longer installed", package.name)));
            continue;
        };
        match &earlier.how {
            How::Remove { .. } if ready.staying.kernel.contains(&package.name) => {
                tracing::warn!(
                    "{} belongs to the running kernel, so it stays installed: boot the previous kernel before removing it",
                    now.name
                );
            }
            How::Remove { .. } => {}
            _ => left.extend(astray(now, package.from.as_deref())),
        }
    }
    for going in ready.plan.removes.iter().filter(|going| !unsaved.contains(&going.name)) {
        match installed::there(&have, going) {
            None => left.push(format!("{} is no longer installed", going.name)),
            Some(now) => left.extend(astray(now, Some(&going.version))),
        }
    }
    let going = ready.going(&have);
    left.extend(going.iter().map(|g| format!("{} {} is still installed", g.have.name, g.have.version)));
    let others = have.iter().filter(|p| p.is_broken()).map(Installed::sentence);
    let others: Vec<String> =
        others.filter(|text| !ready.back.broken.contains(text) && !left.contains(text)).collect();
    left.extend(others);
    if repair::journal_is_dirty(layout)? {
        left.push("dpkg was interrupted".to_owned());
    }
    let check = apt_get::with_stage(layout, ready.earlier.dir(), "apt-get").args(["-qq", "check"]);
    let check = check.finish().await?;
    if !check.status.success() {
        left.push(format!("apt-get check: {}", sources::complaint(check.said())));
    }
    Ok(left)
}

/// Returns the single apt command that performs the complete rollback.
pub(super) fn downgrade(layout: &Layout, ready: &Ready, have: &[Installed]) -> Command {
    apt_get::with_stage(layout, ready.earlier.dir(), "apt-get")
        .args(["upgrade", "--allow-downgrades"])
        .args(removes(ready, have))
        .args(ready.removed(have).into_iter().map(installed::exact_name))
}

/// Returns the `name:arch-` arguments that make apt remove the packages that the plan has added.
pub(super) fn removes(ready: &Ready, have: &[Installed]) -> Vec<String> {
    let going = ready.going(have);
    going.iter().map(|going| format!("{}:{}-", going.have.name, going.have.arch)).collect()
}
