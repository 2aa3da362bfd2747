//! Decides which package versions may be installed on this machine.
//!
//! The package manager resolves the upgrade, and [`SelectionRules`] reject unwanted versions in its
//! result, each with a reason. The caller hides the rejected versions from the package manager and
//! resolves again.

use self::upgrade::Upgrade;
pub use self::{
    candidate::Candidate,
    code::Code,
    objection::{KeptBack, Objection},
    origin::{Distribution, Origins, OriginsError, Pattern, Release},
};
use super::canary::Ripe;
use crate::{channel::allowed::Allowed, glob::any_matches};

mod candidate;
mod code;
pub mod faulty;
pub(crate) mod objection;
pub(crate) mod origin;
pub mod upgrade;

/// All rules that decide which package versions may be installed.
#[derive(Clone, Debug)]
pub struct Rules {
    /// Patterns for the archives that packages may come from. `None` allows all archives.
    patterns: Option<Vec<Pattern>>,
    /// Patterns for the distribution's security archives.
    security: Vec<Pattern>,
    distribution: Distribution,
    /// The unfinished upgrade to another distribution release, if there is one.
    upgrade: Option<Upgrade>,
    /// Globs for the only packages that may be updated. An empty list allows all packages.
    pub allow: Vec<String>,
    /// Globs for packages that are never installed or updated.
    pub deny: Vec<String>,
    /// Whether an update may install new packages as dependencies.
    pub new_dependencies: bool,
    /// Whether an update may remove installed packages (see [`super::removal`]).
    pub removals: bool,
    /// The canary group that this node follows, and the versions that the group has verified.
    pub canary: Option<(String, Ripe)>,
    /// The versions that the channel's release allows, if this node follows a release channel.
    pub release: Option<Allowed>,
    /// URI prefix of the packages that a canary follower has saved locally. They are always
    /// accepted, because `packages.origins` allowed them when they were saved.
    pub saved_below: Option<String>,
    /// Package versions that failed to install on this machine, or were rolled back.
    pub faulty: faulty::Memory,
}

/// Name prefixes of kernel packages on Debian, Ubuntu, Proxmox VE and Raspberry Pi OS.
const KERNELS: [&str; 5] = [
    "linux-image-",
    "proxmox-kernel-",
    "proxmox-default-kernel",
    "pve-kernel-",
    "raspberrypi-kernel",
];

/// Returns a warning if a kernel update is kept back because `packages.origins` excludes its
/// archive. The warning ends with a configuration line that adds the archive to `origins`.
#[must_use]
pub fn kernel_left_out(kept_back: &[KeptBack], mut origins: Vec<String>) -> Option<String> {
    let is_kernel = |kept: &&KeptBack| KERNELS.iter().any(|name| kept.name.starts_with(name));
    let mut kernels = kept_back.iter().filter(is_kernel);
    let (name, archive) =
        kernels.find_map(|kept| Some((&kept.name, kept.why.archive.as_ref()?)))?;
    origins.push(archive.clone());
    Some(format!(
        "the kernel gets no updates: {name} comes from {archive}, which packages.origins leaves out; with \
         that archive: packages.origins = {origins:?}"
    ))
}

impl Rules {
    /// Creates rules that restrict only the archives that packages may come from.
    ///
    /// # Errors
    /// If the distribution's archives are unknown, or a pattern is malformed.
    pub fn of(origins: &Origins, distribution: Distribution) -> Result<Self, OriginsError> {
        Ok(Self {
            patterns: origins.patterns(&distribution)?,
            security: Origins::Security.patterns(&distribution).ok().flatten().unwrap_or_default(),
            distribution,
            upgrade: None,
            allow: Vec::new(),
            deny: Vec::new(),
            new_dependencies: true,
            removals: false,
            canary: None,
            release: None,
            saved_below: None,
            faulty: faulty::Memory::default(),
        })
    }

    /// Adapts the rules to an unfinished release upgrade: patterns match the codename from before
    /// the upgrade.
    #[must_use]
    pub fn during(mut self, upgrade: Upgrade) -> Self {
        if !upgrade.home.is_empty() {
            self.distribution.codename.clone_from(&upgrade.home);
        }
        Self { upgrade: Some(upgrade), ..self }
    }

    /// Returns whether the rules need to know which archives offer a version.
    #[must_use]
    pub fn ask_for_origins(&self) -> bool {
        self.patterns.is_some() || self.upgrade.is_some()
    }

    /// Returns a reason to keep a version back if all archives that offer it (`releases`) belong to
    /// the target of an unfinished release upgrade.
    #[must_use]
    pub fn too_new(&self, releases: &[Release]) -> Option<Objection> {
        let upgrade = self.upgrade.as_ref()?;
        let all = !releases.is_empty() && releases.iter().all(|release| upgrade.brings(release));
        all.then(|| upgrade.objection())
    }

    /// Returns why `candidate` must be kept back, or `None` if it may be installed.
    #[must_use]
    pub fn objection(&self, candidate: Candidate<'_>) -> Option<Objection> {
        if let Some(why) = self.too_new(candidate.releases) {
            return Some(why);
        }
        if let Some(why) = self.faulty.objection(&candidate) {
            return Some(why);
        }
        let named = |globs: &[String]| any_matches(globs, candidate.name);
        if named(&self.deny) {
            return Some(Objection::new(Code::Denied, "packages.deny names it"));
        }
        if !candidate.is_new && !self.allow.is_empty() && !named(&self.allow) {
            return Some(Objection::new(Code::NotAllowed, "packages.allow does not name it"));
        }
        if candidate.is_new && !self.new_dependencies {
            let text = "it is not installed yet, and packages.new_dependencies is \"refuse\"";
            return Some(Objection::new(Code::New, text));
        }
        let package = format!("{}:{}", candidate.name, candidate.arch);
        let by_release = || {
            let why = self.release.as_ref()?.objection(&package, candidate.version)?;
            Some(Objection::new(Code::Release, why.to_string()))
        };
        let by_canary = || {
            let (group, ripe) = self.canary.as_ref()?;
            let why = ripe.objection(group, &package, candidate.version)?;
            Some(Objection::new(Code::Canary, why.to_string()))
        };
        self.origin_objection(candidate.releases).or_else(by_release).or_else(by_canary)
    }

    /// Checks the digest of an otherwise allowed package against the channel's release. Returns the
    /// reason if the file is rejected.
    #[must_use]
    pub fn digest_objection(&self, package: &str, sha256: Option<&str>) -> Option<Objection> {
        let why = self.release.as_ref()?.file_objection(package, sha256)?;
        Some(Objection::new(Code::Release, why.to_string()))
    }

    /// Returns whether packages may come from the archive `release`.
    #[must_use]
    pub fn wants(&self, release: &Release) -> bool {
        if self.upgrade.as_ref().is_some_and(|upgrade| upgrade.brings(release)) {
            return false;
        }
        if self.saved_below.as_ref().is_some_and(|below| release.base.starts_with(below)) {
            return true;
        }
        let meant = |pattern: &Pattern| pattern.matches(release, &self.distribution);
        self.patterns.as_ref().is_none_or(|patterns| patterns.iter().any(meant))
    }

    /// Returns whether any of `releases` is a security archive.
    #[must_use]
    pub fn is_security(&self, releases: &[Release]) -> bool {
        let is_one = |release| self.security.iter().any(|p| p.matches(release, &self.distribution));
        releases.iter().any(is_one)
    }

    /// Returns whether any of `releases` is not allowed. If so, the file that apt would download
    /// must be checked too, with [`Self::uri_rejection`].
    #[must_use]
    pub fn is_disputed(&self, releases: &[Release]) -> bool {
        releases.iter().any(|release| !self.wants(release))
    }

    /// Returns a reason to keep a version back unless `uri`, from which apt would download it,
    /// belongs to an allowed archive in `releases`. apt treats equal versions from different
    /// archives as one, even if their files differ.
    #[must_use]
    pub fn file_objection(&self, releases: &[Release], uri: &str) -> Option<Objection> {
        let reach = releases.iter().filter_map(|release| release.reach(uri)).max();
        let owner = |release: &&Release| reach.is_some() && release.reach(uri) == reach;
        if releases.iter().filter(owner).any(|release| self.wants(release)) {
            return None;
        }
        let text = format!(
            "apt would download it from {uri}, which packages.origins leaves out; an allowed archive has the \
                same version as a different file: list that archive's source before the others"
        );
        Some(Objection::new(Code::Origin, text))
    }

    fn origin_objection(&self, releases: &[Release]) -> Option<Objection> {
        self.patterns.as_ref()?;
        if releases.iter().any(|release| self.wants(release)) {
            return None;
        }
        let text = match releases {
            [] => "the archive that it comes from is unknown".to_owned(),
            releases => {
                let named: Vec<String> = releases.iter().map(Release::to_string).collect();
                format!("it comes from {}, which packages.origins leaves out", named.join("; "))
            }
        };
        // Leave the label out of the pattern: it adds nothing, and may contain a comma.
        let pattern =
            |release: &Release| Release { label: String::new(), ..release.clone() }.to_string();
        Some(Objection {
            archive: releases.first().map(pattern),
            ..Objection::new(Code::Origin, text)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn debian() -> Distribution {
        Distribution::parse("NAME=\"Debian GNU/Linux\"\nVERSION_CODENAME=bookworm\nID=debian\n")
    }

    fn ubuntu() -> Distribution {
        Distribution::parse("ID=ubuntu\nID_LIKE=debian\nVERSION_CODENAME='noble'\n")
    }

    fn release(origin: &str, suite: &str, codename: &str, label: &str) -> Release {
        Release {
            origin: origin.into(),
            label: label.into(),
            suite: suite.into(),
            codename: codename.into(),
            component: "main".into(),
            site: "deb.example.com".into(),
            base: format!("http://deb.example.com/{}", label.to_lowercase()),
        }
    }

    #[test]
    fn a_version_in_two_archives_is_taken_from_the_wanted_one_only() {
        let debian = Rules::of(&Origins::Distribution, debian()).unwrap();
        let mut inside = release("Vendor", "x", "bookworm", "Vendor");
        inside.base = "http://deb.example.com/debian/vendor/".into();
        let both = [release("Debian", "stable", "bookworm", "Debian"), inside];
        assert!(debian.is_disputed(&both) && !debian.is_disputed(&both[..1]));
        let may = |rules: &Rules, uri| rules.file_objection(&both, uri).is_none();
        assert!(may(&debian, "http://deb.example.com/debian/pool/a.deb"));
        for uri in [
            "http://deb.example.com/debian/vendor/pool/a.deb",
            "http://deb.example.com/debian-more/a.deb",
            "http://other.example.com/a.deb",
            "",
        ] {
            assert!(!may(&debian, uri), "{uri}");
        }
        assert!(!Rules::of(&Origins::All, Distribution::default()).unwrap().is_disputed(&both));
    }

    fn allowed(origins: &Origins, distribution: Distribution, releases: &[Release]) -> bool {
        let candidate = Candidate { name: "a", arch: "all", version: "1", is_new: false, releases };
        Rules::of(origins, distribution).unwrap().objection(candidate).is_none()
    }

    #[test]
    fn the_distributions_own_archives_and_the_security_ones_are_known() {
        let debian_rows = [
            (release("Debian", "oldstable", "bookworm", "Debian"), true, false),
            (release("Debian", "oldstable-updates", "bookworm-updates", "Debian"), true, false),
            (
                release("Debian", "oldstable-security", "bookworm-security", "Debian-Security"),
                true,
                true,
            ),
            (
                release("Debian Backports", "x", "bookworm-backports", "Debian Backports"),
                false,
                false,
            ),
            (release("Debian", "stable", "trixie", "Debian"), false, false),
            (release("Docker", "bookworm", "bookworm", "Docker CE"), false, false),
        ];
        let ubuntu_rows = [
            (release("Ubuntu", "noble", "noble", "Ubuntu"), true, false),
            (release("Ubuntu", "noble-updates", "noble", "Ubuntu"), true, false),
            (release("Ubuntu", "noble-security", "noble", "Ubuntu"), true, true),
            (release("UbuntuESM", "noble-infra-security", "noble", "UbuntuESM"), true, true),
            (release("UbuntuESMApps", "noble-apps-security", "noble", "x"), true, true),
            (release("UbuntuESM", "noble-infra-updates", "noble", "UbuntuESM"), true, false),
            (release("UbuntuESMApps", "noble-apps-updates", "noble", "x"), true, false),
            (release("UbuntuFIPS", "noble", "noble", "UbuntuFIPS"), true, true),
            (release("UbuntuFIPSUpdates", "noble-updates", "noble", "x"), true, true),
            (release("UbuntuFIPS", "jammy", "jammy", "UbuntuFIPS"), false, false),
            (release("Ubuntu", "noble-proposed", "noble", "Ubuntu"), false, false),
            (release("Ubuntu", "noble-backports", "noble", "Ubuntu"), false, false),
        ];
        for (distribution, rows) in [(debian(), &debian_rows[..]), (ubuntu(), &ubuntu_rows[..])] {
            for (release, own, security) in rows {
                let is = |origins: &Origins| {
                    allowed(origins, distribution.clone(), std::slice::from_ref(release))
                };
                assert_eq!(is(&Origins::Distribution), *own, "{release:?}");
                assert_eq!(is(&Origins::Security), *security, "{release:?}");
                assert!(is(&Origins::All), "{release:?}");
            }
        }
    }

    #[test]
    fn a_distribution_is_like_itself_and_those_it_is_made_from() {
        let rocky = Distribution::parse("ID=\"rocky\"\nID_LIKE=\"rhel centos fedora\"\n");
        for (id, expected) in [("rocky", true), ("fedora", true), ("debian", false), ("", false)] {
            assert_eq!(rocky.is_like(id), expected, "{id}");
        }
        assert!(debian().is_like("debian") && ubuntu().is_like("debian"));
    }

    #[test]
    fn one_good_archive_is_enough_and_no_archive_is_not() {
        let security = release("Debian", "x", "bookworm-security", "Debian-Security");
        let other = release("Docker", "x", "y", "z");
        assert!(allowed(&Origins::Security, debian(), &[other.clone(), security]));
        assert!(!allowed(&Origins::Security, debian(), &[other]));
        assert!(!allowed(&Origins::Distribution, debian(), &[]));
        assert!(allowed(&Origins::All, debian(), &[]));
    }

    #[test]
    fn a_list_of_patterns_may_have_a_word() {
        let origins = Origins::Patterns(vec!["security".into(), "o=Docker".into()]);
        let is = |release| allowed(&origins, debian(), &[release]);
        assert!(is(release("Debian", "x", "bookworm-security", "Debian-Security")));
        assert!(is(release("Docker", "x", "y", "z")));
        assert!(!is(release("Debian", "x", "bookworm", "Debian")));
    }

    #[test]
    fn an_unknown_distribution_needs_patterns() {
        let mint = Distribution::parse("ID=linuxmint\nVERSION_CODENAME=wilma\n");
        for origins in [Origins::Distribution, Origins::Security] {
            let error = Rules::of(&origins, mint.clone()).unwrap_err().to_string();
            assert!(error.contains("\"linuxmint\"") && error.contains("packages.origins"));
        }
        let patterns = Origins::Patterns(vec!["o=linuxmint,n=${codename}".into()]);
        assert!(allowed(&patterns, mint, &[release("linuxmint", "x", "wilma", "y")]));
    }

    #[test]
    fn a_distribution_that_is_made_from_another_has_both_their_archives() {
        let mint = Distribution::parse(
            "ID=linuxmint\nID_LIKE=\"ubuntu debian\"\nVERSION_CODENAME=zara\nUBUNTU_CODENAME=noble\n",
        );
        let raspbian =
            Distribution::parse("ID=raspbian\nID_LIKE=debian\nVERSION_CODENAME=bookworm\n");
        for (distribution, release, own, security) in [
            (&mint, release("linuxmint", "zara", "zara", "linuxmint"), true, false),
            (&mint, release("Ubuntu", "noble-updates", "noble", "Ubuntu"), true, false),
            (&mint, release("Ubuntu", "noble-security", "noble", "Ubuntu"), true, true),
            (&mint, release("Ubuntu", "noble-backports", "noble", "Ubuntu"), false, false),
            (&mint, release("Docker", "noble", "noble", "Docker CE"), false, false),
            (&raspbian, release("Raspbian", "oldstable", "bookworm", "Raspbian"), true, false),
            // Debian's packages are built for a different CPU than Raspbian's.
            (&raspbian, release("Debian", "oldstable", "bookworm", "Debian"), false, false),
        ] {
            let is = |origins: &Origins| {
                let rules = Rules::of(origins, distribution.clone());
                rules.is_ok_and(|rules| rules.wants(&release))
            };
            assert_eq!(is(&Origins::Distribution), own, "{release:?}");
            assert_eq!(is(&Origins::Security), security, "{release:?}");
        }
        let error = Rules::of(&Origins::Distribution, Distribution::parse("ID=debian\n"))
            .unwrap_err()
            .to_string();
        assert!(error.contains("VERSION_CODENAME"), "{error}");
    }

    #[test]
    fn a_kernel_of_another_archive_is_named_with_the_line_that_lets_it_in() {
        let proxmox = release("Proxmox", "stable", "bookworm", "Proxmox Debian, Repository");
        let rules = Rules::of(&Origins::Distribution, debian()).unwrap();
        let kept = |name: &str| {
            let (version, releases) = ("2", std::slice::from_ref(&proxmox));
            let found = Candidate { name, arch: "amd64", version, is_new: false, releases };
            KeptBack {
                name: name.to_owned(),
                arch: "amd64".to_owned(),
                installed: Some("1".to_owned()),
                version: "2".to_owned(),
                why: rules.objection(found).unwrap(),
                security: false,
            }
        };
        let origins = vec!["o=Debian,n=${codename}".to_owned()];
        assert_eq!(kernel_left_out(&[kept("pve-manager")], origins.clone()), None);
        let found = kernel_left_out(&[kept("pve-manager"), kept("proxmox-kernel-6.8")], origins);
        let text = found.unwrap();
        let line = r#"packages.origins = ["o=Debian,n=${codename}", "o=Proxmox,n=bookworm"]"#;
        assert!(text.ends_with(line), "{text}");
    }

    #[test]
    fn one_of_several_mirrors_is_enough_for_a_site() {
        let mirrored = Release {
            site: "mirror.example.com deb.example.com".into(),
            ..release("Debian", "x", "bookworm", "Debian")
        };
        let is = |text| Pattern::parse(text).unwrap().matches(&mirrored, &debian());
        assert!(is("site=deb.example.com") && !is("site=example.com"));
    }

    #[test]
    fn every_part_of_a_pattern_must_match_and_a_star_is_anything() {
        let docker = release("Docker", "bookworm", "", "Docker CE");
        for (text, expected) in [
            ("o=Docker", true),
            ("origin=Docker, suite=${codename}", true),
            ("o=Docker,a=${distro_codename},l=Docker*", true),
            ("o=Docker,site=*.example.com", true),
            ("o=Docker\\,n=bookworm", false),
            ("o=Docker,c=test", false),
            ("o=docker", false),
            ("o=${distro_id}", false),
            ("n=*", true),
        ] {
            let pattern = Pattern::parse(text).unwrap();
            assert_eq!(pattern.matches(&docker, &debian()), expected, "{text}");
        }
        let inc = release("Docker, Inc.", "bookworm", "", "");
        let pattern = Pattern::parse("o=Docker\\, *,a=${codename}").unwrap();
        assert!(pattern.matches(&inc, &debian()) && !pattern.matches(&docker, &debian()));
        for (text, words) in [
            ("Docker", "has no \"=\""),
            ("", "has no \"=\""),
            ("o=Docker,", "has no \"=\""),
            ("x=Docker", "is none of"),
            ("o=", "has no value"),
            ("o=${release}", "${release} is neither"),
        ] {
            let error = Pattern::parse(text).unwrap_err().to_string();
            assert!(error.contains(words), "{text}: {error}");
        }
    }

    #[test]
    fn names_are_denied_before_anything_else_and_what_is_new_need_not_be_allowed() {
        let rules = Rules {
            allow: vec!["lib*".into(), "a".into()],
            deny: vec!["libx*".into()],
            new_dependencies: false,
            ..Rules::of(&Origins::All, debian()).unwrap()
        };
        let code = |rules: &Rules, name: &str, is_new| {
            let candidate = Candidate { name, arch: "all", version: "1", is_new, releases: &[] };
            rules.objection(candidate).map(|why| why.code.to_string()).unwrap_or_default()
        };
        for (name, is_new, expected) in [
            ("a", false, ""),
            ("liba", false, ""),
            ("libx1", false, "denied"),
            ("b", false, "not-allowed"),
            ("liba", true, "new"),
            ("libx1", true, "denied"),
        ] {
            assert_eq!(code(&rules, name, is_new), expected, "{name}");
        }
        let open = Rules { new_dependencies: true, ..rules };
        assert_eq!(code(&open, "b", true), "", "a new dependency need not match packages.allow");
    }

    #[test]
    fn what_the_canary_has_not_verified_is_refused_though_its_archive_is_good() {
        let rules = Rules {
            canary: Some(("canary".into(), Ripe::default())),
            ..Rules::of(&Origins::All, debian()).unwrap()
        };
        let candidate =
            Candidate { name: "a", arch: "all", version: "1", is_new: true, releases: &[] };
        let why = rules.objection(candidate).unwrap();
        assert_eq!(
            (why.code.as_str(), why.text.as_str()),
            ("canary", "no node of canary has verified 1")
        );
    }

    #[test]
    fn unstable_is_the_distribution_only_on_a_debian_without_a_version() {
        let sid = [release("Debian", "unstable", "sid", "Debian")];
        let takes = |text| allowed(&Origins::Distribution, Distribution::parse(text), &sid);
        assert!(takes("ID=debian\nVERSION_CODENAME=forky\n"));
        assert!(!takes("ID=debian\nVERSION_CODENAME=trixie\nVERSION_ID=13\n"));
    }
}
