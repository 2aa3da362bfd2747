//! Diagnoses a Podman that does not respond: what is wrong with it, and whether any of its
//! containers are running. Podman has no daemon, but each running container has a `conmon` process.

use std::{fs, io, time::Duration};

use lockkeeper_host::{
    accounts::Credentials,
    command::{Command, last_lines},
};
use lockkeeper_systemd::Systemd;
use rustix::process::geteuid;
use tokio::time::timeout;

/// The content of `/proc/PID/comm` for the monitor process that Podman runs for each container.
const MONITOR: &str = "conmon\n";
const SAYING: Duration = Duration::from_secs(20);

/// Returns whether a Podman container of the current user may be running, by searching `/proc` for
/// a `conmon` process.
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

/// Runs `podman info` and returns its error message. Returns `None` if the command succeeds or
/// gives no diagnosis.
pub(super) async fn complaint(systemd: &Systemd) -> Option<String> {
    let info = match systemd.runtime() {
        None => Command::new("podman").arg("info").outside(),
        // Run the command through the user's service manager, which has the user's environment.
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

/// Returns the last two lines of Podman's error output, without the log formatting.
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
