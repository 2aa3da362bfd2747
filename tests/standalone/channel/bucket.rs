//! Tests publishing to an S3 bucket, using a local S3 server that checks request signatures.

use std::{fs, path::Path};

use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use s3s::{auth::SimpleAuth, service::S3ServiceBuilder};
use s3s_fs::FileSystem;
use tokio::net::TcpListener;

use super::cli::{PACKAGE_SET_JSON, run_failing_with_env, run_ok, run_ok_with_env};

const SECRET: &str = "not-a-secret";

/// Starts an S3 server that keeps its buckets in `dir`, and returns its URL.
async fn start_s3_server(dir: &Path) -> String {
    let mut builder = S3ServiceBuilder::new(FileSystem::new(dir).unwrap());
    builder.set_auth(SimpleAuth::from_single("fleet", SECRET));
    let service = builder.build();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let served =
                http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone());
            tokio::spawn(served);
        }
    });
    format!("http://{address}")
}

#[tokio::test]
async fn publishing_to_a_bucket_uploads_only_new_files() {
    let dir = tempfile::tempdir().unwrap();
    let (channel_dir, store) = (dir.path().join("fleet"), dir.path().join("store"));
    fs::create_dir_all(store.join("bucket")).unwrap();
    fs::create_dir_all(&channel_dir).unwrap();
    let server = start_s3_server(&store).await;
    run_ok(&channel_dir, &["init", "stable"]).await;
    fs::write(channel_dir.join("set.json"), PACKAGE_SET_JSON).unwrap();
    run_ok(&channel_dir, &["add", "1.0.0", "--to", "stable", "--set", "set.json"]).await;

    let s3_env = |secret: &'static str| {
        [
            ("AWS_ACCESS_KEY_ID", "fleet"),
            ("AWS_SECRET_ACCESS_KEY", secret),
            ("AWS_ENDPOINT_URL", server.as_str()),
        ]
    };
    let publish = ["publish", "s3://bucket/prod"];
    let stderr = run_failing_with_env(&channel_dir, &publish, &s3_env("another")).await;
    assert!(stderr.contains("403") && stderr.contains("signature"), "{stderr}");
    let stderr = run_failing_with_env(&channel_dir, &publish, &s3_env(SECRET)[..1]).await;
    assert!(
        stderr.contains("the environment variable AWS_SECRET_ACCESS_KEY is not set"),
        "{stderr}"
    );
    assert!(!store.join("bucket/prod").exists());

    let publish = async |expected: &str| {
        let stdout = run_ok_with_env(&channel_dir, &publish, &s3_env(SECRET)).await;
        assert_eq!(stdout, format!("s3://bucket/prod is up to date: {expected}\n"));
    };
    publish("6 of 6 files are new").await;
    publish("0 of 6 files are new").await;
    let verify = ["verify", "../store/bucket/prod", "--root", "public/metadata/1.root.json"];
    assert!(run_ok(&channel_dir, &verify).await.contains("stable\n  1.0.0"));
    run_ok(&channel_dir, &["refresh"]).await;
    publish("2 of 6 files are new").await;
    run_ok(&channel_dir, &verify).await;

    // A file that nothing lists is deleted along with the next change.
    let unlisted = store.join("bucket/prod/targets").join(format!("{}.old+1.deb", "ab".repeat(32)));
    fs::write(&unlisted, "old").unwrap();
    run_ok(&channel_dir, &["refresh"]).await;
    publish("2 of 6 files are new, 1 old ones deleted").await;
    assert!(!unlisted.exists());

    let target_path = |file: &str| channel_dir.join("public/targets").join(file);
    fs::write(target_path("a.data"), vec![7; 3_000_000]).unwrap();
    publish("1 of 7 files are new").await;
    publish("0 of 7 files are new").await;
    let sent = fs::read(
        store.join("bucket/prod/targets").join(target_path("a.data").file_name().unwrap()),
    );
    assert!(sent.unwrap() == vec![7; 3_000_000]);
    let huge = fs::File::create(target_path("b.data")).unwrap();
    huge.set_len((5 << 30) + 1).unwrap();
    let stderr =
        run_failing_with_env(&channel_dir, &["publish", "s3://bucket/prod"], &s3_env(SECRET)).await;
    assert!(
        stderr.contains("has 5368709121 bytes, but a bucket accepts at most 5 GiB"),
        "{stderr}"
    );
}
