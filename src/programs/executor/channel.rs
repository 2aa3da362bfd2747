//! Determines which release of the configured channel this node may install. The agent downloads
//! the signed metadata, but the executor does not trust the agent: it verifies everything again,
//! against the metadata that it last accepted.

use std::path::{Path, PathBuf};

use jiff::Timestamp;
use lockkeeper_apt::channel_packages;
use lockkeeper_channel::{
    ChannelError, ChannelErrorKind,
    check::{ChannelCheckResult, fetch_channel_and_choose_release},
    client::ChannelClient,
    directory::DirectoryTransport,
    names::spooled_package_path,
};
use lockkeeper_config::settings::ChannelSettings;
use lockkeeper_core::{
    cycle::verdict::{Verdict, VerdictCode},
    error::format_error_chain,
    packages::{
        kept_back::{KeepBackCode, KeptBackPackage},
        plan::{Plan, PlanId, SystemImage},
    },
    text::counted_with_verb,
};
use lockkeeper_host::{
    clock,
    layout::SystemPathLayout,
    state_file::{self, StateFileError},
};
use lockkeeper_packages::{
    self as packages, PackageError, going_back,
    plans::{self, TransactionDirection, TransactionOutcome},
};
use lockkeeper_releases::{
    allowed::AllowedPackages,
    choose::ChannelNodeFacts,
    coverage::ReleaseCoverage,
    pacing::PacerResponse,
    pins::ContainerImagePin,
    release::{NodeSystem, Release},
    release_state::{
        NodeReleaseState, PlanSourceRelease, RELEASE_STATE_SCHEMA_VERSION, RollbackTiming,
    },
    report::ChannelCheckReport,
    signed_index::KeptPackages,
};
use semver::Version;

use crate::{package_manager, packages::blocker::PlanBlocker};

/// The directory into which the agent downloads channel metadata.
pub(crate) const CHANNEL_METADATA_SPOOL_DIR: &str = "/var/lib/lockkeeper/channel/spool";

/// A failure to determine what the channel allows this node to install.
#[derive(Debug, thiserror::Error)]
pub enum ChannelFollowError {
    /// The channel's metadata could not be read or verified.
    #[error("cannot use channel {name}")]
    Channel { name: String, source: ChannelError },
    /// A pacing server is configured, but the agent passed no response from it.
    #[error("pacing server {0} has not reported which release may be installed next")]
    NoPacingResponse(String),
    /// The stored release history could not be read or written.
    #[error(transparent)]
    History(#[from] StateFileError),
    #[error("cannot parse lockkeeper's own version")]
    Version(#[from] semver::Error),
    #[error(transparent)]
    Packages(#[from] PackageError),
}

/// The directories that hold channel data.
#[derive(Clone, Debug)]
pub struct ChannelDirs {
    /// The agent's untrusted downloads of channel metadata.
    pub spool: PathBuf,
    /// The executor's own channel state: verified metadata and release history.
    pub state_dir: PathBuf,
}

impl ChannelDirs {
    /// Returns the directories of an installed system, with the executor's files under `state`.
    #[must_use]
    pub fn for_installed_system(state: &Path) -> Self {
        Self { spool: PathBuf::from(CHANNEL_METADATA_SPOOL_DIR), state_dir: state.join("channel") }
    }

    fn release_history_path(&self) -> PathBuf {
        self.state_dir.join("releases.json")
    }

    /// Loads this node's release history.
    ///
    /// # Errors
    /// Fails if the file is unreadable. Using an empty history instead would forget failed
    /// releases.
    pub fn load_release_history(&self) -> Result<NodeReleaseState, StateFileError> {
        Ok(state_file::read_state_file(&self.release_history_path(), RELEASE_STATE_SCHEMA_VERSION)?
            .unwrap_or_default())
    }

    /// Removes a release from the denied list, because an admin allowed it or it proved healthy.
    pub fn allow_release(&self, version: &Version) -> Result<(), StateFileError> {
        let mut memory = self.load_release_history()?;
        if memory.allow_denied_release(version) {
            self.save_release_history(&memory)?;
        }
        Ok(())
    }

    /// Records that a release is fully or partly installed, and returns the updated history.
    fn record_installed(
        &self,
        source: &PlanSourceRelease,
    ) -> Result<NodeReleaseState, StateFileError> {
        let mut memory = self.load_release_history()?;
        if memory.record_installed(&source.version, source.complete) {
            let part = if source.complete { "" } else { "part of " };
            tracing::info!("{part}release {} is installed", source.version);
            self.save_release_history(&memory)?;
        }
        Ok(memory)
    }

    fn save_release_history(&self, memory: &NodeReleaseState) -> Result<(), StateFileError> {
        state_file::write_state_file(&self.release_history_path(), memory)
    }
}

/// The packages and images that the followed channel currently allows on this node.
#[derive(Debug)]
pub struct ChannelOffer {
    /// The package versions that may be installed.
    pub allowed: AllowedPackages,
    /// The release that the allowed packages belong to, and its expiry. `None` if no release
    /// applies.
    source: Option<PlanSourceRelease>,
    /// The container images that the release pins.
    images: Option<Vec<ContainerImagePin>>,
    /// The release's system image for machines with image slots, and whether the release also
    /// offers packages.
    pub(super) image: Option<(SystemImage, bool)>,
    /// Why that image waits for its age or for the canaries, if it does.
    pub(super) image_waits: Option<String>,
    /// When the channel's metadata was verified, and when it expires. `None` if it has expired.
    validity: Option<(Timestamp, Timestamp)>,
    /// The installed release and the reason, if it was recalled.
    recalled: Option<(Version, String)>,
    /// Why the node gets no newer release until somebody acts, if that is so.
    lasting_hold: Option<String>,
    /// The channel status that is shown to administrators.
    pub report: ChannelCheckReport,
}

/// Returns this node's distribution, architecture and CPU variants.
pub(crate) async fn node_system(layout: &SystemPathLayout) -> Result<NodeSystem, PackageError> {
    let (distribution, arch) = packages::distribution_and_arch().await?;
    let variants = package_manager::detect_package_manager(layout)?.cpu_variants().await?;
    Ok(NodeSystem {
        distribution: distribution.id,
        codename: distribution.codename,
        arch,
        variants,
    })
}

/// Verifies the downloaded channel metadata and selects the release for the node with the rollout id
/// `node`. `paced` is the pacing server's response.
///
/// # Errors
/// Fails if the metadata cannot be read or verified, or if a configured pacing server has not
/// responded. An expired channel is not an error: it allows nothing.
pub async fn evaluate_channel(
    layout: &SystemPathLayout,
    dirs: &ChannelDirs,
    channel: &ChannelSettings,
    node: String,
    paced: Option<PacerResponse>,
) -> Result<ChannelOffer, ChannelFollowError> {
    let mut memory = dirs.load_release_history()?;
    let unanswered_pacer = channel.pacer().filter(|_| paced.is_none());
    // Without a response from the pacing server, consider only the previously allowed release. The
    // channel may have recalled that release since.
    let paced = paced.or_else(|| unanswered_pacer.as_ref().map(|_| memory.only_allowed()));
    let system = node_system(layout).await?;
    let node = ChannelNodeFacts {
        system: Some(system.clone()),
        ..ChannelNodeFacts::from_release_state(&memory, node, channel.within.clone(), paced)?
    };
    let client = ChannelClient::new(&channel.root, &dirs.state_dir.join("seen"));
    let name = &channel.name;
    let now = clock::wall_clock_now();
    let selection = fetch_channel_and_choose_release(
        &client,
        DirectoryTransport::new(&dirs.spool),
        name,
        &node,
        now,
    )
    .await;
    let ChannelCheckResult {
        release,
        direction,
        undone,
        kept,
        channel: verified,
        recalled,
        lasting_hold,
        valid_until: until,
        mut report,
    } = match selection {
        Ok(look) => look,
        Err(error) if error.kind == ChannelErrorKind::Expired => {
            return Ok(empty_offer_for_expired_channel(name, &node, &error));
        }
        Err(source) => return Err(ChannelFollowError::Channel { name: name.clone(), source }),
    };
    if let Some(pacer) = unanswered_pacer {
        if release.as_ref().map(|release| &release.version) != memory.allowed.as_ref() {
            memory.record_allowed(None, None);
            dirs.save_release_history(&memory)?;
        }
        return Err(ChannelFollowError::NoPacingResponse(pacer.url().to_string()));
    }
    report.taken_back.clone_from(&memory.taken_back);
    let no_release = format!("{name} has no release for this machine");
    let lasting_hold = lasting_hold
        .or_else(|| (release.is_none() && report.held.is_empty()).then(|| no_release.clone()));
    // An archive of the release's choice could be signed by any key on this machine's disk.
    let needs_offline_key = |release: &Release| {
        let mut sets = release.sets_usable_on_system(&system);
        sets.any(|set| set.image.is_some() || !set.archives.is_empty())
    };
    let mut allowed = match &release {
        Some(release) if verified.is_release_key_online() && needs_offline_key(release) => {
            AllowedPackages::nothing(format!(
                "release {} has a system image or archives of its own, for which the online key of \
                 this channel cannot vouch",
                release.version
            ))
        }
        Some(release) => AllowedPackages::from_release(name, release, &system, direction),
        None => AllowedPackages::nothing(report.held.first().cloned().unwrap_or(no_release)),
    };
    allowed.kept = match kept {
        KeptPackages::ByReleaseKey(_) if !channel.trust_packages => KeptPackages::Untrusted,
        kept => kept,
    };
    let journal = going_back::update_journal(layout, |_| ());
    if let Some(undone) = &undone {
        let installed =
            package_manager::detect_package_manager(layout)?.installed_versions().await?;
        allowed.undo = allowed.find_undo(undone, &journal, &system, &installed);
    }
    let release = release.filter(|_| allowed.blocked_reason().is_none());
    if let Some(why) = allowed.blocked_reason()
        && !report.held.iter().any(|held| held == why)
    {
        report.held.push(why.to_owned());
    }
    let image = release.as_ref().and_then(|release| {
        let sets = || release.sets_usable_on_system(&system);
        let has_packages = sets().next().is_some_and(|set| !set.packages.is_empty());
        sets().find_map(|set| Some((set.image.clone()?, has_packages)))
    });
    let images = release.as_ref().and_then(|release| release.images.clone());
    let source = release.map(|Release { version, .. }| PlanSourceRelease {
        version,
        until,
        complete: false,
    });
    let validity = Some((now, until));
    Ok(ChannelOffer {
        allowed,
        source,
        images,
        image,
        image_waits: None,
        validity,
        recalled,
        lasting_hold,
        report,
    })
}

/// Returns an offer that allows nothing. Expired metadata may mean that an attacker is withholding
/// newer metadata.
fn empty_offer_for_expired_channel(
    name: &str,
    node: &ChannelNodeFacts,
    error: &ChannelError,
) -> ChannelOffer {
    let report = ChannelCheckReport {
        channel: name.to_owned(),
        current: node.current.clone(),
        partial: node.partial.clone(),
        problem: Some(error.to_string()),
        concerns: vec![Verdict::new(
            VerdictCode::ChannelExpired,
            format!(
                "the signatures of {name} have expired, so nothing is installed until they are renewed"
            ),
        )],
        ..ChannelCheckReport::default()
    };
    let allowed = AllowedPackages::nothing(format!("{name} is no longer trusted: {}", error.kind));
    let (source, images, image, validity) = (None, None, None, None);
    ChannelOffer {
        allowed,
        source,
        images,
        image,
        validity,
        recalled: None,
        image_waits: None,
        lasting_hold: None,
        report,
    }
}

impl ChannelOffer {
    /// Stores which release is allowed. Call this before the update check, so that a staged plan of
    /// another release cannot start even if the check fails.
    pub fn save_allowed_release(&self, dirs: &ChannelDirs) -> Result<(), StateFileError> {
        let mut memory = dirs.load_release_history()?;
        let allowed = self.source.as_ref().map(|source| source.version.clone());
        let mut changed = memory.record_allowed(allowed, self.images.as_deref());
        if let Some((now, until)) = self.validity {
            changed |= memory.record_channel_verified(now, until);
        }
        if changed {
            dirs.save_release_history(&memory)?;
        }
        Ok(())
    }

    pub(super) const fn runs_recalled_release(&self) -> bool {
        self.recalled.is_some()
    }

    /// Returns the allowed release, if any.
    #[must_use]
    pub fn allowed_release(&self) -> Option<&PlanSourceRelease> {
        self.source.as_ref()
    }

    /// Marks the release as complete because its system image is running or planned.
    pub(super) fn mark_complete_by_image(&mut self) {
        if let Some(source) = &mut self.source {
            source.complete = true;
        }
    }

    /// Records how the node would differ from the release after its plan.
    pub(super) fn record_coverage(&mut self, coverage: ReleaseCoverage) {
        if let Some(source) = &mut self.source {
            source.complete = coverage.missing.is_empty();
            (self.report.unavailable, self.report.newer) = (coverage.missing, coverage.newer);
            self.report.staying = coverage.staying;
            self.report.concerns.splice(0..0, coverage.concerns);
        }
    }

    /// Returns the channel status for administrators. If there is no plan and no package is
    /// missing, also records the release as installed.
    pub fn into_report(
        mut self,
        dirs: &ChannelDirs,
        plan: Option<&Plan>,
        kept_back: &[KeptBackPackage],
    ) -> Result<ChannelCheckReport, StateFileError> {
        if plan.is_some() {
            return Ok(self.report);
        }
        if let Some(source) = self.source.as_ref().filter(|source| source.complete) {
            let memory = dirs.record_installed(source)?;
            (self.report.current, self.report.partial) = (memory.current, memory.partial);
            if self.report.current == self.report.target {
                (self.report.target, self.recalled) = (None, None);
            }
        }
        let waiting =
            kept_back.iter().filter(|kept| kept.why.code == KeepBackCode::Release).count();
        let concern = match (self.recalled, self.lasting_hold) {
            (Some((version, reason)), _) => {
                let way_out = match &self.report.target {
                    Some(target) => format!("{target} cannot be installed in its place"),
                    None => "no other release is offered; the publisher can add one, or repeat \
                             the recall with --back-to"
                        .to_owned(),
                };
                let text =
                    format!("{version} runs here, but was recalled ({reason}), and {way_out}");
                Some(Verdict::new(VerdictCode::ReleaseRecalled, text))
            }
            (None, Some(why)) if waiting > 0 => {
                let waiting = counted_with_verb(waiting, "update", ("waits", "wait"));
                let text = format!("{waiting}, with no release to install: {why}");
                Some(Verdict::new(VerdictCode::ReleaseBlocked, text))
            }
            (None, _) => None,
        };
        self.report.concerns.splice(0..0, concern);
        Ok(self.report)
    }
}

/// Copies the plan's packages that the agent has downloaded from the channel, for staging. apt is left to
/// fetch those that are missing or wrong.
pub async fn import_downloaded_packages(
    dirs: &ChannelDirs,
    layout: &SystemPathLayout,
    id: &PlanId,
) {
    let Ok(plan) = plans::load_stored_plan(layout, id) else { return };
    let (spool, layout) = (DirectoryTransport::new(&dirs.spool), layout.clone());
    let import = move || {
        for package in &plan.packages {
            if let Ok(file) = spool.open_file(&spooled_package_path(&package.sha256))
                && let Err(error) = channel_packages::import_package(&layout, package, file)
            {
                tracing::warn!("{}: {}", package.name, format_error_chain(&error));
            }
        }
    };
    let _ = tokio::task::spawn_blocking(import).await;
}

/// Records the release of a confirmed plan as fully or partly installed on this node.
pub fn record_plan_release_installed(
    dirs: &ChannelDirs,
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<(), ChannelFollowError> {
    let Some(mut source) = plans::load_plan_channel_release(layout, id)? else { return Ok(()) };
    // A person has accepted or repaired the failure. A check that finds nothing missing completes the release.
    let installation = plans::load_transaction_outcome(layout, id, TransactionDirection::Apply)?;
    source.complete &= !matches!(installation, Some(TransactionOutcome::Failed { .. }));
    if !plans::has_rollback_started(layout, id)? {
        dirs.allow_release(&source.version)?;
    }
    dirs.record_installed(&source)?;
    Ok(())
}

/// Returns the reason why a plan's release may no longer be installed, if there is one.
pub fn find_channel_release_blocker(
    dirs: &ChannelDirs,
    layout: &SystemPathLayout,
    id: &PlanId,
    now: Timestamp,
) -> Result<Option<PlanBlocker>, PackageError> {
    let Some(source) = plans::load_plan_channel_release(layout, id)? else {
        return Ok(Some(PlanBlocker::NoRelease));
    };
    Ok(dirs.load_release_history()?.plan_obstacle(&source, now).map(PlanBlocker::Release))
}

/// Denies the release of a plan that is being rolled back, so that this node does not retry it.
pub fn deny_rolled_back_release(
    dirs: &ChannelDirs,
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<(), ChannelFollowError> {
    let Some(source) = plans::load_plan_channel_release(layout, id)? else { return Ok(()) };
    let mut memory = dirs.load_release_history()?;
    let when = match plans::plan_confirmed_at(layout, id)? {
        Some(_) => RollbackTiming::AfterConfirmation,
        None => RollbackTiming::BeforeConfirmation,
    };
    if memory.deny_release_and_plan(source.version, id.clone(), when) {
        dirs.save_release_history(&memory)?;
    }
    Ok(())
}
