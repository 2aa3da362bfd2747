//! Tests a channel that runs by itself, from a list of packages and an archive to a node's installation.

use std::{fs, os::unix::fs::PermissionsExt as _, path::PathBuf};

use lockkeeper_config::settings::RemovalPolicy;
use lockkeeper_core::packages::{origin::AllowedOrigins, plan::PackageInclusionReason};
use lockkeeper_packages::distribution_and_arch;
use lockkeeper_releases::release::Release;
use semver::Version;

use super::{
    archive::{Archive, Package, readable_temp_dir},
    channel_fixture::{ChannelFixture, concern},
    kept_packages::{add_and_keep, download, rebootctl},
    system::System,
    version_changes,
};

/// Returns a node with alpha and beta 1.0 from a security archive, and a channel whose list has both.
async fn fixture() -> ChannelFixture {
    let (distribution, arch) = distribution_and_arch().await.unwrap();
    let (id, codename) = (distribution.id, distribution.codename);
    let (origin, suite) = (id[..1].to_uppercase() + &id[1..], format!("{codename}-security"));
    let fields =
        [("Origin", &*origin), ("Label", "Security"), ("Suite", &suite), ("Codename", &suite)];
    let archive = Archive::with_release_fields(
        &fields,
        &["alpha", "beta"].map(|name| Package::new(name, "1.0")),
    );
    let node = System::new(&archive);
    node.write("etc/apt.conf", &(node.read("etc/apt.conf") + "APT::Default-Release \"\";\n"));
    node.apt(&["update"]);
    node.apt(&["install", "alpha", "beta"]);
    let origins = AllowedOrigins::Patterns(vec![format!("o={origin}")]);
    let (dir, removals) = (readable_temp_dir(), RemovalPolicy::Refuse);
    let fixture = ChannelFixture { dir, archive, node, trust_packages: true, origins, removals };
    let dir = fixture.dir.path().join("channel");
    for part in ["lists", "sources"] {
        fs::create_dir_all(dir.join(part)).unwrap();
    }
    let key = fixture.dir.path().join("key.gpg");
    fs::write(&key, fixture.archive.public_key()).unwrap();
    fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
    let line = fixture
        .archive
        .source_line()
        .replace("deb ", &format!("deb [signed-by={}] ", key.display()));
    fs::write(dir.join(format!("sources/{id}-{codename}.list")), line).unwrap();
    fs::write(
        dir.join(format!("lists/{id}-{codename}-{arch}.list")),
        "\u{feff}alpha\t1.0\r\nbeta # a comment\n",
    )
    .unwrap();
    rebootctl(&fixture, &["init", "stable", "--publish", "../www"]);
    fixture
}

fn replace_in_archive(fixture: &ChannelFixture, packages: &[Package]) {
    for package in packages {
        fixture.archive.delete_package(package.name());
    }
    fixture.archive.publish(packages);
}

fn latest_release(fixture: &ChannelFixture) -> Release {
    let publisher = fixture.publisher();
    let version = publisher.channel_listing("stable").unwrap().releases.pop().unwrap().version;
    publisher.find_release(&version).unwrap().unwrap()
}

#[tokio::test]
async fn a_dropped_fix_is_installed_with_the_signature_of_its_archive_however_the_source_names_its_key()
 {
    let fixture = fixture().await;
    replace_in_archive(
        &fixture,
        &[Package::new("alpha", "1.1").field("Depends", "gamma"), Package::new("gamma", "1.0")],
    );
    let said = rebootctl(&fixture, &["run"]);
    assert!(said.contains("is in stable: 3 packages"), "{said}");
    assert!(!rebootctl(&fixture, &["run"]).contains("is in stable"));
    replace_in_archive(&fixture, &[Package::new("alpha", "1.2"), Package::new("gamma", "1.1")]);

    let (trusted, key) = (
        fixture.node.root().join("etc/apt/trusted.gpg.d/lab.gpg"),
        fixture.dir.path().join("key.gpg"),
    );
    let url = format!("file:{}", fixture.archive.path().display());
    let embedded =
        fixture.archive.armored_public_key().replace("\n\n", "\n.\n").replace('\n', "\n ");
    let deb822 =
        |keys: &str| format!("# ours\n\nTypes: deb\nURIs: {url}\nSuites: ./\nSigned-By:{keys}\n");
    let mut previous = PathBuf::from("etc/apt/sources.list");
    for (file, text) in [
        ("sources.list", format!("deb {url} ./\n")),
        (
            "sources.list.d/a.list",
            format!("# ours\ndeb [ signed-by={} ] {url} ./\n", key.display()),
        ),
        ("sources.list.d/b.sources", deb822(&format!(" {}", key.display()))),
        ("sources.list.d/c.sources", deb822(&format!("\n {}", embedded.trim_end()))),
    ] {
        fs::remove_file(fixture.node.root().join(previous)).unwrap();
        previous = PathBuf::from("etc/apt").join(file);
        fixture.node.write(previous.to_str().unwrap(), &text);
        let (report, _) = fixture.check().await;
        let plan = report.plan.unwrap_or_else(|| panic!("{file}: {:?}", report.notes));
        assert_eq!(version_changes(&plan), ["alpha 1.0 1.1", "gamma  1.0"], "{file}");
        assert_eq!(plan.packages[0].inclusion_reason(), PackageInclusionReason::Security);
        let _ = fs::remove_file(&trusted);
    }
    download(&fixture, &fixture.check().await.0.plan.unwrap());
    assert_eq!(fixture.update().await.current, Some(latest_release(&fixture).version));
    assert_eq!(fixture.installed_versions(), ["1.1", "1.0"]);
    assert!(rebootctl(&fixture, &["run"]).contains("alpha 1.2 (security)"));
    fs::remove_dir_all(fixture.archive.path()).unwrap();
    let said = rebootctl(&fixture, &["run"]);
    assert!(said.contains("problem: ") && said.contains("/channel/sources/"), "{said}");
}

#[tokio::test]
async fn a_recall_goes_back_to_dropped_versions_whose_files_the_channel_has() {
    let fixture = fixture().await;
    let install_next_release = async || {
        rebootctl(&fixture, &["run"]);
        download(&fixture, &fixture.check().await.0.plan.unwrap());
        fixture.update().await.current.unwrap().to_string()
    };
    let version_1 = ["dropped", "offered"].map(|name| Package::new(name, "1.0"));
    fixture.archive.publish(&version_1);
    replace_in_archive(&fixture, &[Package::new("alpha", "1.1")]);
    let good = install_next_release().await;

    // The good release's index has these two, and the release itself does not.
    fixture.node.apt(&["update"]);
    fixture.node.apt(&["install", "dropped", "offered"]);
    let lists = fixture.dir.path().join("channel/lists");
    let list = fs::read_dir(lists).unwrap().next().unwrap().unwrap().path();
    fs::write(list, "alpha\nbeta\ndropped\noffered\n").unwrap();
    let alpha = Package::new("alpha", "1.2").field("Depends", "gamma");
    replace_in_archive(&fixture, &[alpha, Package::new("dropped", "1.1")]);
    fixture.archive.publish(&[Package::new("gamma", "1.0"), Package::new("offered", "1.1")]);
    let bad = install_next_release().await;

    let said = rebootctl(&fixture, &["recall", &bad, "--reason", "bad", "--back-to", &good]);
    assert!(said.contains("1 package is downgraded, from the channel"), "{said}");
    let mut plan = fixture.check().await.0.plan.unwrap();
    assert_eq!(version_changes(&plan), ["alpha 1.2 1.1", "offered 1.1 1.0"]);
    assert_eq!(plan.packages[0].inclusion_reason(), PackageInclusionReason::Downgrade);
    plan.packages.truncate(1);
    download(&fixture, &plan);
    let channel = fixture.update().await;
    assert_eq!(fixture.node.version("gamma"), "");
    let text = concern(&channel, "release-recalled");
    assert!(text.ends_with(": dropped is not back at 1.0 (no archive has it)"), "{text}");
}

#[tokio::test]
async fn a_version_that_was_uploaded_twice_is_installed_from_the_file_of_the_release() {
    let fixture = fixture().await;
    let upload =
        |version, text: &str| Package::new("alpha", version).file("build", text.as_bytes());
    let install_release = async || {
        let (report, channel) = fixture.check().await;
        assert_eq!(concern(&channel, "release-incomplete"), "");
        download(&fixture, &report.plan.unwrap());
        fixture.update().await.current.unwrap().to_string()
    };
    replace_in_archive(&fixture, &[upload("1.1", "first")]);
    rebootctl(&fixture, &["run"]);
    // apt merges two files of one size into one version, and keeps others apart.
    replace_in_archive(&fixture, &[upload("1.1", "other")]);
    let good = install_release().await;
    assert_eq!(fixture.node.read("build"), "first");

    replace_in_archive(&fixture, &[upload("1.1", &"long".repeat(9000)), upload("1.2", "bad")]);
    rebootctl(&fixture, &["run"]);
    let bad = install_release().await;
    let said = rebootctl(&fixture, &["recall", &bad, "--reason", "bad", "--back-to", &good]);
    assert!(said.contains("1 package is downgraded, from the channel"), "{said}");
    assert_eq!(install_release().await, good);
    assert_eq!(fixture.node.read("build"), "first");
}

#[tokio::test]
async fn the_release_key_alone_gets_no_package_and_no_image_installed() {
    let mut fixture = fixture().await;
    let fields = fs::read_to_string(fixture.archive.path().join("Release")).unwrap();
    let fields: Vec<_> = fields
        .lines()
        .filter_map(|line| line.split_once(": "))
        .filter(|(name, _)| *name != "Date")
        .collect();
    // Another archive that calls itself the same, and that the publisher is made to trust.
    let forged = Archive::with_release_fields(
        &fields,
        &[Package::new("alpha", "6.6"), Package::new("beta", "1.0")],
    );
    let real = std::mem::replace(&mut fixture.archive, forged);
    fs::write(fixture.dir.path().join("key.gpg"), fixture.archive.public_key()).unwrap();
    let sources = fs::read_dir(fixture.dir.path().join("channel/sources"))
        .unwrap()
        .next()
        .unwrap()
        .unwrap()
        .path();
    let paths = [real.path(), fixture.archive.path()].map(|path| path.to_str().unwrap());
    fs::write(&sources, fs::read_to_string(&sources).unwrap().replace(paths[0], paths[1])).unwrap();

    rebootctl(&fixture, &["run"]);
    let (report, channel) = fixture.check().await;
    assert_eq!(report.plan, None);
    assert!(
        concern(&channel, "release-incomplete")
            .contains("alpha:all 6.6 (none of this machine's archives has signed it)")
    );

    // The node's archive has signed that version now, but not that file.
    real.publish(&[Package::new("alpha", "6.6").file("build", b"real")]);
    let (report, channel) = fixture.check().await;
    assert_eq!(report.plan, None);
    assert!(concern(&channel, "release-incomplete").contains("does not match the digest"));
    real.delete_package("alpha");
    real.publish(&[Package::new("alpha", "1.0")]);

    add_and_keep(&fixture, "9000.0.0", &[("alpha", "6.6")]).await;
    let (report, channel) = fixture.check().await;
    assert_eq!(report.plan, None);
    assert!(
        concern(&channel, "release-incomplete").contains("only its release key vouches for them")
    );

    let assert_is_refused = async |version: &str| {
        let (report, channel) = fixture.check().await;
        assert_eq!((report.plan, channel.current), (None, None::<Version>));
        let refusal = format!("{version} has a system image or archives of its own");
        assert!(channel.held.concat().contains(&refusal), "{:?}", channel.held);
    };
    let image = fixture.dir.path().join("image");
    fs::write(&image, [7; 8192]).unwrap();
    fixture.publish_image("9000.1.0", &image).await;
    assert_is_refused("9000.1.0").await;
    let archive = "deb [signed-by=/usr/share/keyrings/debian-keyring.gpg] http://127.0.0.1:9 a b";
    let content = ["--set", "../set.json", "--keep-packages", "--archive", archive];
    rebootctl(&fixture, &[&["add", "9000.2.0", "--to", "stable"], &content[..]].concat());
    assert_is_refused("9000.2.0").await;
}

#[tokio::test]
async fn an_existing_channel_runs_by_itself_with_a_release_key_that_no_earlier_root_names() {
    let fixture = fixture().await;
    let dir = fixture.dir.path().join("channel");
    let settings = fs::read(dir.join("routine.toml")).unwrap();
    fs::remove_file(dir.join("routine.toml")).unwrap();
    for part in ["keys", "public", "../www"] {
        fs::remove_dir_all(dir.join(part)).unwrap();
    }
    rebootctl(&fixture, &["init", "stable"]);
    fs::write(dir.join("routine.toml"), settings).unwrap();
    let keys = [(); 3].map(|()| {
        let key = fs::read(dir.join("keys/release.pem")).unwrap();
        rebootctl(&fixture, &["renew-root"]);
        key
    });
    assert!(keys[0] != keys[1] && keys[1] == keys[2]);
    assert!(rebootctl(&fixture, &["run"]).contains("is in stable: 2 packages"));
}

#[tokio::test]
async fn a_recall_takes_the_later_releases_with_its_versions_along() {
    let fixture = fixture().await;
    let mut releases = Vec::new();
    for (name, version) in [("alpha", "1.0"), ("alpha", "1.1"), ("beta", "1.1")] {
        replace_in_archive(&fixture, &[Package::new(name, version)]);
        rebootctl(&fixture, &["run"]);
        releases.push(latest_release(&fixture).version.to_string());
    }
    download(&fixture, &fixture.check().await.0.plan.unwrap());
    fixture.update().await;
    assert_eq!(fixture.installed_versions(), ["1.1", "1.1"]);

    // The first release has no earlier one, and the second still has its beta 1.0.
    let said = rebootctl(&fixture, &["recall", &releases[0], "--reason", "slow", "--dry-run"]);
    assert!(said.contains(&format!("{} would be recalled from stable too", releases[1])), "{said}");

    rebootctl(&fixture, &["recall", &releases[1], "--reason", "slow"]);
    let said = rebootctl(
        &fixture,
        &["recall", &releases[1], "--reason", "slow", "--back-to", &releases[0]],
    );
    assert!(said.contains(&format!("{} is recalled from stable too", releases[2])), "{said}");
    assert!(rebootctl(&fixture, &["publish"]).contains("www is up to date"));
    download(&fixture, &fixture.check().await.0.plan.unwrap());
    fixture.update().await;
    assert_eq!(fixture.installed_versions(), ["1.0", "1.0"]);
}
