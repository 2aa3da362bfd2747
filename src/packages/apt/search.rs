//! Searches for the largest upgrade that the administrator's rules allow. apt simulates an upgrade,
//! the rejected versions are hidden from it, and this repeats until no version is rejected.

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_config::settings::Phased;
use lockkeeper_core::{
    channel::allowed::Allowed,
    packages::{
        choice::{Candidate, Code, Objection, Rules},
        deb_version,
        plan::PackageChange,
        removal::RemovalObstacle,
    },
};
use lockkeeper_host::layout::Layout;

use super::{
    AptError, apt_get,
    hidden::{self, Hidden},
    releases::{self, Known},
    removals,
    simulation::{self, Install, Simulation},
    sources, twins,
    uris::{self, Uri},
    variants,
};

/// The limit for resolver rounds. Each round hides one more version of some package, and no
/// repository has this many versions.
const ROUNDS: usize = 50;

/// The state of the search for an allowed upgrade: apt's current proposal, and everything that the
/// rules have rejected so far.
pub(super) struct Search {
    /// The upgrade that apt proposes without the administrator's rules.
    pub all: Simulation,
    /// The upgrade that apt proposes with the rejected versions hidden.
    pub found: Simulation,
    /// The reason for each rejected version, keyed by name, architecture and version.
    pub refused: BTreeMap<(String, String, String), Objection>,
    /// The packages that apt wanted to remove but that must stay installed, each with the reason.
    pub needed: BTreeMap<String, RemovalObstacle>,
    /// The pins and holds that keep apt from proposing rejected changes again.
    hidden: Hidden,
    /// apt's policy for the installed packages, from before the lists of broken sources were
    /// hidden.
    with_stale: Known,
    /// The apt-get subcommand to simulate: [`DIST_UPGRADE`] or [`UPGRADE`].
    command: &'static [&'static str],
}

/// Selects which package versions apt sees in a simulation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sight {
    /// All versions that the system's own configuration allows.
    Everything,
    /// The constraints that were written last apply: rejected versions are hidden, and packages
    /// that must stay are on hold.
    WithoutHidden,
}

impl Search {
    pub(super) async fn begin(
        layout: &Layout,
        rules: &Rules,
        phased: Phased,
        with_stale: Known,
    ) -> Result<Self, AptError> {
        let command = if rules.removals { WHOLE } else { UPGRADE };
        let all = simulate(layout, command, phased, Sight::Everything).await?;
        let mut search = Self {
            found: all.clone(),
            all,
            refused: BTreeMap::new(),
            needed: BTreeMap::new(),
            hidden: Hidden::default(),
            with_stale,
            command,
        };
        for package in rules.release.iter().flat_map(Allowed::leads_back_to) {
            search.hidden.prefer(&package.name, &package.arch, &package.version);
        }
        if !search.hidden.is_empty() {
            search.look_again(layout, phased).await?;
        }
        Ok(search)
    }

    /// Repeats the simulation, hiding the rejected versions each time, until the rules accept apt's
    /// proposal.
    pub(super) async fn settle(
        &mut self,
        layout: &Layout,
        rules: &Rules,
        phased: Phased,
    ) -> Result<(), AptError> {
        for _ in 0..ROUNDS {
            if self.hide_reinstalls() {
                self.look_again(layout, phased).await?;
                continue;
            }
            let refused = refused(layout, rules, self).await?;
            let needed = removals::refused(layout, rules, &self.found.removes).await?;
            if refused.is_empty() && needed.is_empty() {
                return Ok(());
            }
            for (package, why) in needed {
                if !self.hidden.fix(&package.name, &package.arch) {
                    // apt removes the package despite the hold, so fall back to an upgrade without
                    // any removals.
                    self.command = UPGRADE;
                }
                self.needed.insert(package.name, why);
            }
            for (install, why) in refused {
                self.hidden.add(&install.name, &install.arch, &install.to);
                self.refused.insert((install.name, install.arch, install.to), why);
            }
            self.look_again(layout, phased).await?;
        }
        Err(goes_on())
    }

    /// Hides other builds of installed versions, such as another CPU variant, and returns whether
    /// there were any. Success and rollback are judged by version, which cannot distinguish two
    /// builds.
    fn hide_reinstalls(&mut self) -> bool {
        let mut found = false;
        for install in self.found.installs.iter().filter(|install| install.is_reinstall()) {
            self.hidden.add(&install.name, &install.arch, &install.to);
            found = true;
        }
        found
    }

    /// Hides the packages that do not fit on disk.
    pub(super) fn leave_out(
        &mut self,
        without: Vec<(PackageChange, Objection)>,
    ) -> Result<(), AptError> {
        for (PackageChange { name, arch, to, .. }, why) in without {
            if !self.hidden.add(&name, &arch, &to) {
                return Err(goes_on());
            }
            self.refused.insert((name, arch, to), why);
        }
        Ok(())
    }

    pub(super) async fn look_again(
        &mut self,
        layout: &Layout,
        phased: Phased,
    ) -> Result<(), AptError> {
        hidden::write(layout, &self.hidden).await?;
        self.found = simulate(layout, self.command, phased, Sight::WithoutHidden).await?;
        Ok(())
    }
}

fn goes_on() -> AptError {
    let said = "apt keeps proposing package versions that were excluded".to_owned();
    AptError::Said { doing: DOING, said }
}

/// Returns the versions in apt's current proposal that the rules reject, each with the reason.
async fn refused(
    layout: &Layout,
    rules: &Rules,
    search: &Search,
) -> Result<Vec<(Install, Objection)>, AptError> {
    let installs = &search.found.installs;
    let known = if rules.ask_for_origins() && !installs.is_empty() {
        let names: BTreeSet<String> =
            installs.iter().map(|p| format!("{}:{}", p.name, p.arch)).collect();
        releases::look_up(layout, names.into_iter()).await?
    } else {
        Known::default()
    };
    let objection = |install: &Install| {
        let candidate = Candidate {
            name: &install.name,
            arch: &install.arch,
            version: &install.to,
            is_new: install.from.is_none(),
            releases: known.releases(&install.name, &install.arch, &install.to),
        };
        // If the administrator has pinned a package to an older version, do not install a newer one
        // instead.
        let older = || {
            let text = "apt would install an older version";
            let same = |p: &&Install| (&p.name, &p.arch) == (&install.name, &install.arch);
            let pinned = search.all.installs.iter().find(same).is_some_and(Install::is_downgrade);
            (pinned || install.is_downgrade()).then(|| Objection::new(Code::Downgrade, text))
        };
        let back = rules.release.as_ref().is_some_and(Allowed::leads_back);
        let older = || older().filter(|_| !back);
        // A package that is pinned to a source must not move to another source during an outage.
        let reserved = || {
            let preferred = search.with_stale.candidate(&install.name, &install.arch)?;
            let text = "apt's preferences pin it to a package source that is broken";
            let is_beyond = deb_version::compare(&install.to, preferred).is_gt();
            is_beyond.then(|| Objection::new(Code::Pinned, text))
        };
        rules
            .objection(candidate)
            .or_else(older)
            .or_else(reserved)
            .map(|why| (install.clone(), why))
    };
    let mut refused: Vec<_> = installs.iter().filter_map(objection).collect();
    let disputed = |install: &&Install| {
        rules.is_disputed(known.releases(&install.name, &install.arch, &install.to))
            && refused.iter().all(|(other, _)| other != *install)
    };
    let disputed: Vec<&Install> = installs.iter().filter(disputed).collect();
    refused.extend(by_file(layout, rules, &known, &disputed).await?);
    refused.extend(by_digest(layout, rules, installs, &refused).await?);
    Ok(refused)
}

/// Rejects packages whose digest does not match the channel's release. Packages that are already in
/// `refused` are skipped.
async fn by_digest(
    layout: &Layout,
    rules: &Rules,
    installs: &[Install],
    refused: &[(Install, Objection)],
) -> Result<Vec<(Install, Objection)>, AptError> {
    let good = |install: &&Install| refused.iter().all(|(other, _)| other != *install);
    let good: Vec<&Install> = installs.iter().filter(good).collect();
    if rules.release.is_none() || good.is_empty() {
        return Ok(Vec::new());
    }
    let files = uris::look_up(layout, good.iter().map(|install| exact(install))).await?;
    let objection = |install: &&Install| {
        let sha256 = file_of(install, &files).and_then(|file| file.sha256.as_deref());
        let package = format!("{}:{}", install.name, install.arch);
        rules.digest_objection(&package, sha256).map(|why| ((*install).clone(), why))
    };
    Ok(good.iter().filter_map(objection).collect())
}

/// Checks versions that both an allowed and a disallowed repository offer. A version is rejected if
/// apt would download it from the disallowed one, unless both files have the same digest.
async fn by_file(
    layout: &Layout,
    rules: &Rules,
    known: &Known,
    disputed: &[&Install],
) -> Result<Vec<(Install, Objection)>, AptError> {
    if disputed.is_empty() {
        return Ok(Vec::new());
    }
    let files = uris::look_up(layout, disputed.iter().map(|install| exact(install))).await?;
    let objection = |install: &&Install| {
        let uri = file_of(install, &files).map_or("", |file| file.uri.as_str());
        let releases = known.releases(&install.name, &install.arch, &install.to);
        rules.file_objection(releases, uri).map(|why| ((*install).clone(), why))
    };
    let mut refused: Vec<_> = disputed.iter().filter_map(objection).collect();
    if !refused.is_empty() {
        let names = refused.iter().map(|(install, _)| exact(install));
        let wanted = twins::wanted(layout, rules, names).await?;
        let sha256 = |install: &Install, files| file_of(install, files)?.sha256.as_ref();
        refused.retain(|(install, _)| {
            let found = sha256(install, &files);
            found.is_none() || found != sha256(install, &wanted)
        });
    }
    Ok(refused)
}

const DOING: &str = "resolving the upgrade";

/// The apt-get subcommand that installs all available updates, even if it must remove packages.
pub(super) const WHOLE: &[&str] = &["dist-upgrade"];

/// The apt-get subcommand that upgrades without ever removing a package.
const UPGRADE: &[&str] = &["upgrade", "--with-new-pkgs"];

/// Simulates an apt-get subcommand on the private lists.
pub(super) async fn simulate(
    layout: &Layout,
    command: &[&str],
    phased: Phased,
    sight: Sight,
) -> Result<Simulation, AptError> {
    let mut simulate = apt_get::with_our_lists(layout, "apt-get");
    simulate = simulate.arg("-o").arg(match phased {
        Phased::Ignore => "APT::Get::Always-Include-Phased-Updates=true",
        // apt installs all phased updates in a chroot, and `ischroot` mistakes our mount namespace
        // for one.
        Phased::Respect => "Dir::Bin::ischroot=/bin/false",
    });
    if command == WHOLE {
        // apt's newer solver skips an update rather than remove a manually installed package. From
        // apt 3.3 on, no option changes that.
        simulate = simulate.args(["-o", "APT::Solver=internal"]);
    }
    if sight == Sight::WithoutHidden {
        simulate = hidden::fixed(layout, simulate);
    }
    // At a higher quiet level, apt omits the list of kept-back packages.
    let done = simulate.args(["-o", "quiet=1", "-s"]).args(command).finish().await?;
    if !done.status.success() {
        return Err(AptError::Said { doing: DOING, said: sources::blocked(&done) });
    }
    let found = simulation::parse(&done.stdout)?;
    if command == UPGRADE && !found.removes.is_empty() {
        let said = format!("apt would remove {}", found.removes.join(", "));
        return Err(AptError::Said { doing: DOING, said });
    }
    Ok(found)
}

pub(super) fn exact(install: &Install) -> String {
    format!("{}:{}={}", install.name, install.arch, install.to)
}

pub(super) fn file_of<'a>(install: &Install, files: &'a [Uri]) -> Option<&'a Uri> {
    let same = files.iter().filter(|file| file.name == install.name && file.version == install.to);
    variants::select_file(same.map(|file| (file.arch.as_str(), file)), &install.arch)
}
