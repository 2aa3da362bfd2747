//! Tests channels with real servers: nginx as a cache and for HTTPS, and rsync's daemon.
#![allow(clippy::disallowed_methods, reason = "starts the servers")]

use std::{
    collections::BTreeMap,
    fs,
    net::{TcpListener, TcpStream},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use lockkeeper_channel::{metadata::list_channel_files, names::spooled_package_path};
use lockkeeper_config::settings::ChannelSettings;
use lockkeeper_core::packages::plan::PackageChange;
use lockkeeper_download::{
    fetch::fetch_channel, packages::fetch_kept_packages, remote::DownloadOptions,
};
use lockkeeper_host::{clock, digest::sha256_hex_of_reader};
use lockkeeper_publish::{
    ChannelPublisher, SignatureLifetimes,
    upload::{UploadError, publish_channel},
};
use lockkeeper_releases::{
    choose::ChannelNodeFacts, release::ReleasePackage, release_state::NodeReleaseState,
};
use support::server::FileServer;
use tempfile::TempDir;

const PACKAGE_SIZE: u64 = 300_000;

/// A server process, which is killed on drop.
struct Server(Child);

impl Server {
    async fn start(command: &mut Command, port: u16) -> Self {
        let server = Self(command.stdin(Stdio::null()).spawn().unwrap());
        for _ in 0..500 {
            if TcpStream::connect(("127.0.0.1", port)).is_ok() {
                return server;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("{command:?} does not listen");
    }

    async fn nginx(dir: &Path, http: &str, port: u16) -> Self {
        let temp = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|name| format!("{name}_temp_path temp;"));
        let main = "daemon off; master_process off; pid pid; events {}";
        fs::write(
            dir.join("nginx.conf"),
            format!("{main} http {{ access_log off; {} {http} }}", temp.concat()),
        )
        .unwrap();
        Self::start(
            Command::new("/usr/sbin/nginx")
                .args(["-e", "stderr", "-c", "nginx.conf", "-p"])
                .arg(dir),
            port,
        )
        .await
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()
}

/// Creates a channel that keeps one package.
async fn channel_with_package() -> (TempDir, PackageChange) {
    let (dir, now) = (tempfile::tempdir().unwrap(), clock::wall_clock_now());
    let (names, lifetimes) = (["stable".to_owned()], SignatureLifetimes::default());
    let mut publisher =
        ChannelPublisher::create(dir.path(), &names, (1, 1), lifetimes, now).await.unwrap();
    let bytes: Vec<u8> = (0..251).cycle().take(PACKAGE_SIZE.try_into().unwrap()).collect();
    fs::write(dir.path().join("deb"), &bytes).unwrap();
    let sha256 = sha256_hex_of_reader(&mut bytes.as_slice(), |_| Ok(())).unwrap();
    let [name, arch, version] = ["g++", "all", "1"].map(str::to_owned);
    let package = ReleasePackage { name, arch, version, sha256, size: PACKAGE_SIZE };
    let name = lockkeeper_channel::names::package_file_name(&package.name, &package.sha256);
    publisher.keep_file(&name, &package.sha256, &dir.path().join("deb")).unwrap();
    publisher.commit(now).await.unwrap();
    let ReleasePackage { name, arch, version: to, sha256, size } = package;
    (
        dir,
        PackageChange {
            name,
            arch,
            from: None,
            to,
            sha256,
            size,
            origin: String::new(),
            source: None,
        },
    )
}

/// Fetches the channel in `dir` from `url` as a node does, with the package. Returns the package's file.
async fn fetch_as_node(
    dir: &Path,
    node: &str,
    url: &str,
    package: &PackageChange,
) -> Result<PathBuf, String> {
    let settings = ChannelSettings {
        name: "stable".to_owned(),
        urls: vec![url.parse().unwrap()],
        root: dir.join("keys/1.root.json"),
        ca_file: Some(dir.join("cert.pem")).filter(|file| file.exists()),
        ..ChannelSettings::default()
    };
    let (state, options) = (dir.join(node), DownloadOptions::default());
    let facts =
        ChannelNodeFacts::from_release_state(&NodeReleaseState::default(), node.into(), None, None)
            .unwrap();
    fetch_channel(&state, &settings, &options, &facts).await.map_err(|error| error.to_string())?;
    let fetched =
        fetch_kept_packages(&state, &settings, &options, std::slice::from_ref(package)).await;
    fetched.map_err(|error| error.to_string())?;
    Ok(state.join("spool").join(spooled_package_path(&package.sha256)))
}

#[tokio::test]
async fn ten_machines_behind_the_documented_cache_fetch_each_file_once() {
    let (dir, package) = channel_with_package().await;
    let dir = dir.path();
    let (origin_port, port) = (free_port(), free_port());
    let manual = include_str!("../../docs/publishing.md");
    let cache = manual.split_once("```nginx\n").unwrap().1.split_once("```").unwrap().0;
    let cache = cache
        .replace("/var/cache/nginx-channel", "cache")
        .replace("listen 80", &format!("listen 127.0.0.1:{port}"))
        .replace("https://www.example.com", &format!("http://127.0.0.1:{origin_port}"));
    let origin = format!(
        "log_format short '$status $uri'; server {{ listen 127.0.0.1:{origin_port}; root public; access_log origin.log short; }}"
    );
    let _nginx = Server::nginx(dir, &(origin + &cache), port).await;
    let url = format!("http://127.0.0.1:{port}/");
    let names: Vec<String> = (0..10).map(|number| format!("node-{number}")).collect();
    let nodes = names.iter().map(|name| fetch_as_node(dir, name, &url, &package));
    futures_util::future::try_join_all(nodes).await.unwrap();
    let mut requests = BTreeMap::new();
    let log = fs::read_to_string(dir.join("origin.log")).unwrap();
    log.lines().for_each(|line| *requests.entry(line).or_insert(0) += 1);
    // A cached timestamp would hide a recall.
    assert_eq!(requests.remove("200 /metadata/timestamp.json"), Some(10), "{requests:?}");
    // The next root, which does not exist; snapshot and targets; the listing and the package.
    assert_eq!(requests.values().collect::<Vec<_>>(), [&1; 5], "{requests:?}");
}

#[tokio::test]
async fn an_interrupted_package_download_continues_and_a_wrong_one_starts_over() {
    let (dir, package) = channel_with_package().await;
    let server = FileServer::serve(&dir.path().join("public")).await;
    let fetch =
        async || fetch_as_node(dir.path(), "node", server.url.as_str(), &package).await.unwrap();
    let file = fetch().await;
    let whole = fs::read(&file).unwrap();
    fs::write(&file, &whole[..1000]).unwrap();
    assert!(fs::read(fetch().await).unwrap() == whole);
    assert!(server.requests().last().unwrap().ends_with("from 1000"), "{:?}", server.requests());
    fs::write(&file, [9; 1000]).unwrap();
    assert!(fs::read(fetch().await).unwrap() == whole);
}

#[tokio::test]
async fn a_certificate_from_openssl_req_is_accepted_as_the_ca_file_and_explained_without_it() {
    let (dir, package) = channel_with_package().await;
    let (dir, port) = (dir.path(), free_port());
    let request = "req -x509 -newkey ed25519 -nodes -keyout key.pem -out server.pem -subj /CN=localhost -addext subjectAltName=DNS:localhost";
    assert!(
        Command::new("openssl")
            .args(request.split(' '))
            .current_dir(dir)
            .output()
            .unwrap()
            .status
            .success()
    );
    let site = format!(
        "server {{ listen 127.0.0.1:{port} ssl; ssl_certificate server.pem; ssl_certificate_key key.pem; root public; }}"
    );
    let (_nginx, url) =
        (Server::nginx(dir, &site, port).await, format!("https://localhost:{port}/"));
    let error = fetch_as_node(dir, "node", &url, &package).await.unwrap_err();
    assert!(error.contains(&url) && error.contains("name it as the CA file"), "{error}");
    fs::copy(dir.join("server.pem"), dir.join("cert.pem")).unwrap();
    fetch_as_node(dir, "node", &url, &package).await.unwrap();
}

#[tokio::test]
async fn rsync_publishes_deletes_what_is_obsolete_and_refuses_an_outdated_copy() {
    let (dir, _) = channel_with_package().await;
    let (dir, port, now) = (dir.path(), free_port(), clock::wall_clock_now());
    let (www, old) = (dir.join("www"), dir.join("old"));
    fs::create_dir_all(&old).unwrap();
    fs::create_dir(&www).unwrap();
    // As root, the daemon writes as `nobody`.
    for (path, mode) in [(dir, 0o755), (&www, 0o777)] {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }
    let config = format!(
        "use chroot = no\nlog file = /dev/null\n[www]\npath = {}\nread only = no\n",
        www.display()
    );
    fs::write(dir.join("rsyncd.conf"), config).unwrap();
    let mut daemon = Command::new("rsync");
    daemon.args([
        "--daemon",
        "--no-detach",
        "--address=127.0.0.1",
        "--config=rsyncd.conf",
        &format!("--port={port}"),
    ]);
    let (_daemon, target) = (
        Server::start(daemon.current_dir(dir), port).await,
        format!("rsync://127.0.0.1:{port}/www/channel"),
    );
    assert_eq!(publish_channel(dir, &target, now).await.unwrap().new, 6);
    assert!(
        Command::new("cp")
            .args(["-a", "keys", "public", "old"])
            .current_dir(dir)
            .status()
            .unwrap()
            .success()
    );

    let mut publisher = ChannelPublisher::open(dir).unwrap();
    assert_eq!(publisher.drop_unlisted_content().unwrap(), PACKAGE_SIZE);
    publisher.commit(now).await.unwrap();
    let summary = publish_channel(dir, &target, now + Duration::from_hours(15 * 24)).await.unwrap();
    assert_eq!((summary.new, summary.deleted.unwrap()), (3, 3));
    assert_eq!(list_channel_files(&www.join("channel")).unwrap().len(), summary.files);
    assert!(matches!(publish_channel(&old, &target, now).await, Err(UploadError::Diverged)));
}
