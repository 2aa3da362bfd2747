//! Test fixture: a release channel, an apt archive, and a node that follows the channel.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use jiff::Timestamp;
use lockkeeper_api::executor::{InstallReport, UpdateCheckReport};
use lockkeeper_config::settings::{
    ChannelSettings, NoRollbackPolicy, PackageSettings, RemovalPolicy, Settings,
};
use lockkeeper_core::packages::{kept_back::KeepBackCode, origin::AllowedOrigins, plan::Plan};
use lockkeeper_executor::{
    UpdateSettings,
    channel::{self, ChannelDirs},
    packages::{check, stage::stage_plan_packages},
};
use lockkeeper_host::clock;
use lockkeeper_packages as managers;
use lockkeeper_publish::{ChannelPublisher, SignatureLifetimes};
use lockkeeper_releases::{
    archive,
    listing::ReleaseOffer,
    release::{self, Release, ReleaseSystemSet},
    report::ChannelCheckReport,
    rollout::Rollout,
};
use semver::Version;
use tempfile::TempDir;

use super::{
    apply,
    archive::{Archive, Package},
    system::System,
};

pub const RULES_ID: &str = "of the test";

pub struct ChannelFixture {
    pub dir: TempDir,
    pub archive: Archive,
    pub node: System,
    pub trust_packages: bool,
    pub origins: AllowedOrigins,
    pub removals: RemovalPolicy,
}

/// Returns a release's package set for the host's distribution and architecture.
pub async fn host_package_set(packages: Vec<release::ReleasePackage>) -> ReleaseSystemSet {
    let (distribution, arch) = managers::distribution_and_arch().await.unwrap();
    let (id, codename, archives) = (distribution.id, distribution.codename, Vec::new());
    ReleaseSystemSet { distribution: id, codename, arch, archives, packages, image: None }
}

impl ChannelFixture {
    /// Installs alpha and beta at 1.0. The archive also has 1.1 and 1.2 of both.
    pub async fn new() -> Self {
        let both = |version: &str| ["alpha", "beta"].map(|name| Package::new(name, version));
        let archive = Archive::with(&both("1.0"));
        let node = System::with(&archive, &["alpha", "beta"]);
        archive.publish(&both("1.1"));
        archive.publish(&both("1.2"));
        let dir = tempfile::tempdir().unwrap();
        let names = ["stable".to_owned()];
        let channel_dir = dir.path().join("channel");
        let lifetimes = SignatureLifetimes::default();
        ChannelPublisher::create(&channel_dir, &names, (1, 1), lifetimes, clock::wall_clock_now())
            .await
            .unwrap();
        Self {
            dir,
            archive,
            node,
            trust_packages: true,
            origins: AllowedOrigins::All,
            removals: RemovalPolicy::Refuse,
        }
    }

    pub fn publisher(&self) -> ChannelPublisher {
        ChannelPublisher::open(&self.dir.path().join("channel")).unwrap()
    }

    /// Publishes a release of the given `(name, version)` packages from the archive, and offers it
    /// to all nodes.
    pub async fn publish_release(&self, version: &str, packages: &[(&str, &str)]) {
        let found = packages.iter().map(|(name, version)| self.archive_package(name, version));
        self.publish_packages(version, found.collect()).await;
    }

    pub async fn publish_packages(&self, version: &str, packages: Vec<release::ReleasePackage>) {
        self.publish_with_archives(version, packages, Vec::new()).await;
    }

    pub async fn publish_with_archives(
        &self,
        version: &str,
        packages: Vec<release::ReleasePackage>,
        archives: Vec<archive::AptArchive>,
    ) {
        self.publish_set(
            version,
            ReleaseSystemSet { archives, ..host_package_set(packages).await },
        )
        .await;
    }

    pub async fn publish_set(&self, version: &str, set: ReleaseSystemSet) {
        Self::publish_with(self.publisher(), version, set).await;
    }

    /// Does without the checks of `rebootctl channel add`.
    pub async fn publish_image(&self, version: &str, file: &Path) {
        let mut publisher = self.publisher();
        let image = Some(publisher.put_system_image(file, version).unwrap());
        let set = ReleaseSystemSet { image, ..host_package_set(Vec::new()).await };
        Self::publish_with(publisher, version, set).await;
    }

    async fn publish_with(mut publisher: ChannelPublisher, version: &str, set: ReleaseSystemSet) {
        let version = Version::parse(version).unwrap();
        let release = Release::new(version.clone(), Timestamp::UNIX_EPOCH, vec![set]);
        publisher.put_release(&release).unwrap();
        let mut listing = publisher.channel_listing("stable").unwrap();
        listing.add_release(ReleaseOffer::new(version, Rollout::ALL_NODES)).unwrap();
        publisher.put_listing(&listing).unwrap();
        publisher.commit(clock::wall_clock_now()).await.unwrap();
    }

    pub async fn edit_offers(&self, change: impl FnOnce(&mut Vec<ReleaseOffer>)) {
        let mut publisher = self.publisher();
        let mut listing = publisher.channel_listing("stable").unwrap();
        change(&mut listing.releases);
        publisher.put_listing(&listing).unwrap();
        publisher.commit(clock::wall_clock_now()).await.unwrap();
    }

    /// Returns a package's release entry, with the digest and size from the archive's index.
    pub fn archive_package(&self, name: &str, version: &str) -> release::ReleasePackage {
        let index = fs::read_to_string(self.archive.path().join("Packages")).unwrap();
        let fields = |stanza: &str| -> BTreeMap<String, String> {
            let pairs = stanza.lines().filter_map(|line| line.split_once(": "));
            pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
        };
        let mut all = index.split("\n\n").map(fields);
        let is_match = |fields: &BTreeMap<String, String>| {
            fields.get("Package").is_some_and(|found| found == name)
                && fields.get("Version").is_some_and(|found| found == version)
        };
        let found = all.find(is_match).unwrap();
        release::ReleasePackage {
            name: name.to_owned(),
            arch: found["Architecture"].clone(),
            version: version.to_owned(),
            sha256: found["SHA256"].clone(),
            size: found["Size"].parse().unwrap(),
        }
    }

    pub fn places(&self) -> ChannelDirs {
        let spool: PathBuf = self.dir.path().join("channel/public");
        ChannelDirs { spool, state_dir: self.dir.path().join("memory") }
    }

    pub fn channel_settings(&self) -> ChannelSettings {
        ChannelSettings {
            name: "stable".to_owned(),
            urls: Vec::new(),
            root: self.dir.path().join("channel/public/metadata/1.root.json"),
            trust_packages: self.trust_packages,
            ..ChannelSettings::default()
        }
    }

    /// Checks for updates as the executor's `Check` method does.
    pub async fn check(&self) -> (UpdateCheckReport, ChannelCheckReport) {
        let packages = PackageSettings {
            origins: self.origins.clone(),
            removals: self.removals,
            ..Settings::default().packages
        };
        let rules = UpdateSettings {
            security_limit: std::time::Duration::ZERO,
            defers_reboots: false,
            packages,
            only: Vec::new(),
            canary_group: None,
            selection_fingerprint: RULES_ID.to_owned(),
            containers: Settings::default().containers,
            channel: Some(self.channel_settings()),
            download: Settings::default().download,
        };
        let (layout, places) = (&self.node.layout, self.places());
        let mut following = channel::evaluate_channel(
            layout,
            &places,
            rules.channel.as_ref().unwrap(),
            "0123".to_owned(),
            None,
        )
        .await
        .unwrap();
        following.save_allowed_release(&places).unwrap();
        let report = check::check_for_package_updates(layout, &rules, None, Some(&mut following))
            .await
            .unwrap();
        let release =
            following.into_report(&places, report.plan.as_ref(), &report.kept_back).unwrap();
        (report, release)
    }

    pub async fn stage(&self, plan: &Plan) {
        channel::import_downloaded_packages(&self.places(), &self.node.layout, &plan.id).await;
        stage_plan_packages(&self.node.layout, &plan.id, NoRollbackPolicy::Allow).await.unwrap();
    }

    pub async fn stage_and_apply(&self, plan: &Plan) {
        self.stage(plan).await;
        assert_eq!(apply(&self.node, &plan.id).await, InstallReport::Applied);
    }

    /// Checks for updates, installs the plan, and returns the channel report of a second check.
    pub async fn update(&self) -> ChannelCheckReport {
        let (report, release) = self.check().await;
        let plan = report.plan.unwrap_or_else(|| panic!("no plan: {release:?}"));
        self.stage_and_apply(&plan).await;
        let (report, release) = self.check().await;
        assert_eq!(report.plan, None);
        release
    }

    pub fn installed_versions(&self) -> [String; 2] {
        ["alpha", "beta"].map(|name| self.node.version(name)[3..].to_owned())
    }
}

pub fn current_release(report: &ChannelCheckReport) -> Option<String> {
    report.current.as_ref().map(ToString::to_string)
}

/// Formats each package that the release keeps back as `name version: reason`.
pub fn kept_back_by_release(report: &UpdateCheckReport) -> Vec<String> {
    let by_release = report.kept_back.iter().filter(|kept| kept.why.code == KeepBackCode::Release);
    by_release.map(|kept| format!("{} {}: {}", kept.name, kept.version, kept.why.text)).collect()
}

/// Returns the text of the report's verdict with this code, or an empty one.
pub fn concern(report: &ChannelCheckReport, code: &str) -> String {
    let found = report.verdicts().into_iter().find(|verdict| verdict.code == code);
    found.map_or_default(|verdict| verdict.text).into()
}
