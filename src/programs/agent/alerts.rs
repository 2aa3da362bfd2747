//! Queries a Prometheus server (`/api/v1/alerts`) for firing alerts, which block a cycle from
//! starting.

use std::time::Duration;

use lockkeeper_config::settings::AlertSettings;
use lockkeeper_core::{
    error::format_error_chain,
    glob::matches_any_glob,
    health::Evidence,
    text::{ControlCharReplacement, sanitized_prefix},
};
use lockkeeper_fleet::metrics::PROMETHEUS_ALERT_PREFIX;
use lockkeeper_http::{self as http, HttpClientOptions};
use serde::Deserialize;

const PROMETHEUS_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_ALERTS_RESPONSE_BYTES: usize = 4 * 1024 * 1024;
/// At most this many alerts are listed by name; the rest are only counted.
const MAX_LISTED_ALERTS: usize = 5;
/// Length limits for alert labels and error messages. They keep the text that we display, store and
/// publish short, whatever the server sends.
const MAX_ALERT_LABEL_CHARS: usize = 100;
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

#[derive(Default, Deserialize)]
struct AlertLabels {
    #[serde(default)]
    alertname: String,
    #[serde(default)]
    instance: String,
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
    let evidence = fetch_alerts(alerts).await.and_then(|text| {
        evaluate_alerts_response(&text, &alerts.ignore).map_err(|error| error.to_string())
    });
    evidence.unwrap_or_else(|why| Evidence::Unknown {
        why: format!(
            "{}: {}",
            alerts.url,
            sanitized_prefix(&why, ControlCharReplacement::Nothing, MAX_ALERTS_ERROR_CHARS)
        ),
    })
}

async fn fetch_alerts(alerts: &AlertSettings) -> Result<Vec<u8>, String> {
    let peer = HttpClientOptions {
        ca_file: alerts.ca_file.as_deref(),
        identity: None,
        timeout: PROMETHEUS_REQUEST_TIMEOUT,
    };
    let url = format!("{}/api/v1/alerts", alerts.url.trim_end_matches('/'));
    let mut request =
        http::build_single_server_client(&peer).map_err(|error| error.to_string())?.get(url);
    if let Some(path) = &alerts.token_file {
        request = request
            .bearer_auth(http::read_newest_bearer_token(path).map_err(|error| error.to_string())?);
    }
    let response = request.send().await.map_err(|error| http::describe_request_error(&error))?;
    let status = response.status();
    let body = http::read_size_limited_body(response, MAX_ALERTS_RESPONSE_BYTES)
        .await
        .map_err(|error| error.to_string())?;
    if status.is_success() || is_prometheus_api_error(&body) {
        Ok(body)
    } else {
        Err(format!("the server responded with {status}"))
    }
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
        // lockkeeper's own alerts report stuck updates, so they must not block updates themselves.
        !matches!(alert.state.as_str(), "pending" | "inactive")
            && !alert.labels.alertname.starts_with(PROMETHEUS_ALERT_PREFIX)
            && !matches_any_glob(ignore, &alert.labels.alertname)
    };
    let firing: Vec<&Alert> = data.alerts.iter().filter(is_blocking).collect();
    let mut reasons: Vec<String> =
        firing.iter().take(MAX_LISTED_ALERTS).map(|alert| describe_alert(alert)).collect();
    if firing.len() > MAX_LISTED_ALERTS {
        reasons.push(format!("{} more alerts", firing.len() - MAX_LISTED_ALERTS));
    }
    Ok(if reasons.is_empty() { Evidence::No } else { Evidence::Yes { reasons } })
}

fn describe_alert(Alert { labels, .. }: &Alert) -> String {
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
