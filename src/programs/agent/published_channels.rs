//! Watches the signatures of the channels that this machine publishes. Their nodes notice only what has been
//! published, and may report to nobody.

use std::{fs, path::Path};

use jiff::Timestamp;
use lockkeeper_channel::metadata::published_signatures;
use lockkeeper_core::cycle::verdict::{Verdict, VerdictCode};
use lockkeeper_releases::signatures::expiry_warning;

const ENABLED_TIMERS_DIR: &str = "/etc/systemd/system/timers.target.wants";

/// Returns a verdict for each directory with an enabled refresh timer whose signatures need renewal.
pub(crate) fn expiry_verdicts(now: Timestamp) -> Vec<Verdict> {
    let timers = fs::read_dir(ENABLED_TIMERS_DIR).into_iter().flatten().flatten();
    let verdict = |timer: fs::DirEntry| {
        let dir = directory_of_timer(timer.file_name().to_str()?)?;
        let signatures = published_signatures(Path::new(&dir)).ok()?;
        let warning = expiry_warning(&signatures, now)?;
        Some(Verdict::new(VerdictCode::ChannelExpires, format!("in {dir}, {warning}")))
    };
    timers.filter_map(verdict).collect()
}

/// Reverses `systemd-escape --path` on the timer's instance name.
fn directory_of_timer(unit: &str) -> Option<String> {
    let instance = unit.strip_prefix("lockkeeper-channel-refresh@")?.strip_suffix(".timer")?;
    let escaped = format!("/{}", instance.replace('-', "/"));
    let mut parts = escaped.split("\\x");
    let mut path = parts.next()?.as_bytes().to_vec();
    for part in parts {
        path.push(u8::from_str_radix(part.get(..2)?, 16).ok()?);
        path.extend(part.get(2..)?.bytes());
    }
    String::from_utf8(path).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_is_read_from_the_timers_name() {
        let unit = "lockkeeper-channel-refresh@srv-web\\x2dfleet.timer";
        assert_eq!(directory_of_timer(unit).unwrap(), "/srv/web-fleet");
        assert_eq!(directory_of_timer("apt-daily.timer"), None);
    }
}
