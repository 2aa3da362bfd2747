//! Infers the etcd cluster's members from the configured endpoints when etcd withholds the member
//! list.
//!
//! One release of each etcd series shows the list only to the root user. Without a quorum, no
//! client that has to log in with a password can get it.

use std::{collections::BTreeSet, net::IpAddr};

use lockkeeper_fleet::quorum::{
    EtcdCluster, EtcdMember, EtcdMemberLocation, EtcdMemberStatusError, QueriedEtcdEndpoint,
};

use super::{
    EtcdStore,
    failure::EtcdFailure,
    location::{UrlHostLocation, locate_url_host},
    member_status::{MemberStatusReport, StatusByUrl, query_member_statuses},
    members::collect_alarms,
};

impl EtcdStore {
    /// Builds the cluster state from the members that respond at the endpoints. `list_error` is why
    /// the member list is unavailable; it is returned if no endpoint responds.
    pub(super) async fn cluster_from_endpoints(
        &self,
        own: &[IpAddr],
        list_error: EtcdFailure,
    ) -> Result<EtcdCluster, EtcdFailure> {
        let endpoints: Vec<&str> = self.pool.endpoints().collect();
        let local_urls = possible_local_member_urls(own, &endpoints);
        let urls = endpoints.iter().copied().chain(local_urls.iter().map(String::as_str));
        let reports = query_member_statuses(&self.pool, urls, &self.keys.groups_prefix()).await;
        if !endpoints.iter().any(|url| matches!(reports.get(*url), Some(Ok(_)))) {
            return Err(list_error);
        }
        let mut members: Vec<EtcdMember> = Vec::new();
        for url in &endpoints {
            let known = reported_member_id(&reports, url);
            if known.is_none() || members.iter().all(|member| Some(member.id) != known) {
                members.push(member_from_endpoint(
                    url,
                    &reports,
                    member_location_from_url_host(&locate_url_host(url, own).await, url),
                ));
            }
        }
        if !members.iter().any(|member| member.location == EtcdMemberLocation::Local) {
            detect_local_etcd_member(&local_urls, &reports, &mut members);
        }
        let endpoint = |url: &&str| QueriedEtcdEndpoint {
            url: (*url).to_owned(),
            member_id: match reports.get(*url) {
                Some(Err(failure)) => Err(failure.message.clone()),
                _ => Ok(reported_member_id(&reports, url).unwrap_or(0)),
            },
        };
        Ok(EtcdCluster {
            endpoints: endpoints.iter().map(endpoint).collect(),
            members,
            alarms: collect_alarms(reports.values().flatten()),
            quorum_confirmed: reports.values().flatten().any(|heard| heard.quorum_confirmed),
            member_list_error: Some(list_error.message),
        })
    }
}

/// Returns the URLs at which an etcd member on this machine would respond, if it uses the same
/// scheme and port as a configured endpoint.
fn possible_local_member_urls(own: &[IpAddr], endpoints: &[&str]) -> BTreeSet<String> {
    let loopback: [IpAddr; 1] = [std::net::Ipv4Addr::LOCALHOST.into()];
    let schemes_and_ports = endpoints.iter().filter_map(|url| {
        let (scheme, rest) = url.split_once("://")?;
        Some((scheme, rest.trim_end_matches('/').rsplit_once(':')?.1.parse::<u16>().ok()?))
    });
    let schemes_and_ports: BTreeSet<(&str, u16)> = schemes_and_ports.collect();
    let hosts = own.iter().chain(&loopback).map(|address| match address {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => format!("[{address}]"),
    });
    hosts
        .flat_map(|host| {
            schemes_and_ports.iter().map(move |(scheme, port)| format!("{scheme}://{host}:{port}"))
        })
        .collect()
}

fn reported_member_id(reports: &StatusByUrl, url: &str) -> Option<u64> {
    Some(reports.get(url)?.as_ref().ok()?.ids?.1)
}

/// Searches `local_urls` for an etcd member on this machine that is not an endpoint, or is an
/// endpoint under another address, and records it in `members`.
fn detect_local_etcd_member(
    local_urls: &BTreeSet<String>,
    reports: &StatusByUrl,
    members: &mut Vec<EtcdMember>,
) {
    let cluster_ids: BTreeSet<u64> = members
        .iter()
        .flat_map(|member| &member.client_urls)
        .filter_map(|url| Some(reports.get(url)?.as_ref().ok()?.ids?.0))
        .collect();
    let mut unknown = None;
    for url in local_urls {
        match reports.get(url) {
            Some(Ok(MemberStatusReport { ids: Some((cluster, id)), .. })) => {
                if !cluster_ids.contains(cluster) {
                    continue;
                }
                match members.iter_mut().find(|member| member.id == *id) {
                    Some(member) => member.location = EtcdMemberLocation::Local,
                    None => {
                        members.push(member_from_endpoint(url, reports, EtcdMemberLocation::Local));
                    }
                }
                return;
            }
            Some(Ok(_)) => {
                unknown = Some((url, format!("{url}: the member does not reveal its id")));
            }
            Some(Err(failure)) if !failure.is_endpoint_down() => {
                unknown = Some((url, failure.message.clone()));
            }
            Some(Err(_)) | None => {}
        }
    }
    members
        .extend(unknown.map(|(url, why)| {
            member_from_endpoint(url, reports, EtcdMemberLocation::Unknown(why))
        }));
}

fn member_location_from_url_host(target: &UrlHostLocation, url: &str) -> EtcdMemberLocation {
    match target {
        UrlHostLocation::ThisMachine | UrlHostLocation::Loopback => EtcdMemberLocation::Local,
        UrlHostLocation::OtherMachine => EtcdMemberLocation::Remote,
        UrlHostLocation::Unresolved => {
            EtcdMemberLocation::Unknown(format!("cannot resolve the host name in {url}"))
        }
    }
}

fn member_from_endpoint(url: &str, reports: &StatusByUrl, place: EtcdMemberLocation) -> EtcdMember {
    let answer = match reports.get(url) {
        Some(Ok(heard)) => Ok(heard.status.clone()),
        Some(Err(failure)) => Err(EtcdMemberStatusError {
            unresponsive: failure.is_endpoint_down(),
            message: failure.message.clone(),
        }),
        None => Err(EtcdMemberStatusError::inconclusive("not queried")),
    };
    EtcdMember {
        id: reported_member_id(reports, url).unwrap_or(0),
        name: url.split_once("://").map_or(url, |(_, host)| host).to_owned(),
        client_urls: vec![url.to_owned()],
        peer_urls: Vec::new(),
        learner: false,
        location: place,
        status: answer,
    }
}
