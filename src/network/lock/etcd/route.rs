//! Finds the IP address at which the rest of the fleet can reach this machine.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use lockkeeper_host::node;
use tokio::{
    net::{UdpSocket, lookup_host},
    time::timeout,
};

/// An endpoint whose name takes longer to resolve is skipped, because the lookup delays the
/// announcement that this machine is leaving service.
const DNS_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the source address that this machine uses to reach etcd. If that is loopback (etcd runs
/// locally), returns the machine's first address instead, or `None` if it has none.
pub(super) async fn own_address_towards_etcd(
    endpoints: impl Iterator<Item = &str>,
) -> Option<String> {
    for url in endpoints {
        let found = timeout(DNS_LOOKUP_TIMEOUT, source_address_for(url)).await.ok().flatten();
        if let Some(address) = found.filter(|address| !address.is_loopback()) {
            return Some(address.to_string());
        }
    }
    Some(node::node_ip_addresses().ok()?.first()?.to_string())
}

/// Wraps an IPv6 address in brackets, as in a URL, so that `:PORT` can be appended.
pub(super) fn bracket_ipv6(address: &str) -> String {
    match address.parse::<Ipv6Addr>() {
        Ok(address) => format!("[{address}]"),
        Err(_) => address.to_owned(),
    }
}

/// Returns the source address for packets to `url`, without sending any.
async fn source_address_for(url: &str) -> Option<IpAddr> {
    let to = lookup_host(url.split_once("://")?.1).await.ok()?.next()?;
    let any: SocketAddr = match to {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(any).await.ok()?;
    socket.connect(to).await.ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn loopback_source_address_is_replaced_by_the_first_address() {
        assert_eq!(
            source_address_for("http://127.0.0.1:2379").await.unwrap().to_string(),
            "127.0.0.1"
        );
        assert_eq!(source_address_for("no url").await, None);
        let own = own_address_towards_etcd(["http://127.0.0.1:2379"].into_iter()).await;
        let first = node::node_ip_addresses().unwrap().first().map(ToString::to_string);
        assert_eq!(own, first);
    }

    #[test]
    fn only_ipv6_addresses_are_bracketed() {
        assert_eq!(bracket_ipv6("192.0.2.11"), "192.0.2.11");
        assert_eq!(bracket_ipv6("2001:db8::1"), "[2001:db8::1]");
        assert_eq!(bracket_ipv6("web-1.example.com"), "web-1.example.com");
    }
}
