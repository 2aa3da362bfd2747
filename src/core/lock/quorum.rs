//! The observed state of the etcd cluster, and the rules that protect its quorum from reboots.
//!
//! The lock is stored in etcd, and etcd may run on the machines that the lock allows to reboot. So
//! a machine that hosts an etcd member goes down only while all voting members are healthy, and
//! counts as back in service only when they are healthy again.

use super::quorum_error::Fault;
pub use super::quorum_error::{Ailment, PlaceUnknown, QuorumPause, Unhealthy};
use crate::workloads::health::Evidence;

/// Maximum number of Raft log entries that a healthy voter may lag behind. etcd keeps this many for
/// slow followers; a member that lags further needs a full snapshot first.
const LAG: u64 = 5000;
/// If etcd hides its member list and fewer endpoints than this are configured, the cluster probably
/// has members that we do not know of.
const FEW: usize = 3;

/// A snapshot of the etcd cluster that stores the lock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cluster {
    /// All members in etcd's member list.
    pub members: Vec<Member>,
    /// The currently active etcd alarms.
    pub alarms: Vec<Alarm>,
    /// The configured etcd endpoints that were queried.
    pub endpoints: Vec<Endpoint>,
    /// A request that needs a quorum succeeded while this snapshot was taken.
    pub confirmed: bool,
    /// The error, if etcd refused to list its members. In that case only the members at the
    /// configured endpoints are known, and there may be others.
    pub unlisted: Option<String>,
}

/// One member of the etcd cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The etcd member id. `etcdctl` and our messages show it in hex.
    pub id: u64,
    /// The member's name; empty until the member has started for the first time.
    pub name: String,
    /// The URLs that the member advertises to clients.
    pub client_urls: Vec<String>,
    /// The URLs that the member advertises to other members.
    pub peer_urls: Vec<String>,
    /// The member is a Raft learner: it replicates the log but does not vote.
    pub learner: bool,
    pub place: Place,
    /// The status that the member reported, or why it could not be queried.
    pub answer: Result<Status, Unheard>,
}

/// Why the status of an etcd member could not be queried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unheard {
    pub why: String,
    /// True if nothing responds at the member's address. If false, something else responded or the
    /// member could not be queried, so it may still be healthy.
    pub silent: bool,
}

impl Unheard {
    /// Creates the error for an etcd member at whose address nothing responds.
    #[must_use]
    pub fn silent(why: &str) -> Self {
        Self { why: why.to_owned(), silent: true }
    }

    /// Creates the error for an etcd member that could not be queried and may still be healthy.
    #[must_use]
    pub fn unknown(why: &str) -> Self {
        Self { why: why.to_owned(), silent: false }
    }
}

/// Whether an etcd member runs on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    Here,
    Elsewhere,
    /// The member's location cannot be determined; holds the reason.
    Unknown(String),
}

/// The status that an etcd member reports about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The etcd version, such as `3.5.16`; empty if we lack the permission to query it.
    pub version: String,
    /// The Raft leader as this member sees it.
    pub leader: Leader,
    /// Index of the last Raft log entry that the member knows to be committed; `None` if we lack
    /// the permission to query it.
    pub raft_index: Option<u64>,
    /// Size of the member's database file, in bytes.
    pub db_size: u64,
    /// Bytes of the database file that are in use.
    pub db_in_use: u64,
    /// Maximum size of the database file, in bytes; `None` before etcd 3.6, which does not report
    /// it.
    pub db_quota: Option<u64>,
    /// Other errors that the member reports about itself.
    pub errors: Vec<String>,
}

/// The Raft leader as one etcd member sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leader {
    /// The member sees no leader.
    None,
    /// The leader's member id, which may be the reporting member's own.
    Member(u64),
    /// There is a leader, but the access control of some etcd versions hides its id from us.
    Hidden,
}

/// An alarm that an etcd member has raised. It stays active until an administrator disarms it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Alarm {
    /// Id of the etcd member that raised the alarm.
    pub member: u64,
    /// etcd's name for the alarm type, such as `NOSPACE` or `CORRUPT`.
    pub word: String,
}

/// The result of querying one configured etcd endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The endpoint's URL, as configured.
    pub url: String,
    /// Id of the etcd member that responded at this endpoint, or the error if none did.
    pub answer: Result<u64, String>,
}

/// The result of moving etcd's leadership away from this machine before it goes down.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Aside {
    /// Name of the new etcd leader, if leadership was handed over.
    pub handed_to: Option<String>,
    /// A warning about how etcd is affected while this machine is down, if it is.
    pub warning: Option<String>,
}

impl Member {
    /// Returns the member's name for messages, or its id if it has no name yet.
    #[must_use]
    pub fn title(&self) -> String {
        if self.name.is_empty() { format!("{:x} (unnamed)", self.id) } else { self.name.clone() }
    }

    /// Returns whether the etcd member runs on this machine.
    #[must_use]
    pub fn here(&self) -> bool {
        self.place == Place::Here
    }

    /// Returns why the etcd member is unhealthy, or `None` if it is healthy. `max_raft_index` is
    /// the highest Raft index in the cluster.
    #[must_use]
    pub fn ailment(&self, newest: u64) -> Option<Ailment> {
        match &self.answer {
            Err(unheard) if self.name.is_empty() => Some(Ailment::NotStarted(unheard.why.clone())),
            Err(unheard) => Some(Ailment::NoAnswer(unheard.why.clone())),
            Ok(status) if status.leader == Leader::None => Some(Ailment::NoLeader),
            Ok(status) if !status.errors.is_empty() => Some(Ailment::Errors(status.errors.clone())),
            Ok(status) => {
                let behind = newest.saturating_sub(status.raft_index.unwrap_or(newest));
                (behind > LAG).then_some(Ailment::Behind(behind))
            }
        }
    }
}

impl Cluster {
    /// Returns the voting members, that is, all except learners.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.learner)
    }

    /// Returns the number of voting members that must agree on a write.
    #[must_use]
    pub fn needed(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// Returns whether an etcd member is known to run on this machine.
    #[must_use]
    pub fn member_here(&self) -> bool {
        self.members.iter().any(Member::here)
    }

    /// Returns whether an etcd member runs on this machine, or an error if that cannot be
    /// determined.
    pub fn carries_member(&self) -> Result<bool, PlaceUnknown> {
        match self.place_unknown() {
            Some(why) if !self.member_here() => Err(why),
            _ => Ok(self.member_here()),
        }
    }

    #[must_use]
    pub fn member(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Returns the highest Raft index that any member reports.
    #[must_use]
    pub fn newest(&self) -> u64 {
        let known = self.members.iter().filter_map(|member| member.answer.as_ref().ok());
        known.filter_map(|status| status.raft_index).max().unwrap_or(0)
    }

    /// Returns each unhealthy voting member with its problem.
    #[must_use]
    pub(crate) fn ill(&self) -> Vec<(&Member, Ailment)> {
        let newest = self.newest();
        self.voters().filter_map(|member| Some((member, member.ailment(newest)?))).collect()
    }

    /// Returns whether etcd can accept writes: a request that needs a quorum succeeded, or enough
    /// voters see a leader.
    #[must_use]
    pub fn has_quorum(&self) -> bool {
        let led = |member: &&Member| member.answer.as_ref().is_ok_and(|s| s.leader != Leader::None);
        self.confirmed || self.voters().filter(led).count() >= self.needed()
    }

    /// Returns whether etcd has certainly lost its quorum, as far as one machine can tell: the
    /// members that respond see no leader, and nothing responds at the other members' addresses.
    /// Any uncertainty yields `false`, because the recovery from a lost quorum destroys a cluster
    /// that still has one.
    #[must_use]
    pub fn has_lost_quorum(&self) -> bool {
        let missed = |member: &Member| match &member.answer {
            Ok(status) => status.leader == Leader::None,
            Err(unheard) => unheard.silent || member.name.is_empty(),
        };
        let answering = self.voters().filter(|member| member.answer.is_ok()).count();
        !self.confirmed && (1..self.needed()).contains(&answering) && self.voters().all(missed)
    }

    /// Returns whether a member responds but hides its status from us, except that it sees a
    /// leader.
    #[must_use]
    pub fn is_half_seen(&self) -> bool {
        let little = |status: &Status| status.leader == Leader::Hidden;
        self.members.iter().any(|member| member.answer.as_ref().is_ok_and(little))
    }

    /// Returns the member that most voters report as their leader.
    #[must_use]
    pub fn leader(&self) -> Option<&Member> {
        let said = |id: u64| {
            let votes = self.voters().filter_map(|member| member.answer.as_ref().ok());
            votes.filter(|status| status.leader == Leader::Member(id)).count()
        };
        self.voters().filter(|member| said(member.id) > 0).max_by_key(|member| said(member.id))
    }

    /// Returns whether etcd would lose its quorum, or its last spare voter, if this machine went
    /// down now. `Yes` lists the reasons not to go down.
    ///
    /// An unhealthy local member is such a reason too: the lock slot would not be released until it
    /// recovers, and the whole fleet would wait. A cluster of one or two voters, or one that runs
    /// entirely on this machine, loses its quorum with every reboot. That is allowed, because the
    /// lock is durable and the quorum returns with the machine.
    #[must_use]
    pub fn risk(&self) -> Evidence {
        if let Err(error) = self.carries_member() {
            return Evidence::Unknown { why: error.to_string() };
        }
        if !self.voters().any(Member::here) {
            return Evidence::No;
        }
        if let Some(why) = self.unlisted.as_ref().filter(|_| self.voters().count() < FEW) {
            return Evidence::Unknown {
                why: format!(
                    "an etcd member runs on this machine, and the health of the other members is unknown \
                        because etcd does not list them ({why}): add all members to etcd.endpoints"
                ),
            };
        }
        let faults = self.faults().into_iter().chain(self.crowded());
        let reasons: Vec<String> = faults.map(|fault| fault.to_string()).collect();
        if reasons.is_empty() { Evidence::No } else { Evidence::Yes { reasons } }
    }

    /// Returns a fault if so many voters run on this machine that it can never go down. Clusters of
    /// one or two voters, and clusters that run entirely on this machine, are exempt.
    #[must_use]
    pub(crate) fn crowded(&self) -> Option<Fault> {
        let (voters, left) = (self.voters().count(), self.voters().filter(|m| !m.here()).count());
        (left < self.needed() && left > 0 && voters > 2).then(|| Fault::Crowded {
            here: voters - left,
            voters,
            needed: self.needed(),
        })
    }

    /// Checks that etcd has no alarms and that all voters are healthy. A machine that hosts an etcd
    /// member is back in service only then; on any other machine the check always passes.
    pub fn all_well(&self) -> Result<(), Unhealthy> {
        if !self.member_here() {
            return Ok(());
        }
        let faults = self.faults();
        if faults.is_empty() { Ok(()) } else { Err(Unhealthy(faults)) }
    }

    /// Returns a warning if etcd unavoidably loses its quorum while this machine is down.
    #[must_use]
    pub fn pause(&self) -> Option<QuorumPause> {
        let here = self.voters().filter(|member| member.here()).count();
        let voters = self.voters().count();
        (here > 0 && voters - here < self.needed()).then_some(QuorumPause { here, voters })
    }

    /// Returns the local etcd leader and the member that should take over: the healthy remote voter
    /// with the highest Raft index. Returns `None` if the leader is not local or there is no
    /// candidate.
    #[must_use]
    pub fn successor(&self) -> Option<(&Member, &Member)> {
        let leader = self.leader().filter(|member| member.here())?;
        let newest = self.newest();
        let fit = |member: &&Member| !member.here() && member.ailment(newest).is_none();
        let index = |member: &&Member| member.answer.as_ref().ok().and_then(|s| s.raft_index);
        Some((leader, self.voters().filter(fit).max_by_key(index)?))
    }

    /// Returns a fault for each active alarm and each unhealthy voter.
    fn faults(&self) -> Vec<Fault> {
        let ill = self.ill().into_iter();
        let ill = ill.map(|(member, problem)| Fault::Ill { member: member.title(), problem });
        self.alarms.iter().map(|alarm| self.alarmed(alarm)).chain(ill).collect()
    }

    /// Converts an etcd alarm into a fault that names the member which raised it.
    pub(crate) fn alarmed(&self, alarm: &Alarm) -> Fault {
        let member = self.member(alarm.member);
        let title = member.map_or_else(|| format!("{:x}", alarm.member), Member::title);
        Fault::Alarm { member: title, alarm: alarm.word.clone() }
    }

    fn place_unknown(&self) -> Option<PlaceUnknown> {
        self.members.iter().find_map(|member| match &member.place {
            Place::Unknown(why) => Some(PlaceUnknown { member: member.title(), why: why.clone() }),
            Place::Here | Place::Elsewhere => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, place: Place) -> Member {
        let status = Status {
            version: "3.5.16".to_owned(),
            leader: Leader::Member(1),
            raft_index: Some(100),
            db_size: 20_480,
            db_in_use: 16_384,
            db_quota: None,
            errors: Vec::new(),
        };
        Member {
            id,
            name: format!("m{id}"),
            client_urls: vec![format!("http://192.0.2.{id}:2379")],
            peer_urls: vec![format!("http://192.0.2.{id}:2380")],
            learner: false,
            place,
            answer: Ok(status),
        }
    }

    /// Builds a cluster of `size` voters, of which the first `here` run on this machine. The first
    /// voter is the leader.
    fn cluster(size: u64, here: u64) -> Cluster {
        let place = |id| if id <= here { Place::Here } else { Place::Elsewhere };
        let members = (1..=size).map(|id| member(id, place(id))).collect();
        Cluster { members, ..Cluster::default() }
    }

    fn with(mut cluster: Cluster, id: u64, change: impl Fn(&mut Member)) -> Cluster {
        change(cluster.members.iter_mut().find(|member| member.id == id).unwrap());
        cluster
    }

    fn silent(cluster: Cluster, id: u64) -> Cluster {
        with(cluster, id, |member| member.answer = Err(Unheard::silent("connection refused")))
    }

    fn learner(cluster: Cluster, id: u64) -> Cluster {
        with(cluster, id, |member| member.learner = true)
    }

    fn status(cluster: Cluster, id: u64, change: impl Fn(&mut Status)) -> Cluster {
        with(cluster, id, |member| change(member.answer.as_mut().unwrap()))
    }

    fn reasons(cluster: &Cluster) -> Vec<String> {
        match cluster.risk() {
            Evidence::Yes { reasons } => reasons,
            other => panic!("no reasons: {other:?}"),
        }
    }

    #[test]
    fn a_machine_with_a_member_may_reboot_while_all_voters_are_well() {
        for size in 1..=7 {
            assert_eq!(cluster(size, 1).risk(), Evidence::No, "{size} members");
        }
    }

    #[test]
    fn one_other_voter_that_is_not_well_is_enough_to_refuse() {
        for size in 2..=7 {
            let said = reasons(&silent(cluster(size, 1), 2));
            assert_eq!(said, ["etcd member m2 is unhealthy (connection refused)"], "{size} members");
        }
    }

    #[test]
    fn a_member_here_that_is_not_well_forbids_it_too() {
        let said = reasons(&silent(cluster(3, 1), 1));
        assert_eq!(said, ["etcd member m1 is unhealthy (connection refused)"]);
    }

    #[test]
    fn a_machine_without_a_member_is_not_concerned() {
        let ill = silent(silent(cluster(3, 0), 1), 2);
        assert_eq!(ill.risk(), Evidence::No);
        assert_eq!(ill.all_well(), Ok(()));
        assert_eq!(ill.pause(), None);
        assert!(!ill.member_here());
    }

    #[test]
    fn learners_neither_count_nor_forbid() {
        let ill_learner = learner(silent(cluster(4, 1), 4), 4);
        assert_eq!(ill_learner.risk(), Evidence::No);
        assert_eq!(ill_learner.all_well(), Ok(()));
        assert_eq!(ill_learner.needed(), 2);
        let only_a_learner_here = learner(silent(cluster(4, 1), 3), 1);
        assert_eq!(only_a_learner_here.risk(), Evidence::No);
        assert!(only_a_learner_here.all_well().is_err(), "but it waits for all voters");
    }

    #[test]
    fn a_place_that_cannot_be_told_is_not_taken_for_elsewhere() {
        let lost = with(cluster(3, 0), 3, |m| m.place = Place::Unknown("unknown host".to_owned()));
        assert_eq!(
            lost.risk(),
            Evidence::Unknown { why: "cannot determine where etcd member m3 runs: unknown host".to_owned() }
        );
        assert!(lost.carries_member().is_err());
        let here = with(lost, 1, |m| m.place = Place::Here);
        assert_eq!(here.carries_member(), Ok(true));
    }

    #[test]
    fn most_voters_on_one_machine_are_refused_but_not_all_of_them() {
        let said = reasons(&cluster(3, 2));
        assert!(said[0].starts_with("2 of etcd's 3 voting members run on this machine: 1 would"));
        assert_eq!(cluster(5, 2).risk(), Evidence::No);
        assert_eq!(cluster(3, 3).risk(), Evidence::No);
        assert!(
            cluster(3, 3)
                .pause()
                .unwrap()
                .to_string()
                .contains("no quorum while this machine is down")
        );
    }

    #[test]
    fn every_ailment_has_its_words() {
        let problems = |cluster: &Cluster| reasons(cluster).join("; ");
        let leaderless = status(cluster(3, 1), 2, |s| s.leader = Leader::None);
        assert!(problems(&leaderless).contains("m2 is unhealthy (it sees no leader)"));
        let behind = status(cluster(3, 1), 1, |s| s.raft_index = Some(5101));
        assert!(problems(&behind).contains("m2 is unhealthy (it is 5001 entries behind)"));
        let near = status(cluster(3, 1), 1, |s| s.raft_index = Some(5100));
        assert_eq!(near.risk(), Evidence::No);
        let sick = status(cluster(3, 1), 3, |s| s.errors = vec!["disk".to_owned()]);
        assert!(problems(&sick).contains("m3 is unhealthy (disk)"));
        let new = with(silent(cluster(3, 1), 3), 3, |m| m.name = String::new());
        assert!(problems(&new).contains("3 (unnamed) is unhealthy (it has not started yet"));
        let alarmed = Cluster {
            alarms: vec![Alarm { member: 2, word: "NOSPACE".to_owned() }],
            ..cluster(3, 1)
        };
        assert_eq!(reasons(&alarmed), ["etcd member m2 has raised the alarm NOSPACE"]);
        assert!(alarmed.all_well().is_err());
    }

    #[test]
    fn the_slot_is_given_back_only_when_every_voter_is_well() {
        assert_eq!(cluster(3, 1).all_well(), Ok(()));
        for id in 1..=3 {
            let said = silent(cluster(3, 1), id).all_well().unwrap_err().to_string();
            assert_eq!(said, format!("etcd member m{id} is unhealthy (connection refused)"));
        }
    }

    #[test]
    fn one_and_two_members_are_warned_of_three_are_not() {
        assert!(
            cluster(1, 1)
                .pause()
                .unwrap()
                .to_string()
                .starts_with("etcd has 1 voting member(s), 1 of")
        );
        assert!(cluster(2, 1).pause().is_some());
        assert_eq!(cluster(3, 1).pause(), None);
        assert_eq!(learner(cluster(3, 1), 1).pause(), None, "the quorum does not need a learner");
    }

    #[test]
    fn leadership_goes_to_the_voter_elsewhere_that_is_well_and_furthest() {
        let to = |cluster: &Cluster| cluster.successor().map(|(from, to)| (from.id, to.id));
        assert_eq!(to(&status(cluster(3, 1), 2, |s| s.raft_index = Some(101))), Some((1, 2)));
        assert_eq!(to(&status(cluster(3, 1), 3, |s| s.raft_index = Some(101))), Some((1, 3)));
        assert_eq!(to(&silent(cluster(3, 1), 3)), Some((1, 2)));
        assert_eq!(to(&silent(silent(cluster(3, 1), 3), 2)), None);
        assert_eq!(to(&learner(learner(cluster(3, 1), 3), 2)), None);
        assert_eq!(to(&cluster(1, 1)), None);
        assert_eq!(to(&cluster(3, 0)), None, "the leader is elsewhere");
        let follower_here = with(cluster(3, 0), 2, |m| m.place = Place::Here);
        assert_eq!(to(&follower_here), None);
    }

    #[test]
    fn a_quorum_is_voters_that_see_a_leader() {
        assert!(silent(cluster(3, 0), 1).has_quorum());
        assert!(!silent(silent(cluster(3, 0), 1), 2).has_quorum());
        let leaderless = status(status(cluster(3, 0), 2, |s| s.leader = Leader::None), 3, |s| {
            s.leader = Leader::None;
        });
        assert!(!leaderless.has_quorum());
        assert_eq!(cluster(3, 0).leader().unwrap().id, 1);
    }

    #[test]
    fn a_quorum_is_lost_only_where_survivors_see_no_leader_and_nobody_else_answers() {
        let cut_off = |cluster, id| status(cluster, id, |s| s.leader = Leader::None);
        let lost = silent(silent(cut_off(cluster(3, 0), 1), 2), 3);
        assert!(lost.has_lost_quorum() && !lost.has_quorum());
        let led = silent(silent(cluster(3, 0), 2), 3);
        assert!(!led.has_lost_quorum(), "the responding member sees a leader");
        let refused = with(lost.clone(), 3, |m| m.answer = Err(Unheard::unknown("no certificate")));
        assert!(!refused.has_lost_quorum(), "a member that rejects our request is still running");
        let confirmed = Cluster { confirmed: true, ..lost };
        assert!(confirmed.has_quorum() && !confirmed.has_lost_quorum());
        assert!(!silent(cut_off(cut_off(cluster(3, 0), 1), 2), 3).has_lost_quorum());
    }

    #[test]
    fn members_that_are_not_listed_are_not_taken_for_well() {
        let unlisted = |size| Cluster { unlisted: Some("denied".to_owned()), ..cluster(size, 1) };
        assert!(matches!(unlisted(1).risk(), Evidence::Unknown { .. }));
        assert_eq!(unlisted(3).risk(), Evidence::No);
        assert!(matches!(silent(unlisted(3), 2).risk(), Evidence::Yes { .. }));
        let elsewhere = Cluster { unlisted: Some("denied".to_owned()), ..cluster(1, 0) };
        assert_eq!(elsewhere.risk(), Evidence::No);
    }
}
