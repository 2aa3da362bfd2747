//! Podman that does not answer: what is wrong with it, and whether anything of it runs. It has no daemon; each of its
//! containers has a process `conmon`.

use std::{fs, io, time::Duration};

use lockkeeper_host::{
    accounts::Credentials,
    command::{Command, last_lines},
};
use lockkeeper_systemd::Systemd;
use rustix::process::geteuid;
use tokio::time::timeout;

/// What looks after each running container.
const MONITOR: &str = "conmon\n";
/// How long it may take to say what is wrong with it.
const SAYING: Duration = Duration::from_secs(20);

/// Whether a container may run: of root, or of the user whose process this is.
pub(super) fn may_run() -> io::Result<bool> {
    let own = geteuid().as_raw();
    for entry in fs::read_dir("/proc")? {
        let folder = entry?.path();
        let name = fs::read_to_string(folder.join("comm")).unwrap_or_default();
        if name == MONITOR && Credentials::of_process(&folder).is_some_and(|user| user.uid == own) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// What `podman info` has to say; `None` where it finds nothing wrong.
pub(super) async fn complaint(systemd: &Systemd) -> Option<String> {
    let info = match systemd.runtime() {
        None => Command::new("podman").arg("info").outside(),
        // By the user's own manager, which has the user's environment.
        Some(runtime) => Command::new("systemd-run").env("XDG_RUNTIME_DIR", runtime).args([
            "--user",
            "--quiet",
            "--collect",
            "--pipe",
            "--wait",
            "--",
            "podman",
            "info",
        ]),
    };
    let done = timeout(SAYING, info.finish()).await.ok()?.ok()?;
    if done.status.success() {
        return None;
    }
    Some(essence(done.said())).filter(|text| !text.is_empty())
}

/// The last two lines, without the log around them.
fn essence(text: &str) -> String {
    let plain = |line: &str| {
        let line = line.trim();
        let message = line.split_once(" msg=\"").map_or(line, |(_, message)| message);
        let message = message.replace("\\n", " ").replace("\\\"", "\"");
        message.trim_end_matches('"').trim().trim_start_matches("Error: ").to_owned()
    };
    last_lines(&text.lines().map(plain).collect::<Vec<_>>().join("\n"), 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_that_says_what_is_wrong_is_found() {
        let text = r#"time="x" level=warning msg="Failed to read /etc/a.conf toml: found \"vfs\" instead\n"
Error: toml: line 6
"#;
        let said = "Failed to read /etc/a.conf toml: found \"vfs\" instead; toml: line 6";
        assert_eq!(essence(text), said);
        assert_eq!(essence("a\n\nb\nc\n"), "b; c");
    }
}
