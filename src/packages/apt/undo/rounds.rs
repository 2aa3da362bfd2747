//! Installs the saved packages and removes the new ones: with apt, then with dpkg and increasing force.

use std::time::Duration;

use lockkeeper_core::packages::plan::PackageChange;
use lockkeeper_host::{command::Command, layout::Layout};

use super::{
    obstacle::{self, downgrade},
    ready::Ready,
};
use crate::apt::{
    AptError, apt_get,
    exact::staging,
    hooks, installed,
    locks::{self, FrontendLock},
    repository::{self, Repository},
    scripts, simulation,
};

/// Rolls back as many packages as possible with apt. Does nothing if apt would make changes outside
/// the rollback.
pub(super) async fn by_apt(layout: &Layout, ready: &Ready) -> Result<(), AptError> {
    let have = installed::query(layout).await?;
    if ready.open(&have).is_empty() && ready.going(&have).is_empty() {
        return Ok(());
    }
    // Simulate again, because the check during preparation is skipped if dpkg has unfinished work.
    let next = downgrade(layout, ready, &have).arg("-s").finish().await?;
    let surprises = match simulation::parse(&next.stdout) {
        Ok(next) => obstacle::surprises(ready, &have, &next),
        Err(error) => vec![error.to_string()],
    };
    if !surprises.is_empty() {
        tracing::warn!("apt-get is not used for the rollback: {}", surprises.join("; "));
        return Ok(());
    }
    let status =
        apt_get::for_real(downgrade(layout, ready, &have)).run_apart(&ready.log.file).await?;
    if !status.success() {
        tracing::warn!(%status, "apt-get did not finish the rollback");
    }
    Ok(())
}

/// How long to wait for dpkg's lock after apt has just released it. This only covers a race.
const LOCK_LIMIT: Duration = Duration::from_secs(120);

/// Returns a dpkg command for use while lockkeeper holds dpkg's frontend lock.
fn dpkg(layout: &Layout) -> Command {
    apt_get::dpkg(layout).env("DPKG_FRONTEND_LOCKED", "1")
}

/// How much force dpkg uses on the packages that apt could not roll back. Each round uses more than
/// the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Round {
    /// Install the previous versions without overriding conflicts.
    Plain,
    /// Also override conflicts with the plan's packages, which may now own a previous package's
    /// files or declare that they break it.
    Over,
    /// Also disable the `prerm` and `postrm` scripts of the plan's versions, which may be blocking
    /// the rollback.
    WithoutScripts,
}

/// Completes the rollback with dpkg.
pub(super) async fn by_dpkg(layout: &Layout, ready: &Ready) -> Result<(), AptError> {
    let have = installed::query(layout).await?;
    let over = if ready.open(&have).is_empty() && ready.going(&have).is_empty() {
        Vec::new()
    } else {
        rounds(layout, ready).await?
    };
    let incomplete = incomplete(layout, ready, &over).await?;
    if incomplete.is_empty() {
        return Ok(());
    }
    let _lock = lock(layout).await?;
    unpack(layout, ready, &incomplete, Round::Plain).await
}

/// Takes dpkg's frontend lock to keep other package managers out. dpkg itself would fail instead of
/// waiting for the lock.
pub(super) async fn lock(layout: &Layout) -> Result<FrontendLock, AptError> {
    locks::frontend(layout, LOCK_LIMIT).await?.ok_or_else(|| AptError::Said {
        doing: "waiting for dpkg's lock",
        said: "another package manager still holds it".to_owned(),
    })
}

/// Runs dpkg with increasing force until the rollback is done. Returns the packages that were
/// installed with `--force-overwrite`.
async fn rounds(layout: &Layout, ready: &Ready) -> Result<Vec<PackageChange>, AptError> {
    let _lock = lock(layout).await?;
    let mut over: Vec<PackageChange> = Vec::new();
    for round in [Round::Plain, Round::Over, Round::WithoutScripts] {
        let have = installed::query(layout).await?;
        let open: Vec<PackageChange> = ready.open(&have).into_iter().cloned().collect();
        if open.is_empty() && ready.going(&have).is_empty() {
            break;
        }
        if round == Round::WithoutScripts {
            let going = ready.going(&have).into_iter().map(|going| going.package);
            scripts::set_aside(layout, &ready.plan.id, open.iter().chain(going))?;
        }
        unpack(layout, ready, &open, round).await?;
        if round >= Round::Over {
            over.extend(open);
        }
        remove(layout, ready).await?;
    }
    let have = installed::query(layout).await?;
    let still = ready.plan.packages.iter().filter(|package| installed::is_at(&have, package));
    scripts::put_back(layout, &ready.plan.id, still)?;
    Ok(over)
}

/// Unpacks and configures previous package versions, whatever state the plan's versions are in.
async fn unpack(
    layout: &Layout,
    ready: &Ready,
    packages: &[PackageChange],
    round: Round,
) -> Result<(), AptError> {
    if packages.is_empty() {
        return Ok(());
    }
    let mut force = vec!["downgrade", "confdef", "confold", "hold"];
    if round >= Round::Over {
        force.extend(["overwrite", "breaks", "conflicts"]);
    }
    let debs = packages.iter().map(|p| repository::deb_path(ready.earlier.dir(), p));
    let install = dpkg(layout).arg(format!("--force-{}", force.join(",")));
    let install = install.args(["--abort-after=9999", "--install"]).args(debs);
    let status = hooks::around(layout, install, &ready.log.file).await?;
    if !status.success() {
        tracing::warn!(%status, round = round as u8 + 1, "dpkg did not finish the rollback");
    }
    Ok(())
}

/// Returns the reinstalled previous packages that lack files. That happens if another package owned
/// the files at unpack time, and its removal then deleted them.
async fn incomplete(
    layout: &Layout,
    ready: &Ready,
    over: &[PackageChange],
) -> Result<Vec<PackageChange>, AptError> {
    let have = installed::query(layout).await?;
    let mut incomplete = Vec::new();
    for package in ready.earlier.packages() {
        let suspect = ready.back.replaced.contains(&package.name) || over.contains(package);
        if !suspect || !installed::is_done(&have, package) {
            continue;
        }
        let deb = repository::deb_path(ready.earlier.dir(), package);
        let paths = staging::contents(layout, &deb).await?;
        if paths.iter().any(|path| layout.at(path).symlink_metadata().is_err()) {
            incomplete.push(package.clone());
        }
    }
    Ok(incomplete)
}

/// Removes the packages that the plan has added. A half-unpacked package is unpacked again first,
/// because only then does dpkg know its files. Nothing is purged, because a purge script may delete
/// data that existed before the update.
async fn remove(layout: &Layout, ready: &Ready) -> Result<(), AptError> {
    let stage = Repository::stage(layout, &ready.plan);
    let have = installed::query(layout).await?;
    let going = ready.going(&have);
    let half: Vec<_> = going.iter().filter(|going| going.have.reinstall).collect();
    if !half.is_empty() && repository::verify(&stage).await.is_ok() {
        let debs = half.iter().map(|going| repository::deb_path(stage.dir(), going.package));
        let unpack = dpkg(layout).arg("--unpack").args(debs);
        hooks::around(layout, unpack, &ready.log.file).await?;
    }
    if going.is_empty() {
        return Ok(());
    }
    let names = going.iter().map(|going| format!("{}:{}", going.have.name, going.have.arch));
    let remove = dpkg(layout).args(["--force-remove-reinstreq", "--remove"]).args(names);
    let status = hooks::around(layout, remove, &ready.log.file).await?;
    if !status.success() {
        tracing::warn!(%status, "dpkg did not remove all packages that the update had added");
    }
    Ok(())
}
