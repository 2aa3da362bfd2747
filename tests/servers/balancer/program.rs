//! Runs `rebootctl balancer` against a real etcd that holds the keys that agents publish.
#![expect(clippy::disallowed_methods, reason = "runs the program")]

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
    process::{Child, Command, Output, Stdio},
    time::Duration,
};

use lockkeeper_core::reason::Reason;
use lockkeeper_lock::{
    LockStore, NodeRecord,
    etcd::{EtcdConnectionSettings, EtcdStore},
};
use support::{etcd::Cluster, wait::eventually};

const TEMPLATE: &str = "{{range gets \"/service/*\"}}{{base .Key}}={{.Value}}\n{{end}}";

/// An etcd cluster and a confdir with one resource, whose check and reload commands record their
/// calls in files.
struct Bench {
    cluster: Cluster,
    dir: tempfile::TempDir,
}

/// A `rebootctl balancer` process, killed on drop.
struct RunningBalancer(Child);

impl Drop for RunningBalancer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Bench {
    async fn new(members: u8) -> Self {
        let bench =
            Self { cluster: Cluster::start(members).await, dir: tempfile::tempdir().unwrap() };
        fs::create_dir(bench.path("conf.d")).unwrap();
        fs::create_dir(bench.path("templates")).unwrap();
        let dir = bench.dir.path().display();
        let resource = format!(
            "[template]\nsrc = \"list.tmpl\"\ndest = \"{dir}/list\"\nmode = \"0640\"\n\
             prefix = \"/lockkeeper/v1\"\nkeys = [\"/service\"]\n\
             check_cmd = \"test ! -e {dir}/refuse && cat {{{{.src}}}} > {dir}/checked\"\n\
             reload_cmd = \"echo >> {dir}/reloads && test ! -e {dir}/broken\"\n"
        );
        bench.write("conf.d/list.toml", &resource);
        bench.write("templates/list.tmpl", TEMPLATE);
        bench
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn reload_count(&self) -> usize {
        self.read("reloads").lines().count()
    }

    /// Publishes a node record with the given service state, as an agent does.
    async fn publish(&self, node: &str, service: &str) {
        let access = EtcdConnectionSettings {
            endpoints: self.cluster.endpoints(),
            timeout: Duration::from_secs(2),
            ..EtcdConnectionSettings::default()
        };
        let store = LockStore::Etcd(EtcdStore::new(&access, "/lockkeeper/v1"));
        let record = NodeRecord {
            name: format!("name-of-{node}"),
            phase: "steady".into(),
            text: Reason::default(),
            service: service.into(),
            instance: None,
            report: None,
            address: None,
        };
        eventually("the record is published", || async {
            store.publish_node_record(node, &record).await.ok()
        })
        .await;
    }

    fn command(&self) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_rebootctl"));
        command.arg("balancer").arg("--confdir").arg(self.dir.path()).env_clear();
        for endpoint in self.cluster.endpoints() {
            command.args(["--endpoint", &endpoint]);
        }
        command
    }

    fn start(&self) -> RunningBalancer {
        let log = fs::File::options().create(true).append(true).open(self.path("log")).unwrap();
        RunningBalancer(self.command().stderr(Stdio::from(log)).spawn().unwrap())
    }

    fn run_once(&self, extra_args: &[&str]) -> Output {
        self.command().arg("--onetime").args(extra_args).output().unwrap()
    }

    async fn wait_for_output(&self, text: &str) {
        eventually(&format!("{text:?} is written and reloaded"), || async {
            (self.read("list") == text && !self.path(".list.unread").exists()).then_some(())
        })
        .await;
    }

    async fn wait_for_log(&self, text: &str) {
        let condition = format!("the log contains {text:?}");
        eventually(&condition, || async { self.read("log").contains(text).then_some(()) }).await;
    }
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[tokio::test]
async fn each_node_change_rewrites_the_file_and_triggers_a_reload() {
    let bench = Bench::new(1).await;
    bench.publish("a", "in-service").await;
    bench.publish("b", "in-service").await;
    let _running = bench.start();
    bench.wait_for_output("a=in-service\nb=in-service\n").await;
    assert_eq!(fs::metadata(bench.path("list")).unwrap().permissions().mode() & 0o777, 0o640);
    assert_eq!(bench.read("checked"), bench.read("list"), "the checked file is the one installed");
    bench.publish("b", "draining").await;
    bench.wait_for_output("a=in-service\nb=draining\n").await;
    bench.publish("b", "in-service").await;
    bench.wait_for_output("a=in-service\nb=in-service\n").await;
    assert_eq!(bench.reload_count(), 3);
}

#[tokio::test]
async fn the_last_good_file_is_kept_while_etcd_is_down_or_the_check_fails() {
    let mut bench = Bench::new(1).await;
    bench.publish("a", "in-service").await;
    let _running = bench.start();
    bench.wait_for_output("a=in-service\n").await;

    bench.write("refuse", "");
    bench.publish("a", "down").await;
    bench.wait_for_log("check_cmd failed").await;
    assert_eq!((bench.read("list").as_str(), bench.reload_count()), ("a=in-service\n", 1));
    assert!(!bench.path(".list.staged").exists());
    fs::remove_file(bench.path("refuse")).unwrap();
    bench.wait_for_output("a=down\n").await;

    bench.cluster.kill(0);
    bench.wait_for_log("connection refused").await;
    assert_eq!((bench.read("list").as_str(), bench.reload_count()), ("a=down\n", 2));
    bench.cluster.restart(0);
    bench.publish("a", "in-service").await;
    bench.wait_for_output("a=in-service\n").await;
    bench.wait_for_log("all earlier problems are resolved").await;
}

#[tokio::test]
async fn the_watch_fails_over_when_a_member_dies() {
    let mut bench = Bench::new(3).await;
    bench.publish("a", "in-service").await;
    let _running = bench.start();
    bench.wait_for_output("a=in-service\n").await;
    // The balancer watches the first endpoint.
    bench.cluster.kill(0);
    bench.publish("a", "draining").await;
    bench.wait_for_output("a=draining\n").await;
}

/// A frozen etcd member keeps its connections open but sends nothing.
#[tokio::test]
async fn the_watch_fails_over_when_a_member_freezes() {
    let bench = Bench::new(3).await;
    bench.publish("a", "in-service").await;
    let _running = bench.start();
    bench.wait_for_output("a=in-service\n").await;
    bench.cluster.freeze(0);
    bench.publish("a", "draining").await;
    bench.wait_for_output("a=draining\n").await;
    bench.cluster.thaw(0);
}

#[tokio::test]
async fn a_pending_reload_is_retried_after_a_crash_or_a_failure() {
    let bench = Bench::new(1).await;
    bench.publish("a", "in-service").await;
    bench.write("broken", "");
    let failed = bench.run_once(&[]);
    assert_eq!(failed.status.code(), Some(1));
    assert!(stderr(&failed).contains("reload_cmd failed"), "{}", stderr(&failed));
    assert_eq!(bench.read("list"), "a=in-service\n");
    // The state now matches a crash: the file is up to date, but the load balancer has not reloaded
    // it.
    fs::remove_file(bench.path("broken")).unwrap();
    let done = bench.run_once(&[]);
    assert!(
        done.status.success() && stderr(&done).contains("pending reload_cmd has succeeded"),
        "{}",
        stderr(&done)
    );
    assert_eq!(bench.reload_count(), 2);
    assert!(bench.run_once(&[]).status.success());
    assert_eq!(bench.reload_count(), 2, "no reload without a change");
}

#[tokio::test]
async fn values_with_special_characters_are_not_rendered_by_default() {
    let bench = Bench::new(1).await;
    bench.publish("a", "in-service").await;
    bench.publish("b", "x; } load_module evil.so;").await;
    let output = bench.run_once(&[]);
    assert_eq!(output.status.code(), Some(1));
    assert!(
        stderr(&output).contains(
            "/service/b is skipped, because its name or value contains special characters"
        ),
        "{}",
        stderr(&output)
    );
    assert_eq!(bench.read("list"), "a=in-service\n");
    assert!(bench.run_once(&["--any-values"]).status.success());
    assert!(bench.read("list").contains("evil.so"));
}

#[tokio::test]
async fn invalid_resources_are_reported_and_valid_ones_still_rendered() {
    let bench = Bench::new(1).await;
    bench.publish("a", "in-service").await;
    bench.write(
        "conf.d/odd.toml",
        "[template]\nsrc = \"x\"\ndest = \"/x\"\nkeys = [\"/service\"]\nown = 1\n",
    );
    bench.write("conf.d/root.toml", "[template]\nsrc = \"x\"\ndest = \"/x\"\nkeys = [\"/\"]\n");
    bench.write(
        "conf.d/here.toml",
        "[template]\nsrc = \"x\"\ndest = \"x\"\nkeys = [\"/service\"]\n",
    );
    let dest = bench.path("other").display().to_string();
    let missing_template =
        format!("[template]\nsrc = \"lost.tmpl\"\ndest = \"{dest}\"\nkeys = [\"/service\"]\n");
    bench.write("conf.d/lost.toml", &missing_template);
    let output = bench.run_once(&[]);
    assert_eq!(output.status.code(), Some(1));
    for part in [
        "unknown field `own`",
        "root.toml: keys must list at least one key, and must not include the root key",
        "here.toml: dest must be an absolute path to a file",
        "lost.tmpl",
    ] {
        assert!(stderr(&output).contains(part), "{part}: {}", stderr(&output));
    }
    assert_eq!(bench.read("list"), "a=in-service\n");
    assert!(!bench.path("other").exists());
}

#[tokio::test]
async fn etcd_endpoints_default_to_the_machines_configuration() {
    let bench = Bench::new(1).await;
    bench.publish("a", "in-service").await;
    let root = tempfile::tempdir().unwrap();
    fs::create_dir_all(root.path().join("etc/lockkeeper")).unwrap();
    let config = format!("[etcd]\nendpoints = [\"{}\"]\n", bench.cluster.endpoints()[0]);
    fs::write(root.path().join("etc/lockkeeper/lockkeeper.toml"), config).unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_rebootctl"))
        .args(["balancer", "--onetime", "--confdir"])
        .arg(bench.dir.path())
        .arg("--config-root")
        .arg(root.path())
        .env_clear()
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", stderr(&output));
    assert_eq!(bench.read("list"), "a=in-service\n");
}

#[tokio::test]
async fn an_empty_replacement_etcd_takes_no_node_out_of_service() {
    let mut bench = Bench::new(1).await;
    bench.publish("a", "in-service").await;
    bench.publish("b", "in-service").await;
    let running = bench.start();
    bench.wait_for_output("a=in-service\nb=in-service\n").await;
    drop(running);
    bench.cluster = Cluster::start(1).await;
    let _running = bench.start();
    bench.wait_for_log("etcd no longer lists a, b, but").await;
    bench.publish("a", "draining").await;
    bench.wait_for_output("a=draining\nb=in-service\n").await;
    bench.publish("b", "in-service").await;
    bench.publish("a", "in-service").await;
    bench.wait_for_output("a=in-service\nb=in-service\n").await;
}
