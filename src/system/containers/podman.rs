//! Diagnoses a Podman that does not respond: what is wrong with it, and whether any of its
//! containers are running. Podman has no daemon, but each running container has a `conmon` process.

use std::{fs, io, time::Duration};

use lockkeeper_host::{
    accounts::UnixCredentials,
    command::{HostCommand, last_lines},
};
use lockkeeper_systemd::Systemd;
use rustix::process::geteuid;
use tokio::time::timeout;

/// The content of `/proc/PID/comm` for the monitor process that Podman runs for each container.
const CONMON_PROCESS_NAME: &str = "conmon\n";
const PODMAN_INFO_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns whether a Podman container of the current user may be running, by searching `/proc` for
/// a `conmon` process.
pub(super) fn may_have_running_containers() -> io::Result<bool> {
    let own_uid = geteuid().as_raw();
    for entry in fs::read_dir("/proc")? {
        let proc_dir = entry?.path();
        let name = fs::read_to_string(proc_dir.join("comm")).unwrap_or_default();
        if name == CONMON_PROCESS_NAME
            && UnixCredentials::from_process(&proc_dir).is_some_and(|user| user.uid == own_uid)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Runs `podman info` and returns its error message. Returns `None` if the command succeeds or
/// gives no diagnosis.
pub(super) async fn diagnose_podman_failure(systemd: &Systemd) -> Option<String> {
    let info = match systemd.runtime_dir() {
        None => HostCommand::new("podman").arg("info").outside_sandbox(),
        // Run the command through the user's service manager, which has the user's environment.
        Some(runtime) => HostCommand::new("systemd-run").env("XDG_RUNTIME_DIR", runtime).args([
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
    let output = timeout(PODMAN_INFO_TIMEOUT, info.run_unchecked()).await.ok()?.ok()?;
    if output.status.success() {
        return None;
    }
    Some(summarize_podman_error(output.error_output())).filter(|text| !text.is_empty())
}

/// Returns the last two lines of Podman's error output, without the log formatting.
fn summarize_podman_error(text: &str) -> String {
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
    fn error_output_is_reduced_to_its_last_two_messages() {
        let text = r#"time="x" level=warning msg="Failed to read /etc/a.conf toml: found \"vfs\" instead\n"
Error: toml: line 6
"#;
        let expected = "Failed to read /etc/a.conf toml: found \"vfs\" instead; toml: line 6";
        assert_eq!(summarize_podman_error(text), expected);
        assert_eq!(summarize_podman_error("a\n\nb\nc\n"), "b; c");
    }
}
