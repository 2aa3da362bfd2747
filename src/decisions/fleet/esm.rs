//! The fixes in Ubuntu's Expanded Security Maintenance (ESM) that a machine cannot get without Ubuntu Pro. They
//! are not waiting updates: no window or command of lockkeeper would install them.

use std::{collections::BTreeSet, fmt};

use lockkeeper_core::text;
use serde::{Deserialize, Serialize};

/// Keeps a machine's record small.
const MAX_NAMES: usize = 100;
/// The client's `UpdateStatus` of a fix whose service is not enabled: the machine has no subscription, has one with
/// that service, or has one without it.
const OUT_OF_REACH: [&str; 3] = ["pending_attach", "pending_enable", "upgrade_unavailable"];

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EsmFixes {
    /// The number of installed packages that have such a fix.
    pub count: usize,
    /// The first of their names.
    pub packages: BTreeSet<String>,
}

impl EsmFixes {
    /// Parses the output of `pro api u.pro.packages.updates.v1`, which has an entry for each version.
    pub fn from_client_output(json: &str) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct Update {
            package: String,
            status: String,
        }
        let response: serde_json::Value = serde_json::from_str(json)?;
        let updates = Vec::<Update>::deserialize(&response["data"]["attributes"]["updates"])?;
        let fixes = updates.into_iter().filter(|update| OUT_OF_REACH.contains(&&*update.status));
        let names: BTreeSet<String> = fixes.map(|update| update.package).collect();
        Ok(Self { count: names.len(), packages: names.into_iter().take(MAX_NAMES).collect() })
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }
}

impl fmt::Display for EsmFixes {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first: Vec<&str> = self.packages.iter().map(String::as_str).take(2).collect();
        let more = self.count.saturating_sub(first.len());
        let more = if more == 0 { String::new() } else { format!(" and {more} more") };
        write!(out, "fixes for {}{more} need Ubuntu Pro", text::abbreviated_list(first, 2))
    }
}
