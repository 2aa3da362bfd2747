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
const NEGLECTED: Ages = Ages { current: 300, older: 150, outdated: 40 };
/// Version counts after the first step of a release upgrade.
const HALF: Ages = Ages { current: 220, older: 230, outdated: 180 };
const WHOLE: Ages = Ages { current: 450, older: 0, outdated: 0 };

/// Parses comma-separated archives of the form `ORIGIN CODENAME VERSION PRIORITY`. `-` stands for
/// an empty field.
fn sources(text: &str) -> Vec<Source> {
    let source = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [origin, codename, version, priority] = words[..] else { panic!("{line}") };
        let word = |word: &str| if word == "-" { String::new() } else { word.to_owned() };
        let release = Release {
            origin: origin.replace('_', " "),
            codename: word(codename),
            suite: "stable".to_owned(),
            ..Release::default()
        };
        Source { release, version: word(version), priority: priority.parse().unwrap() }
    };
    text.split(", ").filter(|line| !line.is_empty()).map(source).collect()
}

fn look(before: Option<Memory>, os_release: &str, archives: &str, ages: Ages) -> Memory {
    let look = Look::new(before, &Distribution::parse(os_release), &sources(archives));
    let ages = if look.in_question().is_some() { ages } else { Ages::default() };
    look.judge(ages, false)
}

fn to(memory: &Memory) -> String {
    let to = memory.upgrade().map(|upgrade| upgrade.to.iter().cloned().collect::<Vec<_>>());
    to.unwrap_or_default().join(" ")
}

#[test]
fn another_release_in_place_of_the_known_one_is_an_upgrade_and_ordinary_things_are_none() {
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
        ("a derivative's base is upgraded", (MINT, mint), (MINT, "Ubuntu plucky 25.04 500"), "plucky"),
        ("new base, same own archive", (MINT, mint), (MINT, &mint.replace("noble", "plucky")), "plucky"),
        ("a derivative with unknown base", (DERIVED, DEBIAN_12), (DERIVED, DEBIAN_12), ""),
        ("the unknown base is upgraded", (DERIVED, DEBIAN_12), (DERIVED, DEBIAN_13), "trixie"),
    ] {
        let before = look(None, os, archives, NEGLECTED);
        assert_eq!(to(&before), "", "{name}: at first");
        let now = look(Some(before.clone()), new_os, new_archives, HALF);
        assert_eq!(to(&now), expected, "{name}");
        let later = look(Some(now), new_os, new_archives, HALF);
        assert_eq!(to(&later), expected, "{name}: later");
        let back = look(Some(later), os, archives, HALF);
        assert_eq!((to(&back), back.codename), (String::new(), before.codename), "{name}: back");
    }
}

#[test]
fn who_comes_in_the_middle_sees_it_by_the_packages() {
    let both = format!("{DEBIAN_13}, Debian bookworm 12.4 500");
    let few = Ages { current: 2, older: 9, outdated: 9 };
    for (os, archives, ages, expected) in [
        (BOOKWORM, DEBIAN_12, NEGLECTED, ""),
        (BOOKWORM, DEBIAN_13, NEGLECTED, "trixie"),
        (TRIXIE, DEBIAN_13, HALF, "trixie"),
        (TRIXIE, DEBIAN_13, few, ""),
        (TRIXIE, DEBIAN_13, WHOLE, ""),
        (TRIXIE, &both, WHOLE, ""),
        (TRIXIE, DEBIAN_12, NEGLECTED, "bookworm"),
        (FORKY, "Debian sid - 500", HALF, ""),
        ("ID=debian\n", DEBIAN_12, HALF, ""),
    ] {
        let mut memory = look(None, os, archives, ages);
        for _ in 0..2 {
            assert_eq!(to(&memory), expected, "{os} {archives} {ages:?}");
            memory = look(Some(memory), os, archives, ages);
        }
        assert_eq!(to(&look(Some(memory), os, archives, WHOLE)), "", "{os} {archives}: done");
    }
}

#[test]
fn an_upgrade_is_over_when_nothing_is_left_of_it_or_somebody_says_so() {
    let at = Timestamp::UNIX_EPOCH;
    let parse = Distribution::parse;
    let stable = look(None, BOOKWORM, DEBIAN_12, NEGLECTED);
    let mut begun = look(Some(stable.clone()), BOOKWORM, DEBIAN_13, HALF);
    let refused = begun.confirm("trixie", "anna", at, &parse(BOOKWORM)).unwrap_err().to_string();
    assert!(refused.starts_with("this machine still runs bookworm"), "{refused}");
    let text = begun.upgrade().unwrap().objection().text;
    assert!(text.starts_with("the sources name trixie and no longer bookworm"), "{text}");

    let mut half = look(Some(begun), TRIXIE, DEBIAN_13, HALF);
    let text = half.upgrade().unwrap().objection().text;
    assert!(text.contains("an upgrade from bookworm to trixie"), "{text}");
    assert!(text.ends_with("(`rebootctl allow trixie`)"), "{text}");
    let unfinished = Look::new(Some(half.clone()), &parse(TRIXIE), &sources(DEBIAN_13));
    assert_eq!(to(&unfinished.judge(WHOLE, true)), "trixie", "dpkg has something left to do");
    let unknown = Look::new(Some(half.clone()), &parse(TRIXIE), &sources(DEBIAN_13));
    assert_eq!(to(&unknown.judge(Ages::default(), false)), "trixie", "nothing is known");
    let whole = look(Some(half.clone()), TRIXIE, DEBIAN_13, WHOLE);
    assert_eq!((to(&whole), whole.releases()), (String::new(), &["trixie".to_owned()].into()));

    assert!(half.confirm("forky", "anna", at, &parse(TRIXIE)).is_err());
    assert_eq!(half.confirm("trixie", "anna", at, &parse(TRIXIE)), Ok(true));
    assert_eq!(half.confirm("trixie", "berta", at, &parse(TRIXIE)), Ok(false));
    let after = look(Some(half), TRIXIE, DEBIAN_13, HALF);
    assert_eq!(to(&after), "");
    assert_eq!(after.confirmed.map(|said| said.by), Some("anna".to_owned()));
    // A derivative's upgrade is confirmed by the base release's codename, although os-release has a
    // different one.
    let derived = look(None, DERIVED, DEBIAN_12, NEGLECTED);
    let mut derived = look(Some(derived), DERIVED, DEBIAN_13, HALF);
    let upgrade = derived.upgrade().unwrap();
    assert_eq!((upgrade.from.as_str(), upgrade.home.as_str()), ("bookworm", "seven"));
    assert_eq!(derived.confirm("trixie", "anna", at, &parse(DERIVED)), Ok(true));
    // State that an earlier version of lockkeeper wrote is still readable.
    let old = r#"{"schema": 1, "codename": "bookworm", "releases": ["bookworm"]}"#;
    let old: Memory = serde_json::from_str(old).unwrap();
    assert_eq!(to(&look(Some(old), BOOKWORM, DEBIAN_13, HALF)), "trixie");
}

#[test]
fn the_program_is_told_from_its_package() {
    for (version, expected) in [
        ("1:9.18.28+dfsg-1~deb12u2", "9.18.28"),
        ("12.4+deb12u9", "12.4"),
        ("2.39-0ubuntu8.3", "2.39"),
        ("1.21.1ubuntu2.3", "1.21.1"),
        ("252.38-1~deb12u1", "252.38"),
    ] {
        assert_eq!(program(version), expected);
    }
    let mut ages = Ages::default();
    ages.add_older("2.36-9+deb12u1", "2.36-9+deb12u9");
    ages.add_older("2.36-9", "2.41-12");
    assert_eq!(ages, Ages { current: 0, older: 2, outdated: 1 });
}
