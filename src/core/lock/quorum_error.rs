//! What can be wrong with an etcd cluster, as [`super::quorum`] finds it. A member is named by its title.

/// What is wrong with a member.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Ailment {
    /// It was added and has never run; holds the error of the request to it.
    #[error("it has not started yet: {0}")]
    NotStarted(String),
    /// It does not answer; holds the error of the request to it.
    #[error("{0}")]
    NoAnswer(String),
    /// It sees no leader.
    #[error("it sees no leader")]
    NoLeader,
    /// It reports these errors.
    #[error("{}", .0.join(", "))]
    Errors(Vec<String>),
    /// Its log is this many entries behind.
    #[error("it is {0} entries behind")]
    Behind(u64),
}

/// A fault of the cluster.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Fault {
    #[error("etcd member {member} has raised the alarm {alarm}")]
    Alarm { member: String, alarm: String },
    #[error("etcd member {member} is not well ({ailment})")]
    Ill { member: String, ailment: Ailment },
    #[error(
        "{here} of etcd's {voters} voting members run on this machine: {} would be left, \
         {needed} are needed; move one elsewhere",
        voters - here
    )]
    Crowded { here: usize, voters: usize, needed: usize },
}

/// The cluster has alarms, or voters with an [`Ailment`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.iter().map(Fault::to_string).collect::<Vec<_>>().join("; "))]
pub struct Unhealthy(pub(super) Vec<Fault>);

/// It is not known on which machine a member runs.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("where etcd member {member} runs: {why}")]
pub struct PlaceUnknown {
    pub(super) member: String,
    /// As the lookup of its address has reported it.
    pub(super) why: String,
}

/// etcd has no quorum while this machine is down.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "etcd has {voters} voting member(s), {here} of them on this machine: it has no quorum \
     while this machine is down, and nobody can take or give back a slot until it is up"
)]
pub struct QuorumPause {
    pub(super) here: usize,
    pub(super) voters: usize,
}
