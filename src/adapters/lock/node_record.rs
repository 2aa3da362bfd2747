//! What a machine tells the fleet about itself.

/// What a node tells the fleet about itself, for `status` and for load balancers.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct NodeRecord {
    /// Host name.
    pub name: String,
    /// Where it is in the cycle (`Phase::word`).
    pub phase: String,
    /// What it runs, what it waits for, short.
    pub text: String,
    /// `in-service`, `draining` or `down`; also stored alone under `/service/<node>`.
    pub service: String,
    /// The id that its cloud has for it, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
    /// Where load balancers reach it, if the admin says so; told alone, under `/address/<node>`.
    #[serde(skip)]
    pub address: Option<String>,
}
