//! `rebootctl probe`: runs one configured HTTP or TCP health probe on behalf of the executor, which
//! has no network access.

use std::{ops::RangeInclusive, path::Path, time::Duration};

use lockkeeper_api::{PROBE_FAILED, PROBE_NOT_RUN};
use lockkeeper_config::{
    self as config,
    probes::{Probe, Target},
};
use lockkeeper_http::{Peer, cause, client, plain};
use tokio::{net::TcpStream, time::timeout};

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
pub(crate) async fn run(config_root: &Path, name: &str) -> u8 {
    let Err(error) = configured(config_root, name).await else { return 0 };
    eprintln!("{error}");
    match error {
        ProbeError::Failed(_) => PROBE_FAILED,
        ProbeError::NotRun(_) => PROBE_NOT_RUN,
    }
}

async fn configured(root: &Path, name: &str) -> Result<(), ProbeError> {
    let loaded = config::load(root).map_err(|errors| ProbeError::NotRun(errors.to_string()))?;
    let probe = loaded.settings.probes.into_iter().find(|probe| probe.name == name);
    let Probe { target, timeout, .. } =
        probe.ok_or_else(|| ProbeError::NotRun("the probe is no longer configured".to_owned()))?;
    match target {
        Target::Http { url, status, ca_file } => {
            http(&url, ca_file.as_deref(), &status, timeout).await
        }
        Target::Tcp(address) => tcp(&address, timeout).await,
        Target::Command(_) => Err(ProbeError::NotRun("it is not a network probe".to_owned())),
    }
}

/// Requests `url` and checks only the status code; redirects are not followed. If `ca_file` is
/// given, its certificate authorities are trusted instead of the system's.
async fn http(
    url: &str,
    ca_file: Option<&Path>,
    good: &RangeInclusive<u16>,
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
    let client = client(&Peer { ca_file, identity: None, timeout: limit });
    let request = client.map_err(|error| ProbeError::NotRun(error.to_string()))?.get(url);
    let status = request.send().await.map_err(|error| ProbeError::Failed(cause(&error)))?.status();
    if good.contains(&status.as_u16()) {
        Ok(())
    } else {
        Err(ProbeError::Failed(status.to_string()))
    }
}

/// Checks that `address` (`HOST:PORT`) accepts a TCP connection.
async fn tcp(address: &str, limit: Duration) -> Result<(), ProbeError> {
    match timeout(limit, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(ProbeError::Failed(plain(&error))),
        Err(_) => Err(ProbeError::Failed("timed out".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;

    const LIMIT: Duration = Duration::from_secs(5);

    /// Starts an HTTP server that sends each of the responses once, in order.
    fn serve(answers: &[&str]) -> (String, std::thread::JoinHandle<()>) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let answers: Vec<String> = answers.iter().map(|answer| (*answer).to_owned()).collect();
        let task = std::thread::spawn(move || {
            for answer in answers {
                let (mut stream, _) = listener.accept().unwrap();
                let mut buffer = [0; 1024];
                let _ = stream.read(&mut buffer).unwrap();
                let text = format!("HTTP/1.1 {answer}\r\nConnection: close\r\n\r\n");
                stream.write_all(text.as_bytes()).unwrap();
            }
        });
        (address, task)
    }

    #[tokio::test]
    async fn the_status_decides_and_is_named() {
        let moved = "301 Moved Permanently\r\nLocation: /elsewhere\r\nContent-Length: 0";
        let none = "Content-Length: 0";
        let (address, task) = serve(&[
            &format!("204 No Content\r\n{none}"),
            &format!("503 Service Unavailable\r\n{none}"),
            moved,
            moved,
        ]);
        let url = format!("http://{address}/healthz");
        let ask = async |good| http(&url, None, &good, LIMIT).await;
        assert_eq!(ask(200..=299).await, Ok(()));
        assert_eq!(ask(200..=299).await, Err(ProbeError::Failed("503 Service Unavailable".into())));
        assert_eq!(ask(200..=299).await, Err(ProbeError::Failed("301 Moved Permanently".into())));
        assert_eq!(ask(301..=301).await, Ok(()));
        task.join().unwrap();
        assert_eq!(ask(200..=299).await, Err(ProbeError::Failed("connection refused".into())));
    }

    #[tokio::test]
    async fn a_server_that_does_not_speak_is_not_waited_for() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let short = Duration::from_millis(300);
        let url = format!("http://{address}/");
        assert_eq!(
            http(&url, None, &(200..=299), short).await,
            Err(ProbeError::Failed("no answer in time".into()))
        );
        assert_eq!(tcp(&address, LIMIT).await, Ok(()));
        drop(listener);
        assert_eq!(
            tcp(&address, LIMIT).await,
            Err(ProbeError::Failed("connection refused".into()))
        );
    }

    #[tokio::test]
    async fn an_authority_that_cannot_be_read_is_named() {
        let file = Path::new("/nowhere/ca.pem");
        let why = http("https://127.0.0.1:1/", Some(file), &(200..=299), LIMIT).await.unwrap_err();
        assert!(
            matches!(&why, ProbeError::NotRun(why) if why.contains("/nowhere/ca.pem")),
            "{why}"
        );
    }
}
