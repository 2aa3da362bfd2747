//! Determines from its URLs whether an etcd member runs on this machine.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use etcd_client::Member;
use futures_util::future::join_all;
use lockkeeper_fleet::quorum::EtcdMemberLocation;
use tokio::time::timeout;

/// The machine that a URL points to, as seen from this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum UrlHostLocation {
    ThisMachine,
    /// A loopback address. It reveals where an etcd member runs only if that member responds there.
    Loopback,
    OtherMachine,
    /// The URL's host name cannot be resolved.
    Unresolved,
}

/// The resolved target of every URL of the etcd cluster.
pub(super) struct UrlHostLocations<'a>(BTreeMap<&'a str, UrlHostLocation>);

impl<'a> UrlHostLocations<'a> {
    /// Resolves the URLs of `members` and the configured `endpoints`.
    pub(super) async fn resolve(
        own: &[IpAddr],
        members: &'a [Member],
        endpoints: impl Iterator<Item = &'a str>,
    ) -> Self {
        let urls = members.iter().flat_map(advertised_urls).chain(endpoints);
        let lookups = urls.map(|url| async move { (url, locate_url_host(url, own).await) });
        Self(join_all(lookups).await.into_iter().collect())
    }

    /// Determines where an etcd member runs, given the URLs at which it has responded.
    pub(super) fn locate_member(&self, member: &Member, responding: &[&str]) -> EtcdMemberLocation {
        let advertised: Vec<(&str, &UrlHostLocation)> =
            advertised_urls(member).map(|url| (url, self.location_of(url))).collect();
        let responding: Vec<&UrlHostLocation> =
            responding.iter().map(|url| self.location_of(url)).collect();
        infer_member_location(&advertised, &responding)
    }

    fn location_of(&self, url: &str) -> &UrlHostLocation {
        self.0.get(url).unwrap_or(&UrlHostLocation::Unresolved)
    }
}

fn advertised_urls(member: &Member) -> impl Iterator<Item = &str> {
    member.peer_urls().iter().chain(member.client_urls()).map(String::as_str)
}

fn infer_member_location(
    advertised: &[(&str, &UrlHostLocation)],
    responding: &[&UrlHostLocation],
) -> EtcdMemberLocation {
    let leads_to = |target: UrlHostLocation| advertised.iter().any(|(_, found)| **found == target);
    if leads_to(UrlHostLocation::ThisMachine)
        || responding
            .iter()
            .any(|s| matches!(s, UrlHostLocation::ThisMachine | UrlHostLocation::Loopback))
    {
        return EtcdMemberLocation::Local;
    }
    if !responding.is_empty() {
        return EtcdMemberLocation::Remote;
    }
    if let Some((url, _)) =
        advertised.iter().find(|(_, spot)| **spot == UrlHostLocation::Unresolved)
    {
        return EtcdMemberLocation::Unknown(format!("cannot resolve the host name in {url}"));
    }
    if leads_to(UrlHostLocation::OtherMachine) {
        return EtcdMemberLocation::Remote;
    }
    EtcdMemberLocation::Unknown(
        "it advertises only loopback addresses and does not answer there".to_owned(),
    )
}

/// Determines which machine `url` points to, given this machine's `own` addresses.
pub(super) async fn locate_url_host(url: &str, own: &[IpAddr]) -> UrlHostLocation {
    let host = url_host(url);
    if let Ok(address) = host.parse::<IpAddr>() {
        return match address {
            address if own.contains(&address) => UrlHostLocation::ThisMachine,
            address if is_loopback_on_every_machine(address) => UrlHostLocation::Loopback,
            _ => UrlHostLocation::OtherMachine,
        };
    }
    if host.starts_with("localhost") || host.starts_with("ip6-") {
        return UrlHostLocation::Loopback;
    }
    let found = timeout(MEMBER_QUERY_TIMEOUT, tokio::net::lookup_host((host, 0))).await;
    let Ok(Ok(found)) = found else { return UrlHostLocation::Unresolved };
    // A machine's own name often resolves to loopback (Debian writes 127.0.1.1 into `/etc/hosts`).
    let ours = |address: IpAddr| own.contains(&address) || address.is_loopback();
    if found.map(|socket| socket.ip()).any(ours) {
        UrlHostLocation::ThisMachine
    } else {
        UrlHostLocation::OtherMachine
    }
}

/// Returns whether `address` refers to the local host on every machine. Other addresses in
/// 127.0.0.0/8 do not count: they are assigned on purpose, to simulate several machines on one.
fn is_loopback_on_every_machine(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            [Ipv4Addr::LOCALHOST, Ipv4Addr::new(127, 0, 1, 1), Ipv4Addr::UNSPECIFIED].contains(&v4)
        }
        IpAddr::V6(v6) => v6.is_loopback() || v6.is_unspecified(),
    }
}

/// Extracts the host from a URL such as `http://host:port/…` or `https://[2001:db8::1]:2379`.
fn url_host(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let authority = rest.split('/').next().unwrap_or_default();
    match authority.strip_prefix('[').and_then(|v6| v6.split_once(']')) {
        Some((v6, _)) => v6,
        None => authority.rsplit_once(':').map_or(authority, |(host, _)| host),
    }
}

/// An etcd member that does not report its status within this time counts as unhealthy.
pub(super) const MEMBER_QUERY_TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_is_extracted_from_member_urls() {
        let table = [
            ("http://192.0.2.1:2379", "192.0.2.1"),
            ("https://[2001:db8::1]:2380/", "2001:db8::1"),
            ("http://m1.example.com:2379", "m1.example.com"),
            ("http://m1", "m1"),
        ];
        for (url, expected) in table {
            assert_eq!(url_host(url), expected);
        }
    }

    #[tokio::test]
    async fn urls_resolve_to_this_machine_another_machine_or_loopback() {
        let own = ["192.0.2.1".parse().unwrap(), "2001:db8::1".parse().unwrap()];
        for (url, expected) in [
            ("http://192.0.2.1:2379", UrlHostLocation::ThisMachine),
            ("http://[2001:db8::1]:2379", UrlHostLocation::ThisMachine),
            ("http://192.0.2.2:2379", UrlHostLocation::OtherMachine),
            ("http://127.9.0.1:2379", UrlHostLocation::OtherMachine),
            ("http://127.0.0.1:2379", UrlHostLocation::Loopback),
            ("http://127.0.1.1:2379", UrlHostLocation::Loopback),
            ("http://[::1]:2379", UrlHostLocation::Loopback),
            ("http://0.0.0.0:2379", UrlHostLocation::Loopback),
            ("http://localhost:2379", UrlHostLocation::Loopback),
            ("http://nowhere.invalid:2379", UrlHostLocation::Unresolved),
        ] {
            assert_eq!(locate_url_host(url, &own).await, expected, "{url}");
        }
    }

    #[test]
    fn member_is_local_if_it_has_a_local_address_or_responds_on_loopback() {
        use UrlHostLocation::{Loopback, OtherMachine, ThisMachine, Unresolved};
        let unknown = |why: &str| EtcdMemberLocation::Unknown(why.to_owned());
        let no_host = unknown("cannot resolve the host name in u");
        let only_loopback =
            unknown("it advertises only loopback addresses and does not answer there");
        let table: [(&[UrlHostLocation], &[UrlHostLocation], EtcdMemberLocation); 10] = [
            (&[ThisMachine, OtherMachine], &[], EtcdMemberLocation::Local),
            (&[Unresolved, ThisMachine], &[], EtcdMemberLocation::Local),
            (&[Loopback], &[Loopback], EtcdMemberLocation::Local),
            // A container with its own address, whose port is published on this machine.
            (&[OtherMachine], &[Loopback], EtcdMemberLocation::Local),
            (&[OtherMachine, OtherMachine], &[OtherMachine], EtcdMemberLocation::Remote),
            (&[OtherMachine, Loopback], &[], EtcdMemberLocation::Remote),
            // A response from another machine outweighs the advertised URLs.
            (&[Loopback, Unresolved], &[OtherMachine], EtcdMemberLocation::Remote),
            (&[OtherMachine, Unresolved], &[], no_host),
            (&[Loopback, Loopback], &[], only_loopback.clone()),
            (&[], &[], only_loopback),
        ];
        for (advertised, responding, expected) in table {
            let pairs: Vec<(&str, &UrlHostLocation)> =
                advertised.iter().map(|spot| ("u", spot)).collect();
            let found = infer_member_location(&pairs, &responding.iter().collect::<Vec<_>>());
            assert_eq!(found, expected, "{advertised:?}, answered at {responding:?}");
        }
    }
}
