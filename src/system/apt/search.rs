//! Searches for the largest upgrade that the administrator's rules allow. apt simulates an upgrade,
//! the rejected versions are hidden from it, and this repeats until no version is rejected.

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_config::settings::PhasedUpdatePolicy;
use lockkeeper_core::packages::{
    deb_version,
    forward_only::{is_grub, is_shim},
    kept_back::{KeepBackCode, KeepBackReason},
    kernel_name::KernelPart,
};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_releases::journal::UndoTarget;
use lockkeeper_selection::{
    CandidatePackage, PackageSelectionRules, kernel_modules::is_replaced_driver,
    removal::PackageRemovalObstacle,
};

use super::{
    AptError, apt_get, duplicate_versions,
    hidden::{self, ResolverConstraints},
    releases::{self, PolicyTable},
    removals,
    simulation::{self, SimulatedInstall, Simulation},
    source_packages::SourcePackages,
    sources,
    uris::{self, find_download},
};
use crate::{
    installed,
    kernel_modules::{self, KernelModules},
};

/// The limit for resolver rounds. Each round hides one more version of some package, and no
/// repository has this many versions.
const MAX_RESOLVER_ROUNDS: usize = 50;

/// The state of the search for an allowed upgrade: apt's current proposal, and everything that the
/// rules have rejected so far.
pub(super) struct UpgradeSearch<'a> {
    pub layout: &'a SystemPathLayout,
    pub rules: &'a PackageSelectionRules,
    pub phased: PhasedUpdatePolicy,
    /// The upgrade that apt proposes without the administrator's rules.
    pub unrestricted: Simulation,
    /// The upgrade that apt proposes with the rejected versions hidden.
    pub proposal: Simulation,
    /// The reason for each rejected version, keyed by name, architecture and version.
    pub refused: BTreeMap<(String, String, String), KeepBackReason>,
    /// The packages that apt wanted to remove but that must stay installed, each with the reason.
    pub refused_removals: BTreeMap<String, PackageRemovalObstacle>,
    /// The pins and holds that keep apt from proposing rejected changes again.
    constraints: ResolverConstraints,
    /// apt's policy for the installed packages, from before the lists of broken sources were
    /// hidden.
    policy_with_stale: PolicyTable,
    /// The apt-get subcommand to simulate: [`APT_DIST_UPGRADE_ARGS`] or [`APT_UPGRADE_ARGS`].
    command: &'static [&'static str],
    /// The names of the completely installed packages.
    pub installed: Vec<String>,
    /// Packages that apt is asked to install too, for as long as it can.
    additions: Vec<String>,
}

/// Selects which package versions apt sees in a simulation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VersionVisibility {
    /// All versions that the system's own configuration allows.
    Everything,
    /// The constraints that were written last apply: rejected versions are hidden, and packages
    /// that must stay are on hold.
    WithoutHidden,
}

impl<'a> UpgradeSearch<'a> {
    pub(super) async fn begin(
        layout: &'a SystemPathLayout,
        rules: &'a PackageSelectionRules,
        phased: PhasedUpdatePolicy,
        policy_with_stale: PolicyTable,
    ) -> Result<Self, AptError> {
        let packages = installed::query_dpkg_packages(layout).await?.into_iter();
        let installed: Vec<String> = packages
            .filter(installed::DpkgPackage::is_complete)
            .map(|package| package.name)
            .collect();
        // A new NVIDIA driver has to remove the modules of the old one. Other removals are refused later.
        let has_driver =
            installed.iter().any(|name| KernelPart::parse(name).is_some_and(KernelPart::is_driver));
        let may_remove =
            rules.removals || has_driver || rules.brought_by_recalled_release().next().is_some();
        let command = if may_remove { APT_DIST_UPGRADE_ARGS } else { APT_UPGRADE_ARGS };
        let all = simulate_apt_get(layout, command, phased, VersionVisibility::Everything).await?;
        let mut search = Self {
            layout,
            rules,
            phased,
            proposal: all.clone(),
            unrestricted: all,
            refused: BTreeMap::new(),
            refused_removals: BTreeMap::new(),
            constraints: ResolverConstraints::default(),
            policy_with_stale,
            command,
            installed,
            additions: Vec::new(),
        };
        for (target, is_available) in find_undo_targets(layout, rules).await? {
            let UndoTarget { name, arch, version, installed, .. } = target;
            if is_available {
                search.constraints.prefer(name, arch, version);
                search.additions.extend(installed.is_none().then(|| format!("{name}:{arch}")));
            } else {
                search.constraints.hide(name, arch, version);
            }
        }
        if !search.constraints.is_empty() {
            search.simulate_again().await?;
        }
        Ok(search)
    }

    /// Repeats the simulation, hiding the rejected versions each time, until the rules accept apt's
    /// proposal.
    pub(super) async fn resolve_until_allowed(&mut self) -> Result<(), AptError> {
        let (layout, rules) = (self.layout, self.rules);
        let mut tried_modules = BTreeSet::new();
        for _ in 0..MAX_RESOLVER_ROUNDS {
            if self.hide_reinstalls() || self.hide_kept_beyond_release().await? {
                self.simulate_again().await?;
                continue;
            }
            let mut refused = find_versions_rejected_by_rules(self).await?;
            if refused.is_empty() {
                refused = self.find_shim_without_grub();
            }
            let planned: Vec<&str> =
                self.proposal.installs.iter().map(|install| &*install.name).collect();
            let is_obsolete = |name: &str| {
                let is_brought =
                    rules.brought_by_recalled_release().any(|package| package.name == name);
                (rules.replaces_drivers && is_replaced_driver(name, &planned))
                    || (is_brought && KernelPart::parse(name).is_none())
            };
            let refused_removals =
                removals::find_refused_removals(layout, rules, &self.proposal.removes, is_obsolete)
                    .await?;
            if refused.is_empty() && refused_removals.is_empty() {
                match kernel_modules::complete_kernel(
                    layout,
                    &self.installed,
                    &self.proposal,
                    &mut tried_modules,
                )
                .await?
                {
                    KernelModules::Complete => return Ok(()),
                    KernelModules::Lacks(name) => self.additions.push(name),
                    KernelModules::Unavailable(kernel, why) => {
                        self.additions.clear();
                        refused.push((*kernel, why));
                    }
                }
            }
            for (package, why) in refused_removals {
                if !self.constraints.hold(&package.name, &package.arch) {
                    // apt removes the package despite the hold, so fall back to an upgrade without
                    // any removals.
                    self.command = APT_UPGRADE_ARGS;
                }
                self.refused_removals.insert(package.name, why);
            }
            for (install, why) in refused {
                self.constraints.hide(&install.name, &install.arch, &install.to);
                self.refused.insert((install.name, install.arch, install.to), why);
            }
            self.simulate_again().await?;
        }
        Err(not_converging_error())
    }

    /// A new shim may refuse to start the installed GRUB, and does not say so in its dependencies. So it waits while
    /// lockkeeper keeps a newer GRUB back. A channel's publisher has chosen the pair.
    fn find_shim_without_grub(&self) -> Vec<(SimulatedInstall, KeepBackReason)> {
        let is_planned =
            |name: &str| self.proposal.installs.iter().any(|install| install.name == name);
        let grub = self.refused.iter().find(|((name, ..), why)| {
            is_grub(name)
                && !is_planned(name)
                && ![KeepBackCode::Release, KeepBackCode::Downgrade].contains(&why.code)
        });
        let Some(((grub, ..), _)) = grub else { return Vec::new() };
        let why = KeepBackReason::new(
            KeepBackCode::Needs,
            format!("it waits for {grub}, because it may not boot the older one"),
        );
        let shims = self.proposal.installs.iter().filter(|install| is_shim(&install.name));
        shims.map(|install| (install.clone(), why.clone())).collect()
    }

    /// Hides other builds of installed versions, such as another CPU variant, and returns whether
    /// there were any. Success and rollback are judged by version, which cannot distinguish two
    /// builds.
    fn hide_reinstalls(&mut self) -> bool {
        let mut found = false;
        for install in self.proposal.installs.iter().filter(|install| install.is_reinstall()) {
            self.constraints.hide(&install.name, &install.arch, &install.to);
            found = true;
        }
        found
    }

    /// Hides the versions above the release's of the packages that apt keeps back, and returns whether there were
    /// any. apt tries only the newest version, which may need what the release's does not.
    async fn hide_kept_beyond_release(&mut self) -> Result<bool, AptError> {
        let Some(release) = &self.rules.release else { return Ok(false) };
        let key =
            |name: &String| if name.contains(':') { name.clone() } else { format!("{name}:all") };
        let wanted: Vec<_> =
            self.proposal.kept.iter().filter_map(|name| release.find_package(&key(name))).collect();
        if wanted.is_empty() {
            return Ok(false);
        }
        let policy = releases::query_apt_policy(
            self.layout,
            wanted.iter().map(|package| package.name_arch_key()),
        )
        .await?;
        let mut found = false;
        for package in wanted {
            let (name, arch) = (&package.name, &package.arch);
            for version in policy.uninstalled_versions(name, arch) {
                if deb_version::compare_deb_versions(version, &package.version).is_gt()
                    && !release.returns_to(&package.name_arch_key(), version)
                {
                    found |= self.constraints.hide(name, arch, version);
                }
            }
        }
        Ok(found)
    }

    pub(super) async fn write_constraints(&self) -> Result<(), AptError> {
        hidden::write_resolver_constraints(self.layout, &self.constraints).await
    }

    pub(super) async fn simulate_again(&mut self) -> Result<(), AptError> {
        self.write_constraints().await?;
        let mut proposal = self.simulate_with(&[]).await;
        if proposal.is_err() && !std::mem::take(&mut self.additions).is_empty() {
            proposal = self.simulate_with(&[]).await;
        }
        self.proposal = proposal?;
        Ok(())
    }

    /// Simulates the upgrade with `more` arguments, under the constraints that were written last.
    pub(super) async fn simulate_with(&self, more: &[&str]) -> Result<Simulation, AptError> {
        let additions: Vec<&str> = self.additions.iter().map(String::as_str).collect();
        let command = [self.command, &additions, more].concat();
        simulate_apt_get(self.layout, &command, self.phased, VersionVisibility::WithoutHidden).await
    }
}

/// Returns the versions that packages return to after a recall, and for each whether it can be downloaded.
pub(super) async fn find_undo_targets<'a>(
    layout: &SystemPathLayout,
    rules: &'a PackageSelectionRules,
) -> Result<Vec<(&'a UndoTarget, bool)>, AptError> {
    let targets = rules.release.as_ref().map_or(&[][..], |release| &release.undo.targets);
    if targets.is_empty() {
        return Ok(Vec::new());
    }
    let keys = targets.iter().map(|target| format!("{}:{}", target.name, target.arch));
    let policy = releases::query_apt_policy(layout, keys).await?;
    // A carried index lists its whole archive, but the channel has only the files of the release.
    let carried = format!("file:{}", layout.carried_indexes_dir().display());
    let is_available = |UndoTarget { name, arch, version, is_listed, .. }: &UndoTarget| {
        let archives = policy.archives_offering_version(name, arch, version);
        archives.iter().any(|archive| *is_listed || !archive.base.starts_with(&carried))
    };
    Ok(targets.iter().map(|target| (target, is_available(target))).collect())
}

fn not_converging_error() -> AptError {
    let message = "apt keeps proposing package versions that were excluded".to_owned();
    AptError::Failed { operation: RESOLVE_ERROR_CONTEXT, message }
}

/// Returns the versions in apt's current proposal that the rules reject, each with the reason.
async fn find_versions_rejected_by_rules(
    search: &UpgradeSearch<'_>,
) -> Result<Vec<(SimulatedInstall, KeepBackReason)>, AptError> {
    let UpgradeSearch { layout, rules, .. } = *search;
    let installs = &search.proposal.installs;
    let policy = if rules.needs_origins() && !installs.is_empty() {
        let names: BTreeSet<String> =
            installs.iter().map(|p| format!("{}:{}", p.name, p.arch)).collect();
        releases::query_apt_policy(layout, names.into_iter()).await?
    } else {
        PolicyTable::default()
    };
    let archives = |install: &SimulatedInstall| {
        policy.archives_offering_version(&install.name, &install.arch, &install.to)
    };
    let objection = |install: &SimulatedInstall| {
        let candidate = CandidatePackage {
            name: &install.name,
            arch: &install.arch,
            version: &install.to,
            is_new: install.from.is_none(),
            releases: archives(install),
        };
        // If the administrator has pinned a package to an older version, do not install a newer one
        // instead.
        let older = || {
            let text = "apt would install an older version";
            let same = |p: &&SimulatedInstall| (&p.name, &p.arch) == (&install.name, &install.arch);
            let pinned = search
                .unrestricted
                .installs
                .iter()
                .find(same)
                .is_some_and(SimulatedInstall::is_downgrade);
            (pinned || install.is_downgrade())
                .then(|| KeepBackReason::new(KeepBackCode::Downgrade, text))
        };
        let package = format!("{}:{}", install.name, install.arch);
        let goes_back =
            rules.release.as_ref().is_some_and(|release| release.returns_to(&package, &install.to));
        let older = || older().filter(|_| !goes_back);
        // A package that is pinned to a source must not move to another source during an outage.
        let reserved = || {
            let preferred = search.policy_with_stale.candidate(&install.name, &install.arch)?;
            let text = "apt's preferences pin it to a package source that is broken";
            let is_beyond = deb_version::compare_deb_versions(&install.to, preferred).is_gt();
            is_beyond.then(|| KeepBackReason::new(KeepBackCode::Pinned, text))
        };
        let driver = || {
            let is_replaced = install.from.is_some()
                && KernelPart::parse(&install.name).is_some_and(KernelPart::is_driver);
            (is_replaced && !rules.replaces_drivers).then(kernel_modules::waits_for_reboot)
        };
        rules
            .keep_back_reason(candidate)
            .or_else(driver)
            .or_else(older)
            .or_else(reserved)
            .map(|why| (install.clone(), why))
    };
    let mut refused: Vec<_> = installs.iter().filter_map(objection).collect();
    let mut disputed = not_refused(installs, &refused);
    disputed.retain(|install| rules.has_disallowed_archive(archives(install)));
    refused.extend(reject_by_download_source(layout, rules, &policy, &disputed).await?);
    refused.extend(reject_channel_digest_mismatches(layout, rules, installs, &refused).await?);
    refused.extend(reject_with_their_source(layout, rules, installs, &refused).await?);
    Ok(refused)
}

fn not_refused<'a>(
    installs: &'a [SimulatedInstall],
    refused: &[(SimulatedInstall, KeepBackReason)],
) -> Vec<&'a SimulatedInstall> {
    installs.iter().filter(|install| refused.iter().all(|(other, _)| other != *install)).collect()
}

/// Rejects the packages whose source is quarantined, or has a package in `refused` that has failed
/// or converts data. Their dependencies alone may let them end on different versions.
async fn reject_with_their_source(
    layout: &SystemPathLayout,
    rules: &PackageSelectionRules,
    installs: &[SimulatedInstall],
    refused: &[(SimulatedInstall, KeepBackReason)],
) -> Result<Vec<(SimulatedInstall, KeepBackReason)>, AptError> {
    let failed: Vec<_> = refused.iter().filter(|(_, why)| why.code.applies_to_source()).collect();
    if rules.common.quarantine.is_empty() && failed.is_empty() {
        return Ok(Vec::new());
    }
    let sources = SourcePackages::query(layout, installs).await?;
    let objection = |install: &SimulatedInstall| {
        let source = sources.source_of(install);
        let sibling = failed.iter().find(|(other, _)| sources.source_of(other).name == source.name);
        let why = rules
            .common
            .quarantine
            .keep_back_reason(&source)
            .or(sibling.map(|(_, why)| why.clone()));
        why.map(|why| (install.clone(), why))
    };
    Ok(not_refused(installs, refused).into_iter().filter_map(objection).collect())
}

/// Rejects packages whose digest does not match the channel's release. Packages that are already in
/// `refused` are skipped.
async fn reject_channel_digest_mismatches(
    layout: &SystemPathLayout,
    rules: &PackageSelectionRules,
    installs: &[SimulatedInstall],
    refused: &[(SimulatedInstall, KeepBackReason)],
) -> Result<Vec<(SimulatedInstall, KeepBackReason)>, AptError> {
    let accepted = not_refused(installs, refused);
    if rules.release.is_none() || accepted.is_empty() {
        return Ok(Vec::new());
    }
    let files = duplicate_versions::choose_debs(layout, rules, &accepted).await?;
    let objection = |install: &&SimulatedInstall| {
        let sha256 = find_download(install, &files).and_then(|file| file.sha256.as_deref());
        let package = format!("{}:{}", install.name, install.arch);
        rules.digest_rejection(&package, sha256).map(|why| ((*install).clone(), why))
    };
    Ok(accepted.iter().filter_map(objection).collect())
}

/// Checks versions that both an allowed and a disallowed repository offer. A version is rejected if
/// apt would download it from the disallowed one, unless both files have the same digest.
async fn reject_by_download_source(
    layout: &SystemPathLayout,
    rules: &PackageSelectionRules,
    policy: &PolicyTable,
    disputed: &[&SimulatedInstall],
) -> Result<Vec<(SimulatedInstall, KeepBackReason)>, AptError> {
    if disputed.is_empty() {
        return Ok(Vec::new());
    }
    let files =
        uris::query_downloads(layout, disputed.iter().map(|install| install.spec())).await?;
    let objection = |install: &&SimulatedInstall| {
        let uri = find_download(install, &files).map_or("", |file| file.uri.as_str());
        let releases = policy.archives_offering_version(&install.name, &install.arch, &install.to);
        rules.uri_rejection(releases, uri).map(|why| ((*install).clone(), why))
    };
    let mut refused: Vec<_> = disputed.iter().filter_map(objection).collect();
    if !refused.is_empty() {
        let names = refused.iter().map(|(install, _)| install.spec());
        let allowed_files =
            duplicate_versions::query_debs_in(layout, |one| rules.allows_archive(one), names)
                .await?;
        let sha256 =
            |install: &SimulatedInstall, files| find_download(install, files)?.sha256.as_ref();
        refused.retain(|(install, _)| {
            let found = sha256(install, &files);
            found.is_none() || found != sha256(install, &allowed_files)
        });
    }
    Ok(refused)
}

const RESOLVE_ERROR_CONTEXT: &str = "resolving the upgrade";

/// The apt-get subcommand that installs all available updates, even if it must remove packages.
pub(super) const APT_DIST_UPGRADE_ARGS: &[&str] = &["dist-upgrade"];

/// The apt-get subcommand that upgrades without ever removing a package.
const APT_UPGRADE_ARGS: &[&str] = &["upgrade", "--with-new-pkgs"];

/// Simulates an apt-get subcommand on the private lists.
pub(super) async fn simulate_apt_get(
    layout: &SystemPathLayout,
    command: &[&str],
    phased: PhasedUpdatePolicy,
    visibility: VersionVisibility,
) -> Result<Simulation, AptError> {
    let mut simulate = apt_get::apt_command_with_private_lists(layout, "apt-get");
    simulate = simulate.arg("-o").arg(match phased {
        PhasedUpdatePolicy::Ignore => "APT::Get::Always-Include-Phased-Updates=true",
        // apt installs all phased updates in a chroot, and `ischroot` mistakes our mount namespace
        // for one.
        PhasedUpdatePolicy::Respect => "Dir::Bin::ischroot=/bin/false",
    });
    if command.starts_with(APT_DIST_UPGRADE_ARGS) {
        // apt's newer solver skips an update rather than remove a manually installed package. From
        // apt 3.3 on, no option changes that.
        simulate = simulate.args(["-o", "APT::Solver=internal"]);
    }
    if visibility == VersionVisibility::WithoutHidden {
        simulate = hidden::with_private_pins_and_holds(layout, simulate);
    }
    // At a higher quiet level, apt omits the list of kept-back packages.
    let done = simulate.args(["-o", "quiet=1", "-s"]).args(command).run_unchecked().await?;
    if !done.status.success() {
        return Err(AptError::Failed {
            operation: RESOLVE_ERROR_CONTEXT,
            message: sources::explain_resolver_failure(&done),
        });
    }
    let found = simulation::parse_apt_simulation(&done.stdout)?;
    if command == APT_UPGRADE_ARGS && !found.removes.is_empty() {
        let message = format!("apt would remove {}", found.removes.join(", "));
        return Err(AptError::Failed { operation: RESOLVE_ERROR_CONTEXT, message });
    }
    Ok(found)
}
