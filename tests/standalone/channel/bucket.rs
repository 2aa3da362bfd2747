//! Tests publishing to an S3 bucket, using a local S3 server that checks request signatures.

use std::{fs, path::Path};

use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use s3s::{auth::SimpleAuth, service::S3ServiceBuilder};
use s3s_fs::FileSystem;
use tokio::net::TcpListener;

use super::cli::{SET, done, done_with, refused_with};

const SECRET: &str = "not-a-secret";

/// Starts an S3 server that keeps its buckets in `dir`, and returns its URL.
async fn serve(folder: &Path) -> String {
    let mut builder = S3ServiceBuilder::new(FileSystem::new(folder).unwrap());
    builder.set_auth(SimpleAuth::from_single("fleet", SECRET));
    let service = builder.build().into_shared();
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
async fn a_channel_is_published_into_a_bucket_and_what_is_there_is_not_sent_again() {
    let dir = tempfile::tempdir().unwrap();
    let (folder, store) = (dir.path().join("fleet"), dir.path().join("store"));
    fs::create_dir_all(store.join("bucket")).unwrap();
    fs::create_dir_all(&folder).unwrap();
    let server = serve(&store).await;
    done(&folder, &["init", "stable"]).await;
    fs::write(folder.join("set.json"), SET).unwrap();
    done(&folder, &["add", "1.0.0", "--to", "stable", "--set", "set.json"]).await;

    let settings = |secret: &'static str| {
        [
            ("AWS_ACCESS_KEY_ID", "fleet"),
            ("AWS_SECRET_ACCESS_KEY", secret),
            ("AWS_ENDPOINT_URL", server.as_str()),
        ]
    };
    let publish = ["publish", "s3://bucket/prod"];
    let said = refused_with(&folder, &publish, &settings("another")).await;
    assert!(said.contains("403") && said.contains("Signature"), "{said}");
    let said = refused_with(&folder, &publish, &settings(SECRET)[..1]).await;
    assert!(said.contains("AWS_SECRET_ACCESS_KEY is not in the environment"), "{said}");
    assert!(!store.join("bucket/prod").exists());

    let publish = async |expected: &str| {
        let said = done_with(&folder, &publish, &settings(SECRET)).await;
        assert_eq!(said, format!("s3://bucket/prod is up to date: {expected}\n"));
    };
    publish("9 of 9 files are new").await;
    publish("0 of 9 files are new").await;
    let seen = ["verify", "../store/bucket/prod", "--root", "public/metadata/1.root.json"];
    assert!(done(&folder, &seen).await.contains("stable\n  1.0.0"));
    done(&folder, &["refresh"]).await;
    publish("2 of 10 files are new").await;
    done(&folder, &seen).await;

    let named =
        |file: &str| folder.join("public/targets").join(format!("{}.{file}", "ab".repeat(32)));
    fs::write(named("a.data"), vec![7; 3_000_000]).unwrap();
    publish("1 of 11 files are new").await;
    publish("0 of 11 files are new").await;
    let sent =
        fs::read(store.join("bucket/prod/targets").join(named("a.data").file_name().unwrap()));
    assert!(sent.unwrap() == vec![7; 3_000_000]);
    let huge = fs::File::create(named("b.data")).unwrap();
    huge.set_len((5 << 30) + 1).unwrap();
    let said = refused_with(&folder, &["publish", "s3://bucket/prod"], &settings(SECRET)).await;
    assert!(said.contains("has 5368709121 bytes, and a bucket takes 5 GiB"), "{said}");
}
