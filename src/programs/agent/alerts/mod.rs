//! Queries a Prometheus server (`/api/v1/alerts`) or an Alertmanager for firing alerts, which block
//! a cycle from starting.

use std::time::Duration;

use lockkeeper_config::settings::AlertSettings;
use lockkeeper_core::{
    error::format_error_chain,
    health::Evidence,
    text::{ControlCharReplacement, sanitized_prefix},
};
use serde::Deserialize;

mod alertmanager;
mod labels;
mod server;

use labels::{AlertLabels, summarize_alerts};

/// Alertmanager forgets its alerts when it stops. With its default intervals, Prometheus sends each
/// one again within two minutes.
const ALERTMANAGER_WARM_UP: Duration = Duration::from_secs(150);
/// Keeps the text that we display, store and publish short, whatever the server sends.
const MAX_ALERTS_ERROR_CHARS: usize = 200;

#[derive(Deserialize)]
struct AlertsResponse {
    status: String,
    #[serde(default)]
    error: String,
    data: Option<AlertsData>,
}

#[derive(Deserialize)]
struct AlertsData {
    alerts: Vec<Alert>,
}

#[derive(Deserialize)]
struct Alert {
    #[serde(default)]
    labels: AlertLabels,
    state: String,
}

/// Why a Prometheus response contains no usable list of alerts.
#[derive(Debug, thiserror::Error)]
pub enum AlertsResponseError {
    /// The response body is not a Prometheus API document.
    #[error("not a valid Prometheus response: {}", format_error_chain(.0))]
    Malformed(serde_json::Error),
    /// The response reports an error, or contains no data.
    #[error("the server responded with status {status:?}: {error}")]
    Unsuccessful { status: String, error: String },
}

/// Checks whether any alert is firing that is not on the ignore list. Returns *unknown* if the
/// server does not respond.
pub async fn check_firing_alerts(alerts: &AlertSettings) -> Evidence {
    check_firing_alerts_with_warm_up(alerts, ALERTMANAGER_WARM_UP).await
}

/// Like [`check_firing_alerts`]. An Alertmanager without alerts counts as *unknown* until it has run
/// for `warm_up`.
pub async fn check_firing_alerts_with_warm_up(
    alerts: &AlertSettings,
    warm_up: Duration,
) -> Evidence {
    Box::pin(query_alerts(alerts, warm_up)).await.unwrap_or_else(|why| Evidence::Unknown {
        why: format!(
            "{}: {}",
            alerts.url,
            sanitized_prefix(&why, ControlCharReplacement::Nothing, MAX_ALERTS_ERROR_CHARS)
        ),
    })
}

async fn query_alerts(alerts: &AlertSettings, warm_up: Duration) -> Result<Evidence, String> {
    let response = server::get(alerts, "v1/alerts").await?;
    let body = response.body.as_slice();
    let evidence = match response.check_status() {
        Err(why) if !is_prometheus_api_error(body) => Err(why),
        _ => evaluate_alerts_response(body, &alerts.ignore).map_err(|error| error.to_string()),
    };
    // Depending on its version, an Alertmanager has another document at that path, or none.
    if evidence.is_err()
        && let Some(uptime) = alertmanager::read_uptime(alerts).await
    {
        let firing = alertmanager::check_alerts(alerts).await?;
        if firing == Evidence::No && uptime? < warm_up {
            return Err("Alertmanager has just started, and may not have all alerts yet".to_owned());
        }
        return Ok(firing);
    }
    evidence
}

/// Returns whether `body` is a Prometheus API error document, which explains the failure better
/// than the HTTP status. A document with the status `success` does not count.
fn is_prometheus_api_error(body: &[u8]) -> bool {
    serde_json::from_slice::<AlertsResponse>(body)
        .is_ok_and(|response| response.status != "success")
}

/// Parses a Prometheus response, and returns the firing alerts that do not match `ignore`.
pub fn evaluate_alerts_response(
    text: &[u8],
    ignore: &[String],
) -> Result<Evidence, AlertsResponseError> {
    let response: AlertsResponse =
        serde_json::from_slice(text).map_err(AlertsResponseError::Malformed)?;
    let ("success", Some(data)) = (response.status.as_str(), response.data) else {
        return Err(AlertsResponseError::Unsuccessful {
            status: response.status,
            error: response.error,
        });
    };
    let is_blocking = |alert: &&Alert| {
        // A `pending` alert has not fired yet. Alerts in an unknown state count as firing.
        !matches!(alert.state.as_str(), "pending" | "inactive") && !alert.labels.is_ignored(ignore)
    };
    let firing: Vec<&AlertLabels> =
        data.alerts.iter().filter(is_blocking).map(|alert| &alert.labels).collect();
    Ok(summarize_alerts(&firing))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn evaluate_sample_alerts(alerts: &str, ignore: &[&str]) -> Result<Evidence, String> {
        let ignore: Vec<String> = ignore.iter().map(|name| (*name).to_owned()).collect();
        let text = format!(r#"{{"status":"success","data":{{"alerts":[{alerts}]}}}}"#);
        evaluate_alerts_response(text.as_bytes(), &ignore).map_err(|error| error.to_string())
    }

    #[test]
    fn only_firing_alerts_that_are_not_ignored_count() {
        let disk = r#"{"labels":{"alertname":"DiskFull","instance":"db-1"},"state":"firing"}"#;
        let watchdog = r#"{"labels":{"alertname":"Watchdog"},"state":"firing"}"#;
        let soon = r#"{"labels":{"alertname":"Soon"},"state":"pending"}"#;
        let yes = |reason: &str| Ok(Evidence::Yes { reasons: vec![reason.to_owned()] });
        assert_eq!(evaluate_sample_alerts("", &[]), Ok(Evidence::No));
        assert_eq!(evaluate_sample_alerts(soon, &[]), Ok(Evidence::No));
        assert_eq!(evaluate_sample_alerts(disk, &[]), yes("alert DiskFull is firing (db-1)"));
        assert_eq!(evaluate_sample_alerts(watchdog, &["Watch*"]), Ok(Evidence::No));
        assert_eq!(
            evaluate_sample_alerts(&format!("{watchdog},{disk}"), &["Watchdog"]),
            evaluate_sample_alerts(disk, &[])
        );
        let many = [watchdog; 7].join(",");
        let Ok(Evidence::Yes { reasons }) = evaluate_sample_alerts(&many, &[]) else {
            panic!("expected firing alerts")
        };
        assert_eq!((reasons.len(), reasons[5].as_str()), (6, "2 more alerts"));
        assert_ne!(evaluate_sample_alerts(r#"{"state":"odd"}"#, &[]), Ok(Evidence::No));
    }

    #[test]
    fn malformed_or_unsuccessful_response_is_an_error() {
        for text in
            ["", "<html>", "{}", r#"{"status":"success"}"#, r#"{"status":"error","error":"x"}"#]
        {
            assert!(evaluate_alerts_response(text.as_bytes(), &[]).is_err(), "{text}");
        }
    }

    #[test]
    fn success_document_is_not_an_api_error() {
        assert!(is_prometheus_api_error(br#"{"status":"error","error":"too many"}"#));
        for body in [r#"{"status":"success","data":{"alerts":[]}}"#, "<html>", ""] {
            assert!(!is_prometheus_api_error(body.as_bytes()), "{body}");
        }
    }

    #[tokio::test]
    async fn server_error_text_is_truncated_and_sanitized() {
        use tokio::{io::AsyncReadExt as _, io::AsyncWriteExt as _, net::TcpListener};
        let escape = "\\u001b[2J".repeat(100_000);
        let odd = format!(r#"{{"status":"{escape}","error":"{escape}"}}"#);
        for body in [odd, format!(r#"{{"status":"success","data":"{escape}"}}"#)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://{}", listener.local_addr().unwrap());
            let serving = tokio::spawn(async move {
                let (mut stream, _) = listener.accept().await.unwrap();
                let _ = stream.read(&mut [0; 1024]).await.unwrap();
                let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
                stream.write_all((head + &body).as_bytes()).await.unwrap();
            });
            let alerts = AlertSettings {
                url: url.clone(),
                ignore: Vec::new(),
                token_file: None,
                ca_file: None,
            };
            let Evidence::Unknown { why } = check_firing_alerts(&alerts).await else {
                panic!("expected unknown evidence")
            };
            assert!(why.starts_with(&url) && why.len() < 300, "{} bytes", why.len());
            assert!(!why.contains('\x1b'), "{why}");
            serving.await.unwrap();
        }
    }
}
