//! `rebootctl probe` and `get-sites`: make HTTP and TCP health probes on behalf of the executor, which
//! has no network access.

use std::{ops::RangeInclusive, path::Path, time::Duration};

use futures_util::future::join_all;
use lockkeeper_api::{PROBE_FAILED_EXIT_CODE, PROBE_NOT_RUN_EXIT_CODE};
use lockkeeper_config::{
    self as config,
    probes::{HealthProbe, ProbeTarget},
};
use lockkeeper_http::{
    HttpClientOptions, build_single_server_client, describe_request_error,
    error_as_sentence_fragment, fetch_status_at,
};
use lockkeeper_workloads::baseline::observed::Site;
use tokio::{net::TcpStream, time::timeout};

use crate::{error::CliError, output::print_unescaped};

const SITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a probe did not succeed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum ProbeError {
    /// The service gave a wrong response, or none.
    #[error("{0}")]
    Failed(String),
    /// No request was sent, so the service's state is unknown.
    #[error("{0}")]
    NotRun(String),
}

/// Runs the probe called `name`, and returns the exit status. The reason for a failure goes to
/// standard error.
pub(crate) async fn run_probe_command(config_root: &Path, name: &str) -> u8 {
    let Err(error) = run_configured_probe(config_root, name).await else { return 0 };
    eprintln!("{error}");
    match error {
        ProbeError::Failed(_) => PROBE_FAILED_EXIT_CODE,
        ProbeError::NotRun(_) => PROBE_NOT_RUN_EXIT_CODE,
    }
}

/// Reads a JSON list of sites on standard input, and prints the status or error of each.
pub(crate) async fn run_get_sites_command() -> Result<u8, CliError> {
    let sites: Vec<Site> = serde_json::from_reader(std::io::stdin().lock())?;
    let answers = sites.iter().map(async |site| {
        fetch_status_at(&site.url(), site.address, SITE_TIMEOUT)
            .await
            .map_err(|error| error.to_string())
    });
    print_unescaped(&serde_json::to_string(&join_all(answers).await)?)
}

async fn run_configured_probe(root: &Path, name: &str) -> Result<(), ProbeError> {
    let loaded =
        config::load_config(root).map_err(|errors| ProbeError::NotRun(errors.to_string()))?;
    let probe = loaded.settings.probes.into_iter().find(|probe| probe.name == name);
    let HealthProbe { target, timeout, .. } =
        probe.ok_or_else(|| ProbeError::NotRun("the probe is no longer configured".to_owned()))?;
    match target {
        ProbeTarget::Http { url, status, ca_file } => {
            probe_http(&url, ca_file.as_deref(), &status, timeout).await
        }
        ProbeTarget::Tcp(address) => probe_tcp(&address, timeout).await,
        ProbeTarget::Command(_) => Err(ProbeError::NotRun("it is not a network probe".to_owned())),
    }
}

/// Requests `url` and checks only the status code; redirects are not followed. If `ca_file` is
/// given, its certificate authorities are trusted instead of the system's.
async fn probe_http(
    url: &str,
    ca_file: Option<&Path>,
    expected_status: &RangeInclusive<u16>,
    limit: Duration,
) -> Result<(), ProbeError> {
    if ca_file.is_none()
        && url.starts_with("https:")
        && rustls_native_certs::load_native_certs().certs.is_empty()
    {
        let why =
            "this machine trusts no certificate authority: install ca-certificates, or set ca_file";
        return Err(ProbeError::NotRun(why.to_owned()));
    }
    let client =
        build_single_server_client(&HttpClientOptions { ca_file, identity: None, timeout: limit });
    let request = client.map_err(|error| ProbeError::NotRun(error.to_string()))?.get(url);
    let status = request
        .send()
        .await
        .map_err(|error| ProbeError::Failed(describe_request_error(&error)))?
        .status();
    if expected_status.contains(&status.as_u16()) {
        Ok(())
    } else {
        Err(ProbeError::Failed(status.to_string()))
    }
}

/// Checks that `address` (`HOST:PORT`) accepts a TCP connection.
async fn probe_tcp(address: &str, limit: Duration) -> Result<(), ProbeError> {
    match timeout(limit, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(ProbeError::Failed(error_as_sentence_fragment(&error))),
        Err(_) => Err(ProbeError::Failed("timed out".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;

    const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

    /// Starts an HTTP server that sends each of the responses once, in order.
    fn spawn_fake_http_server(responses: &[&str]) -> (String, std::thread::JoinHandle<()>) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let responses: Vec<String> = responses.iter().map(|answer| (*answer).to_owned()).collect();
        let task = std::thread::spawn(move || {
            for response in responses {
                let (mut stream, _) = listener.accept().unwrap();
                let mut buffer = [0; 1024];
                let _ = stream.read(&mut buffer).unwrap();
                let text = format!("HTTP/1.1 {response}\r\nConnection: close\r\n\r\n");
                stream.write_all(text.as_bytes()).unwrap();
            }
        });
        (address, task)
    }

    #[tokio::test]
    async fn http_probe_checks_and_reports_the_status_code() {
        let moved = "301 Moved Permanently\r\nLocation: /elsewhere\r\nContent-Length: 0";
        let none = "Content-Length: 0";
        let (address, task) = spawn_fake_http_server(&[
            &format!("204 No Content\r\n{none}"),
            &format!("503 Service Unavailable\r\n{none}"),
            moved,
            moved,
        ]);
        let url = format!("http://{address}/healthz");
        let probe = async |good| probe_http(&url, None, &good, PROBE_TIMEOUT).await;
        assert_eq!(probe(200..=299).await, Ok(()));
        assert_eq!(
            probe(200..=299).await,
            Err(ProbeError::Failed("503 Service Unavailable".into()))
        );
        assert_eq!(probe(200..=299).await, Err(ProbeError::Failed("301 Moved Permanently".into())));
        assert_eq!(probe(301..=301).await, Ok(()));
        task.join().unwrap();
        assert_eq!(probe(200..=299).await, Err(ProbeError::Failed("connection refused".into())));
    }

    #[tokio::test]
    async fn a_site_is_followed_only_within_itself() {
        let moved = |to: &str| format!("302 Found\r\nLocation: {to}\r\nContent-Length: 0");
        let broken = "500 Internal Server Error\r\nContent-Length: 0";
        let (address, task) =
            spawn_fake_http_server(&[&moved("/mail/"), broken, &moved("http://127.0.0.1:1/")]);
        let url = format!("http://{address}/");
        for expected in [500, 302] {
            let status = fetch_status_at(&url, address.parse().unwrap(), PROBE_TIMEOUT).await;
            assert_eq!(status.unwrap(), expected);
        }
        task.join().unwrap();
    }

    #[tokio::test]
    async fn a_site_that_sends_the_source_of_php_fails() {
        let (address, task) =
            spawn_fake_http_server(&["200 OK\r\nContent-Length: 8\r\n\r\n<?php 1;"]);
        let status =
            fetch_status_at(&format!("http://{address}/"), address.parse().unwrap(), PROBE_TIMEOUT)
                .await;
        assert!(status.unwrap_err().to_string().contains("the source of a PHP script"));
        task.join().unwrap();
    }

    #[tokio::test]
    async fn unresponsive_server_times_out_over_http_but_passes_over_tcp() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let short = Duration::from_millis(300);
        let url = format!("http://{address}/");
        assert_eq!(
            probe_http(&url, None, &(200..=299), short).await,
            Err(ProbeError::Failed("the request timed out".into()))
        );
        assert_eq!(probe_tcp(&address, PROBE_TIMEOUT).await, Ok(()));
        // Bound, so that no other test takes the port, but not listening.
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
        assert_eq!(
            probe_tcp(&closed.local_addr().unwrap().to_string(), PROBE_TIMEOUT).await,
            Err(ProbeError::Failed("connection refused".into()))
        );
    }

    #[tokio::test]
    async fn unreadable_ca_file_is_named_in_the_error() {
        let file = Path::new("/nowhere/ca.pem");
        let why = probe_http("https://127.0.0.1:1/", Some(file), &(200..=299), PROBE_TIMEOUT)
            .await
            .unwrap_err();
        assert!(
            matches!(&why, ProbeError::NotRun(why) if why.contains("/nowhere/ca.pem")),
            "{why}"
        );
    }
}
