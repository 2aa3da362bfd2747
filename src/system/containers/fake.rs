//! A fake container engine on a Unix socket, for tests. Each test supplies the responses and can
//! inspect the requests.

use std::{
    io::{Read as _, Write as _},
    os::unix::net::{UnixListener, UnixStream},
    path::Path,
    sync::{Arc, Mutex},
    thread,
};

/// The request line of every HTTP request that the fake engine has received.
pub type EngineRequestLog = Arc<Mutex<Vec<String>>>;

/// Maps an HTTP request line to a status code and a body. `None` makes the fake engine hang without
/// responding.
pub type EngineResponder = fn(&str) -> Option<(u16, &'static str)>;

/// Serves requests on `socket` in a background thread until the test process exits.
pub fn spawn_fake_engine(socket: &Path, respond: EngineResponder) -> EngineRequestLog {
    let (listener, requests) = (UnixListener::bind(socket).unwrap(), EngineRequestLog::default());
    let log = Arc::clone(&requests);
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let log = Arc::clone(&log);
            thread::spawn(move || serve_fake_engine_connection(stream, respond, &log));
        }
    });
    requests
}

fn serve_fake_engine_connection(
    mut stream: UnixStream,
    respond: EngineResponder,
    log: &EngineRequestLog,
) {
    let mut buffer = [0; 4096];
    while let Ok(count @ 1..) = stream.read(&mut buffer) {
        let text = String::from_utf8_lossy(&buffer[..count]);
        let line = text.lines().next().unwrap_or_default().to_owned();
        log.lock().unwrap().push(line.clone());
        let Some((status, body)) = respond(&line) else { continue };
        let head = format!("HTTP/1.1 {status} x\r\nContent-Type: application/json\r\n");
        let rest = format!("Content-Length: {}\r\n\r\n{body}", body.len());
        let _ = stream.write_all((head + &rest).as_bytes());
    }
}
