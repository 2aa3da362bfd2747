//! Where things are: our own files, and the system the packages belong to.

use std::path::{Path, PathBuf};

use lockkeeper_core::packages::plan::PlanId;

/// Where the executor keeps its files. systemd makes that folder, and takes no link for one.
pub const EXECUTOR_STATE: &str = "/var/lib/lockkeeper-executor";

/// The executor's directory was moved to another disk by a link.
#[derive(Debug, thiserror::Error)]
#[error(
    "{EXECUTOR_STATE} is a link, with which systemd does not start the executor: a bind mount does what the link \
     is for (rebootctl doctor has the commands)"
)]
pub struct StateIsLink;

/// Checks whether [`EXECUTOR_STATE`] is a link.
#[must_use]
pub fn is_link() -> Option<StateIsLink> {
    Path::new(EXECUTOR_STATE).is_symlink().then_some(StateIsLink)
}

/// The system looked after, and where we keep lists and plans.
#[derive(Clone, Debug)]
pub struct Layout {
    state: PathBuf,
    root: PathBuf,
    apt_config: Option<PathBuf>,
    services: bool,
    limit: Option<u64>,
}

impl Layout {
    /// The running system, with our files under `state`.
    #[must_use]
    pub fn system(state: &Path) -> Self {
        Self {
            state: state.to_owned(),
            root: PathBuf::from("/"),
            apt_config: None,
            services: true,
            limit: None,
        }
    }

    /// The same where services are neither started nor stopped: in a boot for updates.
    #[must_use]
    pub fn without_services(self) -> Self {
        Self { services: false, ..self }
    }

    /// May maintainer scripts start and stop services?
    #[must_use]
    pub fn with_services(&self) -> bool {
        self.services
    }

    /// The same, with so many bytes a second at most fetched from archives.
    #[must_use]
    pub fn limited(self, limit: Option<u64>) -> Self {
        Self { limit, ..self }
    }

    /// How many bytes a second are fetched from archives at most, if that is limited.
    #[must_use]
    pub fn limit(&self) -> Option<u64> {
        self.limit
    }

    /// A system in a directory; apt reads `apt_config` first (as `APT_CONFIG`), and must learn of
    /// `root` from there.
    #[must_use]
    pub fn rooted(state: &Path, root: &Path, apt_config: &Path) -> Self {
        Self {
            state: state.to_owned(),
            root: root.to_owned(),
            apt_config: Some(apt_config.to_owned()),
            services: true,
            limit: None,
        }
    }

    /// Where our own files are.
    #[must_use]
    pub fn state(&self) -> &Path {
        &self.state
    }

    /// The private lists of all sources.
    #[must_use]
    pub fn lists(&self) -> PathBuf {
        self.state.join("lists")
    }

    /// Links to the private lists, without those of broken sources. It exists only while there are some.
    #[must_use]
    pub fn current_lists(&self) -> PathBuf {
        self.state.join("current-lists")
    }

    /// Links to the files of sources.list.d that apt accepts. It exists only while apt refuses one.
    #[must_use]
    pub fn valid_sources(&self) -> PathBuf {
        self.state.join("valid-sources")
    }

    /// The system's main file of sources and the archives of a release, where there is a release that
    /// has some.
    #[must_use]
    pub fn sources(&self) -> PathBuf {
        self.state.join("sources.list")
    }

    /// An archive cache that stays empty, so that apt never takes a file for downloaded.
    #[must_use]
    pub fn no_archives(&self) -> PathBuf {
        self.state.join("no-archives")
    }

    /// The folder of what hides versions from a check.
    #[must_use]
    pub fn hidden(&self) -> PathBuf {
        self.state.join("hidden")
    }

    /// Our lists without the packages of archives that are not wanted, for a moment.
    #[must_use]
    pub fn wanted(&self) -> PathBuf {
        self.state.join("wanted")
    }

    /// What apt has read from the lists, for its next call. It notices itself when it is out of date.
    #[must_use]
    pub fn cache(&self) -> PathBuf {
        self.state.join("pkgcache.bin")
    }

    /// The packages that a follower has saved while they soak.
    #[must_use]
    pub fn soaking(&self) -> PathBuf {
        self.state.join("soaking")
    }

    /// What dnf has read of the repositories, and its log.
    #[must_use]
    pub fn metadata(&self) -> PathBuf {
        self.state.join("dnf")
    }

    /// The folder of all plans of packages. In a slot it is the slot's own, as the packages are.
    #[must_use]
    pub fn plans(&self) -> PathBuf {
        self.state.join("plans")
    }

    /// What is remembered of versions that could not be installed here, likewise.
    #[must_use]
    pub fn faulty(&self) -> PathBuf {
        self.plans().join("faulty.json")
    }

    /// What is remembered of the distribution's release: the system's own, as the plans are.
    #[must_use]
    pub fn release(&self) -> PathBuf {
        self.plans().join("release.json")
    }

    /// The folder of all plans of whole systems, whichever of them runs.
    #[must_use]
    pub fn systems(&self) -> PathBuf {
        self.state.join("systems")
    }

    /// The folder of one plan.
    #[must_use]
    pub fn plan(&self, id: &PlanId) -> PathBuf {
        let system = self.systems().join(id.as_str());
        if system.is_dir() { system } else { self.plans().join(id.as_str()) }
    }

    /// The folder of what leads back from a plan.
    #[must_use]
    pub fn back(&self, id: &PlanId) -> PathBuf {
        self.plan(id).join("back")
    }

    /// A path of the system looked after.
    #[must_use]
    pub fn at(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    /// Its root directory.
    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// What apt reads before anything else, if not the system's own configuration.
    #[must_use]
    pub fn apt_config(&self) -> Option<&Path> {
        self.apt_config.as_deref()
    }

    /// Is it the running system?
    #[must_use]
    pub fn is_running_system(&self) -> bool {
        self.root == Path::new("/")
    }
}
