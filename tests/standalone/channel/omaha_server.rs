//! A mock Omaha server that paces updates as Nebraska does, and records every protocol violation in
//! the requests.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use quick_xml::{Reader, XmlVersion, events::Event};
use semver::Version;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinHandle,
};
use url::Url;

/// A made-up application id, because Nebraska has special handling for Flatcar's id.
pub const APP_ID: &str = "{5f1d6b0a-2c4e-4f7a-9b1c-3d2e8a7c6f01}";
pub const TRACK: &str = "stable";
const PATH: &str = "/v1/update/";

/// A running mock Omaha server, which stops when dropped.
pub struct MockOmahaServer {
    pub url: Url,
    state: Arc<Mutex<MockServerState>>,
    task: JoinHandle<()>,
}

/// The mock server's settings, and its records of nodes and requests.
#[derive(Debug)]
pub struct MockServerState {
    /// The release that the server offers to nodes.
    pub package: Option<Version>,
    /// The maximum number of nodes that may update at the same time.
    pub max_concurrent_updates: usize,
    /// Whether the server grants updates at all.
    pub enabled: bool,
    /// The `PollInterval` to send with an offer, in seconds.
    pub poll_seconds: Option<u64>,
    /// Replaces the normal HTTP response: the status code with its reason phrase, one header, and
    /// the body.
    pub response_override: Option<(&'static str, String, Vec<u8>)>,
    pub nodes: BTreeMap<String, NodeState>,
    /// Each event received, as `eventtype/eventresult/errorcode`.
    pub received_events: Vec<String>,
    pub pings: usize,
    /// The protocol violations found in requests.
    pub violations: Vec<String>,
}

#[derive(Clone, Debug, Default)]
pub struct NodeState {
    pub version: String,
    pub status: UpdateStatus,
    pub granted: Option<Version>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UpdateStatus {
    #[default]
    Unknown,
    Granted,
    Downloading,
    Downloaded,
    Installed,
    Complete,
    Error,
    OnHold,
}

impl Drop for MockOmahaServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl MockOmahaServer {
    pub async fn start() -> Self {
        let state = MockServerState {
            package: None,
            max_concurrent_updates: usize::MAX,
            enabled: true,
            poll_seconds: None,
            response_override: None,
            nodes: BTreeMap::new(),
            received_events: Vec::new(),
            pings: 0,
            violations: Vec::new(),
        };
        let state = Arc::new(Mutex::new(state));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let served = Arc::clone(&state);
        let task = tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                tokio::spawn(serve_request(Arc::clone(&served), stream));
            }
        });
        let url = Url::parse(&format!("http://localhost:{port}{PATH}")).unwrap();
        Self { url, state, task }
    }

    pub fn with_state<T>(&self, change: impl FnOnce(&mut MockServerState) -> T) -> T {
        change(&mut self.state.lock().unwrap())
    }

    pub fn offer(&self, version: &str) {
        self.with_state(|fleet| fleet.package = Some(Version::parse(version).unwrap()));
    }

    /// Returns the events received since the previous call.
    pub fn take_events(&self) -> Vec<String> {
        self.with_state(|fleet| std::mem::take(&mut fleet.received_events))
    }

    /// Asserts that no request has violated the Omaha protocol.
    pub fn assert_no_violations(&self) {
        self.with_state(|fleet| assert!(fleet.violations.is_empty(), "{:?}", fleet.violations));
    }
}

/// Serves one HTTP request. Returns `None` if the client disconnects or the request is malformed.
async fn serve_request(state: Arc<Mutex<MockServerState>>, mut stream: TcpStream) -> Option<()> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.ok()?);
    }
    let head = String::from_utf8(head).ok()?.to_ascii_lowercase();
    let field = |name: &str| head.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    let mut body = vec![0; field("content-length:")?.parse().ok()?];
    stream.read_exact(&mut body).await.ok()?;
    let (status, extra, body) = {
        let mut state = state.lock().unwrap();
        if !head.starts_with(&format!("post {PATH} http/1.1")) {
            state.violations.push(head.lines().next().unwrap_or_default().to_owned());
        }
        if field("content-type:") != Some("text/xml") {
            state.violations.push(format!("content-type {:?}", field("content-type:")));
        }
        let response = state.handle_request(&body);
        state.response_override.clone().unwrap_or((
            "200 OK",
            "X: y".to_owned(),
            response.into_bytes(),
        ))
    };
    let head = format!("HTTP/1.1 {status}\r\nConnection: close\r\n{extra}\r\n\r\n");
    stream.write_all(head.as_bytes()).await.ok()?;
    stream.write_all(&body).await.ok()?;
    stream.shutdown().await.ok()
}

/// An XML element: its path from the root, and its attributes.
type XmlElement = (String, BTreeMap<String, String>);

pub fn parse_elements(text: &[u8]) -> Vec<XmlElement> {
    let mut reader = Reader::from_str(std::str::from_utf8(text).unwrap());
    let (mut path, mut found) = (Vec::new(), Vec::new());
    loop {
        let event = reader.read_event().unwrap();
        match &event {
            Event::Start(element) | Event::Empty(element) => {
                path.push(element.name().as_ref().to_owned());
                let attributes = element.attributes().map(|attribute| {
                    let attribute = attribute.unwrap();
                    let value = attribute.normalized_value(XmlVersion::Explicit1_0).unwrap();
                    (attribute.key.as_ref().to_owned(), value.into_owned())
                });
                found.push((path.join("/"), attributes.collect()));
                if matches!(event, Event::Empty(_)) {
                    path.pop();
                }
            }
            Event::End(_) => drop(path.pop()),
            Event::Eof => return found,
            _ => {}
        }
    }
}

const REQUIRED_ATTRIBUTES: [(&str, &[&str]); 6] = [
    (
        "request",
        &["protocol", "version", "installsource", "ismachine", "requestid", "sessionid", "userid"],
    ),
    ("request/os", &["platform", "version", "sp", "arch"]),
    ("request/app", &["appid", "version", "track", "bootid", "machineid", "machinealias", "board"]),
    ("request/app/ping", &["active"]),
    ("request/app/updatecheck", &[]),
    ("request/app/event", &["eventtype", "eventresult", "errorcode", "previousversion"]),
];
const GUID_ATTRIBUTES: [&str; 4] = ["requestid", "sessionid", "userid", "bootid"];

impl MockServerState {
    fn handle_request(&mut self, body: &[u8]) -> String {
        let elements = parse_elements(body);
        for (path, attributes) in &elements {
            let Some((_, required)) = REQUIRED_ATTRIBUTES.iter().find(|(known, _)| known == path)
            else {
                self.violations.push(format!("unknown element {path}"));
                continue;
            };
            let missing =
                required.iter().filter(|name| attributes.get(**name).is_none_or(String::is_empty));
            self.violations.extend(missing.map(|name| format!("{path} has no {name}")));
            let malformed = GUID_ATTRIBUTES
                .iter()
                .filter_map(|name| attributes.get(*name))
                .filter(|text| !is_guid(text));
            self.violations.extend(malformed.map(|text| format!("{text} is not a GUID")));
        }
        let elements_at = |name: &'static str| {
            elements.iter().filter(move |(path, _)| path == name).map(|(_, has)| has)
        };
        if elements_at("request").next().is_none_or(|has| has["protocol"] != "3.0") {
            self.violations.push("the protocol version is not 3.0".to_owned());
        }
        let app = elements_at("request/app").next().unwrap();
        let (id, track, machine) = (&app["appid"], &app["track"], &app["machineid"]);
        if id != APP_ID || track != TRACK {
            let internal = "<updatecheck status=\"error-internal\"/>";
            return response_xml(id, "error-unknownApplicationOrGroup", internal);
        }
        let mut node = self.nodes.get(machine).cloned().unwrap_or_default();
        let mut inner = String::new();
        for event in elements_at("request/app/event") {
            self.handle_event(&mut node, event);
            inner += "<event status=\"ok\"/>";
        }
        if elements_at("request/app/ping").any(|ping| ping["active"] == "1") {
            self.pings += 1;
            node.version.clone_from(&app["version"]);
            inner += "<ping status=\"ok\"/>";
        }
        let has_update_check = elements_at("request/app/updatecheck").next().is_some();
        let checked = if has_update_check {
            self.handle_update_check(&mut node)
        } else {
            ("ok", String::new())
        };
        self.nodes.insert(machine.clone(), node);
        response_xml(id, checked.0, &(inner + &checked.1))
    }

    fn handle_event(&mut self, node: &mut NodeState, event: &BTreeMap<String, String>) {
        let number = |name: &str| event[name].as_str();
        let codes = [number("eventtype"), number("eventresult"), number("errorcode")];
        self.received_events.push(codes.join("/"));
        let in_progress = [
            UpdateStatus::Granted,
            UpdateStatus::Downloading,
            UpdateStatus::Downloaded,
            UpdateStatus::Installed,
        ];
        if !in_progress.contains(&node.status) {
            return;
        }
        node.status = match codes {
            ["13", "1", "0"] => UpdateStatus::Downloading,
            ["14", "1", "0"] => UpdateStatus::Downloaded,
            ["800", "1", "0"] => UpdateStatus::Installed,
            ["3", "1", "0"] => UpdateStatus::Complete,
            ["3", "2", "0"] => {
                if node.version != event["previousversion"] {
                    let (actual, reported) = (&node.version, &event["previousversion"]);
                    self.violations
                        .push(format!("previousversion is {reported}, but the node ran {actual}"));
                }
                UpdateStatus::Complete
            }
            ["3", "0", code] if code != "0" => UpdateStatus::Error,
            ["3", "9", "0"] => node.status,
            other => {
                self.violations.push(format!("unknown event {other:?}"));
                node.status
            }
        };
    }

    /// Handles an update check. Returns the status of the `app` element, and the `updatecheck`
    /// element.
    fn handle_update_check(&mut self, node: &mut NodeState) -> (&'static str, String) {
        let internal = "<updatecheck status=\"error-internal\"/>".to_owned();
        let nothing = "<updatecheck status=\"noupdate\"/>".to_owned();
        let Ok(version) = Version::parse(&node.version) else {
            self.violations.push(format!("{} is not a valid version", node.version));
            return ("ok", nothing);
        };
        match node.status {
            UpdateStatus::Downloading | UpdateStatus::Downloaded | UpdateStatus::Installed => {
                return ("error-updateInProgressOnInstance", internal);
            }
            UpdateStatus::Granted
                if node.granted.as_ref().is_some_and(|granted| version >= *granted) =>
            {
                node.status = UpdateStatus::Complete;
                return ("ok", nothing);
            }
            _ => {}
        }
        let Some(package) = self.package.clone() else { return ("error-noPackageFound", internal) };
        if version >= package {
            return ("ok", nothing);
        }
        if node.status != UpdateStatus::Granted {
            if !self.enabled {
                return ("error-updatesDisabled", internal);
            }
            let busy = |node: &&NodeState| {
                !matches!(
                    node.status,
                    UpdateStatus::Unknown
                        | UpdateStatus::Complete
                        | UpdateStatus::Error
                        | UpdateStatus::OnHold
                )
            };
            if self.nodes.values().filter(busy).count() >= self.max_concurrent_updates {
                node.status = UpdateStatus::OnHold;
                return ("error-maxConcurrentUpdatesLimitReached", internal);
            }
        }
        (node.status, node.granted) = (UpdateStatus::Granted, Some(package.clone()));
        let poll = self.poll_seconds.map_or_default(|poll| format!(" PollInterval=\"{poll}\""));
        let update = format!(
            "<updatecheck status=\"ok\"{poll}><urls><url codebase=\"http://localhost/\"/></urls>\
             <manifest version=\"{package}\"><packages><package name=\"none\" size=\"0\" required=\"true\"/>\
             </packages></manifest></updatecheck>"
        );
        ("ok", update)
    }
}

pub fn response_xml(app: &str, status: &str, inner: &str) -> String {
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?><response protocol=\"3.0\" server=\"lab\">\
         <daystart elapsed_seconds=\"0\"/><app appid=\"{app}\" status=\"{status}\">{inner}</app></response>"
    )
}

/// Returns whether `text` is a GUID in braces, with groups of 8, 4, 4, 4 and 12 hex digits.
fn is_guid(text: &str) -> bool {
    let Some(inner) = text.strip_prefix('{').and_then(|text| text.strip_suffix('}')) else {
        return false;
    };
    let parts: Vec<usize> = inner.split('-').map(str::len).collect();
    let hex = inner.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit());
    parts == [8, 4, 4, 4, 12] && hex
}
