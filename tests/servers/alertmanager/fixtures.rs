//! A real Alertmanager, and a machine that runs the shipped hook.

use std::{
    fs,
    net::{SocketAddr, TcpListener},
    os::unix::fs::symlink,
    path::PathBuf,
    process::{Child, Command, Output, Stdio},
    time::Duration,
};

use jiff::Timestamp;
use lockkeeper_host::clock;
use serde_json::{Value, json};
use tempfile::TempDir;

pub const SHIPPED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/units/usr/share/lockkeeper");
const CONFIG: &str = "\
route: {receiver: nobody}
receivers: [{name: nobody}]
inhibit_rules:
- source_matchers: ['alertname=~\"LockkeeperAway|Maintenance\"']
  target_matchers: ['alertname=\"Down\"']
  equal: [instance]
";

pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = clock::time_since_boot() + Duration::from_secs(60);
    while !condition() {
        assert!(clock::time_since_boot() < deadline, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// The port is unlikely to be reused before the server binds it.
pub fn free_address() -> SocketAddr {
    TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap()
}

/// An Alertmanager on a loopback address, killed on drop.
pub struct Alertmanager {
    child: Child,
    pub url: String,
    curl_config: PathBuf,
    _dir: TempDir,
}

impl Alertmanager {
    pub fn start() -> Self {
        Self::start_with("http", &["--cluster.listen-address="], "")
    }

    /// `curl_config` has the options that a client needs.
    pub fn start_with(scheme: &str, options: &[&str], curl_config: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        fs::write(path("alertmanager.yml"), CONFIG).unwrap();
        fs::write(path("curl"), curl_config).unwrap();
        let address = free_address();
        let child = Command::new("prometheus-alertmanager")
            .arg(format!("--config.file={}", path("alertmanager.yml").display()))
            .arg(format!("--storage.path={}", path("data").display()))
            .arg(format!("--web.listen-address={address}"))
            .args(options)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("prometheus-alertmanager is installed");
        let (url, curl_config) = (format!("{scheme}://{address}"), path("curl"));
        let server = Self { child, url, curl_config, _dir: dir };
        wait_until("Alertmanager responds", || server.curl("status", &[]).status.success());
        server
    }

    fn curl(&self, path: &str, options: &[&str]) -> Output {
        Command::new("curl")
            .args(["--disable", "--silent", "--fail-with-body", "--noproxy", "*", "--config"])
            .arg(&self.curl_config)
            .args(options)
            .arg(format!("{}/api/v2/{path}", self.url))
            .output()
            .unwrap()
    }

    fn list(&self, path: &str) -> Vec<Value> {
        serde_json::from_slice(&self.curl(path, &[]).stdout).unwrap()
    }

    fn post(&self, path: &str, body: &Value) {
        let options = ["--header", "Content-Type: application/json", "--data", &body.to_string()];
        let output = self.curl(path, &options);
        assert!(output.status.success(), "{output:?}");
    }

    pub fn fire(&self, alertname: &str, label: &str, value: &str) {
        self.post("alerts", &json!([{"labels": {"alertname": alertname, label: value}}]));
    }

    pub fn silence_as_admin(&self, instance: &str) {
        let silence = json!({
            "matchers": [{"name": "instance", "value": instance, "isRegex": false}],
            "startsAt": "2000-01-01T00:00:00Z",
            "endsAt": "2200-01-01T00:00:00Z",
            "createdBy": "alice",
            "comment": "new disks",
        });
        self.post("silences", &silence);
    }

    /// Returns the sorted values of `label` in the alerts that are silenced.
    pub fn silenced(&self, label: &str) -> Vec<String> {
        let alerts = self.list("alerts");
        let silenced = alerts.iter().filter(|alert| alert["status"]["silencedBy"][0].is_string());
        let values = silenced.filter_map(|alert| alert["labels"][label].as_str());
        let mut values: Vec<String> = values.map(str::to_owned).collect();
        values.sort();
        values
    }

    pub fn count_inhibited(&self) -> usize {
        let alerts = self.list("alerts");
        alerts.iter().filter(|alert| alert["status"]["inhibitedBy"][0].is_string()).count()
    }

    pub fn active_silences(&self) -> Vec<Value> {
        let mut silences = self.list("silences");
        silences.retain(|silence| silence["status"]["state"] != "expired");
        silences
    }

    /// Returns for each active silence how many minutes it was last set to run, rounded.
    pub fn minutes_left(&self) -> Vec<i64> {
        let time = |text: &Value| text.as_str().unwrap().parse::<Timestamp>().unwrap().as_second();
        let minutes = |it: &Value| (time(&it["endsAt"]) - time(&it["updatedAt"]) + 30) / 60;
        self.active_silences().iter().map(minutes).collect()
    }
}

impl Drop for Alertmanager {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A root directory with the hook's settings and state.
pub struct Machine {
    pub root: TempDir,
    name: String,
}

impl Machine {
    pub fn new(name: &str, urls: &str) -> Self {
        let machine = Self { root: tempfile::tempdir().unwrap(), name: name.to_owned() };
        let hook = fs::read_to_string(format!("{SHIPPED}/hooks/alertmanager")).unwrap();
        fs::write(machine.path("hook"), hook.replace("/usr/share/lockkeeper", SHIPPED)).unwrap();
        fs::write(machine.path("input"), "{}").unwrap();
        // Keeps the hook's warnings out of this machine's journal.
        symlink("/bin/true", machine.path("logger")).unwrap();
        machine.configure(urls, "");
        machine
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// The names are always set, because the default would query this machine's DNS.
    pub fn configure(&self, urls: &str, more: &str) {
        let name = &self.name;
        let text = format!("ALERTMANAGER_URLS='{urls}'\nALERTMANAGER_NAMES='{name}'\n{more}\n");
        fs::write(self.path("hooks.conf"), text).unwrap();
    }

    pub fn state_file(&self, suffix: &str) -> PathBuf {
        self.path(&format!("var/lib/lockkeeper-hooks/alertmanager{suffix}"))
    }

    /// Runs the hook at a point, or with `check`. Returns its output as `Err` if it fails.
    pub fn try_run(&self, point: &str) -> Result<String, String> {
        let output = Command::new("/bin/sh")
            .arg(self.path("hook"))
            .args((point == "check").then_some(point))
            .stdin(fs::File::open(self.path("input")).unwrap())
            .env_clear()
            .env("PATH", format!("{}:/usr/bin:/bin", self.root.path().display()))
            .env("LOCKKEEPER_HOOK", point)
            .env("LOCKKEEPER_NAME", &self.name)
            .env("LOCKKEEPER_NODE", "0123")
            .env("LOCKKEEPER_HOOKS_CONF", self.path("hooks.conf"))
            .env("LOCKKEEPER_HOOKS_STATE", self.path("var/lib/lockkeeper-hooks"))
            .output()
            .unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    pub fn run(&self, points: &[&str]) {
        for point in points {
            self.try_run(point).unwrap();
        }
    }

    pub fn warning(&self) -> Option<String> {
        fs::read_to_string(self.state_file(".warning")).ok()
    }
}
