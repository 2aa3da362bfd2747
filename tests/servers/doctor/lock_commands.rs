//! Tests `halt`, `resume`, `lock` and `unlock` through a real agent, and the escaping of text from
//! the lock store in `rebootctl` output.

use jiff::Timestamp;
use lockkeeper_core::lock::{
    author::Author,
    change::{SemaphoreAdminOp, SemaphoreChange},
    semaphore::GroupHalt,
};
use lockkeeper_fleet::record::NodeUpdateStatus;
use support::{etcd::Cluster, wait::eventually};
use tokio::process::Child;

use super::{Machine, holder, publish_live_node, rebootctl, rebootctl_command, record, run, store};

/// A machine in the groups `db` and `rack`, with its agent.
struct Node {
    machine: Machine,
    _agent: Child,
}

impl Node {
    async fn join(cluster: &Cluster) -> Self {
        let machine = Machine::new(&format!(
            "strategy = \"etcd-lock\"\n[lock]\ngroup = [\"db\", \"rack\"]\n[etcd]\nendpoints = {:?}\n",
            cluster.endpoints()
        ));
        let node = Self { _agent: machine.spawn_agent(), machine };
        eventually("the agent responds", || async {
            (node.run("status").await.0 == 0).then_some(())
        })
        .await;
        node
    }

    async fn run(&self, command: &str) -> (i32, String) {
        let address = self.machine.bus.address();
        run(rebootctl_command().env("DBUS_SYSTEM_BUS_ADDRESS", address).args(command.split(' ')))
            .await
    }

    async fn run_ok(&self, command: &str) -> String {
        let (code, text) = self.run(command).await;
        assert_eq!(code, 0, "{command}: {text}");
        text
    }
}

async fn halt_for_failed_update(cluster: &Cluster, group: &str, by: &str, reason: &str) {
    let (by, reason) = (Author::from(by), reason.to_owned());
    let (since, release) = (Timestamp::UNIX_EPOCH, Some("plan".to_owned()));
    let halt = GroupHalt {
        reason: reason.clone().into(),
        by: by.clone(),
        since,
        release,
        expires: None,
        node: None,
    };
    let change = SemaphoreChange {
        op: SemaphoreAdminOp::Halt { halt, for_secs: None },
        by,
        reason: reason.into(),
    };
    store(cluster).apply_semaphore_change(group, &change).await.unwrap();
}

async fn list_halts(cluster: &Cluster) -> Vec<String> {
    let locks = store(cluster).view_all_groups().await.unwrap().into_iter();
    locks
        .filter_map(|(group, view)| Some(format!("{group}: {}", view.slots.halt?.reason)))
        .collect()
}

async fn holders(cluster: &Cluster) -> Vec<String> {
    let locks = store(cluster).view_all_groups().await.unwrap();
    let held = locks.iter().flat_map(|(group, view)| {
        view.slots.holders.iter().map(move |holder| format!("{group}: {}", holder.node))
    });
    held.collect()
}

#[tokio::test]
async fn a_scripted_halt_and_resume_keep_a_failure_halt_in_another_group() {
    let cluster = Cluster::start(1).await;
    let node = Node::join(&cluster).await;
    for halt in ["halt --reason deploy", "halt --reason deploy --group db --for 1h"] {
        for failure_first in [true, false] {
            if failure_first {
                halt_for_failed_update(&cluster, "rack", "web-2", "nginx is down").await;
            }
            node.run_ok(halt).await;
            if !failure_first {
                halt_for_failed_update(&cluster, "rack", "web-2", "nginx is down").await;
            }
            let status = node.run_ok("status").await;
            assert!(
                status.contains(": deploy\n") && status.contains(": nginx is down\n"),
                "{status}"
            );
            let text = node.run_ok("resume").await;
            assert_eq!(list_halts(&cluster).await, ["rack: nginx is down"], "{halt}: {text}");
            assert!(text.starts_with("group db: lifted the halt by an admin on "), "{text}");
            assert!(
                text.contains("group rack is still halted by web-2: nginx is down\n"),
                "{text}"
            );
            let text = node.run_ok("resume").await;
            assert_eq!(text, "group rack: lifted the halt by web-2: nginx is down\n");
            assert_eq!(list_halts(&cluster).await, [""; 0]);
        }
    }
}

#[tokio::test]
async fn status_shows_a_group_that_the_machine_is_not_in() {
    let cluster = Cluster::start(1).await;
    let node = Node::join(&cluster).await;
    halt_for_failed_update(&cluster, "web", "web-2", "nginx is down").await;
    let status = node.run_ok("status --group web").await;
    assert!(status.contains(": nginx is down\n"), "{status}");
    assert!(status.contains("`rebootctl resume --group web`"), "{status}");
    node.run_ok("queue --group web").await;
    let (code, text) = node.run("status --group wbe").await;
    assert!(code == 1 && text.contains("no machine is in group \"wbe\""), "{text}");
}

#[tokio::test]
async fn lock_and_unlock_find_a_machine_by_its_name_in_any_group() {
    let cluster = Cluster::start(1).await;
    let node = Node::join(&cluster).await;
    let id = "0123456789abcdef0123456789abcdef";
    let mut web = record("web-2", "steady");
    web.report = Some(
        NodeUpdateStatus { groups: vec!["web".to_owned()], ..NodeUpdateStatus::default() }.into(),
    );
    let _web = publish_live_node(&cluster, id, &web).await;
    for target in ["web-2", id] {
        node.run_ok(&format!("lock {target}")).await;
        assert_eq!(holders(&cluster).await, [format!("web: {id}")]);
        let text = node.run_ok(&format!("unlock {target} --group db")).await;
        assert!(text.contains("held no slot in db; it still holds one in web"), "{text}");
        assert_eq!(
            node.run_ok(&format!("unlock {target}")).await,
            format!("released the slot of {id} in web\n")
        );
        assert_eq!(holders(&cluster).await, [""; 0]);
    }
    assert_eq!(node.run_ok("unlock web-2").await, format!("{id} held no slot\n"));
    for changed in [true, false] {
        let text = node.run_ok("lock web-2 --group rack --json").await;
        assert!(text.contains(&format!("\"changed\": {changed}")), "{text}");
    }
    assert!(node.run_ok("lock backup-job").await.contains("no known machine is called backup-job"));
    assert_eq!(holders(&cluster).await, ["db: backup-job".to_owned(), format!("rack: {id}")]);
    node.run_ok("unlock backup-job").await;
    assert_eq!(node.run("unlock backup-job").await.0, 1);
}

#[tokio::test]
async fn text_from_the_store_cannot_inject_control_characters_or_lines() {
    const TEXT: &str = "odd\x1b[2J\u{9b}2J\u{202e}\r\nFORGED";
    let cluster = Cluster::start(1).await;
    let node = Node::join(&cluster).await;
    let mut claim = holder(TEXT, TEXT, "n");
    claim.reason = TEXT.to_owned();
    let _agent = publish_live_node(&cluster, TEXT, &record(TEXT, TEXT)).await;
    let groups = ["db".to_owned()];
    store(&cluster).acquire_slots(&groups, &claim, |_| {}).await.unwrap();
    let mut waiter = holder("waiter", TEXT, "n");
    waiter.reason = TEXT.to_owned();
    store(&cluster)
        .poll_for_slot("db", &waiter, std::time::Duration::from_secs(600))
        .await
        .unwrap();
    halt_for_failed_update(&cluster, "db", TEXT, TEXT).await;
    let check = |command: &str, text: &str| {
        assert!(text.contains("odd"), "{command}: {text}");
        let is_unsafe =
            |letter: char| letter != '\n' && (letter.is_control() || letter == '\u{202e}');
        assert!(!text.contains(is_unsafe) && !text.contains("\nFORGED"), "{command}: {text:?}");
    };
    let endpoint_args = format!(" --group db --endpoint {}", cluster.endpoints()[0]);
    for command in [
        "status",
        "status --format locksmith",
        "status --json",
        "queue",
        "history",
        "history --json",
        "nodes",
        "nodes --long",
        "nodes --json",
        "lock somebody",
        "unlock nobody",
        "halt --reason deploy",
        "resume",
    ] {
        check(command, &node.run(command).await.1);
        check(
            command,
            &rebootctl(&format!("{command}{endpoint_args}").split(' ').collect::<Vec<_>>()).await.1,
        );
    }
    halt_for_failed_update(&cluster, "db", TEXT, TEXT).await;
    for command in ["explain", "status --brief", &format!("doctor{endpoint_args}")] {
        check(command, &node.run(command).await.1);
    }
}
