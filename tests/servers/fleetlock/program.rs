//! Runs the `lockkeeper-hub` binary to test startup, shutdown, reloads and storage failures.
#![expect(clippy::disallowed_methods, reason = "runs the program")]

use std::{
    io::{BufRead as _, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
};

use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, prlimit};
use support::wait::eventually;

use super::wire::{
    PROTOCOL_HEADER, body, connect, host, lock, request, send_once, send_request, unlock,
};

pub const HUB_BINARY: &str = env!("CARGO_BIN_EXE_lockkeeper-hub");

/// A `lockkeeper-hub` process, the URL of its lock and the URL of its fleet page. The process is
/// killed on drop.
pub struct RunningHub(Child, pub String, pub String);

impl Drop for RunningHub {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl RunningHub {
    pub fn reload(&self) {
        kill_process(Pid::from_child(&self.0), Signal::HUP).unwrap();
    }
}

pub fn start_hub(config: &Path) -> RunningHub {
    try_start_hub(config).unwrap()
}

/// Starts the hub. Returns its log as the error if it exits instead of serving.
fn try_start_hub(config: &Path) -> Result<RunningHub, String> {
    // Ignore SIGXFSZ, so that exceeding the file size limit fails the write instead of killing the
    // hub.
    let mut child = Command::new("/bin/sh")
        .args(["-c", "trap '' XFSZ; exec \"$0\" \"$@\"", HUB_BINARY])
        .arg("--config")
        .arg(config)
        .env_clear()
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    let (mut page, mut log) = (String::new(), String::new());
    let url = lines.find_map(|line| {
        let line = line.unwrap();
        log.extend([&line, "\n"]);
        page.extend(line.split_once("serving the page at ").map(|(_, at)| format!("http://{at}")));
        line.split_once("serving FleetLock at ").map(|(_, at)| format!("http://{at}"))
    });
    // Keep draining stderr, or the hub would block on a full pipe.
    std::thread::spawn(move || lines.for_each(drop));
    let hub = RunningHub(child, url.unwrap_or_default(), page);
    if hub.1.is_empty() { Err(log) } else { Ok(hub) }
}

pub fn write_config(dir: &Path, extra_settings: &str) -> std::path::PathBuf {
    let path = dir.join("hub.toml");
    let database = dir.join("slots.redb");
    let text = format!(
        "listen = \"127.0.0.1:0\"\nstore = \"embedded\"\n{extra_settings}\n[embedded]\npath = \"{}\"\n",
        database.display()
    );
    std::fs::write(&path, text).unwrap();
    path
}

#[tokio::test]
async fn the_hub_stops_on_sigterm_and_keeps_its_state_across_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let config = write_config(dir.path(), "[groups]\nweb = 2");
    let mut hub = start_hub(&config);
    assert_eq!(lock(&hub.1, "a", "web").await.status, 200);
    assert_eq!(lock(&hub.1, "b", "web").await.status, 200);
    assert_eq!(lock(&hub.1, "c", "web").await.status, 423);
    let mut connection = connect(&hub.1).await;
    let again = request("POST", "/v1/pre-reboot", PROTOCOL_HEADER, &body("a", "web"));
    assert_eq!(send_request(&mut connection, &again).await.status, 200);
    kill_process(Pid::from_child(&hub.0), Signal::TERM).unwrap();
    assert!(hub.0.wait().unwrap().success(), "an idle connection does not block shutdown");
    assert!(tokio::net::TcpStream::connect(host(&hub.1)).await.is_err());
    let hub = start_hub(&config);
    assert_eq!(lock(&hub.1, "a", "web").await.status, 200, "a still holds its slot");
    assert_eq!(
        lock(&hub.1, "d", "web").await.problem().1,
        "all 2 slots are taken, by a, b; 1 machine is before you"
    );
    unlock(&hub.1, "a", "web").await;
    assert_eq!(lock(&hub.1, "d", "web").await.kind(), "failed_lock_queued");
    assert_eq!(lock(&hub.1, "c", "web").await.status, 200);
}

/// Simulates a full disk by setting the hub's file size limit to zero, or lifts the limit again.
fn set_disk_space(hub: &RunningHub, available: bool) {
    let pid = Pid::from_child(&hub.0);
    let maximum = getrlimit(Resource::Fsize).maximum;
    let current = if available { maximum } else { Some(0) };
    prlimit(Some(pid), Resource::Fsize, Rlimit { current, maximum }).unwrap();
}

#[tokio::test]
async fn a_full_disk_is_reported_and_the_hub_recovers_once_there_is_space() {
    let dir = tempfile::tempdir().unwrap();
    let hub = start_hub(&write_config(dir.path(), ""));
    let health = async || send_once(&hub.1, &request("GET", "/healthz", "", "")).await.status;
    assert_eq!(lock(&hub.1, "a", "g").await.status, 200);
    set_disk_space(&hub, false);
    assert_eq!(unlock(&hub.1, "a", "g").await.kind(), "store_unreachable");
    assert_eq!(lock(&hub.1, "b", "g").await.status, 503);
    assert_eq!(health().await, 503, "the health endpoint reports the failure");
    set_disk_space(&hub, true);
    assert_eq!(health().await, 200);
    assert_eq!(lock(&hub.1, "b", "g").await.status, 423, "a still holds its slot");
    assert_eq!(unlock(&hub.1, "a", "g").await.status, 200);
    assert_eq!(lock(&hub.1, "b", "g").await.status, 200);
}

#[tokio::test]
async fn a_corrupt_store_is_reported_with_recovery_advice() {
    let dir = tempfile::tempdir().unwrap();
    let config = write_config(dir.path(), "");
    let mut hub = start_hub(&config);
    assert_eq!(lock(&hub.1, "a", "g").await.status, 200);
    kill_process(Pid::from_child(&hub.0), Signal::TERM).unwrap();
    assert!(hub.0.wait().unwrap().success());
    let file = dir.path().join("slots.redb");
    let intact = std::fs::read(&file).unwrap();
    let mut zeroed = intact.clone();
    zeroed[4096..].fill(0);
    for damaged in [&intact[..40_000], &zeroed, b"not a database"] {
        std::fs::write(&file, damaged).unwrap();
        let output = Command::new(HUB_BINARY).arg("--config").arg(&config).env_clear().output();
        let output = output.unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success());
        let sentence =
            format!("cannot open {}: it is damaged. Restore it from a backup", file.display());
        assert!(stderr.contains(&sentence), "{stderr}");
        assert!(std::fs::read(&file).unwrap() == damaged, "the file was changed");
    }
}

/// Rewrites the store's last commit as a one-phase commit, as version 0.1 does. Returns the file's
/// contents as a crash would leave them.
fn simulate_version_0_1_crash(file: &Path) -> Vec<u8> {
    use redb::ReadableTable as _;
    let groups = redb::TableDefinition::<&str, &[u8]>::new("groups");
    let database = redb::Database::open(file).unwrap();
    let write = database.begin_write().unwrap();
    let group = write.open_table(groups).unwrap().get("g").unwrap().unwrap().value().to_vec();
    write.delete_table(groups).unwrap();
    write.commit().unwrap();
    let write = database.begin_write().unwrap();
    write.open_table(groups).unwrap().insert("g", group.as_slice()).unwrap();
    write.commit().unwrap();
    std::fs::read(file).unwrap()
}

/// Starts the hub, or returns `None` after asserting that the hub reported a corrupt store.
fn start_unless_corrupt(config: &Path) -> Option<RunningHub> {
    try_start_hub(config)
        .inspect_err(|log| {
            assert!(log.contains("it is damaged. Restore it from a backup"), "{log}");
        })
        .ok()
}

#[tokio::test]
async fn a_store_with_a_zeroed_page_is_rejected_unmodified_or_keeps_its_holder() {
    const PAGE_SIZE: usize = 4096;
    let dir = tempfile::tempdir().unwrap();
    let (config, file) = (write_config(dir.path(), ""), dir.path().join("slots.redb"));
    let mut hub = start_hub(&config);
    assert_eq!(lock(&hub.1, "a", "g").await.status, 200);
    let crashed = std::fs::read(&file).unwrap();
    kill_process(Pid::from_child(&hub.0), Signal::TERM).unwrap();
    assert!(hub.0.wait().unwrap().success());
    let stopped = std::fs::read(&file).unwrap();
    for (state, intact) in
        [("crashed", crashed), ("stopped", stopped), ("0.1", simulate_version_0_1_crash(&file))]
    {
        std::fs::write(&file, &intact).unwrap();
        assert_eq!(lock(&start_hub(&config).1, "b", "g").await.status, 423, "{state}");
        // Corrupt only the pages that hold the hub's tables, because most of the file is unused.
        let has = |page: &[u8], word: &[u8]| page.windows(word.len()).any(|found| found == word);
        let is_table_page =
            |(_, page): &(usize, &[u8])| has(page, b"groups") || has(page, b"holders");
        let mut refused = 0;
        for (number, _) in intact.chunks(PAGE_SIZE).enumerate().filter(is_table_page) {
            for start in [0, 64] {
                let mut damaged = intact.clone();
                damaged[number * PAGE_SIZE + start..(number + 1) * PAGE_SIZE].fill(0);
                std::fs::write(&file, &damaged).unwrap();
                if let Some(hub) = start_unless_corrupt(&config) {
                    assert_eq!(lock(&hub.1, "b", "g").await.status, 423, "{state}, page {number}");
                } else {
                    assert!(
                        std::fs::read(&file).unwrap() == damaged,
                        "{state}, page {number}: changed"
                    );
                    refused += 1;
                }
            }
        }
        assert!(refused > 0, "{state}");
    }
}

#[tokio::test]
async fn a_group_removed_from_the_configuration_reverts_to_one_slot() {
    let dir = tempfile::tempdir().unwrap();
    let hub = start_hub(&write_config(dir.path(), "[groups]\nweb = 2"));
    assert_eq!(lock(&hub.1, "a", "web").await.status, 200);
    drop(hub);
    let hub = start_hub(&write_config(dir.path(), ""));
    assert_eq!(lock(&hub.1, "b", "web").await.status, 423);
}

#[tokio::test]
async fn a_reload_applies_new_tokens_and_keeps_the_old_ones_if_the_file_is_invalid() {
    let dir = tempfile::tempdir().unwrap();
    let tokens = dir.path().join("tokens");
    std::fs::write(&tokens, "the-first-token-1\n").unwrap();
    let config =
        write_config(dir.path(), &format!("[auth]\ntoken_file = \"{}\"", tokens.display()));
    let hub = start_hub(&config);
    let request_with_token = |token: &str| {
        let head = format!("{PROTOCOL_HEADER}Authorization: Bearer {token}\r\n");
        request("POST", "/v1/steady-state", &head, &body("a", "g"))
    };
    let admits =
        async |token: &str| send_once(&hub.1, &request_with_token(token)).await.status == 200;
    let mut connection = connect(&hub.1).await;
    assert_eq!(
        send_request(&mut connection, &request_with_token("the-first-token-1")).await.status,
        200
    );
    assert!(admits("the-first-token-1").await);
    std::fs::write(&tokens, "short\n").unwrap();
    hub.reload();
    assert!(admits("the-first-token-1").await);
    std::fs::write(&tokens, "the-second-token-2\n").unwrap();
    hub.reload();
    eventually("the new token is accepted", || async {
        admits("the-second-token-2").await.then_some(())
    })
    .await;
    assert!(!admits("the-first-token-1").await);
    assert_eq!(
        send_request(&mut connection, &request_with_token("the-second-token-2")).await.status,
        200,
        "on an open connection"
    );
    assert_eq!(
        send_request(&mut connection, &request_with_token("the-first-token-1")).await.status,
        401,
        "on an open connection"
    );
}

#[test]
fn check_config_validates_and_an_invalid_configuration_exits_with_3() {
    let dir = tempfile::tempdir().unwrap();
    let run_hub = |config: &Path, extra_args: &[&str]| {
        let output = Command::new(HUB_BINARY)
            .arg("--config")
            .arg(config)
            .args(extra_args)
            .env_clear()
            .output();
        let output = output.unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    let good = write_config(dir.path(), "");
    assert_eq!(run_hub(&good, &["--check-config"]).0, Some(0));
    let bad = dir.path().join("bad.toml");
    std::fs::write(&bad, "listen = 1\nmore = 2\n").unwrap();
    for extra_args in [&["--check-config"][..], &[]] {
        let (code, stderr) = run_hub(&bad, extra_args);
        assert_eq!((code, stderr.lines().count()), (Some(3), 2), "{stderr}");
    }
    let missing_token_file = write_config(dir.path(), "[auth]\ntoken_file = \"/nowhere/token\"");
    let (code, stderr) = run_hub(&missing_token_file, &["--check-config"]);
    assert!(code == Some(1) && stderr.contains("cannot read /nowhere/token"), "{stderr}");
}
