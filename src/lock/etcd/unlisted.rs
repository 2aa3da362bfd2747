//! Infers the etcd cluster's members from the configured endpoints when etcd withholds the member
//! list.
//!
//! One release of each etcd series shows the list only to the root user. Without a quorum, no
//! client that has to log in with a password can get it.

use std::{collections::BTreeSet, net::IpAddr};

use lockkeeper_core::lock::quorum::{Cluster, Endpoint, Member, Place, Unheard};

use super::{
    EtcdStore,
    failure::Failure,
    hear::{Answers, Heard, ask},
    members::alarms,
    place::{Spot, spot},
};

impl EtcdStore {
    /// Builds the cluster state from the members that respond at the endpoints. `list_error` is why
    /// the member list is unavailable; it is returned if no endpoint responds.
    pub(super) async fn unlisted(
        &self,
        own: &[IpAddr],
        refused: Failure,
    ) -> Result<Cluster, Failure> {
        let endpoints: Vec<&str> = self.pool.endpoints().collect();
        let doors = doors(own, &endpoints);
        let urls = endpoints.iter().copied().chain(doors.iter().map(String::as_str));
        let answers = ask(&self.pool, urls, &self.keys.groups()).await;
        if !endpoints.iter().any(|url| matches!(answers.get(*url), Some(Ok(_)))) {
            return Err(refused);
        }
        let mut members: Vec<Member> = Vec::new();
        for url in &endpoints {
            let known = id(&answers, url);
            if known.is_none() || members.iter().all(|member| Some(member.id) != known) {
                members.push(member(url, &answers, place(&spot(url, own).await, url)));
            }
        }
        if !members.iter().any(|member| member.place == Place::Here) {
            look_behind(&doors, &answers, &mut members);
        }
        let endpoint = |url: &&str| Endpoint {
            url: (*url).to_owned(),
            answer: match answers.get(*url) {
                Some(Err(failure)) => Err(failure.what.clone()),
                _ => Ok(id(&answers, url).unwrap_or(0)),
            },
        };
        Ok(Cluster {
            endpoints: endpoints.iter().map(endpoint).collect(),
            members,
            alarms: alarms(answers.values().flatten()),
            confirmed: answers.values().flatten().any(|heard| heard.confirmed),
            unlisted: Some(refused.what),
        })
    }
}

/// Returns the URLs at which an etcd member on this machine would respond, if it uses the same
/// scheme and port as a configured endpoint.
fn doors(own: &[IpAddr], endpoints: &[&str]) -> BTreeSet<String> {
    let loopback: [IpAddr; 1] = [std::net::Ipv4Addr::LOCALHOST.into()];
    let ways = endpoints.iter().filter_map(|url| {
        let (scheme, rest) = url.split_once("://")?;
        Some((scheme, rest.trim_end_matches('/').rsplit_once(':')?.1.parse::<u16>().ok()?))
    });
    let ways: BTreeSet<(&str, u16)> = ways.collect();
    let hosts = own.iter().chain(&loopback).map(|address| match address {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => format!("[{address}]"),
    });
    hosts
        .flat_map(|host| ways.iter().map(move |(scheme, port)| format!("{scheme}://{host}:{port}")))
        .collect()
}

fn id(answers: &Answers, url: &str) -> Option<u64> {
    Some(answers.get(url)?.as_ref().ok()?.who?.1)
}

/// Searches `local_urls` for an etcd member on this machine that is not an endpoint, or is an
/// endpoint under another address, and records it in `members`.
fn look_behind(doors: &BTreeSet<String>, answers: &Answers, members: &mut Vec<Member>) {
    let ours: BTreeSet<u64> = members
        .iter()
        .flat_map(|member| &member.client_urls)
        .filter_map(|url| Some(answers.get(url)?.as_ref().ok()?.who?.0))
        .collect();
    let mut unknown = None;
    for url in doors {
        match answers.get(url) {
            Some(Ok(Heard { who: Some((cluster, id)), .. })) => {
                if !ours.contains(cluster) {
                    continue;
                }
                match members.iter_mut().find(|member| member.id == *id) {
                    Some(member) => member.place = Place::Here,
                    None => members.push(member(url, answers, Place::Here)),
                }
                return;
            }
            Some(Ok(_)) => unknown = Some((url, format!("{url}: the member does not reveal its id"))),
            Some(Err(failure)) if !failure.is_silence() => {
                unknown = Some((url, failure.what.clone()));
            }
            Some(Err(_)) | None => {}
        }
    }
    members.extend(unknown.map(|(url, why)| member(url, answers, Place::Unknown(why))));
}

fn place(spot: &Spot, url: &str) -> Place {
    match spot {
        Spot::Own | Spot::Loopback => Place::Here,
        Spot::Other => Place::Elsewhere,
        Spot::Unknown => Place::Unknown(format!("cannot resolve the host name in {url}")),
    }
}

fn member(url: &str, answers: &Answers, place: Place) -> Member {
    let answer = match answers.get(url) {
        Some(Ok(heard)) => Ok(heard.status.clone()),
        Some(Err(failure)) => {
            Err(Unheard { silent: failure.is_silence(), why: failure.what.clone() })
        }
        None => Err(Unheard::unknown("not queried")),
    };
    Member {
        id: id(answers, url).unwrap_or(0),
        name: url.split_once("://").map_or(url, |(_, host)| host).to_owned(),
        client_urls: vec![url.to_owned()],
        peer_urls: Vec::new(),
        learner: false,
        place,
        answer,
    }
}
