//! Detects that etckeeper would block an installation. With `AVOID_COMMIT_BEFORE_INSTALL=1`, it
//! refuses every installation while /etc has uncommitted changes.

use std::{fs, time::Duration};

use lockkeeper_host::layout::Layout;

use super::program;
use crate::Refusal;

/// The timeout for `etckeeper unclean`, which only reads /etc.
const LIMIT: Duration = Duration::from_secs(60);

/// Returns a refusal if etckeeper would block the installation. If that cannot be determined,
/// etckeeper itself reports it before dpkg starts.
pub(super) async fn against(layout: &Layout) -> Option<Refusal> {
    let settings = fs::read_to_string(layout.at("etc/etckeeper/etckeeper.conf")).ok()?;
    if !refuses(&settings) {
        return None;
    }
    let unclean = program::program(layout, "etckeeper").args(["unclean", "-d"]);
    let done = unclean.arg(layout.at("etc")).within(LIMIT).finish().await.ok()?;
    done.status.success().then_some(Refusal::Uncommitted)
}

fn refuses(settings: &str) -> bool {
    let mut values = settings.lines().filter_map(|line| {
        let line = line.trim().trim_start_matches("export ");
        line.strip_prefix("AVOID_COMMIT_BEFORE_INSTALL=")
    });
    values.next_back().is_some_and(|value| value.trim_matches(['"', '\'']).starts_with('1'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_is_told_so_refuses() {
        assert!(!refuses("VCS=\"git\"\n#AVOID_COMMIT_BEFORE_INSTALL=1\n"));
        assert!(refuses("#AVOID_COMMIT_BEFORE_INSTALL=1\nAVOID_COMMIT_BEFORE_INSTALL=1 # ours\n"));
        assert!(refuses("AVOID_COMMIT_BEFORE_INSTALL=\"1\"\n"));
        assert!(!refuses("AVOID_COMMIT_BEFORE_INSTALL=0\n"));
    }
}
