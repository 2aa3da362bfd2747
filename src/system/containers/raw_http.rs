//! Requests as plain JSON: to snapd, and to an engine for what bollard's types would refuse or leave out.

use std::{io, path::Path, time::Duration};

use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixStream,
    time::timeout,
};

const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Some storage drivers copy the whole image when they create a container.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(600);
const MAX_RESPONSE_BYTES: u64 = 16 << 20;

/// Sends a POST request if there is a `body`, and otherwise a GET request. An error of the engine has
/// its message, and the kind `NotFound` for the status 404.
pub(super) async fn request_json(
    socket: &Path,
    path: &str,
    body: Option<&Value>,
) -> io::Result<Value> {
    send(socket, if body.is_some() { "POST" } else { "GET" }, path, body).await
}

pub(super) async fn send(
    socket: &Path,
    method: &str,
    path: &str,
    body: Option<&Value>,
) -> io::Result<Value> {
    let limit = if body.is_some() { CHANGE_TIMEOUT } else { QUERY_TIMEOUT };
    let body = body.filter(|body| !body.is_null()).map_or_default(Value::to_string);
    // HTTP/1.0 has no chunked encoding.
    let request = format!(
        "{method} {path} HTTP/1.0\r\nHost: engine\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let (head, body) = timeout(limit, exchange(socket, &request)).await??;
    let document = serde_json::from_slice::<Value>(&body);
    match head.split(' ').nth(1).unwrap_or_default() {
        status if status.starts_with('2') && body.is_empty() => Ok(Value::Null),
        status if status.starts_with('2') => Ok(document?),
        status => {
            let kind = if status == "404" { io::ErrorKind::NotFound } else { io::ErrorKind::Other };
            let document = document.unwrap_or_default();
            let message = document["message"].as_str().or(document["result"]["message"].as_str());
            Err(io::Error::new(kind, message.unwrap_or(status)))
        }
    }
}

/// Returns the head of the response, in lower case, and its body.
async fn exchange(socket: &Path, request: &str) -> io::Result<(String, Vec<u8>)> {
    let mut stream = UnixStream::connect(socket).await?;
    stream.write_all(request.as_bytes()).await?;
    let (mut response, mut reader) = (Vec::new(), stream.take(MAX_RESPONSE_BYTES));
    loop {
        let ended = reader.read_buf(&mut response).await? == 0;
        let Some(head) = response.windows(4).position(|end| end == b"\r\n\r\n") else {
            if ended {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            continue;
        };
        let text = String::from_utf8_lossy(&response[..head]).to_lowercase();
        let length = text.lines().find_map(|line| line.strip_prefix("content-length:"));
        let length = length.and_then(|length| length.trim().parse::<usize>().ok());
        if ended || length.is_some_and(|length| response.len() >= head + 4 + length) {
            return Ok((text, response.split_off(head + 4)));
        }
    }
}
