//! Reads the alerts of an Alertmanager (`/api/v2`), with its silences and inhibitions.
//!
//! Only what an administrator has muted stops counting. lockkeeper mutes a machine's alerts so that
//! they page nobody, which does not make it safe for the next machine to go down.

use std::{collections::BTreeMap, time::Duration};

use jiff::Timestamp;
use lockkeeper_config::settings::AlertSettings;
use lockkeeper_core::health::Evidence;
use serde::{
    Deserialize,
    de::{DeserializeOwned, IgnoredAny},
};

use super::{
    labels::{AlertLabels, summarize_alerts},
    server,
};

/// How the shipped hook `alertmanager` begins the author of its silences.
const HOOK_AUTHOR_PREFIX: &str = "lockkeeper on ";

#[derive(Deserialize)]
struct ServerStatus {
    /// Despite its name, this is when the server started.
    uptime: String,
    #[serde(rename = "versionInfo")]
    _version_info: IgnoredAny,
}

#[derive(Deserialize)]
struct Alert {
    labels: AlertLabels,
    fingerprint: String,
    status: AlertStatus,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct AlertStatus {
    /// The ids of silences.
    silenced_by: Option<Vec<String>>,
    /// The fingerprints of other alerts.
    inhibited_by: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Silence {
    created_by: String,
}

/// Returns how long the server has run, by its own clock, or `None` if it is not an Alertmanager.
pub(super) async fn read_uptime(server: &AlertSettings) -> Option<Result<Duration, String>> {
    let response = server::get(server, "v2/status").await.ok()?;
    let status: ServerStatus = serde_json::from_slice(&response.body).ok()?;
    let times = response.date.zip(status.uptime.parse::<Timestamp>().ok());
    // `Date` has whole seconds, so it can be earlier than the start.
    let uptime = times.map(|(now, start)| now.duration_since(start).try_into().unwrap_or_default());
    Some(uptime.ok_or_else(|| "Alertmanager does not report how long it has run".to_owned()))
}

/// Returns the alerts that are neither ignored nor muted by an administrator.
pub(super) async fn check_alerts(server: &AlertSettings) -> Result<Evidence, String> {
    let alerts: Vec<Alert> = get_document(server, "v2/alerts").await?;
    // `LockkeeperAway` inhibits the alerts of a machine that is being updated.
    let is_admins_inhibitor = |fingerprint: &String| {
        alerts
            .iter()
            .any(|alert| alert.fingerprint == *fingerprint && !alert.labels.is_lockkeepers())
    };
    let (mut firing, mut is_by_admin) = (Vec::new(), BTreeMap::new());
    for Alert { labels, status, .. } in &alerts {
        if labels.is_ignored(&server.ignore)
            || status.inhibited_by.iter().flatten().any(is_admins_inhibitor)
        {
            continue;
        }
        let silences = status.silenced_by.as_deref().unwrap_or_default();
        // The list of all silences has the expired ones too, which are thousands in a large fleet.
        for id in silences {
            if !is_by_admin.contains_key(id) {
                let silence: Silence = get_document(server, &format!("v2/silence/{id}")).await?;
                is_by_admin.insert(id, !silence.created_by.starts_with(HOOK_AUTHOR_PREFIX));
            }
        }
        if !silences.iter().any(|id| is_by_admin.get(id) == Some(&true)) {
            firing.push(labels);
        }
    }
    Ok(summarize_alerts(&firing))
}

async fn get_document<T: DeserializeOwned>(
    server: &AlertSettings,
    path: &str,
) -> Result<T, String> {
    let response = server::get(server, path).await?;
    response.check_status()?;
    serde_json::from_slice(&response.body)
        .map_err(|error| format!("not a valid Alertmanager response: {error}"))
}
