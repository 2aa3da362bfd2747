//! An alert's labels: whether the alert is ignored, and how it is described.

use lockkeeper_core::{
    glob::matches_any_glob,
    health::Evidence,
    text::{ControlCharReplacement, sanitized_prefix},
};
use lockkeeper_fleet::metrics::PROMETHEUS_ALERT_PREFIX;
use serde::Deserialize;

/// At most this many alerts are listed by name; the rest are only counted.
const MAX_LISTED_ALERTS: usize = 5;
/// Keeps the text that we display, store and publish short, whatever the server sends.
const MAX_ALERT_LABEL_CHARS: usize = 100;

#[derive(Default, Deserialize)]
pub(super) struct AlertLabels {
    #[serde(default)]
    alertname: String,
    #[serde(default)]
    instance: String,
}

impl AlertLabels {
    pub fn is_lockkeepers(&self) -> bool {
        self.alertname.starts_with(PROMETHEUS_ALERT_PREFIX)
    }

    /// lockkeeper's own alerts report stuck updates, so they must not block updates themselves.
    pub fn is_ignored(&self, ignore: &[String]) -> bool {
        self.is_lockkeepers() || matches_any_glob(ignore, &self.alertname)
    }
}

pub(super) fn summarize_alerts(firing: &[&AlertLabels]) -> Evidence {
    let mut reasons: Vec<String> =
        firing.iter().take(MAX_LISTED_ALERTS).map(|alert| describe_alert(alert)).collect();
    if firing.len() > MAX_LISTED_ALERTS {
        reasons.push(format!("{} more alerts", firing.len() - MAX_LISTED_ALERTS));
    }
    if reasons.is_empty() { Evidence::No } else { Evidence::Yes { reasons } }
}

fn describe_alert(labels: &AlertLabels) -> String {
    let (name, instance) = (
        sanitized_prefix(&labels.alertname, ControlCharReplacement::Nothing, MAX_ALERT_LABEL_CHARS),
        sanitized_prefix(&labels.instance, ControlCharReplacement::Nothing, MAX_ALERT_LABEL_CHARS),
    );
    if instance.is_empty() {
        format!("alert {name} is firing")
    } else {
        format!("alert {name} is firing ({instance})")
    }
}
