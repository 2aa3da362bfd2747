//! The keys that decide which updates are looked for, downloaded and installed.

use std::{path::PathBuf, time::Duration};

use lockkeeper_core::packages::origin::AllowedOrigins;
use lockkeeper_selection::age::MinimumAge;
use semver::VersionReq;
use url::Url;

use crate::{
    address::{channel_url, full_url},
    choices::choices,
    image_slots::{DEFAULT_CARRIED_ETC_PATHS, carried_etc_path, shared_dir},
    keys::keys,
    names,
    rate::DownloadRate,
    value::{
        DAY, HOUR, MINUTE, SECOND, ValueType, ZERO, absolute_path, boolean, duration, globs,
        keyword, list, optional, optional_path, strings, text_or_empty,
    },
};

keys! {
    /// When to look for updates.
    struct UpdateCheckSettings {
        /// Time from the agent's start to the first check.
        first: Duration = 7 * MINUTE, duration(ZERO, 7 * DAY);
        /// Time between checks.
        interval: Duration = 45 * MINUTE, duration(10 * SECOND, 7 * DAY);
        /// Both times vary by up to this much in either direction, so that machines do not all
        /// check at once; never below zero. At most `check.interval`.
        spread: Duration = 5 * MINUTE, duration(ZERO, 7 * DAY);
    }

    /// The [release channel](channels.md#nodes) that determines this machine's packages.
    struct ChannelSettings {
        /// The channel's name, such as `"stable"`. Without one, the machine takes the newest
        /// packages of its archives.
        name: String = String::new(), text_or_empty("name", names::channel_name);
        /// The channel's mirrors, the preferred one first: `["https://www.example.com/channel"]`.
        /// At least one with `channel.name`.
        urls: Vec<Url> = Vec::new(), list("URLs, `http://` or `https://`", channel_url)
            .map(|urls| urls.iter().filter_map(|url| Url::parse(url).ok()).collect());
        /// The initial root of trust: the channel's `1.root.json`, or a later one. It must be
        /// world-readable, and writable only by root. Required with `channel.name`.
        root: PathBuf = "/etc/lockkeeper/channel.root.json".into(),
            text_or_empty("absolute path", absolute_path);
        /// The CA of the servers' certificates (PEM), instead of the system's CAs.
        ca_file: Option<PathBuf> = None, optional_path();
        /// Whether to install [packages that only the channel's release key vouches
        /// for](channels.md#where-packages-come-from). It never does in a channel that runs by itself.
        trust_packages: bool = true, boolean();
        /// A server with the Cincinnati protocol that [decides which release may be installed
        /// next](rollouts.md#pacing-by-a-server): the complete URL, such as
        /// `"https://updates.example.com/v1/graph"`.
        graph_url: String = String::new(), full_url("https://updates.example.com/v1/graph");
        /// The same with the Omaha protocol, such as Nebraska's
        /// `"https://updates.example.com/v1/update/"`. Not with `channel.graph_url`.
        omaha_url: String = String::new(), full_url("https://updates.example.com/v1/update/");
        /// The application's id, as that server shows it. Needed with `channel.omaha_url`.
        omaha_app: String = String::new(),
            text_or_empty("at most 255 printable characters", names::omaha_app_id);
        /// The releases that this machine may install: `"<2027"`, `"~2026.9"`, `"=2026.9.0"`, in
        /// [Cargo's syntax](https://doc.rust-lang.org/cargo/reference/specifying-dependencies.html).
        /// Empty for all.
        within: Option<VersionReq> = None, optional("range of versions", names::version_range);
    }

    /// Restrictions on downloads.
    struct DownloadSettings {
        /// The maximum rate for downloads of package lists, packages and the files of a channel
        /// (each): `"500kB/s"`, `"2MiB/s"` or `"10Mbit/s"`. It is kept by apt's
        /// `Acquire::http::Dl-Limit` (in whole KiB), dnf's `throttle`, and the agent itself.
        /// Container engines pull their images without a limit.
        limit: Option<DownloadRate> = None,
            optional("rate, at least 64KiB/s", names::download_rate);
        /// With `"wait"`, nothing is checked, staged or pulled over a metered connection; updates
        /// that are already staged are still installed. lockkeeper asks NetworkManager, also before
        /// `rebootctl check`. If there is no NetworkManager (systemd-networkd does not know about
        /// metered connections), or if it cannot tell, the connection counts as not metered. If it
        /// runs but does not respond, the connection counts as metered.
        on_metered: MeteredPolicy = MeteredPolicy::Go, keyword();
    }

    /// Which packages are updated, and how they are installed and rolled back.
    struct PackageSettings {
        /// The [archives that packages may come from](packages.md#which-packages):
        /// `"distribution"` (its release, updates and security), `"security"`, `"all"` (every
        /// archive that apt is configured to use), or patterns such as
        /// `["o=Debian,n=${codename}-security", "o=Docker,a=${codename}"]`.
        origins: AllowedOrigins = AllowedOrigins::Distribution, names::package_origins();
        /// Only these packages are updated. Empty for all packages.
        allow: Vec<String> = Vec::new(), globs("names", names::package_glob);
        /// These packages are never updated.
        deny: Vec<String> = Vec::new(),
            denied_packages();
        /// Whether an update may install additional packages that it needs.
        new_dependencies: NewDependencyPolicy = NewDependencyPolicy::Allow, keyword();
        /// Updates that would remove an installed package: `"refuse"` keeps them back, `"allow"`
        /// installs them, unless that package [must never be removed](packages.md#which-packages).
        removals: RemovalPolicy = RemovalPolicy::Refuse, keyword();
        /// Which [packages that nothing needs any more](packages.md#unused-packages) an update removes:
        /// `"none"`, those that it has made unused (`"new"`), or `"all"`, as `apt autoremove` does.
        remove_unused: UnusedPolicy = UnusedPolicy::None, keyword();
        /// [Phased updates](packages.md#which-packages): `"respect"` waits for this machine's turn,
        /// `"ignore"` installs them at once.
        phased: PhasedUpdatePolicy = PhasedUpdatePolicy::Respect, keyword();
        /// How long this machine must have [known a version](urgent.md#a-minimum-age) before it
        /// installs it.
        min_age: Duration = ZERO, duration(ZERO, 90 * DAY);
        /// The same for security updates.
        min_security_age: Duration = ZERO, duration(ZERO, 90 * DAY);
        /// When updates are installed: `"online"` while services run, with a reboot only if
        /// necessary; or `"offline"` in [a special boot](installing.md#offline-updates), before any
        /// service starts (two reboots for each update).
        apply: ApplyMode = ApplyMode::Online, keyword();
        /// After a failed update, the machine [rolls back](rollback.md) to the previous packages,
        /// or stays as it is until an administrator repairs it, with the group halted.
        on_failure: OnFailure = OnFailure::RollBack, keyword();
        /// After a rollback, the group waits for `rebootctl resume`, or [goes on without the
        /// quarantined versions](quarantine.md#going-on-without-a-halt), if they are known to be
        /// the cause. `rebootctl init` and `join` choose `"continue"`.
        after_rollback: AfterRollback = AfterRollback::Halt, keyword();
        /// What to do with updates that [could not be rolled back](rollback.md), because the
        /// installed version of a package cannot be saved.
        without_way_back: NoRollbackPolicy = NoRollbackPolicy::Allow, keyword();
        /// What to do with [kernels that are no longer needed](packages.md#old-kernels), after a
        /// successful update.
        old_kernels: OldKernelPolicy = OldKernelPolicy::Remove, keyword();
        /// Whether to take a snapshot of the root before each update, and roll back to it instead
        /// of the previous packages. **Everything written to the root since is lost then**, and the
        /// root needs a suitable layout: read about [snapshots](snapshots.md) first.
        snapshot: SnapshotBackend = SnapshotBackend::Off, keyword();
        /// How long [`rebootctl rollback`](rollback.md#rolling-back-an-update-later) can roll back
        /// the last successful update. `"0s"` keeps nothing. The saved packages are deleted earlier
        /// if the next update needs the space.
        keep_rollback: Duration = 3 * DAY, duration(ZERO, 90 * DAY);
        /// Files and directories that a rollback [neither saves nor
        /// restores](rollback.md#what-a-rollback-leaves-alone), such as `"/etc/pihole/*.db"`. It
        /// leaves the changes of other programs alone anyway.
        never_restore: Vec<String> = Vec::new(), globs("paths below `/etc`", names::etc_glob);
        /// How long to wait for another running package manager before the update is postponed.
        lock_wait: Duration = 5 * MINUTE, duration(ZERO, HOUR);
        /// Report a package's script that has [made no progress](installing.md#a-script-that-hangs)
        /// for this long. It is never killed.
        stalled_after: Duration = 10 * MINUTE, duration(SECOND, DAY);
    }

    /// [Canaries](canaries.md) verify package versions for other machines. They need etcd or the
    /// hub.
    struct CanarySettings {
        /// Whether this machine publishes the package versions that it has verified, for followers
        /// of its lock groups.
        publish: bool = false, boolean();
        /// Only versions that a machine of that group has verified are installed. This machine must
        /// not be in that group.
        follow: Option<String> = None, optional("a lock group", names::group_name);
        /// How long this machine waits after it first sees a verified version.
        soak: Duration = DAY, duration(ZERO, 90 * DAY);
        /// Whether container images, snaps and system images also wait for the canaries, and not
        /// only packages.
        all_kinds: bool = false, boolean();
    }

    /// Which [container images](container-images.md) are pulled and updated.
    struct ContainerSettings {
        /// Images to pull in advance, if a running container uses them by a tag:
        /// `["registry.example.com/*"]`. This alone does not change which image a container runs.
        pull: Vec<String> = Vec::new(), globs("names", names::image_glob);
        /// Images to pull in advance and install: while the machine holds a slot, [containers are
        /// recreated](container-images.md#what-is-updated) from them.
        update: Vec<String> = Vec::new(), globs("names", names::image_glob);
        /// Whether a new image starts a cycle in the next window. Otherwise it waits for an update
        /// of packages, a reboot or `rebootctl apply`.
        start_cycle: bool = false, boolean();
        /// A new image is installed only when its tag has pointed to it for this long, counted from
        /// the check that found it. Images that a release pins do not wait.
        min_age: Duration = ZERO, duration(ZERO, 90 * DAY);
    }

    /// [Snaps](snaps.md).
    struct SnapSettings {
        /// Whether snaps are refreshed in this machine's turn, with health checks and a revert, instead
        /// of by snapd at any time.
        update: bool = false, boolean();
        /// A new revision is installed only when this machine has known it for this long.
        min_age: Duration = ZERO, duration(ZERO, 90 * DAY);
    }

    /// [Image slots](images.md), which hold whole systems next to the machine's own.
    struct ImageSlotSettings {
        /// If an [image that is being tried](images.md#trying) is not confirmed within this time
        /// after its boot has last made [progress](kernels.md#slow-boots), the machine is reset and
        /// starts the previous system. In an update cycle, the times of `[verify]` are added.
        deadline: Duration = 10 * MINUTE, duration(30 * SECOND, HOUR);
        /// A channel's image is installed only when this machine has been offered it for this long.
        min_age: Duration = ZERO, duration(ZERO, 90 * DAY);
        /// Files that are copied from the running system into a slot when an image is staged. Users
        /// and groups are merged. `/etc/fstab` is copied without its lines for `/` and `/boot/efi`.
        carry: Vec<String> = strings(DEFAULT_CARRIED_ETC_PATHS),
            list("paths below `/etc`, with `*` only in the last part", carried_etc_path);
        /// Directories that images share with the machine's own system. `/var` is required, `/boot`
        /// is not allowed.
        share: Vec<String> = strings(&["/home", "/root", "/srv", "/var"]),
            list("directories", shared_dir);
    }
}

choices! {
    MeteredPolicy, "metered-connection policy": { Go = "go", Wait = "wait" }
    NewDependencyPolicy, "new-dependency policy": { Allow = "allow", Refuse = "refuse" }
    RemovalPolicy, "removal policy": { Refuse = "refuse", Allow = "allow" }
    UnusedPolicy, "policy for unused packages": { None = "none", New = "new", All = "all" }
    PhasedUpdatePolicy, "phased-update policy": { Respect = "respect", Ignore = "ignore" }
    ApplyMode, "installation mode": { Online = "online", Offline = "offline" }
    OnFailure, "failure policy": { RollBack = "roll-back", Stay = "stay" }
    AfterRollback, "policy after a rollback": { Halt = "halt", Continue = "continue" }
    NoRollbackPolicy, "no-rollback policy": { Allow = "allow", Refuse = "refuse" }
    OldKernelPolicy, "old-kernel policy": { Remove = "remove", Keep = "keep" }
    SnapshotBackend, "snapshot type": {
        Off = "off", Btrfs = "btrfs", LvmThin = "lvm-thin", Zfs = "zfs"
    }
}

/// An update server that paces a rollout by deciding which release may be installed next.
#[derive(Clone, Debug, PartialEq)]
pub enum PacingServer {
    /// A server that uses the Cincinnati protocol, from `graph_url`.
    Graph(Url),
    /// A server that uses the Omaha protocol.
    Omaha {
        /// The Omaha server's URL, from `omaha_url`.
        url: Url,
        /// The application id on the Omaha server, from `omaha_app`.
        app: String,
    },
}

impl PacingServer {
    #[must_use]
    pub const fn url(&self) -> &Url {
        match self {
            Self::Graph(url) | Self::Omaha { url, .. } => url,
        }
    }
}

impl ChannelSettings {
    /// Returns the server of `omaha_url` or `graph_url`, of which at most one is set.
    #[must_use]
    pub fn pacer(&self) -> Option<PacingServer> {
        let omaha = Url::parse(&self.omaha_url).ok();
        let omaha = omaha.map(|url| PacingServer::Omaha { url, app: self.omaha_app.clone() });
        omaha.or_else(|| Url::parse(&self.graph_url).ok().map(PacingServer::Graph))
    }
}

impl PackageSettings {
    #[must_use]
    pub const fn minimum_age(&self) -> MinimumAge {
        MinimumAge { normal: self.min_age, security: self.min_security_age }
    }

    /// Returns the effective policy for plans that could not be rolled back. With `on_failure =
    /// "stay"`, failed updates are not rolled back anyway, so such plans are allowed.
    #[must_use]
    pub fn policy_if_rollback_impossible(&self) -> NoRollbackPolicy {
        match self.on_failure {
            OnFailure::RollBack => self.without_way_back,
            OnFailure::Stay => NoRollbackPolicy::Allow,
        }
    }
}

impl ContainerSettings {
    /// Returns the globs of all images to pull: those in `pull` and those in `update`.
    #[must_use]
    pub fn image_globs_to_pull(&self) -> Vec<String> {
        self.pull.iter().chain(&self.update).cloned().collect()
    }
}

pub(crate) fn denied_packages() -> ValueType<Vec<String>> {
    globs("names", names::package_glob).map(|deny| add_globs_for_denied_regexes(&deny))
}

/// Returns `packages.deny` plus a glob for each entry that looks like a regular expression
/// (`lab-.*` adds `lab-*`). unattended-upgrades uses regular expressions, and denying too much is
/// safer than installing an unwanted package. After a digit, the dot is taken as part of a version:
/// `python3.*` only adds `python3`.
fn add_globs_for_denied_regexes(names: &[String]) -> Vec<String> {
    let regex_as_glob = |name: &String| {
        let (head, _) = name.split_once(".*")?;
        let is_version = head.ends_with(|letter: char| letter.is_ascii_digit());
        Some(if is_version { head.to_owned() } else { name.replace(".*", "*") })
    };
    names.iter().cloned().chain(names.iter().filter_map(regex_as_glob)).collect()
}
