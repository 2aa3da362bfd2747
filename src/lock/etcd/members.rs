//! Lists the members of the etcd cluster and collects the status of each, for the quorum checks
//! before a reboot.

use std::net::IpAddr;

use etcd_client::{AlarmAction, AlarmType, MemberListResponse, ResponseHeader};
use futures_util::future::join_all;
use lockkeeper_core::lock::quorum::{Alarm, Cluster, Endpoint, Leader, Member, Unheard};

use super::{
    EtcdStore,
    failure::Failure,
    hear::{Answers, Heard, ask, is_confirmed},
    place::{DEADLINE, Spots},
};

impl EtcdStore {
    /// Returns the state of the etcd cluster as seen from the machine with the addresses `own`.
    /// Works without a quorum as long as one member responds. If etcd withholds the member list,
    /// the members are inferred from the endpoints.
    pub(super) async fn members(&self, own: &[IpAddr]) -> Result<Cluster, Failure> {
        let mut cluster = match self.member_list().await {
            Ok(list) => self.listed(own, &list).await,
            Err(failure) => self.unlisted(own, failure).await?,
        };
        if !cluster.has_quorum() {
            cluster.confirmed = self.confirmed(&cluster).await;
        }
        if cluster.is_half_seen() && cluster.has_quorum() {
            // Members that withhold their status also withhold their alarms, so query those
            // separately.
            cluster.alarms.extend(self.alarms().await);
            cluster.alarms.sort();
            cluster.alarms.dedup();
        }
        Ok(cluster)
    }

    async fn listed(&self, own: &[IpAddr], list: &MemberListResponse) -> Cluster {
        let id = list.header().map_or(0, ResponseHeader::cluster_id);
        let advertised = list.members().iter().flat_map(etcd_client::Member::client_urls);
        let urls = self.pool.endpoints().chain(advertised.map(String::as_str));
        let mut answers = ask(&self.pool, urls, &self.keys.groups()).await;
        name(&mut answers, id, list.members());
        let spots = Spots::of(own, list.members(), self.pool.endpoints()).await;
        let member = |member| seen(member, id, &answers, &spots);
        let endpoint = |url: &str| Endpoint { url: url.to_owned(), answer: who(url, id, &answers) };
        Cluster {
            members: list.members().iter().map(member).collect(),
            alarms: alarms(answers.values().flatten()),
            endpoints: self.pool.endpoints().map(endpoint).collect(),
            confirmed: answers.values().flatten().any(|heard| heard.confirmed),
            unlisted: None,
        }
    }

    /// Returns etcd's member list, preferably from a member that has a leader, otherwise from any
    /// member.
    async fn member_list(&self) -> Result<MemberListResponse, Failure> {
        let failure = match self.pool.members().await {
            Ok(list) => return Ok(list),
            Err(failure) => failure,
        };
        let asked = self.pool.endpoints().map(|url| {
            self.pool.at(url, DEADLINE, |mut client| async move { client.member_list().await })
        });
        join_all(asked).await.into_iter().find_map(Result::ok).ok_or(failure)
    }

    /// Returns whether any etcd member that has a leader can prove a quorum with a read.
    async fn confirmed(&self, cluster: &Cluster) -> bool {
        let leads = |member: &&Member| {
            member.answer.as_ref().is_ok_and(|status| status.leader != Leader::None)
        };
        let key = self.keys.groups();
        let urls = cluster.members.iter().filter(leads).flat_map(|member| &member.client_urls);
        let asked = urls.map(|url| is_confirmed(&self.pool, url, &key));
        join_all(asked).await.contains(&true)
    }

    /// Returns etcd's active alarms, or an empty list if they cannot be queried.
    async fn alarms(&self) -> Vec<Alarm> {
        let asked = self.pool.call(super::Call::Read, |mut client| async move {
            client.alarm(AlarmAction::Get, AlarmType::None, None).await
        });
        let Ok(said) = asked.await else { return Vec::new() };
        let alarm = |raised: &etcd_client::AlarmMember| Alarm {
            member: raised.member_id(),
            word: raised.alarm().as_str_name().to_owned(),
        };
        said.alarms().iter().map(alarm).collect()
    }
}

/// Fills in the id of each etcd member that did not reveal it, if exactly one member advertises the
/// URL at which it responded.
fn name(answers: &mut Answers, cluster: u64, members: &[etcd_client::Member]) {
    for (url, answer) in answers {
        let Ok(heard @ Heard { who: None, .. }) = answer else { continue };
        let mut at_home = members.iter().filter(|member| member.client_urls().contains(url));
        if let (Some(member), None) = (at_home.next(), at_home.next()) {
            heard.who = Some((cluster, member.id()));
        }
    }
}

/// Returns the id of the etcd member that responds at `url`, if it belongs to the cluster
/// `cluster_id`.
fn who(url: &str, id: u64, answers: &Answers) -> Result<u64, String> {
    match answers.get(url) {
        None => Err(format!("{url}: not queried")),
        Some(Err(failure)) => Err(failure.what.clone()),
        Some(Ok(Heard { who: None, .. })) => Err(format!("{url}: the member does not reveal its id")),
        Some(Ok(Heard { who: Some((cluster, member)), .. })) if *cluster == id => Ok(*member),
        Some(Ok(_)) => Err(format!("{url}: a member of another cluster answers")),
    }
}

fn seen(member: &etcd_client::Member, id: u64, answers: &Answers, spots: &Spots<'_>) -> Member {
    let speaks = |url: &&String| who(url, id, answers) == Ok(member.id());
    let heard: Vec<&str> = answers.keys().filter(speaks).map(String::as_str).collect();
    let status = heard.first().and_then(|url| Some(&answers.get(*url)?.as_ref().ok()?.status));
    Member {
        id: member.id(),
        name: member.name().to_owned(),
        client_urls: member.client_urls().to_vec(),
        peer_urls: member.peer_urls().to_vec(),
        learner: member.is_learner(),
        place: spots.place(member, &heard),
        answer: status.cloned().ok_or_else(|| unheard(member, id, answers)),
    }
}

/// Explains why no status is available for an etcd member.
fn unheard(member: &etcd_client::Member, id: u64, answers: &Answers) -> Unheard {
    let why = |url: &String| match who(url, id, answers) {
        Ok(_) => format!("{url}: another member answers"),
        Err(why) => why,
    };
    let urls = member.client_urls();
    if urls.is_empty() {
        return Unheard::unknown("it advertises no client URL");
    }
    let nobody = |url| matches!(answers.get(url), Some(Err(failure)) if failure.is_silence());
    let why = urls.iter().map(why).collect::<Vec<_>>().join("; ");
    Unheard { silent: urls.iter().all(nobody), why }
}

/// Returns the alarms in all member reports, without duplicates.
pub(super) fn alarms<'a>(answers: impl Iterator<Item = &'a Heard>) -> Vec<Alarm> {
    let mut alarms: Vec<Alarm> = answers.flat_map(|heard| heard.alarms.clone()).collect();
    alarms.sort();
    alarms.dedup();
    alarms
}
