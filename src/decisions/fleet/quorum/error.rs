//! The problems that [the rules](super) can find in an etcd cluster. Members appear in them under
//! their display names.

use lockkeeper_core::text::counted;
/// Why an etcd member is unhealthy.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum EtcdMemberProblem {
    /// The member was added but has never started; holds the error of the status request.
    #[error("it has not started yet: {0}")]
    NotStarted(String),
    /// The member does not respond; holds the error of the status request.
    #[error("{0}")]
    NoResponse(String),
    #[error("it sees no leader")]
    NoLeader,
    /// The member reports these errors about itself.
    #[error("{}", .0.join(", "))]
    Errors(Vec<String>),
    /// The member's Raft log lags behind by this many entries.
    #[error("it is {0} entries behind")]
    Behind(u64),
}

/// A problem in the etcd cluster that keeps a machine with an etcd member from going down.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum EtcdClusterFault {
    #[error("etcd member {member} has raised the alarm {alarm}")]
    Alarm { member: String, alarm: String },
    #[error("etcd member {member} is unhealthy ({problem})")]
    UnhealthyMember { member: String, problem: EtcdMemberProblem },
    #[error(
        "{here} of etcd's {voters} voting members run on this machine: {} would be left, \
         {needed} are needed; move one elsewhere",
        voters - here
    )]
    TooManyLocalVoters { here: usize, voters: usize, needed: usize },
    #[error(
        "etcd is under repair: its member {member} is a learner, and has no vote until it is promoted"
    )]
    Learner { member: String },
    #[error(
        "etcd is under repair: the endpoint {endpoint} has no member; add one, or join again without that endpoint"
    )]
    MissingMember { endpoint: String },
}

/// The etcd cluster has active alarms or unhealthy voters.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.iter().map(EtcdClusterFault::to_string).collect::<Vec<_>>().join("; "))]
pub struct ClusterUnhealthy(pub(super) Vec<EtcdClusterFault>);

/// It cannot be determined on which machine an etcd member runs.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot determine where etcd member {member} runs: {why}")]
pub struct MemberLocationUnknown {
    pub(super) member: String,
    /// The error from resolving the member's address.
    pub(super) why: String,
}

/// etcd has no quorum while this machine is down.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "etcd has {}, {here} of them on this machine: it has no quorum while this machine \
        is down, so no machine can take or release a slot until this one is up again", counted(.voters, "voting member")
)]
pub struct QuorumPause {
    pub(super) here: usize,
    pub(super) voters: usize,
}
