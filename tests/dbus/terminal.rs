//! Snapshots of `rebootctl` in a pseudo-terminal and in a pipe. The agent's replies were recorded on real
//! machines (tests/fixtures/README.md). `BLESS=1` rewrites the snapshots. Requires `script` and `faketime`.
#![expect(clippy::disallowed_methods, reason = "runs the program")]

use std::{collections::BTreeMap, fmt::Write as _, fs, path::PathBuf, process::Stdio};

use futures_util::StreamExt as _;
use regex::Regex;
use serde::Deserialize;
use serde_json::{Value, json};
use support::bus::Bus;
use tokio::process::Command;
use zbus::{MessageStream, fdo, message::Type};

const REBOOTCTL: &str = env!("CARGO_BIN_EXE_rebootctl");
const STATES: [&str; 3] = ["busy", "broken", "calm"];
const COMMANDS: [&str; 7] = ["status", "explain", "plan", "log", "nodes", "history", "report"];
const COLUMNS: usize = 80;

#[derive(Deserialize)]
struct Recording {
    now: i64,
    zone: String,
    /// By the name of the method. With `null`, the agent cannot reach the lock store.
    replies: BTreeMap<String, Value>,
}

/// Plays a recording back on a bus of its own.
struct RecordedAgent {
    bus: Bus,
    now: i64,
    zone: String,
}

fn fixture(name: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "tests/fixtures/terminal", name].iter().collect()
}

impl RecordedAgent {
    async fn start(state: &str, edit: impl FnOnce(String) -> String) -> Self {
        let text = edit(fs::read_to_string(fixture(&format!("{state}.json"))).unwrap());
        let (Recording { now, zone, replies }, bus) =
            (serde_json::from_str(&text).unwrap(), Bus::start());
        let connection = bus.connect().await;
        let mut messages = MessageStream::from(&connection);
        connection.request_name("org.lockkeeper1").await.unwrap();
        tokio::spawn(async move {
            while let Some(Ok(message)) = messages.next().await {
                let header = message.header();
                if let Some(method) =
                    header.member().filter(|_| header.message_type() == Type::MethodCall)
                {
                    let sent = match &replies[method.as_str()] {
                        Value::Null => {
                            connection
                                .reply_dbus_error(&header, fdo::Error::IOError("no etcd".into()))
                                .await
                        }
                        reply => connection.reply(&header, &reply.to_string()).await,
                    };
                    sent.unwrap();
                }
            }
        });
        Self { bus, now, zone }
    }

    async fn run(&self, program: &str, args: &[&str]) -> String {
        let output = Command::new(program)
            .args(args)
            .env_clear()
            .envs([("PATH", "/usr/bin:/bin"), ("TERM", "xterm"), ("TZ", &self.zone)])
            .envs([("FAKETIME_FMT", "%s"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")])
            .env("DBUS_SYSTEM_BUS_ADDRESS", self.bus.address())
            .stdin(Stdio::null())
            .output()
            .await
            .unwrap();
        assert!(output.status.success(), "{args:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn command_line(&self, variables: &str, args: &str) -> String {
        format!("{variables} faketime -f {} '{REBOOTCTL}' {args}", self.now)
    }

    async fn in_terminal(&self, variables: &str, args: &str) -> String {
        let line = format!("stty cols {COLUMNS} rows 24; {}", self.command_line(variables, args));
        self.run("script", &["--quiet", "--return", "--command", &line, "/dev/null"])
            .await
            .replace("\r\n", "\n")
    }

    async fn in_pipe(&self, args: &str) -> String {
        self.run("sh", &["-c", &self.command_line("", args)]).await
    }
}

fn without_colour(text: &str) -> String {
    Regex::new("\x1b\\[[0-9]+m").unwrap().replace_all(text, "").into_owned()
}

fn assert_snapshot(name: &str, text: &str) {
    if std::env::var_os("BLESS").is_some() {
        fs::write(fixture(name), text).unwrap();
    }
    assert!(fs::read_to_string(fixture(name)).unwrap() == text, "{name} is now:\n{text}");
}

#[tokio::test]
async fn a_terminal_gets_the_answer_first_within_its_width() {
    for state in STATES {
        let (agent, mut all) = (RecordedAgent::start(state, |text| text).await, String::new());
        let details = (state == "broken").then_some(["log 1", "log 2"]);
        for args in COMMANDS.into_iter().chain(details.into_iter().flatten()) {
            let shown = agent.in_terminal("NO_COLOR=1", args).await;
            assert_eq!(without_colour(&agent.in_terminal("", args).await), shown);
            assert!(shown.matches("libjemalloc").count() <= 1, "{shown}");
            assert!(shown.lines().all(|line| line.chars().count() <= COLUMNS), "{shown}");
            let _ = writeln!(all, "$ rebootctl {args}\n{shown}");
        }
        assert_snapshot(&format!("{state}.terminal.txt"), &all);
    }
}

/// These snapshots must not change: scripts read this layout.
#[tokio::test]
async fn a_pipe_gets_the_plain_layout() {
    // It has the times in the zone of the machine that runs the test.
    let times =
        Regex::new(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d [-+\w]+|\w{3} \d\d \w{3} \d\d:\d\d").unwrap();
    for state in STATES {
        let (agent, mut all) = (RecordedAgent::start(state, |text| text).await, String::new());
        for args in COMMANDS {
            let printed = agent.in_pipe(args).await;
            assert_eq!(agent.in_terminal("", &format!("{args} --details")).await, printed);
            let _ = writeln!(all, "$ rebootctl {args}\n{}", times.replace_all(&printed, "TIME"));
        }
        assert_snapshot(&format!("{state}.pipe.txt"), &all);
    }
}

#[tokio::test]
async fn colour_can_be_chosen_and_never_reaches_json() {
    let agent = RecordedAgent::start("broken", |text| text).await;
    let coloured = agent.in_terminal("", "status").await;
    assert!(coloured.contains("\x1b[33m"), "{coloured}");
    assert_eq!(agent.in_terminal("", "status --color never").await, without_colour(&coloured));
    assert_eq!(agent.in_terminal("NO_COLOR=1", "--color always status").await, coloured);
    assert_eq!(agent.in_pipe("status --color always").await, coloured);
    assert_eq!(
        agent.in_terminal("", "status --json --color always").await,
        agent.in_pipe("status --json").await
    );
}

#[tokio::test]
async fn text_from_machines_cannot_control_the_terminal() {
    let hostile = r"x\u001b[2J\u001b]0;title\u0007\r\u009b\u202e";
    let agent = RecordedAgent::start("broken", |text| {
        // The documents are JSON within JSON, and are left out.
        let (replies, _) = text.split_once(", \"Documents\"").unwrap();
        format!(
            "{}, \"Documents\": {{}}}}}}",
            replies.replace("web-", hostile).replace("redis", hostile)
        )
    })
    .await;
    for args in COMMANDS.into_iter().chain(["log 2"]) {
        let shown = without_colour(&agent.in_terminal("", args).await);
        assert!(shown.contains("[2J"), "{shown}");
        assert!(
            !shown.replace('\n', "").contains(lockkeeper_core::text::is_terminal_control),
            "{shown:?}"
        );
    }
}

#[tokio::test]
async fn a_failed_holder_is_not_mended_by_a_resume() {
    let holder = r#"{"node": "b", "name": "web-2", "since": "2026-12-30T00:00:00Z", "reason": "", "phase": "failed", "overdue": false}"#;
    let agent = RecordedAgent::start("busy", |text| {
        text.replacen(r#""holders": []"#, &format!(r#""holders": [{holder}]"#), 1)
    })
    .await;
    let shown = agent.in_terminal("NO_COLOR=1", "status").await;
    assert!(
        shown.contains("✗ An update failed on web-2, which is out of service")
            && !shown.contains("resume"),
        "{shown}"
    );
}

#[tokio::test]
async fn a_rollback_that_is_not_requested_prints_the_fields_for_scripts() {
    let preview = json!({
        "plan": "a".repeat(64), "packages": [], "staying": [], "reboot_expected": [], "changed_since": []
    });
    let replies = format!(r#""PreviewRollback": {preview}, "Quarantine": null, "Documents""#);
    let agent =
        RecordedAgent::start("calm", |text| text.replacen(r#""Documents""#, &replies, 1)).await;
    for (args, expected) in [
        ("rollback --json --dry-run", json!([1, false, null, null])),
        (
            "rollback --json || test $? = 1",
            json!([1, false, "refused", "nothing was changed: add --yes to roll back"]),
        ),
        ("rollback --json --yes --quarantine slow || test $? = 5", json!([1, false, null, null])),
    ] {
        let printed: Value = serde_json::from_str(&agent.in_pipe(args).await).unwrap();
        let fields = ["schema", "changed", "outcome", "message"].map(|key| printed[key].clone());
        assert_eq!(json!(fields), expected, "{args}");
    }
}

#[tokio::test]
async fn without_arguments_ten_commands_are_listed() {
    let output = Command::new(REBOOTCTL).output().await.unwrap();
    let help = String::from_utf8(output.stderr).unwrap();
    let commands: Vec<_> =
        help.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next()).collect();
    assert_eq!(
        (output.status.code(), commands.len(), commands[0]),
        (Some(2), 10, "init"),
        "{help}"
    );
    for command in commands {
        assert!(
            Command::new(REBOOTCTL)
                .args([command, "--help"])
                .output()
                .await
                .unwrap()
                .status
                .success()
        );
    }
}
