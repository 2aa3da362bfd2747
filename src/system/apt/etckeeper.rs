//! Detects that etckeeper would block an installation. With `AVOID_COMMIT_BEFORE_INSTALL=1`, it
//! refuses every installation while /etc has uncommitted changes.

use std::{fs, time::Duration};

use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::TransactionRefusal;

use super::program;

/// The timeout for `etckeeper unclean`, which only reads /etc.
const ETCKEEPER_UNCLEAN_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a refusal if etckeeper would block the installation. If that cannot be determined,
/// etckeeper itself reports it before dpkg starts.
pub(super) async fn find_etckeeper_refusal(
    layout: &SystemPathLayout,
) -> Option<TransactionRefusal> {
    let settings =
        fs::read_to_string(layout.path_under_root("etc/etckeeper/etckeeper.conf")).ok()?;
    if !etckeeper_requires_manual_commit(&settings) {
        return None;
    }
    let unclean = program::noninteractive_command(layout, "etckeeper").args(["unclean", "-d"]);
    let done = unclean
        .arg(layout.path_under_root("etc"))
        .with_timeout(ETCKEEPER_UNCLEAN_TIMEOUT)
        .run_unchecked()
        .await
        .ok()?;
    done.status.success().then_some(TransactionRefusal::EtckeeperUncommitted)
}

fn etckeeper_requires_manual_commit(settings: &str) -> bool {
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
    fn manual_commit_is_required_only_if_the_setting_is_enabled() {
        assert!(!etckeeper_requires_manual_commit("VCS=\"git\"\n#AVOID_COMMIT_BEFORE_INSTALL=1\n"));
        assert!(etckeeper_requires_manual_commit(
            "#AVOID_COMMIT_BEFORE_INSTALL=1\nAVOID_COMMIT_BEFORE_INSTALL=1 # ours\n"
        ));
        assert!(etckeeper_requires_manual_commit("AVOID_COMMIT_BEFORE_INSTALL=\"1\"\n"));
        assert!(!etckeeper_requires_manual_commit("AVOID_COMMIT_BEFORE_INSTALL=0\n"));
    }
}
