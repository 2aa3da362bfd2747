//! Tests update checks at each step of a manual upgrade to the next Debian release.

use jiff::Timestamp;
use lockkeeper_api::executor::UpdateCheckReport;
use lockkeeper_apt::release_upgrade;
use lockkeeper_core::packages::{kept_back::KeepBackCode, origin::AllowedOrigins};
use lockkeeper_host::os_release;

use super::{
    archive::{Archive, Package},
    check_with,
    system::System,
    version_changes,
};

const BOOKWORM: &str = "ID=debian\nVERSION_ID=12\nVERSION_CODENAME=bookworm\n";
const TRIXIE: &str = "ID=debian\nVERSION_ID=13\nVERSION_CODENAME=trixie\n";

fn debian_archive(codename: &str, version: &str, packages: &[Package]) -> Archive {
    let release_fields =
        [("Origin", "Debian"), ("Suite", "stable"), ("Codename", codename), ("Version", version)];
    Archive::with_release_fields(&release_fields, packages)
}

fn packages_at(version: &str) -> [Package; 3] {
    ["base", "lib", "own"].map(|name| Package::new(name, version))
}

/// Returns the planned changes, and the reason given for the first package that is kept back
/// because it belongs to a newer Debian release.
async fn check_origins(system: &System, origins: AllowedOrigins) -> (Vec<String>, String) {
    let report = check_with(&system.layout, |packages| packages.origins = origins).await.unwrap();
    let UpdateCheckReport { plan, kept_back, .. } = report;
    let mut too_new =
        kept_back.into_iter().filter(|kept| kept.why.code == KeepBackCode::NewRelease);
    let text = too_new.next().map_or_default(|kept| kept.why.text);
    (plan.as_ref().map_or_default(version_changes), text.into())
}

#[tokio::test]
async fn nothing_of_the_next_release_is_planned_until_the_upgrade_is_done() {
    let old = debian_archive("bookworm", "12.4", &packages_at("1.0"));
    let system = System::with(&old, &["base", "lib", "own"]);
    system.write("etc/os-release", BOOKWORM);
    old.publish(&[Package::new("base", "1.1")]);
    assert_eq!(
        check_origins(&system, AllowedOrigins::All).await.0,
        ["base 1.0 1.1"],
        "a normal update before the upgrade"
    );

    // The admin switches the sources to trixie, but leaves bookworm's security archive among them.
    let new = debian_archive("trixie", "13.0", &packages_at("2.0"));
    let security = debian_archive("bookworm-security", "12", &[Package::new("lib", "1.1")]);
    system.write("etc/apt/sources.list", "");
    system.add_source("new", &new);
    system.add_source("security", &security);
    for os_release in [BOOKWORM, TRIXIE] {
        system.write("etc/os-release", os_release);
        for origins in [AllowedOrigins::All, AllowedOrigins::Distribution, AllowedOrigins::Security]
        {
            let (planned, why) = check_origins(&system, origins.clone()).await;
            assert_eq!(planned, ["lib 1.0 1.1"], "{origins:?} {os_release}");
            assert!(why.contains("from bookworm to trixie"), "{why}");
            assert!(why.contains("`rebootctl allow trixie`"), "{why}");
        }
    }
    // The new release is also reported for packages that a plain `upgrade` would skip, such as held
    // ones.
    system.apt_mark(&["hold", "base", "lib", "own"]);
    let (planned, why) = check_origins(&system, AllowedOrigins::All).await;
    assert!(planned.is_empty() && why.contains("trixie"), "{planned:?} {why}");
    system.apt_mark(&["unhold", "base", "lib", "own"]);

    // A partial upgrade does not count as finished.
    system.apt(&["update"]);
    system.apt(&["install", "base"]);
    assert_eq!(check_origins(&system, AllowedOrigins::All).await.0, ["lib 1.0 1.1"]);
    system.apt(&["dist-upgrade"]);
    assert_eq!(check_origins(&system, AllowedOrigins::All).await, (Vec::new(), String::new()));
    new.publish(&[Package::new("own", "2.1")]);
    assert_eq!(check_origins(&system, AllowedOrigins::Distribution).await.0, ["own 2.0 2.1"]);
}

#[tokio::test]
async fn confirming_the_upgrade_allows_the_remaining_packages_of_the_new_release() {
    let old = debian_archive("bookworm", "12.4", &packages_at("1.0"));
    let system = System::with(&old, &["base", "lib", "own"]);
    system.write("etc/os-release", BOOKWORM);
    let new = debian_archive("trixie", "13.0", &packages_at("2.0"));
    system.write("etc/apt/sources.list", "");
    system.add_source("new", &new);
    // This is the first check, so no earlier release has been recorded.
    let (planned, why) = check_origins(&system, AllowedOrigins::All).await;
    assert!(planned.is_empty() && why.contains("no longer bookworm"), "{planned:?} {why}");
    let layout = &system.layout;
    let confirm_upgrade = || {
        let mut state = release_upgrade::load_distribution_upgrade_state(layout).unwrap().unwrap();
        let result = state.confirm_distribution_upgrade(
            "trixie",
            "anna",
            Timestamp::UNIX_EPOCH,
            &os_release::read_distribution(layout),
        );
        release_upgrade::store_distribution_upgrade_state(layout, &state).unwrap();
        result
    };
    assert!(confirm_upgrade().unwrap_err().to_string().contains("still runs bookworm"));
    system.write("etc/os-release", TRIXIE);
    assert_eq!(confirm_upgrade(), Ok(true));
    let (planned, why) = check_origins(&system, AllowedOrigins::Distribution).await;
    assert_eq!(planned, ["base 1.0 2.0", "lib 1.0 2.0", "own 1.0 2.0"]);
    assert_eq!((why, confirm_upgrade()), (String::new(), Ok(false)));
}
