//! The observed state of the etcd cluster, and the rules that protect its quorum from reboots.
//!
//! The lock is stored in etcd, and etcd may run on the machines that the lock allows to reboot. So
//! a machine that hosts an etcd member goes down only while all voting members are healthy, and
//! counts as back in service only when they are healthy again.

use lockkeeper_core::health::Evidence;

use self::error::EtcdClusterFault;
pub use self::error::{ClusterUnhealthy, EtcdMemberProblem, MemberLocationUnknown, QuorumPause};

mod error;

/// Maximum number of Raft log entries that a healthy voter may lag behind. etcd keeps this many for
/// slow followers; a member that lags further needs a full snapshot first.
const MAX_RAFT_LAG: u64 = 5000;
/// If etcd hides its member list and fewer endpoints than this are configured, the cluster probably
/// has members that we do not know of.
const MIN_ENDPOINTS_WITHOUT_MEMBER_LIST: usize = 3;

/// A snapshot of the etcd cluster that stores the lock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EtcdCluster {
    /// All members in etcd's member list.
    pub members: Vec<EtcdMember>,
    /// The currently active etcd alarms.
    pub alarms: Vec<EtcdAlarm>,
    /// The configured etcd endpoints that were queried.
    pub endpoints: Vec<QueriedEtcdEndpoint>,
    /// A request that needs a quorum succeeded while this snapshot was taken.
    pub quorum_confirmed: bool,
    /// The error, if etcd refused to list its members. In that case only the members at the
    /// configured endpoints are known, and there may be others.
    pub member_list_error: Option<String>,
}

/// One member of the etcd cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdMember {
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
    pub location: EtcdMemberLocation,
    /// The status that the member reported, or why it could not be queried.
    pub status: Result<EtcdMemberStatus, EtcdMemberStatusError>,
}

/// Why the status of an etcd member could not be queried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdMemberStatusError {
    pub message: String,
    /// True if nothing responds at the member's address. If false, something else responded or the
    /// member could not be queried, so it may still be healthy.
    pub unresponsive: bool,
}

impl EtcdMemberStatusError {
    /// Creates the error for an etcd member at whose address nothing responds.
    #[must_use]
    pub fn no_response(why: &str) -> Self {
        Self { message: why.to_owned(), unresponsive: true }
    }

    /// Creates the error for an etcd member that could not be queried and may still be healthy.
    #[must_use]
    pub fn inconclusive(why: &str) -> Self {
        Self { message: why.to_owned(), unresponsive: false }
    }
}

/// Whether an etcd member runs on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EtcdMemberLocation {
    Local,
    Remote,
    /// The member's location cannot be determined; holds the reason.
    Unknown(String),
}

/// The status that an etcd member reports about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdMemberStatus {
    /// The etcd version, such as `3.5.16`; empty if we lack the permission to query it.
    pub version: String,
    /// The Raft leader as this member sees it.
    pub leader: RaftLeader,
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
pub enum RaftLeader {
    /// The member sees no leader.
    None,
    /// The leader's member id, which may be the reporting member's own.
    Member(u64),
    /// There is a leader, but the access control of some etcd versions hides its id from us.
    Hidden,
}

/// An alarm that an etcd member has raised. It stays active until an administrator disarms it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EtcdAlarm {
    /// Id of the etcd member that raised the alarm.
    pub member: u64,
    /// etcd's name for the alarm type, such as `NOSPACE` or `CORRUPT`.
    pub kind: String,
}

/// The result of querying one configured etcd endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueriedEtcdEndpoint {
    /// The endpoint's URL, as configured.
    pub url: String,
    /// Id of the etcd member that responded at this endpoint, or the error if none did.
    pub member_id: Result<u64, String>,
}

/// The result of moving etcd's leadership away from this machine before it goes down.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EtcdLeadershipHandover {
    /// Name of the new etcd leader, if leadership was handed over.
    pub new_leader: Option<String>,
    /// A warning about how etcd is affected while this machine is down, if it is.
    pub warning: Option<String>,
}

impl EtcdMember {
    /// Returns the member's name for messages, or its id if it has no name yet.
    #[must_use]
    pub fn display_name(&self) -> String {
        if self.name.is_empty() { format!("{:x} (unnamed)", self.id) } else { self.name.clone() }
    }

    /// Returns whether the etcd member runs on this machine.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.location == EtcdMemberLocation::Local
    }

    /// Returns why the etcd member is unhealthy, or `None` if it is healthy. `max_raft_index` is
    /// the highest Raft index in the cluster.
    #[must_use]
    pub fn health_problem(&self, max_raft_index: u64) -> Option<EtcdMemberProblem> {
        match &self.status {
            Err(error) if self.name.is_empty() => {
                Some(EtcdMemberProblem::NotStarted(error.message.clone()))
            }
            Err(error) => Some(EtcdMemberProblem::NoResponse(error.message.clone())),
            Ok(status) if status.leader == RaftLeader::None => Some(EtcdMemberProblem::NoLeader),
            Ok(status) if !status.errors.is_empty() => {
                Some(EtcdMemberProblem::Errors(status.errors.clone()))
            }
            Ok(status) => {
                let behind =
                    max_raft_index.saturating_sub(status.raft_index.unwrap_or(max_raft_index));
                (behind > MAX_RAFT_LAG).then_some(EtcdMemberProblem::Behind(behind))
            }
        }
    }
}

impl EtcdCluster {
    /// Returns the voting members, that is, all except learners.
    pub fn voters(&self) -> impl Iterator<Item = &EtcdMember> {
        self.members.iter().filter(|member| !member.learner)
    }

    /// Returns the number of voting members that must agree on a write.
    #[must_use]
    pub fn quorum_size(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// Returns whether an etcd member is known to run on this machine.
    #[must_use]
    pub fn has_known_local_member(&self) -> bool {
        self.members.iter().any(EtcdMember::is_local)
    }

    /// Returns whether an etcd member runs on this machine, or an error if that cannot be
    /// determined.
    pub fn has_local_member(&self) -> Result<bool, MemberLocationUnknown> {
        match self.find_unknown_location() {
            Some(why) if !self.has_known_local_member() => Err(why),
            _ => Ok(self.has_known_local_member()),
        }
    }

    #[must_use]
    pub fn member(&self, id: u64) -> Option<&EtcdMember> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Returns the highest Raft index that any member reports.
    #[must_use]
    pub fn max_raft_index(&self) -> u64 {
        let known = self.members.iter().filter_map(|member| member.status.as_ref().ok());
        known.filter_map(|status| status.raft_index).max().unwrap_or(0)
    }

    /// Returns each unhealthy voting member with its problem.
    #[must_use]
    pub(crate) fn unhealthy_voters(&self) -> Vec<(&EtcdMember, EtcdMemberProblem)> {
        let max_raft_index = self.max_raft_index();
        self.voters()
            .filter_map(|member| Some((member, member.health_problem(max_raft_index)?)))
            .collect()
    }

    /// Returns whether etcd can accept writes: a request that needs a quorum succeeded, or enough
    /// voters see a leader.
    #[must_use]
    pub fn has_quorum(&self) -> bool {
        let sees_leader = |member: &&EtcdMember| {
            member.status.as_ref().is_ok_and(|s| s.leader != RaftLeader::None)
        };
        self.quorum_confirmed || self.voters().filter(sees_leader).count() >= self.quorum_size()
    }

    /// Returns whether etcd has certainly lost its quorum, as far as one machine can tell: the
    /// members that respond see no leader, and nothing responds at the other members' addresses.
    /// Any uncertainty yields `false`, because the recovery from a lost quorum destroys a cluster
    /// that still has one.
    #[must_use]
    pub fn has_lost_quorum(&self) -> bool {
        let is_leaderless_or_down = |member: &EtcdMember| match &member.status {
            Ok(status) => status.leader == RaftLeader::None,
            Err(error) => error.unresponsive || member.name.is_empty(),
        };
        let answering = self.voters().filter(|member| member.status.is_ok()).count();
        !self.quorum_confirmed
            && (1..self.quorum_size()).contains(&answering)
            && self.voters().all(is_leaderless_or_down)
    }

    /// Returns whether a member responds but hides its status from us, except that it sees a
    /// leader.
    #[must_use]
    pub fn has_restricted_status(&self) -> bool {
        let is_restricted = |status: &EtcdMemberStatus| status.leader == RaftLeader::Hidden;
        self.members.iter().any(|member| member.status.as_ref().is_ok_and(is_restricted))
    }

    /// Returns the member that most voters report as their leader.
    #[must_use]
    pub fn leader(&self) -> Option<&EtcdMember> {
        let votes_for = |id: u64| {
            let votes = self.voters().filter_map(|member| member.status.as_ref().ok());
            votes.filter(|status| status.leader == RaftLeader::Member(id)).count()
        };
        self.voters()
            .filter(|member| votes_for(member.id) > 0)
            .max_by_key(|member| votes_for(member.id))
    }

    /// Returns whether etcd would lose its quorum, or its last spare voter, if this machine went
    /// down now. `Yes` lists the reasons not to go down.
    ///
    /// An unhealthy local member is such a reason too: the lock slot would not be released until it
    /// recovers, and the whole fleet would wait. A cluster of one or two voters, or one that runs
    /// entirely on this machine, loses its quorum with every reboot. That is allowed, because the
    /// lock is durable and the quorum returns with the machine. A cluster that is only so small
    /// during a repair is [no such cluster](Self::repair_fault).
    #[must_use]
    pub fn quorum_risk_if_rebooted(&self) -> Evidence {
        if let Err(error) = self.has_local_member() {
            return Evidence::Unknown { why: error.to_string() };
        }
        if !self.voters().any(EtcdMember::is_local) {
            return Evidence::No;
        }
        if let Some(why) = self
            .member_list_error
            .as_ref()
            .filter(|_| self.voters().count() < MIN_ENDPOINTS_WITHOUT_MEMBER_LIST)
        {
            return Evidence::Unknown {
                why: format!(
                    "an etcd member runs on this machine, and the health of the other members is unknown \
                        because etcd does not list them ({why}): add all members to etcd.endpoints"
                ),
            };
        }
        let faults = self
            .faults()
            .into_iter()
            .chain(self.too_many_local_voters_fault())
            .chain(self.repair_fault());
        let reasons: Vec<String> = faults.map(|fault| fault.to_string()).collect();
        if reasons.is_empty() { Evidence::No } else { Evidence::Yes { reasons } }
    }

    /// Returns a fault while a member is being replaced: it is a learner, or its endpoint is all that is left
    /// of it. Three, five or seven voters are a whole cluster, beside which a learner may stay for good.
    #[must_use]
    pub fn repair_fault(&self) -> Option<EtcdClusterFault> {
        let voters = self.voters().count();
        if voters >= 3 && voters % 2 == 1 {
            return None;
        }
        if let Some(learner) = self.members.iter().find(|member| member.learner) {
            return Some(EtcdClusterFault::Learner { member: learner.display_name() });
        }
        let endpoint =
            self.endpoints_without_member().next().filter(|_| self.endpoints.len() > voters)?;
        Some(EtcdClusterFault::MissingMember { endpoint: endpoint.url.clone() })
    }

    /// Returns the configured endpoints at which no member responds, and which none advertises.
    pub fn endpoints_without_member(&self) -> impl Iterator<Item = &QueriedEtcdEndpoint> {
        let is_advertised =
            |url| self.members.iter().any(|member| member.client_urls.contains(url));
        self.endpoints.iter().filter(move |one| one.member_id.is_err() && !is_advertised(&one.url))
    }

    /// Returns a fault if so many voters run on this machine that it can never go down. Clusters of
    /// one or two voters, and clusters that run entirely on this machine, are exempt.
    #[must_use]
    pub fn too_many_local_voters_fault(&self) -> Option<EtcdClusterFault> {
        let (voters, remote) =
            (self.voters().count(), self.voters().filter(|m| !m.is_local()).count());
        (remote < self.quorum_size() && remote > 0 && voters > 2).then(|| {
            EtcdClusterFault::TooManyLocalVoters {
                here: voters - remote,
                voters,
                needed: self.quorum_size(),
            }
        })
    }

    /// Checks that etcd has no alarms and that all voters are healthy. A machine that hosts an etcd
    /// member is back in service only then; on any other machine the check always passes.
    pub fn check_health(&self) -> Result<(), ClusterUnhealthy> {
        if !self.has_known_local_member() {
            return Ok(());
        }
        let faults = self.faults();
        if faults.is_empty() { Ok(()) } else { Err(ClusterUnhealthy(faults)) }
    }

    /// Returns a warning if etcd unavoidably loses its quorum while this machine is down.
    #[must_use]
    pub fn quorum_pause_warning(&self) -> Option<QuorumPause> {
        let here = self.voters().filter(|member| member.is_local()).count();
        let voters = self.voters().count();
        (here > 0 && voters - here < self.quorum_size()).then_some(QuorumPause { here, voters })
    }

    /// Returns the local etcd leader and the member that should take over: the healthy remote voter
    /// with the highest Raft index. Returns `None` if the leader is not local or there is no
    /// candidate.
    #[must_use]
    pub fn plan_leadership_transfer(&self) -> Option<(&EtcdMember, &EtcdMember)> {
        let leader = self.leader().filter(|member| member.is_local())?;
        let max_raft_index = self.max_raft_index();
        let is_candidate = |member: &&EtcdMember| {
            !member.is_local() && member.health_problem(max_raft_index).is_none()
        };
        let index = |member: &&EtcdMember| member.status.as_ref().ok().and_then(|s| s.raft_index);
        Some((leader, self.voters().filter(is_candidate).max_by_key(index)?))
    }

    /// Returns a fault for each active alarm and each unhealthy voter.
    fn faults(&self) -> Vec<EtcdClusterFault> {
        let unhealthy = self.unhealthy_voters().into_iter();
        let unhealthy = unhealthy.map(|(member, problem)| EtcdClusterFault::UnhealthyMember {
            member: member.display_name(),
            problem,
        });
        self.alarms.iter().map(|alarm| self.alarm_fault(alarm)).chain(unhealthy).collect()
    }

    /// Converts an etcd alarm into a fault that names the member which raised it.
    pub fn alarm_fault(&self, alarm: &EtcdAlarm) -> EtcdClusterFault {
        let member = self.member(alarm.member);
        let title = member.map_or_else(|| format!("{:x}", alarm.member), EtcdMember::display_name);
        EtcdClusterFault::Alarm { member: title, alarm: alarm.kind.clone() }
    }

    fn find_unknown_location(&self) -> Option<MemberLocationUnknown> {
        self.members.iter().find_map(|member| match &member.location {
            EtcdMemberLocation::Unknown(why) => {
                Some(MemberLocationUnknown { member: member.display_name(), why: why.clone() })
            }
            EtcdMemberLocation::Local | EtcdMemberLocation::Remote => None,
        })
    }
}

#[cfg(test)]
mod tests;
