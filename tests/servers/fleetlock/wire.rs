//! A minimal HTTP client on raw sockets, so that tests control every byte of a request.

use serde_json::Value;
use support::wait::within;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

#[derive(Debug)]
pub struct HttpResponse {
    pub status: u16,
    pub head: String,
    pub body: String,
}

impl HttpResponse {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.head
            .lines()
            .filter_map(|line| line.split_once(": "))
            .find_map(|(key, value)| key.eq_ignore_ascii_case(name).then_some(value))
    }

    /// Returns the `kind` and `value` of a FleetLock error. Asserts that the response is JSON and
    /// has that content type.
    pub fn problem(&self) -> (String, String) {
        assert_eq!(self.header("content-type"), Some("application/json"), "{self:?}");
        let body: Value = serde_json::from_str(&self.body).unwrap();
        let text = |key: &str| body[key].as_str().unwrap().to_owned();
        assert!(!text("kind").is_empty() && !text("value").is_empty());
        (text("kind"), text("value"))
    }

    pub fn kind(&self) -> String {
        self.problem().0
    }
}

/// Returns the host and port of a URL.
pub fn host(url: &str) -> &str {
    url.split_once("://").unwrap().1
}

pub async fn connect(url: &str) -> TcpStream {
    TcpStream::connect(host(url)).await.unwrap()
}

/// Returns the JSON body of a FleetLock request.
pub fn body(id: &str, group: &str) -> String {
    serde_json::json!({ "client_params": { "id": id, "group": group } }).to_string()
}

/// Formats an HTTP request. `extra` holds complete header lines, each ending in CRLF.
pub fn request(method: &str, path: &str, extra: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "{method} {path} HTTP/1.1\r\nHost: lock\r\n{extra}Content-Length: {length}\r\n\r\n{body}"
    )
}

pub const PROTOCOL_HEADER: &str = "fleet-lock-protocol: true\r\n";

pub async fn read_response(stream: &mut (impl AsyncRead + Unpin)) -> HttpResponse {
    let mut bytes = Vec::new();
    let head = loop {
        if let Some(end) = bytes.windows(4).position(|w| w == b"\r\n\r\n") {
            break end + 4;
        }
        assert_ne!(
            within("a response", stream.read_buf(&mut bytes)).await.unwrap(),
            0,
            "the server closed the connection"
        );
    };
    let text = String::from_utf8(bytes[..head].to_vec()).unwrap();
    let status = text.split(' ').nth(1).unwrap().parse().unwrap();
    let mut response = HttpResponse { status, head: text, body: String::new() };
    let length = response.header("content-length").map_or(0, |l| l.parse().unwrap());
    while bytes.len() < head + length {
        assert_ne!(
            within("the body", stream.read_buf(&mut bytes)).await.unwrap(),
            0,
            "the server closed the connection"
        );
    }
    response.body = String::from_utf8(bytes[head..].to_vec()).unwrap();
    response
}

/// Sends a raw request on an open connection, and reads one response.
pub async fn send_request(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    text: &str,
) -> HttpResponse {
    stream.write_all(text.as_bytes()).await.unwrap();
    read_response(stream).await
}

/// Sends a raw request on a new connection, and reads one response.
pub async fn send_once(url: &str, text: &str) -> HttpResponse {
    send_request(&mut connect(url).await, text).await
}

/// Requests a slot with FleetLock's `pre-reboot` call.
pub async fn lock(url: &str, id: &str, group: &str) -> HttpResponse {
    send_once(url, &request("POST", "/v1/pre-reboot", PROTOCOL_HEADER, &body(id, group))).await
}

/// Releases a slot with FleetLock's `steady-state` call.
pub async fn unlock(url: &str, id: &str, group: &str) -> HttpResponse {
    send_once(url, &request("POST", "/v1/steady-state", PROTOCOL_HEADER, &body(id, group))).await
}
