//! The channel that this node follows: which release it may have. The agent has fetched what is signed,
//! and is not believed: everything is checked here once more, against what this process saw last.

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

/// Where the agent puts what it has fetched, on an installed system.
pub(crate) const SPOOL: &str = "/var/lib/lockkeeper/channel/spool";

/// Why what a release lets this node have cannot be determined.
#[derive(Debug, thiserror::Error)]
pub enum FollowError {
    /// The channel.
    #[error("the channel {name}")]
    Channel {
        /// Which one.
        name: String,
        /// Why not.
        source: ChannelError,
    },
    /// The server that paces.
    #[error("{0} has not said what may come next")]
    NotAsked(String),
    /// What is remembered.
    #[error(transparent)]
    Memory(#[from] StateFileError),
    /// The version of this program.
    #[error("this program's own version is no version")]
    Version(#[from] semver::Error),
    /// The system.
    #[error(transparent)]
    Packages(#[from] PackageError),
}

/// Where things are.
#[derive(Clone, Debug)]
pub struct Places {
    /// What the agent has fetched.
    pub spool: PathBuf,
    /// Our own memory of the channel.
    pub memory: PathBuf,
}

impl Places {
    /// Those of an installed system, with our own files under `state`.
    #[must_use]
    pub fn system(state: &Path) -> Self {
        Self { spool: PathBuf::from(SPOOL), memory: state.join("channel") }
    }

    fn file(&self) -> PathBuf {
        self.memory.join("releases.json")
    }

    /// What is remembered of releases.
    ///
    /// # Errors
    /// When it cannot be read: what failed must not be forgotten.
    pub fn recall(&self) -> Result<Memory, StateFileError> {
        Ok(state_file::read(&self.file(), SCHEMA)?.unwrap_or_default())
    }

    /// A release may be tried here again, or is well after all.
    ///
    /// # Errors
    /// When what is remembered cannot be read or written.
    pub fn forgive(&self, version: &Version) -> Result<(), StateFileError> {
        let mut memory = self.recall()?;
        if memory.allow(version) {
            self.remember(&memory)?;
        }
        Ok(())
    }

    /// A release, or a part of it, is installed.
    fn runs(&self, source: &Source) -> Result<Memory, StateFileError> {
        let mut memory = self.recall()?;
        if memory.runs(&source.version, source.complete) {
            let part = if source.complete { "" } else { "a part of " };
            tracing::info!("{part}release {} runs here", source.version);
            self.remember(&memory)?;
        }
        Ok(memory)
    }

    fn remember(&self, memory: &Memory) -> Result<(), StateFileError> {
        state_file::write(&self.file(), memory)
    }
}

/// What the channel lets this node have.
#[derive(Debug)]
pub struct Following {
    /// The packages.
    pub allowed: Allowed,
    /// The release they are of, and how long that may be believed; `None` when there is none.
    source: Option<Source>,
    /// The images that it names.
    images: Option<Vec<Pin>>,
    /// The system that it has for machines that are ready for images, and whether it has packages as well.
    pub(super) image: Option<(SystemImage, bool)>,
    /// When the channel was believed, and until when it may be; `None` when it is not.
    believed: Option<(Timestamp, Timestamp)>,
    /// For people.
    pub report: Report,
}

/// Looks at the channel. `node`: this node's id; `paced`: what a server lets it have next.
///
/// # Errors
/// When it cannot be read or is not believed, or a server is to be asked and was not. A channel that has
/// expired is no error: it allows nothing.
pub async fn follow(
    layout: &Layout,
    places: &Places,
    channel: &Channel,
    node: String,
    paced: Option<Paced>,
) -> Result<Following, FollowError> {
    let mut memory = places.recall()?;
    let unasked = channel.pacer.as_ref().filter(|_| paced.is_none());
    // Without an answer, what was allowed is the most there is; but it may be recalled by now.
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

/// A channel that nobody signs any more may be one that somebody keeps from being seen.
fn stale(name: &str, node: &Node, error: &ChannelError) -> Following {
    let report = Report {
        channel: name.to_owned(),
        current: node.current.clone(),
        partial: node.partial.clone(),
        problem: Some(error.to_string()),
        ..Report::default()
    };
    let why = format!("{name} is not believed any more: {error}");
    let allowed = Allowed::nothing(why);
    Following { allowed, source: None, images: None, image: None, believed: None, report }
}

impl Following {
    /// Remembers what is allowed, before anything else is done: what is staged of another release is not
    /// begun any more, whatever comes of the check.
    ///
    /// # Errors
    /// When that cannot be read or written.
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

    /// The release that is allowed, if one is.
    #[must_use]
    pub fn source(&self) -> Option<&Source> {
        self.source.as_ref()
    }

    /// The image of the release is what runs, or will: all of it is there then.
    pub(super) fn is_image(&mut self) {
        if let Some(source) = &mut self.source {
            source.complete = true;
        }
    }

    /// Takes in what a check has found: what of the release would be missing with the plan installed. What
    /// the admin of the node keeps as it is is not missing, nor what is newer already, unless that is to go.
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

    /// What people are shown. A release of which nothing is to be installed, and nothing is missing, is
    /// remembered as the one that runs.
    ///
    /// # Errors
    /// When what is remembered cannot be read or written.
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

/// A plan is good: its release, or a part of it, is what this node has.
///
/// # Errors
/// When that cannot be read or written.
pub fn confirmed(places: &Places, layout: &Layout, id: &PlanId) -> Result<(), FollowError> {
    let Some(source) = plans::source(layout, id)? else { return Ok(()) };
    if !plans::is_gone_back_from(layout, id)? {
        places.forgive(&source.version)?;
    }
    places.runs(&source)?;
    Ok(())
}

/// Why a plan must not be begun any more, by the release it is of.
///
/// # Errors
/// When the plan's files, or what is remembered, cannot be read.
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

/// A plan is rolled back: its release is not tried again here.
///
/// # Errors
/// When that cannot be read or written.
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
