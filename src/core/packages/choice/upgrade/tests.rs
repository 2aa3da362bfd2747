//! Tests the detection and confirmation of upgrades to another distribution release.

use super::*;

const BOOKWORM: &str = "ID=debian\nVERSION_ID=\"12\"\nVERSION_CODENAME=bookworm\n";
const TRIXIE: &str = "ID=debian\nVERSION_ID=\"13\"\nVERSION_CODENAME=trixie\n";
/// Debian's testing and unstable have no version.
const FORKY: &str = "ID=debian\nVERSION_CODENAME=forky\n";
const DUKE: &str = "ID=debian\nVERSION_CODENAME=duke\n";
const JAMMY: &str = "ID=ubuntu\nID_LIKE=debian\nVERSION_ID=\"22.04\"\nVERSION_CODENAME=jammy\n\
                     UBUNTU_CODENAME=jammy\n";
const NOBLE: &str = "ID=ubuntu\nID_LIKE=debian\nVERSION_ID=\"24.04\"\nVERSION_CODENAME=noble\n\
                     UBUNTU_CODENAME=noble\n";
const MINT: &str = "ID=linuxmint\nID_LIKE=\"ubuntu debian\"\nVERSION_ID=\"22\"\n\
                    VERSION_CODENAME=wilma\nUBUNTU_CODENAME=noble\n";
const DERIVED: &str = "ID=own\nID_LIKE=debian\nVERSION_ID=7\nVERSION_CODENAME=seven\n";

const DEBIAN_12: &str = "Debian bookworm 12.4 500, Debian bookworm-security 12 500, \
                         Debian bookworm-updates 12-updates 500";
const DEBIAN_13: &str = "Debian trixie 13.0 500, Debian trixie-security 13 500";

/// Version counts of a stable system that has not been updated for a long time.
const NEGLECTED: VersionCounts = VersionCounts { current: 300, older: 150, outdated: 40 };
/// Version counts after the first step of a release upgrade.
const HALF_UPGRADED: VersionCounts = VersionCounts { current: 220, older: 230, outdated: 180 };
const FULLY_UPGRADED: VersionCounts = VersionCounts { current: 450, older: 0, outdated: 0 };

/// Parses comma-separated archives of the form `ORIGIN CODENAME VERSION PRIORITY`. `-` stands for
/// an empty field.
fn sources(text: &str) -> Vec<ConfiguredArchive> {
    let source = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [origin, codename, version, priority] = words[..] else { panic!("{line}") };
        let word = |word: &str| if word == "-" { String::new() } else { word.to_owned() };
        let release = ArchiveRelease {
            origin: origin.replace('_', " "),
            codename: word(codename),
            suite: "stable".to_owned(),
            ..ArchiveRelease::default()
        };
        ConfiguredArchive { release, version: word(version), priority: priority.parse().unwrap() }
    };
    text.split(", ").filter(|line| !line.is_empty()).map(source).collect()
}

fn detect_upgrade(
    before: Option<ReleaseState>,
    os_release: &str,
    archives: &str,
    counts: VersionCounts,
) -> ReleaseState {
    let comparison =
        ReleaseComparison::new(before, &Distribution::parse(os_release), &sources(archives));
    let counts =
        if comparison.possible_targets().is_some() { counts } else { VersionCounts::default() };
    comparison.into_state(counts, false)
}

fn upgrade_targets(memory: &ReleaseState) -> String {
    let to = memory.upgrade().map(|upgrade| upgrade.to.iter().cloned().collect::<Vec<_>>());
    to.unwrap_or_default().join(" ")
}

#[test]
fn a_new_release_is_an_upgrade_but_ordinary_source_changes_are_not() {
    let both = format!("{DEBIAN_12}, {DEBIAN_13}");
    let pinned = format!("{DEBIAN_12}, Debian trixie 13.0 100");
    let preferred = "Debian bookworm 12.4 990, Debian trixie 13.0 500";
    let more = format!(
        "{DEBIAN_12}, Debian_Backports bookworm-backports - 100, Docker bookworm - 500, \
         apt.postgresql.org bookworm-pgdg - 500, Vendor xyz 9 500, Vendor - - 500"
    );
    let ubuntu = |codename: &str, version: &str| {
        format!("Ubuntu {codename} {version} 500, UbuntuESM {codename} {version} 510")
    };
    let (jammy, noble) = (ubuntu("jammy", "22.04"), ubuntu("noble", "24.04"));
    let mint = "linuxmint wilma 22 700, Ubuntu noble 24.04 500";
    let sid = "Debian sid - 500, Debian rc-buggy - 1";
    let testing = "Debian forky - 500";
    for (name, (os, archives), (new_os, new_archives), expected) in [
        ("nothing changes", (BOOKWORM, DEBIAN_12), (BOOKWORM, DEBIAN_12), ""),
        ("a point release", (BOOKWORM, DEBIAN_12), (BOOKWORM, "Debian bookworm 12.9 500"), ""),
        ("third-party archives are added", (BOOKWORM, DEBIAN_12), (BOOKWORM, &more), ""),
        ("the sources were changed", (BOOKWORM, DEBIAN_12), (BOOKWORM, DEBIAN_13), "trixie"),
        ("the first step was done", (BOOKWORM, DEBIAN_12), (TRIXIE, DEBIAN_13), "trixie"),
        ("new sources beside the old", (BOOKWORM, DEBIAN_12), (BOOKWORM, &both), "trixie"),
        ("both sources, first step done", (BOOKWORM, DEBIAN_12), (TRIXIE, &both), "trixie"),
        ("the sources were changed back", (BOOKWORM, DEBIAN_12), (TRIXIE, DEBIAN_12), "trixie"),
        ("another release at low priority", (BOOKWORM, DEBIAN_12), (BOOKWORM, &pinned), ""),
        ("a preferred release", (BOOKWORM, DEBIAN_12), (BOOKWORM, preferred), ""),
        ("the pinned release takes over", (BOOKWORM, &pinned), (BOOKWORM, DEBIAN_13), "trixie"),
        ("an old source comes back", (TRIXIE, DEBIAN_13), (TRIXIE, &both), ""),
        ("no archive for a while", (BOOKWORM, DEBIAN_12), (BOOKWORM, ""), ""),
        ("unstable", (FORKY, sid), (DUKE, sid), ""),
        ("testing, by that name", (FORKY, testing), (DUKE, "Debian duke - 500"), ""),
        ("from stable to unstable", (BOOKWORM, DEBIAN_12), (BOOKWORM, sid), "sid"),
        ("Ubuntu", (JAMMY, &jammy), (JAMMY, &jammy), ""),
        ("the next Ubuntu", (JAMMY, &jammy), (NOBLE, &noble), "noble"),
        ("a derivative", (MINT, mint), (MINT, mint), ""),
        (
            "a derivative's base is upgraded",
            (MINT, mint),
            (MINT, "Ubuntu plucky 25.04 500"),
            "plucky",
        ),
        (
            "new base, same own archive",
            (MINT, mint),
            (MINT, &mint.replace("noble", "plucky")),
            "plucky",
        ),
        ("a derivative with unknown base", (DERIVED, DEBIAN_12), (DERIVED, DEBIAN_12), ""),
        ("the unknown base is upgraded", (DERIVED, DEBIAN_12), (DERIVED, DEBIAN_13), "trixie"),
    ] {
        let before = detect_upgrade(None, os, archives, NEGLECTED);
        assert_eq!(upgrade_targets(&before), "", "{name}: at first");
        let now = detect_upgrade(Some(before.clone()), new_os, new_archives, HALF_UPGRADED);
        assert_eq!(upgrade_targets(&now), expected, "{name}");
        let later = detect_upgrade(Some(now), new_os, new_archives, HALF_UPGRADED);
        assert_eq!(upgrade_targets(&later), expected, "{name}: later");
        let back = detect_upgrade(Some(later), os, archives, HALF_UPGRADED);
        assert_eq!(
            (upgrade_targets(&back), back.codename),
            (String::new(), before.codename),
            "{name}: back"
        );
    }
}

#[test]
fn without_stored_state_an_upgrade_is_detected_from_package_versions() {
    let both = format!("{DEBIAN_13}, Debian bookworm 12.4 500");
    let few = VersionCounts { current: 2, older: 9, outdated: 9 };
    for (os, archives, ages, expected) in [
        (BOOKWORM, DEBIAN_12, NEGLECTED, ""),
        (BOOKWORM, DEBIAN_13, NEGLECTED, "trixie"),
        (TRIXIE, DEBIAN_13, HALF_UPGRADED, "trixie"),
        (TRIXIE, DEBIAN_13, few, ""),
        (TRIXIE, DEBIAN_13, FULLY_UPGRADED, ""),
        (TRIXIE, &both, FULLY_UPGRADED, ""),
        (TRIXIE, DEBIAN_12, NEGLECTED, "bookworm"),
        (FORKY, "Debian sid - 500", HALF_UPGRADED, ""),
        ("ID=debian\n", DEBIAN_12, HALF_UPGRADED, ""),
    ] {
        let mut memory = detect_upgrade(None, os, archives, ages);
        for _ in 0..2 {
            assert_eq!(upgrade_targets(&memory), expected, "{os} {archives} {ages:?}");
            memory = detect_upgrade(Some(memory), os, archives, ages);
        }
        assert_eq!(
            upgrade_targets(&detect_upgrade(Some(memory), os, archives, FULLY_UPGRADED)),
            "",
            "{os} {archives}: done"
        );
    }
}

#[test]
fn an_upgrade_ends_when_all_packages_are_upgraded_or_it_is_confirmed() {
    let at = Timestamp::UNIX_EPOCH;
    let parse = Distribution::parse;
    let stable = detect_upgrade(None, BOOKWORM, DEBIAN_12, NEGLECTED);
    let mut begun = detect_upgrade(Some(stable.clone()), BOOKWORM, DEBIAN_13, HALF_UPGRADED);
    let refused = begun.confirm("trixie", "anna", at, &parse(BOOKWORM)).unwrap_err().to_string();
    assert!(refused.starts_with("this machine still runs bookworm"), "{refused}");
    let text = begun.upgrade().unwrap().keep_back_reason().text;
    assert!(text.starts_with("the sources name trixie and no longer bookworm"), "{text}");

    let mut half = detect_upgrade(Some(begun), TRIXIE, DEBIAN_13, HALF_UPGRADED);
    let text = half.upgrade().unwrap().keep_back_reason().text;
    assert!(text.contains("an upgrade from bookworm to trixie"), "{text}");
    assert!(text.ends_with("(`rebootctl allow trixie`)"), "{text}");
    let unfinished =
        ReleaseComparison::new(Some(half.clone()), &parse(TRIXIE), &sources(DEBIAN_13));
    assert_eq!(
        upgrade_targets(&unfinished.into_state(FULLY_UPGRADED, true)),
        "trixie",
        "dpkg has something left to do"
    );
    let unknown = ReleaseComparison::new(Some(half.clone()), &parse(TRIXIE), &sources(DEBIAN_13));
    assert_eq!(
        upgrade_targets(&unknown.into_state(VersionCounts::default(), false)),
        "trixie",
        "nothing is known"
    );
    let complete = detect_upgrade(Some(half.clone()), TRIXIE, DEBIAN_13, FULLY_UPGRADED);
    assert_eq!(
        (upgrade_targets(&complete), complete.releases()),
        (String::new(), &["trixie".to_owned()].into())
    );

    assert!(half.confirm("forky", "anna", at, &parse(TRIXIE)).is_err());
    assert_eq!(half.confirm("trixie", "anna", at, &parse(TRIXIE)), Ok(true));
    assert_eq!(half.confirm("trixie", "berta", at, &parse(TRIXIE)), Ok(false));
    let after = detect_upgrade(Some(half), TRIXIE, DEBIAN_13, HALF_UPGRADED);
    assert_eq!(upgrade_targets(&after), "");
    assert_eq!(after.confirmed.map(|confirmation| confirmation.by), Some("anna".to_owned()));
    // A derivative's upgrade is confirmed by the base release's codename, although os-release has a
    // different one.
    let derived = detect_upgrade(None, DERIVED, DEBIAN_12, NEGLECTED);
    let mut derived = detect_upgrade(Some(derived), DERIVED, DEBIAN_13, HALF_UPGRADED);
    let upgrade = derived.upgrade().unwrap();
    assert_eq!((upgrade.from.as_str(), upgrade.original_codename.as_str()), ("bookworm", "seven"));
    assert_eq!(derived.confirm("trixie", "anna", at, &parse(DERIVED)), Ok(true));
    // State that an earlier version of lockkeeper wrote is still readable.
    let old = r#"{"schema": 1, "codename": "bookworm", "releases": ["bookworm"]}"#;
    let old: ReleaseState = serde_json::from_str(old).unwrap();
    assert_eq!(
        upgrade_targets(&detect_upgrade(Some(old), BOOKWORM, DEBIAN_13, HALF_UPGRADED)),
        "trixie"
    );
}

#[test]
fn upstream_version_ignores_epoch_and_packaging_suffixes() {
    for (version, expected) in [
        ("1:9.18.28+dfsg-1~deb12u2", "9.18.28"),
        ("12.4+deb12u9", "12.4"),
        ("2.39-0ubuntu8.3", "2.39"),
        ("1.21.1ubuntu2.3", "1.21.1"),
        ("252.38-1~deb12u1", "252.38"),
    ] {
        assert_eq!(upstream_version(version), expected);
    }
    let mut ages = VersionCounts::default();
    ages.add_older("2.36-9+deb12u1", "2.36-9+deb12u9");
    ages.add_older("2.36-9", "2.41-12");
    assert_eq!(ages, VersionCounts { current: 0, older: 2, outdated: 1 });
}
