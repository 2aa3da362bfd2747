//! Queries a Prometheus server (`/api/v1/alerts`) for firing alerts, which block a cycle from
//! starting.

use std::time::Duration;

use lockkeeper_config::settings::Alerts;
use lockkeeper_core::{
    error::chain,
    fleet::metrics::ALERT_PREFIX,
    glob::any_matches,
    text::{Replacement, head},
    workloads::health::Evidence,
};
use lockkeeper_http::{self as http, Peer};
use serde::Deserialize;

const TIMEOUT: Duration = Duration::from_secs(10);
const LONGEST: usize = 4 * 1024 * 1024;
/// At most this many alerts are listed by name; the rest are only counted.
const NAMED: usize = 5;
/// Length limits for alert labels and error messages. They keep the text that we display, store and
/// publish short, whatever the server sends.
const NAME: usize = 100;
const ERROR: usize = 200;

#[derive(Deserialize)]
struct Answer {
    status: String,
    #[serde(default)]
    error: String,
    data: Option<Data>,
}

#[derive(Deserialize)]
struct Data {
    alerts: Vec<Alert>,
}

#[derive(Deserialize)]
struct Alert {
    #[serde(default)]
    labels: Labels,
    state: String,
}

#[derive(Default, Deserialize)]
struct Labels {
    #[serde(default)]
    alertname: String,
    #[serde(default)]
    instance: String,
}

/// Why a Prometheus response contains no usable list of alerts.
#[derive(Debug, thiserror::Error)]
pub enum AnswerError {
    /// The response body is not a Prometheus API document.
    #[error("not a valid Prometheus response: {}", chain(.0))]
    Malformed(serde_json::Error),
    /// The response reports an error, or contains no data.
    #[error("the server responded with status {status:?}: {error}")]
    Unsuccessful {
        status: String,
        error: String,
    },
}

/// Checks whether any alert is firing that is not on the ignore list. Returns *unknown* if the
/// server does not respond.
pub async fn firing(alerts: &Alerts) -> Evidence {
    let judged = ask(alerts)
        .await
        .and_then(|text| judge(&text, &alerts.ignore).map_err(|error| error.to_string()));
    judged.unwrap_or_else(|why| Evidence::Unknown {
        why: format!("{}: {}", alerts.url, head(&why, Replacement::Nothing, ERROR)),
    })
}

async fn ask(alerts: &Alerts) -> Result<Vec<u8>, String> {
    let peer = Peer { ca_file: alerts.ca_file.as_deref(), identity: None, timeout: TIMEOUT };
    let url = format!("{}/api/v1/alerts", alerts.url.trim_end_matches('/'));
    let mut request = http::client(&peer).map_err(|error| error.to_string())?.get(url);
    if let Some(path) = &alerts.token_file {
        request = request.bearer_auth(http::token(path).map_err(|error| error.to_string())?);
    }
    let answer = request.send().await.map_err(|error| http::cause(&error))?;
    let status = answer.status();
    let body = http::body(answer, LONGEST).await.map_err(|error| error.to_string())?;
    if status.is_success() || says_why(&body) {
        Ok(body)
    } else {
        Err(format!("the server responded with {status}"))
    }
}

/// Returns whether `body` is a Prometheus API error document, which explains the failure better
/// than the HTTP status. A document with the status `success` does not count.
fn says_why(body: &[u8]) -> bool {
    serde_json::from_slice::<Answer>(body).is_ok_and(|answer| answer.status != "success")
}

/// Parses a Prometheus response, and returns the firing alerts that do not match `ignore`.
pub fn judge(text: &[u8], ignore: &[String]) -> Result<Evidence, AnswerError> {
    let answer: Answer = serde_json::from_slice(text).map_err(AnswerError::Malformed)?;
    let ("success", Some(data)) = (answer.status.as_str(), answer.data) else {
        return Err(AnswerError::Unsuccessful { status: answer.status, error: answer.error });
    };
    let counts = |alert: &&Alert| {
        // A `pending` alert has not fired yet. Alerts in an unknown state count as firing.
        !matches!(alert.state.as_str(), "pending" | "inactive")
            // lockkeeper's own alerts report stuck updates, so they must not block updates
            // themselves.
&& !alert.labels.alertname.starts_with(ALERT_PREFIX)
&& !any_matches(ignore, &alert.labels.alertname)
    };
    let firing: Vec<&Alert> = data.alerts.iter().filter(counts).collect();
    let mut reasons: Vec<String> = firing.iter().take(NAMED).map(|alert| sentence(alert)).collect();
    if firing.len() > NAMED {
        reasons.push(format!("{} more alerts", firing.len() - NAMED));
    }
    Ok(if reasons.is_empty() { Evidence::No } else { Evidence::Yes { reasons } })
}

fn sentence(Alert { labels, .. }: &Alert) -> String {
    let (name, instance) = (
        head(&labels.alertname, Replacement::Nothing, NAME),
        head(&labels.instance, Replacement::Nothing, NAME),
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

    fn judged(alerts: &str, ignore: &[&str]) -> Result<Evidence, String> {
        let ignore: Vec<String> = ignore.iter().map(|name| (*name).to_owned()).collect();
        let text = format!(r#"{{"status":"success","data":{{"alerts":[{alerts}]}}}}"#);
        judge(text.as_bytes(), &ignore).map_err(|error| error.to_string())
    }

    #[test]
    fn only_what_fires_and_is_not_ignored_counts() {
        let disk = r#"{"labels":{"alertname":"DiskFull","instance":"db-1"},"state":"firing"}"#;
        let dog = r#"{"labels":{"alertname":"Watchdog"},"state":"firing"}"#;
        let soon = r#"{"labels":{"alertname":"Soon"},"state":"pending"}"#;
        let yes = |reason: &str| Ok(Evidence::Yes { reasons: vec![reason.to_owned()] });
        assert_eq!(judged("", &[]), Ok(Evidence::No));
        assert_eq!(judged(soon, &[]), Ok(Evidence::No));
        assert_eq!(judged(disk, &[]), yes("alert DiskFull is firing (db-1)"));
        assert_eq!(judged(dog, &["Watch*"]), Ok(Evidence::No));
        assert_eq!(judged(&format!("{dog},{disk}"), &["Watchdog"]), judged(disk, &[]));
        let many = [dog; 7].join(",");
        let Ok(Evidence::Yes { reasons }) = judged(&many, &[]) else { panic!("expected firing alerts") };
        assert_eq!((reasons.len(), reasons[5].as_str()), (6, "2 more alerts"));
        assert_ne!(judged(r#"{"state":"odd"}"#, &[]), Ok(Evidence::No));
    }

    #[test]
    fn an_answer_of_another_kind_is_an_error() {
        for text in
            ["", "<html>", "{}", r#"{"status":"success"}"#, r#"{"status":"error","error":"x"}"#]
        {
            assert!(judge(text.as_bytes(), &[]).is_err(), "{text}");
        }
    }

    #[test]
    fn an_error_with_the_words_of_a_success_is_an_error() {
        assert!(says_why(br#"{"status":"error","error":"too many"}"#));
        for body in [r#"{"status":"success","data":{"alerts":[]}}"#, "<html>", ""] {
            assert!(!says_why(body.as_bytes()), "{body}");
        }
    }

    #[tokio::test]
    async fn what_a_server_says_is_not_taken_over_at_any_length() {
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
            let alerts =
                Alerts { url: url.clone(), ignore: Vec::new(), token_file: None, ca_file: None };
            let Evidence::Unknown { why } = firing(&alerts).await else { panic!("expected unknown evidence") };
            assert!(why.starts_with(&url) && why.len() < 300, "{} bytes", why.len());
            assert!(!why.contains('\x1b'), "{why}");
            serving.await.unwrap();
        }
    }
}
