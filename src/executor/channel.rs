//! Determines which release of the configured channel this node may install. The agent downloads
//! the signed metadata, but the executor does not trust the agent: it verifies everything again,
//! against the metadata that it last accepted.

use std::path::{Path, PathBuf};

use jiff::Timestamp;
use lockkeeper_channel::{
    ChannelError, Reason,
    client::Client,
    folder::Folder,
    look::{Look, look},
};
use lockkeeper_config::settings::Channel;
use lockkeeper_core::{
    channel::{
        allowed::{Allowed, Lack, NewerVersions},
        choose::Node,
        followed::{Memory, Report, RolledBack, SCHEMA, Source},
        paced::Paced,
        pins::Pin,
        release::Release,
    },
    packages::{
        choice::KeptBack,
        plan::{Plan, PlanId, SystemImage},
    },
};
use lockkeeper_host::{
    clock,
    layout::Layout,
    state_file::{self, StateFileError},
};
use lockkeeper_packages::{self as packages, PackageError, PackageManager, package_manager, plans};
use semver::Version;

use crate::packages::objection::Objection;

/// The directory into which the agent downloads channel metadata.
pub(crate) const SPOOL: &str = "/var/lib/lockkeeper/channel/spool";

/// A failure to determine what the channel allows this node to install.
#[derive(Debug, thiserror::Error)]
pub enum FollowError {
    /// The channel's metadata could not be read or verified.
    #[error("cannot use channel {name}")]
    Channel {
        name: String,
        source: ChannelError,
    },
    /// A pacing server is configured, but the agent passed no response from it.
    #[error("pacing server {0} has not reported which release may be installed next")]
    NotAsked(String),
    /// The stored release history could not be read or written.
    #[error(transparent)]
    Memory(#[from] StateFileError),
    #[error("cannot parse lockkeeper's own version")]
    Version(#[from] semver::Error),
    #[error(transparent)]
    Packages(#[from] PackageError),
}

/// The directories that hold channel data.
#[derive(Clone, Debug)]
pub struct Places {
    /// The agent's untrusted downloads of channel metadata.
    pub spool: PathBuf,
    /// The executor's own channel state: verified metadata and release history.
    pub memory: PathBuf,
}

impl Places {
    /// Returns the directories of an installed system, with the executor's files under `state`.
    #[must_use]
    pub fn system(state: &Path) -> Self {
        Self { spool: PathBuf::from(SPOOL), memory: state.join("channel") }
    }

    fn file(&self) -> PathBuf {
        self.memory.join("releases.json")
    }

    /// Loads this node's release history.
    ///
    /// # Errors
    /// Fails if the file is unreadable. Using an empty history instead would forget failed
    /// releases.
    pub fn recall(&self) -> Result<Memory, StateFileError> {
        Ok(state_file::read(&self.file(), SCHEMA)?.unwrap_or_default())
    }

    /// Removes a release from the denied list, because an admin allowed it or it proved healthy.
    pub fn forgive(&self, version: &Version) -> Result<(), StateFileError> {
        let mut memory = self.recall()?;
        if memory.allow(version) {
            self.remember(&memory)?;
        }
        Ok(())
    }

    /// Records that a release is fully or partly installed, and returns the updated history.
    fn runs(&self, source: &Source) -> Result<Memory, StateFileError> {
        let mut memory = self.recall()?;
        if memory.runs(&source.version, source.complete) {
            let part = if source.complete { "" } else { "part of " };
            tracing::info!("{part}release {} is installed", source.version);
            self.remember(&memory)?;
        }
        Ok(memory)
    }

    fn remember(&self, memory: &Memory) -> Result<(), StateFileError> {
        state_file::write(&self.file(), memory)
    }
}

/// The packages and images that the followed channel currently allows on this node.
#[derive(Debug)]
pub struct Following {
    /// The package versions that may be installed.
    pub allowed: Allowed,
    /// The release that the allowed packages belong to, and its expiry. `None` if no release
    /// applies.
    source: Option<Source>,
    /// The container images that the release pins.
    images: Option<Vec<Pin>>,
    /// The release's system image for machines with image slots, and whether the release also
    /// offers packages.
    pub(super) image: Option<(SystemImage, bool)>,
    /// When the channel's metadata was verified, and when it expires. `None` if it has expired.
    believed: Option<(Timestamp, Timestamp)>,
    /// The channel status that is shown to administrators.
    pub report: Report,
}

/// Verifies the downloaded channel metadata and selects the release for the node with the id
/// `node`. `paced` is the pacing server's response.
///
/// # Errors
/// Fails if the metadata cannot be read or verified, or if a configured pacing server has not
/// responded. An expired channel is not an error: it allows nothing.
pub async fn follow(
    layout: &Layout,
    places: &Places,
    channel: &Channel,
    node: String,
    paced: Option<Paced>,
) -> Result<Following, FollowError> {
    let mut memory = places.recall()?;
    let unasked = channel.pacer.as_ref().filter(|_| paced.is_none());
    // Without a response from the pacing server, consider only the previously allowed release. The
    // channel may have recalled that release since.
    let before =
        || Paced { versions: memory.allowed.iter().cloned().collect(), ..Paced::default() };
    let paced = paced.or_else(|| unasked.map(|_| before()));
    let node = Node::of(&memory, node, channel.within.clone(), paced)?;
    let client = Client::new(&channel.root, &places.memory.join("seen"));
    let name = &channel.name;
    let now = clock::wall();
    let seen = look(&client, Folder::new(&places.spool), name, &node, now).await;
    let Look { release, back, until, mut report, .. } = match seen {
        Ok(look) => look,
        Err(error) if error.reason == Reason::Expired => return Ok(stale(name, &node, &error)),
        Err(source) => return Err(FollowError::Channel { name: name.clone(), source }),
    };
    if let Some(pacer) = unasked {
        if release.as_ref().map(|release| &release.version) != memory.allowed.as_ref() {
            memory.note(None, None);
            places.remember(&memory)?;
        }
        return Err(FollowError::NotAsked(pacer.url().to_string()));
    }
    let believed = Some((now, until));
    let mut image = None;
    let allowed = if let Some(release) = &release {
        let system = packages::this_system().await?;
        let variants = package_manager::of(layout)?.cpu_variants().await?;
        let sets = || release.usable_sets(&system, &variants);
        let has_packages = sets().next().is_some_and(|set| !set.packages.is_empty());
        image = sets().find_map(|set| Some((set.image.clone()?, has_packages)));
        let newer = if back { NewerVersions::Replace } else { NewerVersions::Keep };
        Allowed::by(name, release, &system, &variants, newer)
    } else {
        let why = report.held.first().cloned();
        Allowed::nothing(why.unwrap_or_else(|| format!("{name} has no release for this node")))
    };
    if let Some(why) = allowed.why_nothing() {
        if !report.held.iter().any(|held| held == why) {
            report.held.push(why.to_owned());
        }
        return Ok(Following {
            allowed,
            source: None,
            images: None,
            image: None,
            believed,
            report,
        });
    }
    let images = release.as_ref().and_then(|release| release.images.clone());
    let source = release.map(|Release { version, .. }| Source { version, until, complete: false });
    Ok(Following { allowed, source, images, image, believed, report })
}

/// Returns an offer that allows nothing. Expired metadata may mean that an attacker is withholding
/// newer metadata.
fn stale(name: &str, node: &Node, error: &ChannelError) -> Following {
    let report = Report {
        channel: name.to_owned(),
        current: node.current.clone(),
        partial: node.partial.clone(),
        problem: Some(error.to_string()),
        ..Report::default()
    };
    let why = format!("{name} is no longer trusted: {error}");
    let allowed = Allowed::nothing(why);
    Following { allowed, source: None, images: None, image: None, believed: None, report }
}

impl Following {
    /// Stores which release is allowed. Call this before the update check, so that a staged plan of
    /// another release cannot start even if the check fails.
    pub fn note(&self, places: &Places) -> Result<(), StateFileError> {
        let mut memory = places.recall()?;
        let allowed = self.source.as_ref().map(|source| source.version.clone());
        let mut news = memory.note(allowed, self.images.as_deref());
        if let Some((now, until)) = self.believed {
            news |= memory.believed(now, until);
        }
        if news {
            places.remember(&memory)?;
        }
        Ok(())
    }

    /// Returns the allowed release, if any.
    #[must_use]
    pub fn source(&self) -> Option<&Source> {
        self.source.as_ref()
    }

    /// Marks the release as complete because its system image is running or planned.
    pub(super) fn is_image(&mut self) {
        if let Some(source) = &mut self.source {
            source.complete = true;
        }
    }

    /// Records which packages of the release would still be missing after `plan` is installed.
    /// Packages that an admin holds back do not count, nor do newer installed versions unless the
    /// release is a downgrade.
    pub async fn compare(
        &mut self,
        manager: &dyn PackageManager,
        plan: Option<&Plan>,
        kept: &[KeptBack],
    ) -> Result<(), PackageError> {
        let Some(source) = &mut self.source else { return Ok(()) };
        let mut have = manager.installed().await?;
        for change in plan.iter().flat_map(|plan| &plan.packages) {
            let key = format!("{}:{}", change.name, change.arch);
            have.retain(|known, _| !self.allowed.is_same(known, &key));
            have.insert(key, change.to.clone());
        }
        let stays = |package: &str| {
            let is_it = |kept: &&KeptBack| {
                self.allowed.is_same(&format!("{}:{}", kept.name, kept.arch), package)
            };
            kept.iter().find(is_it).is_some_and(|kept| kept.why.code.is_by_admin())
        };
        let back = self.allowed.leads_back();
        let missing = |lack: &Lack<'_>| {
            (back || !manager.is_newer(lack.installed, &lack.wanted.version))
                && !stays(lack.package)
        };
        let lacks = self.allowed.lacks(&have).into_iter().filter(missing);
        let words = |lack: Lack<'_>| format!("{} {}", lack.package, lack.wanted.version);
        self.report.lacks = lacks.map(words).collect();
        source.complete = self.report.lacks.is_empty();
        Ok(())
    }

    /// Returns the channel status for administrators. If there is no plan and no package is
    /// missing, also records the release as installed.
    pub fn settled(
        mut self,
        places: &Places,
        plan: Option<&Plan>,
    ) -> Result<Report, StateFileError> {
        if let (None, Some(source)) = (plan, &self.source)
            && source.complete
        {
            let memory = places.runs(source)?;
            (self.report.current, self.report.partial) = (memory.current, memory.partial);
            if self.report.current == self.report.target {
                self.report.target = None;
            }
        }
        Ok(self.report)
    }
}

/// Records the release of a confirmed plan as fully or partly installed on this node.
pub fn confirmed(places: &Places, layout: &Layout, id: &PlanId) -> Result<(), FollowError> {
    let Some(source) = plans::source(layout, id)? else { return Ok(()) };
    if !plans::is_gone_back_from(layout, id)? {
        places.forgive(&source.version)?;
    }
    places.runs(&source)?;
    Ok(())
}

/// Returns the reason why a plan's release may no longer be installed, if there is one.
pub fn against(
    places: &Places,
    layout: &Layout,
    id: &PlanId,
    now: Timestamp,
) -> Result<Option<Objection>, PackageError> {
    let Some(source) = plans::source(layout, id)? else {
        return Ok(Some(Objection::NoRelease));
    };
    Ok(places.recall()?.against(&source, now).map(Objection::Release))
}

/// Denies the release of a plan that is being rolled back, so that this node does not retry it.
pub fn deny(places: &Places, layout: &Layout, id: &PlanId) -> Result<(), FollowError> {
    let Some(source) = plans::source(layout, id)? else { return Ok(()) };
    let mut memory = places.recall()?;
    let when = match plans::confirmed_at(layout, id)? {
        Some(_) => RolledBack::AfterConfirmation,
        None => RolledBack::BeforeConfirmation,
    };
    if memory.deny(source.version, id.clone(), when) {
        places.remember(&memory)?;
    }
    Ok(())
}
