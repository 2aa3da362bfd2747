//! Tests that old releases leave a channel, and that their files stay while a machine may be downloading them.

use std::{fs, path::Path, time::Duration};

use lockkeeper_channel::metadata::list_channel_files;
use lockkeeper_host::clock;
use lockkeeper_publish::{cleanup::clean_directory, upload::publish_channel};

use super::{
    cli::{run_failing, run_ok},
    images::random_bytes,
    lab::ChannelFixture,
};

const AFTER_THE_SIGNATURES: Duration = Duration::from_hours(15 * 24);

fn count_files(base: &Path, ending: &str) -> usize {
    list_channel_files(base).unwrap().iter().filter(|file| file.ends_with(ending)).count()
}

#[tokio::test]
async fn removed_releases_are_deleted_everywhere_once_their_signatures_have_expired() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, www) = (dir.path(), dir.path().join("www"));
    let (target, root) = (www.to_str().unwrap(), "keys/1.root.json");
    let mirror = ["mirror", target, "mirror", "--root", root];
    run_ok(dir, &["init", "alpha", "stable"]).await;
    for (seed, version) in (1..).zip(["1.0.0", "2.0.0", "3.0.0", "4.0.0", "5.0.0"]) {
        fs::write(dir.join("image"), random_bytes(seed, 10_000)).unwrap();
        run_ok(
            dir,
            &[
                "add",
                version,
                "--to",
                "stable",
                "--image",
                "image",
                "--image-for",
                "debian bookworm amd64",
            ],
        )
        .await;
    }
    run_ok(dir, &["promote", "1.0.0", "--from", "stable", "--to", "alpha"]).await;
    run_ok(dir, &["publish", target]).await;
    run_ok(dir, &mirror).await;
    fs::write(www.join("targets/index.html"), "not ours").unwrap();

    assert!(run_failing(dir, &["remove", "4.0.0"]).await.contains("a recall may need it"));
    run_ok(dir, &["remove", "3.0.0"]).await;
    let said = run_ok(dir, &["prune", "--keep", "1"]).await;
    assert!(
        said.contains(
            "1.0.0 is removed from stable\n2.0.0 is removed from stable\n4.0.0 stays in stable"
        ),
        "{said}"
    );
    run_ok(dir, &["publish", target]).await;
    run_ok(dir, &mirror).await;
    let copies = [www.clone(), dir.join("public"), dir.join("mirror")];
    assert_eq!(copies.each_ref().map(|copy| count_files(copy, ".data")), [5; 3]);

    run_ok(dir, &["refresh"]).await;
    for copy in &copies {
        fs::write(copy.join("metadata/.99.targets.json.new"), "cut off by a power cut").unwrap();
    }
    let later = clock::wall_clock_now() + AFTER_THE_SIGNATURES;
    publish_channel(dir, target, later).await.unwrap();
    clean_directory(&dir.join("mirror"), later).await.unwrap();
    for copy in &copies {
        let counts = [".data", ".targets.json", "channel-stable.json", ".new"]
            .map(|ending| count_files(copy, ending));
        assert_eq!(counts, [3, 1, 1, 0], "{}", copy.display());
        run_ok(dir, &["verify", copy.to_str().unwrap(), "--root", root]).await;
    }
    assert!(www.join("targets/index.html").exists());

    // Without the metadata, nothing is known to be obsolete.
    fs::write(www.join("metadata/timestamp.json"), "{").unwrap();
    assert!(clean_directory(&www, later).await.is_err());
    assert_eq!(count_files(&www, ".data"), 3);
}

#[tokio::test]
async fn releases_whose_files_were_deleted_by_hand_stop_neither_a_copy_nor_their_removal() {
    let lab = ChannelFixture::new().await;
    for version in ["2.0.0", "3.0.0", "4.0.0"] {
        lab.publish(version).await;
    }
    let (public, laptop) = (lab.channel_dir().join("public"), lab.dir.path().join("laptop"));
    for file in list_channel_files(&public).unwrap() {
        if file.ends_with("release-1.0.0.json") || file.ends_with("release-2.0.0.json") {
            fs::remove_file(public.join(file)).unwrap();
        }
    }
    fs::create_dir(&laptop).unwrap();
    fs::rename(lab.channel_dir().join("keys"), laptop.join("keys")).unwrap();
    let (pull, publish) = (["pull", lab.server.url.as_str()], ["publish", "../channel/public"]);
    assert!(run_failing(&laptop, &pull).await.starts_with("the rest was copied"));
    assert!(run_failing(&laptop, &publish).await.contains("`rebootctl channel remove`"));
    for command in [&["remove", "1.0.0"], &["remove", "2.0.0"], &publish, &pull] {
        run_ok(&laptop, command).await;
    }
    assert_eq!(lab.offered_versions().await.unwrap(), ["3.0.0", "4.0.0"]);
}
