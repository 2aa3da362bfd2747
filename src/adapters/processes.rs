//! Commands that run now.

use std::{fs, io, path::Path};

use jiff::{SignedDuration, Timestamp};

use super::systemd::boot;
use crate::core::workloads::{work::Process, wrapped};

/// Ticks a second in which the kernel tells times (`USER_HZ`): 100 on all but Alpha and Itanium.
const HERTZ: u64 = 100;

/// Those that have Compose change what runs. One that ends meanwhile is not at work.
pub fn deployments() -> io::Result<Vec<Process>> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let folder = entry?.path();
        let Ok(command) = fs::read(folder.join("cmdline")) else { continue };
        let command: Vec<String> = command
            .split(|byte| *byte == 0)
            .filter(|word| !word.is_empty())
            .map(|word| String::from_utf8_lossy(word).into_owned())
            .collect();
        if wrapped::deploys(&command)
            && let Some(started) = started(&folder)?
        {
            found.push(Process { command, started });
        }
    }
    Ok(found)
}

fn started(folder: &Path) -> io::Result<Option<Timestamp>> {
    let Ok(text) = fs::read_to_string(folder.join("stat")) else { return Ok(None) };
    let Some(ticks) = ticks(&text) else { return Ok(None) };
    let after = SignedDuration::from_secs(i64::try_from(ticks / HERTZ).unwrap_or(i64::MAX));
    let kernel = Timestamp::from_second(boot::kernel_started()?).map_err(io::Error::other)?;
    Ok(kernel.checked_add(after).ok())
}

/// When it was started, in ticks since the kernel was: the 22nd value. The second may have spaces.
fn ticks(stat: &str) -> Option<u64> {
    stat.rsplit_once(')')?.1.split_whitespace().nth(19)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::adapters::clock;

    #[test]
    fn the_start_of_a_process_is_found_whatever_its_name() {
        let stat = "77 (a b) c) S 1 77 77 0 -1 4194304 1 2 3 4 5 6 7 8 20 0 1 0 4242 9 9";
        assert_eq!(ticks(stat), Some(4242));
        assert_eq!(ticks("77 (short) S 1"), None);
        let own = started(Path::new("/proc/self")).unwrap().unwrap();
        let age = clock::wall().duration_since(own);
        assert!(
            age > -SignedDuration::from_secs(2) && age < SignedDuration::from_hours(1),
            "{age}"
        );
    }
}
