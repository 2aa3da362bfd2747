//! The paths of the executor's state files, and of the system whose packages it manages.

use std::path::{Path, PathBuf};

use lockkeeper_core::packages::plan::PlanId;

/// The executor's state directory. systemd creates it, and refuses to start the executor if it is a
/// symlink.
pub const EXECUTOR_STATE_DIR: &str = "/var/lib/lockkeeper-executor";

/// The directory in which the initrd records the state of an image slot's boot.
pub const SLOT_RUNTIME_DIR: &str = "run/lockkeeper-slots";

/// The name of [`SystemPathLayout::carried_indexes_dir`].
pub const CARRIED_INDEXES_DIR: &str = "carried-indexes";

/// The executor's state directory is a symlink, typically because it was moved to another disk.
#[derive(Debug, thiserror::Error)]
#[error(
    "{EXECUTOR_STATE_DIR} is a symlink, so systemd does not start the executor: use a bind mount instead \
        (rebootctl doctor shows the commands)"
)]
pub struct StateDirIsSymlink;

/// Returns an error value if [`EXECUTOR_STATE_DIR`] is a symlink.
#[must_use]
pub fn detect_state_dir_symlink() -> Option<StateDirIsSymlink> {
    Path::new(EXECUTOR_STATE_DIR).is_symlink().then_some(StateDirIsSymlink)
}

/// The root directory of the managed system, and the directory where lockkeeper keeps its package
/// lists and plans.
#[derive(Clone, Debug)]
pub struct SystemPathLayout {
    state: PathBuf,
    root: PathBuf,
    apt_config: Option<PathBuf>,
    manage_services: bool,
    download_limit: Option<u64>,
}

impl SystemPathLayout {
    /// Returns the layout of the running system, with lockkeeper's files under `state`.
    #[must_use]
    pub fn for_running_system(state: &Path) -> Self {
        Self {
            state: state.to_owned(),
            root: PathBuf::from("/"),
            apt_config: None,
            manage_services: true,
            download_limit: None,
        }
    }

    /// Forbids maintainer scripts to start or stop services, for an offline update during boot.
    #[must_use]
    pub fn without_services(self) -> Self {
        Self { manage_services: false, ..self }
    }

    /// Returns whether maintainer scripts may start and stop services.
    #[must_use]
    pub fn may_manage_services(&self) -> bool {
        self.manage_services
    }

    /// Limits downloads from repositories to `limit` bytes per second.
    #[must_use]
    pub fn with_download_limit(self, limit: Option<u64>) -> Self {
        Self { download_limit: limit, ..self }
    }

    /// Returns the download limit in bytes per second, if one is set.
    #[must_use]
    pub fn download_limit(&self) -> Option<u64> {
        self.download_limit
    }

    /// Returns the layout of a system in the directory `root`. apt reads `apt_config` first (as
    /// `APT_CONFIG`), and that file must point it at `root`.
    #[must_use]
    pub fn for_root_dir(state: &Path, root: &Path, apt_config: &Path) -> Self {
        Self {
            root: root.to_owned(),
            apt_config: Some(apt_config.to_owned()),
            ..Self::for_running_system(state)
        }
    }

    /// Returns the directory that holds lockkeeper's own files.
    #[must_use]
    pub fn state_dir(&self) -> &Path {
        &self.state
    }

    /// Returns the directory with lockkeeper's private copy of all package lists.
    #[must_use]
    pub fn package_lists_dir(&self) -> PathBuf {
        self.state.join("lists")
    }

    /// Returns the directory of symlinks to the private package lists, without those of broken
    /// sources. It exists only while a source is broken.
    #[must_use]
    pub fn package_lists_without_broken_sources_dir(&self) -> PathBuf {
        self.state.join("current-lists")
    }

    /// Returns the directory of symlinks to the files in sources.list.d that apt accepts. It exists
    /// only while apt rejects one of them.
    #[must_use]
    pub fn valid_sources_dir(&self) -> PathBuf {
        self.state.join("valid-sources")
    }

    /// Returns the private sources.list, which adds a channel release's repositories to the
    /// system's own. It exists only if the release has any.
    #[must_use]
    pub fn channel_sources_list_path(&self) -> PathBuf {
        self.state.join("sources.list")
    }

    /// Returns an archive cache that stays empty, so that apt never considers a package already
    /// downloaded.
    #[must_use]
    pub fn empty_archives_dir(&self) -> PathBuf {
        self.state.join("no-archives")
    }

    /// Returns the directory with the apt preferences that hide versions from an update check.
    #[must_use]
    pub fn version_hiding_preferences_dir(&self) -> PathBuf {
        self.state.join("hidden")
    }

    /// Returns the temporary directory with the package lists of only the allowed repositories.
    #[must_use]
    pub fn allowed_repo_lists_dir(&self) -> PathBuf {
        self.state.join("wanted")
    }

    /// Returns apt's binary cache of the package lists. apt detects by itself when the cache is out
    /// of date.
    #[must_use]
    pub fn apt_cache_path(&self) -> PathBuf {
        self.state.join("pkgcache.bin")
    }

    /// Returns the file that says when each available version was first found.
    #[must_use]
    pub fn version_ages_file(&self) -> PathBuf {
        self.state.join("ages.json")
    }

    /// Returns the directory where a canary follower saves packages during their soak period.
    #[must_use]
    pub fn soaking_packages_dir(&self) -> PathBuf {
        self.state.join("soaking")
    }

    /// Returns the directory with the index of the packages that a channel keeps, and those to be staged.
    #[must_use]
    pub fn channel_packages_dir(&self) -> PathBuf {
        self.state.join("channel-packages")
    }

    /// Returns the directory with the archives' signed indexes that a channel's release carries.
    #[must_use]
    pub fn carried_indexes_dir(&self) -> PathBuf {
        self.state.join(CARRIED_INDEXES_DIR)
    }

    /// Returns the directory for dnf's repository metadata and log.
    #[must_use]
    pub fn dnf_cache_dir(&self) -> PathBuf {
        self.state.join("dnf")
    }

    /// Returns the directory of all package plans. On an image-based system, each image slot has
    /// its own, just as it has its own packages.
    #[must_use]
    pub fn package_plans_dir(&self) -> PathBuf {
        self.state.join("plans")
    }

    /// Returns the file that lists the package versions that are denied on this machine. Each image
    /// slot has its own.
    #[must_use]
    pub fn faulty_versions_path(&self) -> PathBuf {
        self.package_plans_dir().join("faulty.json")
    }

    /// Returns the file that records the distribution's release. Each image slot has its own.
    #[must_use]
    pub fn distribution_release_state_path(&self) -> PathBuf {
        self.package_plans_dir().join("release.json")
    }

    /// Returns the directory of all system image plans, which is shared between image slots.
    #[must_use]
    pub fn image_plans_dir(&self) -> PathBuf {
        self.state.join("systems")
    }

    /// Returns the directory of one package plan or image plan.
    #[must_use]
    pub fn plan_dir(&self, id: &PlanId) -> PathBuf {
        let system = self.image_plans_dir().join(id.as_str());
        if system.is_dir() { system } else { self.package_plans_dir().join(id.as_str()) }
    }

    /// Returns the directory with the files needed to roll back a plan.
    #[must_use]
    pub fn rollback_dir(&self, id: &PlanId) -> PathBuf {
        self.plan_dir(id).join("back")
    }

    /// Resolves `path` under the root directory of the managed system.
    #[must_use]
    pub fn path_under_root(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    /// Returns the root directory of the managed system.
    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the file to pass as `APT_CONFIG`, or `None` to use the system's own configuration.
    #[must_use]
    pub fn apt_config(&self) -> Option<&Path> {
        self.apt_config.as_deref()
    }

    /// Returns whether the managed system is the running one, as opposed to a system in a
    /// directory.
    #[must_use]
    pub fn is_running_system(&self) -> bool {
        self.root == Path::new("/")
    }

    /// Returns whether the managed system was booted from an image slot.
    #[must_use]
    pub fn is_in_image_slot(&self) -> bool {
        self.path_under_root(SLOT_RUNTIME_DIR).join("entered").exists()
    }
}
