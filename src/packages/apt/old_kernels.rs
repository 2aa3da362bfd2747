//! Finds and removes old kernels that apt considers no longer needed.
//!
//! The candidates come from `apt-get autoremove`. It spares the running kernel and the newest two
//! (`APT::NeverAutoRemove`, `APT::VersionedKernelPackages`), manually installed kernels, and
//! kernels that another package depends on.

use std::{fs, time::Duration};

use lockkeeper_core::packages::{deb_version, old_kernels, plan::Plan};
use lockkeeper_host::{
    command::{Command, Finished},
    layout::Layout,
};

use super::{
    AptError, apt_get, control, durable, hooks,
    installed::{self, Installed},
    locks, plans, repair, repository,
    simulation::{self, Simulation},
    sources,
};
use crate::{kernel, kernels::Kernels, log::Log};

const DOING: &str = "removing old kernels";

/// Predicts which kernel packages will be removed once a staged plan is installed and confirmed.
pub async fn after(layout: &Layout, plan: &Plan) -> Result<Vec<String>, AptError> {
    let dir = layout.state().join("afterwards");
    durable::fresh_folder(&dir)?;
    let status = dir.join("status");
    durable::write(&status, &status_after(layout, plan)?)?;
    let ask = unneeded(layout).arg("-o").arg(format!("Dir::State::status={}", status.display()));
    let found = simulation(&ask.finish().await?);
    durable::remove(&dir)?;
    let brought: Vec<&str> = plan.packages.iter().map(|package| package.name.as_str()).collect();
    Ok(old_kernels::going(&found?.removes, &kept(layout, &[], &brought).await?))
}

/// Returns dpkg's status file as it will be after the plan is installed.
fn status_after(layout: &Layout, plan: &Plan) -> Result<String, AptError> {
    let path = layout.at("var/lib/dpkg/status");
    let status = fs::read_to_string(&path).map_err(AptError::io("read", &path))?;
    let index = repository::index(layout, &plan.id)?;
    let changes = |stanza: &&str| {
        let named = (control::field(stanza, "Package"), control::field(stanza, "Architecture"));
        let changed = plan.packages.iter().map(|p| (&p.name, &p.arch));
        let mut all = changed.chain(plan.removes.iter().map(|p| (&p.name, &p.arch)));
        all.any(|(name, arch)| (Some(name.as_str()), Some(arch.as_str())) == named)
    };
    let stays = control::stanzas(&status).filter(|stanza| !changes(stanza));
    let mut text: String = stays.flat_map(|stanza| [stanza.trim_end(), "\n\n"]).collect();
    for stanza in control::stanzas(&index) {
        text.push_str("Status: install ok installed\n");
        text.push_str(stanza.trim_end());
        text.push_str("\n\n");
    }
    Ok(text)
}

/// Returns the command that simulates `apt-get autoremove`. The default release is unset, because
/// it only matters for installing.
pub(super) fn unneeded(layout: &Layout) -> Command {
    let ask = apt_get::with_our_lists(layout, "apt-get");
    ask.args(["-o", "APT::Default-Release=", "-s", "autoremove"])
}

/// Returns the kernel packages that can be removed now. Packages of an interrupted removal are
/// added, because apt then treats them as manually installed.
async fn find(layout: &Layout, known: &Kernels) -> Result<Vec<String>, AptError> {
    let mut names = simulation(&unneeded(layout).finish().await?)?.removes;
    let have = installed::query(layout).await?;
    let is_there = |name: &&String| installed::named(&have, name).is_some_and(|p| !p.is_gone());
    let begun = known.going.iter().filter(is_there).filter(|name| !names.contains(name));
    names.extend(begun.cloned().collect::<Vec<_>>());
    Ok(old_kernels::going(&names, &kept(layout, &known.worked, &[]).await?))
}

/// Removes old kernels, and finishes an interrupted removal. The package names are stored before
/// anything is changed.
pub async fn remove(layout: &Layout, limit: Duration) -> Result<(), AptError> {
    let Some(mut known) = Kernels::load(layout)? else { return Ok(()) };
    let _lock = locks::take(layout, limit)
        .await?
        .map_err(|held| AptError::Said { doing: DOING, said: held.to_string() })?;
    repair::merge_journal(layout).await?;
    let log = Log::open(layout.state().join("old-kernels.log"))?;
    // apt cannot simulate anything while a kernel is half removed, so finish that removal with dpkg
    // first.
    let have = installed::query(layout).await?;
    let is_half = |name: &&String| installed::named(&have, name).is_some_and(Installed::is_broken);
    let half: Vec<String> = known.going.iter().filter(is_half).cloned().collect();
    if !half.is_empty() {
        known.tries += 1;
        known.store(layout)?;
        let remove = apt_get::dpkg(layout).arg("--remove").args(&half);
        let status = hooks::around(layout, remove, &log.file).await?;
        tracing::info!(%status, "resumed the interrupted removal of kernels: {}", half.join(", "));
    }
    if repair::is_needed(layout).await? {
        repair::configure(layout, &log.file).await?;
    }
    // Keep the old kernels while an unconfirmed plan may still have to be rolled back.
    if plans::all(layout)?.iter().any(|id| plans::is_needed(layout, id)) {
        return Ok(());
    }
    let going = find(layout, &known).await?;
    if going.is_empty() {
        known.going.clear();
        return known.store(layout);
    }
    let call = || {
        let call = apt_get::with_our_lists(layout, "apt-get");
        call.args(["-o", "APT::Default-Release=", "--no-download", "remove"])
    };
    let found = simulation(&call().arg("-s").args(&going).finish().await?)?;
    if !found.installs.is_empty() || found.removes.iter().any(|name| !going.contains(name)) {
        let said = format!("apt would change other packages besides {}", going.join(", "));
        return Err(AptError::Said { doing: DOING, said });
    }
    known.going.clone_from(&going);
    known.tries += 1;
    known.store(layout)?;
    tracing::info!("removing old kernels: {}", going.join(", "));
    let status = apt_get::for_real(call()).args(&going).run_apart(&log.file).await?;
    let have = installed::query(layout).await?;
    let stays = |name: &&String| installed::named(&have, name).is_some_and(|have| !have.is_gone());
    match going.iter().find(stays) {
        None => {
            known.going.clear();
            known.store(layout)
        }
        Some(name) => {
            let said = format!("{name} is still installed ({status}): see old-kernels.log");
            Err(AptError::Said { doing: DOING, said })
        }
    }
}

fn simulation(done: &Finished) -> Result<Simulation, AptError> {
    if done.status.success() {
        return simulation::parse(&done.stdout);
    }
    Err(AptError::Said { doing: DOING, said: sources::complaint(done.said()) })
}

/// Returns the kernel releases that are never removed: the running one, the newest, and those that
/// `worked` on this machine. The packages in `planned` count as installed.
async fn kept(
    layout: &Layout,
    worked: &[String],
    brought: &[&str],
) -> Result<Vec<String>, AptError> {
    let have = installed::query(layout).await?;
    let there = have.iter().filter(|have| !have.is_gone()).map(|have| have.name.as_str());
    let kernels = there.chain(brought.iter().copied()).filter(|name| is_kernel(name));
    let releases = kernels.filter_map(kernel::release_of);
    let newest = releases.max_by(|a, b| deb_version::compare(a, b)).map(str::to_owned);
    let running = kernel::running_release();
    Ok(worked.iter().cloned().chain([running]).chain(newest).collect())
}

/// Returns whether a package contains a kernel image. Metapackages that only depend on one do not
/// count.
pub(super) fn is_kernel(name: &str) -> bool {
    let rest = name.strip_prefix("linux-image-");
    let rest = rest.map(|rest| rest.strip_prefix("unsigned-").unwrap_or(rest));
    rest.is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
}
