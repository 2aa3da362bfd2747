//! Reads the kernel messages that an earlier boot has left in pstore and in the journal.

use std::{
    fs,
    path::Path,
    time::{Duration, SystemTime},
};

use lockkeeper_host::{command::HostCommand, layout::SystemPathLayout};

/// The kernel's records, and the directory that `systemd-pstore.service` moves them to.
const PSTORE_DIRS: [&str; 2] = ["sys/fs/pstore", "var/lib/systemd/pstore"];
const MAX_PSTORE_DEPTH: u32 = 2;
const JOURNAL_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the text of all pstore records that were written after `since`.
#[must_use]
pub fn read_pstore(layout: &SystemPathLayout, since: SystemTime) -> String {
    let mut text = String::new();
    for dir in PSTORE_DIRS {
        append_records(&layout.path_under_root(dir), since, MAX_PSTORE_DEPTH, &mut text);
    }
    text
}

fn append_records(dir: &Path, since: SystemTime, depth: u32, text: &mut String) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        if metadata.is_dir() && depth > 0 {
            append_records(&entry.path(), since, depth - 1, text);
        } else if metadata.is_file() && metadata.modified().is_ok_and(|at| at >= since) {
            text.push_str(&String::from_utf8_lossy(&fs::read(entry.path()).unwrap_or_default()));
            text.push('\n');
        }
    }
}

/// Returns the kernel messages of the previous boot that the journal has, if any.
pub async fn read_previous_kernel_journal() -> String {
    let arguments = ["--quiet", "--no-pager", "--output=cat", "--boot=-1", "_TRANSPORT=kernel"];
    let journal = HostCommand::new("journalctl").args(arguments).with_timeout(JOURNAL_TIMEOUT);
    journal.output().await.unwrap_or_default()
}
