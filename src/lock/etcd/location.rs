//! Determines from its URLs whether an etcd member runs on this machine.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use etcd_client::Member;
use futures_util::future::join_all;
use lockkeeper_core::lock::quorum::MemberLocation;
use tokio::time::timeout;

/// The machine that a URL points to, as seen from this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum UrlTarget {
    ThisMachine,
    /// A loopback address. It reveals where an etcd member runs only if that member responds there.
    Loopback,
    OtherMachine,
    /// The URL's host name cannot be resolved.
    Unresolved,
}

/// The resolved target of every URL of the etcd cluster.
pub(super) struct UrlTargets<'a>(BTreeMap<&'a str, UrlTarget>);

impl<'a> UrlTargets<'a> {
    /// Resolves the URLs of `members` and the configured `endpoints`.
    pub(super) async fn resolve(
        own: &[IpAddr],
        members: &'a [Member],
        endpoints: impl Iterator<Item = &'a str>,
    ) -> Self {
        let urls = members.iter().flat_map(advertised_urls).chain(endpoints);
        let lookups = urls.map(|url| async move { (url, resolve_url_target(url, own).await) });
        Self(join_all(lookups).await.into_iter().collect())
    }

    /// Determines where an etcd member runs, given the URLs at which it has responded.
    pub(super) fn locate_member(&self, member: &Member, responding: &[&str]) -> MemberLocation {
        let advertised: Vec<(&str, &UrlTarget)> =
            advertised_urls(member).map(|url| (url, self.target(url))).collect();
        let responding: Vec<&UrlTarget> = responding.iter().map(|url| self.target(url)).collect();
        infer_location(&advertised, &responding)
    }

    fn target(&self, url: &str) -> &UrlTarget {
        self.0.get(url).unwrap_or(&UrlTarget::Unresolved)
    }
}

fn advertised_urls(member: &Member) -> impl Iterator<Item = &str> {
    member.peer_urls().iter().chain(member.client_urls()).map(String::as_str)
}

fn infer_location(advertised: &[(&str, &UrlTarget)], responding: &[&UrlTarget]) -> MemberLocation {
    let leads_to = |target: UrlTarget| advertised.iter().any(|(_, found)| **found == target);
    if leads_to(UrlTarget::ThisMachine)
        || responding.iter().any(|s| matches!(s, UrlTarget::ThisMachine | UrlTarget::Loopback))
    {
        return MemberLocation::Local;
    }
    if !responding.is_empty() {
        return MemberLocation::Remote;
    }
    if let Some((url, _)) = advertised.iter().find(|(_, spot)| **spot == UrlTarget::Unresolved) {
        return MemberLocation::Unknown(format!("cannot resolve the host name in {url}"));
    }
    if leads_to(UrlTarget::OtherMachine) {
        return MemberLocation::Remote;
    }
    MemberLocation::Unknown(
        "it advertises only loopback addresses and does not answer there".to_owned(),
    )
}

/// Determines which machine `url` points to, given this machine's `own` addresses.
pub(super) async fn resolve_url_target(url: &str, own: &[IpAddr]) -> UrlTarget {
    let host = url_host(url);
    if let Ok(address) = host.parse::<IpAddr>() {
        return match address {
            address if own.contains(&address) => UrlTarget::ThisMachine,
            address if is_generic_loopback(address) => UrlTarget::Loopback,
            _ => UrlTarget::OtherMachine,
        };
    }
    if host.starts_with("localhost") || host.starts_with("ip6-") {
        return UrlTarget::Loopback;
    }
    let found = timeout(MEMBER_QUERY_TIMEOUT, tokio::net::lookup_host((host, 0))).await;
    let Ok(Ok(found)) = found else { return UrlTarget::Unresolved };
    // A machine's own name often resolves to loopback (Debian writes 127.0.1.1 into `/etc/hosts`).
    let ours = |address: IpAddr| own.contains(&address) || address.is_loopback();
    if found.map(|socket| socket.ip()).any(ours) {
        UrlTarget::ThisMachine
    } else {
        UrlTarget::OtherMachine
    }
}

/// Returns whether `address` refers to the local host on every machine. Other addresses in
/// 127.0.0.0/8 do not count: they are assigned on purpose, to simulate several machines on one.
fn is_generic_loopback(address: IpAddr) -> bool {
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
            ("http://192.0.2.1:2379", UrlTarget::ThisMachine),
            ("http://[2001:db8::1]:2379", UrlTarget::ThisMachine),
            ("http://192.0.2.2:2379", UrlTarget::OtherMachine),
            ("http://127.9.0.1:2379", UrlTarget::OtherMachine),
            ("http://127.0.0.1:2379", UrlTarget::Loopback),
            ("http://127.0.1.1:2379", UrlTarget::Loopback),
            ("http://[::1]:2379", UrlTarget::Loopback),
            ("http://0.0.0.0:2379", UrlTarget::Loopback),
            ("http://localhost:2379", UrlTarget::Loopback),
            ("http://nowhere.invalid:2379", UrlTarget::Unresolved),
        ] {
            assert_eq!(resolve_url_target(url, &own).await, expected, "{url}");
        }
    }

    #[test]
    fn member_is_local_if_it_has_a_local_address_or_responds_on_loopback() {
        use UrlTarget::{Loopback, OtherMachine, ThisMachine, Unresolved};
        let unknown = |why: &str| MemberLocation::Unknown(why.to_owned());
        let no_host = unknown("cannot resolve the host name in u");
        let only_loopback =
            unknown("it advertises only loopback addresses and does not answer there");
        let table: [(&[UrlTarget], &[UrlTarget], MemberLocation); 10] = [
            (&[ThisMachine, OtherMachine], &[], MemberLocation::Local),
            (&[Unresolved, ThisMachine], &[], MemberLocation::Local),
            (&[Loopback], &[Loopback], MemberLocation::Local),
            // A container with its own address, whose port is published on this machine.
            (&[OtherMachine], &[Loopback], MemberLocation::Local),
            (&[OtherMachine, OtherMachine], &[OtherMachine], MemberLocation::Remote),
            (&[OtherMachine, Loopback], &[], MemberLocation::Remote),
            // A response from another machine outweighs the advertised URLs.
            (&[Loopback, Unresolved], &[OtherMachine], MemberLocation::Remote),
            (&[OtherMachine, Unresolved], &[], no_host),
            (&[Loopback, Loopback], &[], only_loopback.clone()),
            (&[], &[], only_loopback),
        ];
        for (advertised, responding, expected) in table {
            let pairs: Vec<(&str, &UrlTarget)> =
                advertised.iter().map(|spot| ("u", spot)).collect();
            let found = infer_location(&pairs, &responding.iter().collect::<Vec<_>>());
            assert_eq!(found, expected, "{advertised:?}, answered at {responding:?}");
        }
    }
}
