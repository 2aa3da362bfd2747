//! Tests `halt`, `resume`, `lock` and `unlock` through a real agent, and the escaping of text from
//! the lock store in `rebootctl` output.

use jiff::Timestamp;
use lockkeeper_core::{
    fleet::record::Report,
    lock::{
        change::{AdminOp, Change},
        semaphore::Halt,
    },
};
use support::{etcd::Cluster, wait::eventually};
use tokio::process::Child;

use super::{Machine, holder, lives, program, rebootctl, record, run, store};

/// A machine in the groups `db` and `rack`, with its agent.
struct Member {
    machine: Machine,
    _agent: Child,
}

impl Member {
    async fn join(cluster: &Cluster) -> Self {
        let machine = Machine::new(&format!(
            "strategy = \"etcd-lock\"\n[lock]\ngroup = [\"db\", \"rack\"]\n[etcd]\nendpoints = {:?}\n",
            cluster.endpoints()
        ));
        let member = Self { _agent: machine.agent(), machine };
        eventually("the agent responds", || async {
            (member.run("status").await.0 == 0).then_some(())
        })
        .await;
        member
    }

    async fn run(&self, command: &str) -> (i32, String) {
        let address = self.machine.bus.address();
        run(program().env("DBUS_SYSTEM_BUS_ADDRESS", address).args(command.split(' '))).await
    }

    async fn ok(&self, command: &str) -> String {
        let (code, text) = self.run(command).await;
        assert_eq!(code, 0, "{command}: {text}");
        text
    }
}

async fn fail_update(cluster: &Cluster, group: &str, by: &str, reason: &str) {
    let (by, reason) = (by.to_owned(), reason.to_owned());
    let (since, release) = (Timestamp::UNIX_EPOCH, Some("plan".to_owned()));
    let halt = Halt { reason: reason.clone(), by: by.clone(), since, release, expires: None };
    let change = Change { op: AdminOp::Halt { halt, for_secs: None }, by, reason };
    store(cluster).admin(group, &change).await.unwrap();
}

async fn halted(cluster: &Cluster) -> Vec<String> {
    let locks = store(cluster).locks().await.unwrap().into_iter();
    locks
        .filter_map(|(group, view)| Some(format!("{group}: {}", view.slots.halt?.reason)))
        .collect()
}

async fn holders(cluster: &Cluster) -> Vec<String> {
    let locks = store(cluster).locks().await.unwrap();
    let held = locks.iter().flat_map(|(group, view)| {
        view.slots.holders.iter().map(move |holder| format!("{group}: {}", holder.node))
    });
    held.collect()
}

#[tokio::test]
async fn a_scripts_halt_and_resume_leave_a_failure_in_any_group() {
    let cluster = Cluster::start(1).await;
    let member = Member::join(&cluster).await;
    for halt in ["halt --reason deploy", "halt --reason deploy --group db --for 1h"] {
        for failure_first in [true, false] {
            if failure_first {
                fail_update(&cluster, "rack", "web-2", "nginx is down").await;
            }
            member.ok(halt).await;
            if !failure_first {
                fail_update(&cluster, "rack", "web-2", "nginx is down").await;
            }
            let status = member.ok("status").await;
            assert!(
                status.contains(": deploy\n") && status.contains(": nginx is down\n"),
                "{status}"
            );
            let text = member.ok("resume").await;
            assert_eq!(halted(&cluster).await, ["rack: nginx is down"], "{halt}: {text}");
            assert!(text.starts_with("group db: lifted the halt by an admin on "), "{text}");
            assert!(
                text.contains("group rack is still halted by web-2: nginx is down\n"),
                "{text}"
            );
            let text = member.ok("resume").await;
            assert_eq!(text, "group rack: lifted the halt by web-2: nginx is down\n");
            assert_eq!(halted(&cluster).await, [""; 0]);
        }
    }
}

#[tokio::test]
async fn lock_and_unlock_find_a_machine_by_its_name_in_any_group() {
    let cluster = Cluster::start(1).await;
    let member = Member::join(&cluster).await;
    let id = "0123456789abcdef0123456789abcdef";
    let mut web = record("web-2", "steady");
    web.report = Some(Report { groups: vec!["web".to_owned()], ..Report::default() }.into());
    let _web = lives(&cluster, id, &web).await;
    for word in ["web-2", id] {
        member.ok(&format!("lock {word}")).await;
        assert_eq!(holders(&cluster).await, [format!("web: {id}")]);
        let text = member.ok(&format!("unlock {word} --group db")).await;
        assert!(text.contains("held no slot in db; it still holds one in web"), "{text}");
        assert_eq!(member.ok(&format!("unlock {word}")).await, "");
        assert_eq!(holders(&cluster).await, [""; 0]);
    }
    assert_eq!(member.ok("unlock web-2").await, format!("{id} held no slot\n"));
    member.ok("lock web-2 --group rack").await;
    assert!(member.ok("lock backup-job").await.contains("no known machine is called backup-job"));
    assert_eq!(holders(&cluster).await, ["db: backup-job".to_owned(), format!("rack: {id}")]);
    member.ok("unlock backup-job").await;
    assert_eq!(member.run("unlock backup-job").await.0, 1);
}

#[tokio::test]
async fn text_from_the_store_neither_steers_the_terminal_nor_starts_a_line() {
    const TEXT: &str = "odd\x1b[2J\u{9b}2J\u{202e}\r\nFORGED";
    let cluster = Cluster::start(1).await;
    let member = Member::join(&cluster).await;
    let mut claim = holder(TEXT, TEXT, "n");
    claim.reason = TEXT.to_owned();
    let _agent = lives(&cluster, TEXT, &record(TEXT, TEXT)).await;
    let groups = ["db".to_owned()];
    store(&cluster).acquire(&groups, &claim, |_| {}).await.unwrap();
    let mut waiter = holder("waiter", TEXT, "n");
    waiter.reason = TEXT.to_owned();
    store(&cluster).poll("db", &waiter, std::time::Duration::from_secs(600)).await.unwrap();
    fail_update(&cluster, "db", TEXT, TEXT).await;
    let check = |command: &str, text: &str| {
        assert!(text.contains("odd"), "{command}: {text}");
        let steers = |letter: char| letter != '\n' && (letter.is_control() || letter == '\u{202e}');
        assert!(!text.contains(steers) && !text.contains("\nFORGED"), "{command}: {text:?}");
    };
    let there = format!(" --group db --endpoint {}", cluster.endpoints()[0]);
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
        check(command, &member.run(command).await.1);
        check(
            command,
            &rebootctl(&format!("{command}{there}").split(' ').collect::<Vec<_>>()).await.1,
        );
    }
    fail_update(&cluster, "db", TEXT, TEXT).await;
    for command in ["explain", "status --brief", &format!("doctor{there}")] {
        check(command, &member.run(command).await.1);
    }
}
