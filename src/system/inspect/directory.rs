//! Finds out whether sssd reaches its LDAP servers. It answers lookups from its cache while it is offline, but
//! refuses logins.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use futures_util::future::join_all;
use lockkeeper_core::error::format_error_chain;
use lockkeeper_host::{clock, command::HostCommand};
use lockkeeper_workloads::baseline::observed::{DirectoryState, NetworkProbeTargets, SSSD_UNIT};
use tokio::{net::TcpStream, time::timeout};

pub const SSSD_CONFIGURATION: [&str; 2] = ["etc/sssd/sssd.conf", "etc/sssd/conf.d"];
const TIMEOUT: Duration = Duration::from_secs(10);
/// The ports of LDAP and of Active Directory's global catalog, without and with TLS.
const TO_LDAP: &str = "dport = :389 or dport = :636 or dport = :3268 or dport = :3269";

/// Returns the domains that the `lines` of [`SSSD_CONFIGURATION`] define.
#[must_use]
pub fn find_domains(lines: &[String]) -> Vec<String> {
    let domain = |line: &String| Some(line.strip_prefix("[domain/")?.strip_suffix(']')?.to_owned());
    lines.iter().filter_map(domain).collect()
}

pub(crate) async fn probe(probes: &NetworkProbeTargets) -> Result<DirectoryState, String> {
    if probes.directory_domains.is_empty() {
        return Ok(DirectoryState::default());
    }
    // No cache has this name, so sssd has to ask. It then keeps its connection for some minutes.
    let unknown = format!("lockkeeper-{}", clock::wall_clock_now().as_millisecond());
    let lookups = probes.directory_domains.iter().map(async |domain| {
        let lookup = HostCommand::new("getent").arg("passwd").arg(format!("{unknown}@{domain}"));
        lookup.with_timeout(TIMEOUT).run_unchecked().await
    });
    join_all(lookups).await;
    let ss = HostCommand::new("ss").args([
        "--no-header",
        "--numeric",
        "--cgroup",
        "--tcp",
        "--info",
        "--oneline",
    ]);
    let sockets = ss.args(["state", "established", TO_LDAP]).output().await;
    let sockets = sockets.map_err(|error| format_error_chain(&error))?;
    let connected: BTreeSet<SocketAddr> = sockets.lines().filter_map(peer_of_sssd).collect();
    let mut is_cut_off = false;
    if let Some(server) = probes.directory_server.filter(|_| connected.is_empty()) {
        is_cut_off = matches!(timeout(TIMEOUT, TcpStream::connect(server)).await, Ok(Ok(_)));
    }
    Ok(DirectoryState { server: connected.first().copied(), is_cut_off })
}

/// Parses a line such as `0 0 192.0.2.5:41000 192.0.2.9:636 cgroup:/system.slice/sssd.service bytes_received:2058`.
/// A connection counts only if sssd has read an answer, because it may leave one open that has failed.
fn peer_of_sssd(line: &str) -> Option<SocketAddr> {
    let ["0", _, _, peer, cgroup, ref details @ ..] = Vec::from_iter(line.split_whitespace())[..]
    else {
        return None;
    };
    let has_answer = details.iter().any(|detail| detail.starts_with("bytes_received:"));
    peer.parse().ok().filter(|_| has_answer && cgroup.rsplit('/').next() == Some(SSSD_UNIT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_working_connection_of_sssd_counts() {
        for (unread, unit, details, counts) in [
            (0, "sssd", "bytes_received:2058", true),
            (1138, "sssd", "bytes_received:1138", false),
            (0, "sssd", "bytes_acked:1", false),
            (0, "not-sssd", "bytes_received:2058", false),
        ] {
            let line = format!(
                "{unread} 0 [::1]:41000 [::1]:636 cgroup:/system.slice/{unit}.service {details}"
            );
            assert_eq!(peer_of_sssd(&line).is_some(), counts, "{line}");
        }
    }
}
