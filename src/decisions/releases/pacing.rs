//! The protocol-independent response of a pacing server (Omaha or Cincinnati), which decides when
//! each node may update to which release.
//!
//! The response is not signed, so it can only narrow down the releases that the channel offers.

use std::{collections::BTreeSet, fmt};

use semver::Version;
use serde::{Deserialize, Serialize};

/// The releases that a pacing server allows a node to install next.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PacerResponse {
    /// The pacing server's URL, for messages.
    #[serde(rename = "by")]
    pub server: String,
    /// The only releases that the node may update to.
    pub versions: BTreeSet<Version>,
    /// The pacing server's reason for allowing only these releases, or none, if there is one.
    #[serde(default)]
    pub why: Option<String>,
    /// Seconds until the pacing server should be queried again, if it sets an interval.
    #[serde(default)]
    pub wait: Option<u64>,
}

/// Completes the sentence "VERSION is …" for a release that the pacing server holds back.
impl fmt::Display for PacerResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "not currently allowed for this machine by {}", self.server)?;
        self.why.as_ref().map_or(Ok(()), |why| write!(f, ": {why}"))
    }
}
