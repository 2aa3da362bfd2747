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
pub const APP: &str = "{5f1d6b0a-2c4e-4f7a-9b1c-3d2e8a7c6f01}";
pub const TRACK: &str = "stable";
const PATH: &str = "/v1/update/";

/// A running mock Omaha server, which stops when dropped.
pub struct Omaha {
    pub url: Url,
    fleet: Arc<Mutex<Fleet>>,
    task: JoinHandle<()>,
}

/// The mock server's settings, and its records of nodes and requests.
#[derive(Debug)]
pub struct Fleet {
    /// The release that the server offers to nodes.
    pub package: Option<Version>,
    /// The maximum number of nodes that may update at the same time.
    pub most: usize,
    /// Whether the server grants updates at all.
    pub enabled: bool,
    /// The `PollInterval` to send with an offer, in seconds.
    pub poll: Option<u64>,
    /// Replaces the normal HTTP response: the status code with its reason phrase, one header, and
    /// the body.
    pub instead: Option<(&'static str, String, Vec<u8>)>,
    pub nodes: BTreeMap<String, Node>,
    /// Each event received, as `eventtype/eventresult/errorcode`.
    pub heard: Vec<String>,
    pub pings: usize,
    /// The protocol violations found in requests.
    pub complaints: Vec<String>,
}

#[derive(Clone, Debug, Default)]
pub struct Node {
    pub version: String,
    pub status: Status,
    pub granted: Option<Version>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Status {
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

impl Drop for Omaha {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Omaha {
    pub async fn start() -> Self {
        let fleet = Fleet {
            package: None,
            most: usize::MAX,
            enabled: true,
            poll: None,
            instead: None,
            nodes: BTreeMap::new(),
            heard: Vec::new(),
            pings: 0,
            complaints: Vec::new(),
        };
        let fleet = Arc::new(Mutex::new(fleet));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let served = Arc::clone(&fleet);
        let task = tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                tokio::spawn(serve(Arc::clone(&served), stream));
            }
        });
        let url = Url::parse(&format!("http://localhost:{port}{PATH}")).unwrap();
        Self { url, fleet, task }
    }

    pub fn with<T>(&self, change: impl FnOnce(&mut Fleet) -> T) -> T {
        change(&mut self.fleet.lock().unwrap())
    }

    pub fn offer(&self, version: &str) {
        self.with(|fleet| fleet.package = Some(Version::parse(version).unwrap()));
    }

    /// Returns the events received since the previous call.
    pub fn heard(&self) -> Vec<String> {
        self.with(|fleet| std::mem::take(&mut fleet.heard))
    }

    /// Asserts that no request has violated the Omaha protocol.
    pub fn is_content(&self) {
        self.with(|fleet| assert!(fleet.complaints.is_empty(), "{:?}", fleet.complaints));
    }
}

/// Serves one HTTP request. Returns `None` if the client disconnects or the request is malformed.
async fn serve(fleet: Arc<Mutex<Fleet>>, mut stream: TcpStream) -> Option<()> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.ok()?);
    }
    let head = String::from_utf8(head).ok()?.to_ascii_lowercase();
    let field = |name: &str| head.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    let mut body = vec![0; field("content-length:")?.parse().ok()?];
    stream.read_exact(&mut body).await.ok()?;
    let (status, extra, body) = {
        let mut fleet = fleet.lock().unwrap();
        if !head.starts_with(&format!("post {PATH} http/1.1")) {
            fleet.complaints.push(head.lines().next().unwrap_or_default().to_owned());
        }
        if field("content-type:") != Some("text/xml") {
            fleet.complaints.push(format!("content-type {:?}", field("content-type:")));
        }
        let answer = fleet.answer(&body);
        fleet.instead.clone().unwrap_or(("200 OK", "X: y".to_owned(), answer.into_bytes()))
    };
    let head = format!("HTTP/1.1 {status}\r\nConnection: close\r\n{extra}\r\n\r\n");
    stream.write_all(head.as_bytes()).await.ok()?;
    stream.write_all(&body).await.ok()?;
    stream.shutdown().await.ok()
}

/// An XML element: its path from the root, and its attributes.
type Element = (String, BTreeMap<String, String>);

pub fn elements(text: &[u8]) -> Vec<Element> {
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

const REQUIRED: [(&str, &[&str]); 6] = [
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
const GUIDS: [&str; 4] = ["requestid", "sessionid", "userid", "bootid"];

impl Fleet {
    fn answer(&mut self, body: &[u8]) -> String {
        let elements = elements(body);
        for (path, has) in &elements {
            let Some((_, required)) = REQUIRED.iter().find(|(known, _)| known == path) else {
                self.complaints.push(format!("unknown element {path}"));
                continue;
            };
            let missing =
                required.iter().filter(|name| has.get(**name).is_none_or(String::is_empty));
            self.complaints.extend(missing.map(|name| format!("{path} has no {name}")));
            let odd = GUIDS.iter().filter_map(|name| has.get(*name)).filter(|text| !is_guid(text));
            self.complaints.extend(odd.map(|text| format!("{text} is not a GUID")));
        }
        let of = |name: &'static str| {
            elements.iter().filter(move |(path, _)| path == name).map(|(_, has)| has)
        };
        if of("request").next().is_none_or(|has| has["protocol"] != "3.0") {
            self.complaints.push("the protocol version is not 3.0".to_owned());
        }
        let app = of("request/app").next().unwrap();
        let (id, track, machine) = (&app["appid"], &app["track"], &app["machineid"]);
        if id != APP || track != TRACK {
            let internal = "<updatecheck status=\"error-internal\"/>";
            return answer(id, "error-unknownApplicationOrGroup", internal);
        }
        let mut node = self.nodes.get(machine).cloned().unwrap_or_default();
        let mut inner = String::new();
        for event in of("request/app/event") {
            self.take(&mut node, event);
            inner += "<event status=\"ok\"/>";
        }
        if of("request/app/ping").any(|ping| ping["active"] == "1") {
            self.pings += 1;
            node.version.clone_from(&app["version"]);
            inner += "<ping status=\"ok\"/>";
        }
        let asks = of("request/app/updatecheck").next().is_some();
        let checked = if asks { self.check(&mut node) } else { ("ok", String::new()) };
        self.nodes.insert(machine.clone(), node);
        answer(id, checked.0, &(inner + &checked.1))
    }

    fn take(&mut self, node: &mut Node, event: &BTreeMap<String, String>) {
        let number = |name: &str| event[name].as_str();
        let known = [number("eventtype"), number("eventresult"), number("errorcode")];
        self.heard.push(known.join("/"));
        let under_way =
            [Status::Granted, Status::Downloading, Status::Downloaded, Status::Installed];
        if !under_way.contains(&node.status) {
            return;
        }
        node.status = match known {
            ["13", "1", "0"] => Status::Downloading,
            ["14", "1", "0"] => Status::Downloaded,
            ["800", "1", "0"] => Status::Installed,
            ["3", "1", "0"] => Status::Complete,
            ["3", "2", "0"] => {
                if node.version != event["previousversion"] {
                    let (was, said) = (&node.version, &event["previousversion"]);
                    self.complaints.push(format!("previousversion is {said}, but the node ran {was}"));
                }
                Status::Complete
            }
            ["3", "0", code] if code != "0" => Status::Error,
            ["3", "9", "0"] => node.status,
            other => {
                self.complaints.push(format!("unknown event {other:?}"));
                node.status
            }
        };
    }

    /// Handles an update check. Returns the status of the `app` element, and the `updatecheck`
    /// element.
    fn check(&mut self, node: &mut Node) -> (&'static str, String) {
        let internal = "<updatecheck status=\"error-internal\"/>".to_owned();
        let nothing = "<updatecheck status=\"noupdate\"/>".to_owned();
        let Ok(version) = Version::parse(&node.version) else {
            self.complaints.push(format!("{} is not a valid version", node.version));
            return ("ok", nothing);
        };
        match node.status {
            Status::Downloading | Status::Downloaded | Status::Installed => {
                return ("error-updateInProgressOnInstance", internal);
            }
            Status::Granted if node.granted.as_ref().is_some_and(|granted| version >= *granted) => {
                node.status = Status::Complete;
                return ("ok", nothing);
            }
            _ => {}
        }
        let Some(package) = self.package.clone() else { return ("error-noPackageFound", internal) };
        if version >= package {
            return ("ok", nothing);
        }
        if node.status != Status::Granted {
            if !self.enabled {
                return ("error-updatesDisabled", internal);
            }
            let busy = |node: &&Node| {
                !matches!(
                    node.status,
                    Status::Unknown | Status::Complete | Status::Error | Status::OnHold
                )
            };
            if self.nodes.values().filter(busy).count() >= self.most {
                node.status = Status::OnHold;
                return ("error-maxConcurrentUpdatesLimitReached", internal);
            }
        }
        (node.status, node.granted) = (Status::Granted, Some(package.clone()));
        let poll = self.poll.map(|poll| format!(" PollInterval=\"{poll}\"")).unwrap_or_default();
        let update = format!(
            "<updatecheck status=\"ok\"{poll}><urls><url codebase=\"http://localhost/\"/></urls>\
             <manifest version=\"{package}\"><packages><package name=\"none\" size=\"0\" required=\"true\"/>\
             </packages></manifest></updatecheck>"
        );
        ("ok", update)
    }
}

pub fn answer(app: &str, status: &str, inner: &str) -> String {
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
