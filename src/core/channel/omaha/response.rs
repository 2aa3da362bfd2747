//! What a server answers.

use quick_xml::{
    Reader, XmlVersion,
    events::{BytesStart, Event as Part},
};
use semver::Version;

use super::PROTOCOL;
use crate::text::{Replacement, head};

/// Elements within each other, at most: the protocol has seven.
const DEEPEST: usize = 16;
/// Letters of a word of the server's that people are shown, at most.
const LONGEST: usize = 64;

/// What a server said of our application.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Response {
    /// The application's status.
    pub status: String,
    /// How many events it has taken.
    pub heard: usize,
    /// What it says of updates, if it was asked.
    pub check: Option<Check>,
}

/// What a server said of updates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Check {
    /// Its status.
    pub status: String,
    /// Seconds until it is to be asked again (`PollInterval`).
    pub wait: Option<u64>,
    /// The versions of its manifests.
    pub versions: Vec<String>,
}

/// What a server lets a node have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Offer {
    /// This release, and no other.
    Release(Version),
    /// Nothing, and why, if it says so.
    Nothing(Option<&'static str>),
    /// What it has offered before: it takes the node to be in the middle of that.
    Underway,
}

/// Why a server's response cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResponseError {
    /// It is not UTF-8.
    #[error("the answer is no text")]
    NotText,
    /// The XML parser's message, made safe to print.
    #[error("the answer is no XML: {0}")]
    NotXml(String),
    /// It has a document type, which could define entities.
    #[error("the answer has a document type")]
    DocumentType,
    /// It has more than one root element.
    #[error("the answer is more than one")]
    SecondRoot,
    /// Its elements are nested too deeply.
    #[error("the answer is too deep")]
    TooDeep,
    /// An element is not closed.
    #[error("the answer breaks off")]
    Truncated,
    /// The root element has another name.
    #[error("the answer is no response of Omaha")]
    NotOmaha,
    /// It uses another version of the protocol.
    #[error("the answer is of protocol {}", shown(.0))]
    Protocol(String),
    /// It names only other applications.
    #[error("the answer is about the application {}", shown(.0))]
    OtherApplication(String),
    /// It has no `app` element.
    #[error("the answer is about no application")]
    NoApplication,
    /// It has two `app` elements with our id.
    #[error("the answer has the application twice")]
    DuplicateApplication,
    /// It has two `updatecheck` elements.
    #[error("the answer speaks of updates twice")]
    DuplicateCheck,
    /// The server reports an error that we can explain.
    #[error("{meaning} ({status})")]
    KnownFault {
        /// The application's status.
        status: String,
        /// Its explanation.
        meaning: &'static str,
    },
    /// The application has an unknown status.
    #[error("it says {} of the application", shown(.0))]
    ApplicationStatus(String),
    /// It has no `updatecheck` element.
    #[error("it says nothing of updates")]
    NoCheck,
    /// The update check has an unknown status.
    #[error("it says {} of updates", shown(.0))]
    CheckStatus(String),
    /// The offered version is malformed.
    #[error("it offers {}, which is no version", shown(.0))]
    InvalidVersion(String),
    /// The offer has no manifest.
    #[error("it offers an update and does not say which")]
    NoVersion,
    /// The offer has several manifests.
    #[error("it offers more than one update at once")]
    SeveralVersions,
}

/// What Nebraska says of an application when it holds a node back, and what that means.
const HELD: [(&str, &str); 4] = [
    ("error-maxUpdatesPerPeriodLimitReached", "enough nodes were let go in this period"),
    ("error-maxConcurrentUpdatesLimitReached", "enough other nodes are being updated"),
    (
        "error-maxTimedOutUpdatesLimitReached",
        "too many updates of other nodes have not come to an end",
    ),
    ("error-updatesDisabled", "it lets nobody update at this time"),
];

/// What else it may say, and what that means.
const FAULTS: [(&str, &str); 8] = [
    ("error-unknownApplication", "it does not know the application"),
    (
        "error-unknownApplicationOrGroup",
        "it does not know the application, or has no such track of it",
    ),
    ("error-invalidAppId", "it takes the application's id for none"),
    ("error-restricted", "it does not serve this node"),
    ("error-noPackageFound", "it has no release in this track"),
    ("error-instanceRegistrationFailed", "it could not note this node down"),
    ("error-couldNotCheckUpdatesStats", "it could not count the updates under way"),
    ("error-failedToRetrieveUpdatePackageInfo", "it could not find out which release is next"),
];

/// Nebraska's word for a node that has told it of a download, and not of how it ended.
const UNDERWAY: &str = "error-updateInProgressOnInstance";

impl Response {
    /// Reads what a server has answered about `app`.
    ///
    /// # Errors
    /// When it is no answer of this protocol, or is about something else.
    pub fn parse(text: &[u8], app: &str) -> Result<Self, ResponseError> {
        let text = std::str::from_utf8(text).map_err(|_| ResponseError::NotText)?;
        let mut reader = Reader::from_str(text);
        let mut path: Vec<String> = Vec::new();
        let (mut began, mut found) = (false, Found::default());
        loop {
            let part = reader.read_event().map_err(|error| not_xml(&error))?;
            let (element, stays) = match &part {
                Part::Start(element) => (element, true),
                Part::Empty(element) => (element, false),
                Part::End(_) => {
                    path.pop();
                    continue;
                }
                Part::DocType(_) => return Err(ResponseError::DocumentType),
                Part::Eof => break,
                _ => continue,
            };
            if path.is_empty() && began {
                return Err(ResponseError::SecondRoot);
            }
            if path.len() == DEEPEST {
                return Err(ResponseError::TooDeep);
            }
            began = true;
            path.push(element.name().as_ref().to_owned());
            found.element(&path, element, app)?;
            if !stays {
                path.pop();
            }
        }
        if !path.is_empty() {
            return Err(ResponseError::Truncated);
        }
        match found {
            Found { ours: Some(ours), .. } => Ok(ours),
            Found { other: Some(other), .. } => Err(ResponseError::OtherApplication(other)),
            Found { .. } => Err(ResponseError::NoApplication),
        }
    }

    /// What it lets this node have.
    ///
    /// # Errors
    /// When it does not say so: what it says instead.
    pub fn offer(&self) -> Result<Offer, ResponseError> {
        let means = |words: &[(&str, &'static str)]| {
            words.iter().find(|(word, _)| *word == self.status).map(|(_, text)| *text)
        };
        if self.status == UNDERWAY {
            return Ok(Offer::Underway);
        }
        if let Some(why) = means(&HELD) {
            return Ok(Offer::Nothing(Some(why)));
        }
        if let Some(why) = means(&FAULTS) {
            return Err(ResponseError::KnownFault { status: self.status.clone(), meaning: why });
        }
        if self.status != "ok" {
            return Err(ResponseError::ApplicationStatus(self.status.clone()));
        }
        let check = self.check.as_ref().ok_or(ResponseError::NoCheck)?;
        match (check.status.as_str(), check.versions.as_slice()) {
            ("noupdate", _) => Ok(Offer::Nothing(None)),
            ("ok", [version]) => Version::parse(version)
                .map(Offer::Release)
                .map_err(|_| ResponseError::InvalidVersion(version.clone())),
            ("ok", []) => Err(ResponseError::NoVersion),
            ("ok", _) => Err(ResponseError::SeveralVersions),
            (status, _) => Err(ResponseError::CheckStatus(status.to_owned())),
        }
    }
}

#[derive(Default)]
struct Found {
    /// What is said of our application.
    ours: Option<Response>,
    /// Another one of which something is said.
    other: Option<String>,
    /// The element that is read is within ours.
    inside: bool,
}

impl Found {
    /// `path`: the names of the elements down to this one.
    fn element(
        &mut self,
        path: &[String],
        element: &BytesStart<'_>,
        app: &str,
    ) -> Result<(), ResponseError> {
        let path: Vec<&str> = path.iter().map(String::as_str).collect();
        let value = |name: &str| value(element, name);
        match path.as_slice() {
            ["response"] => {
                let protocol = value("protocol")?;
                if protocol != PROTOCOL {
                    return Err(ResponseError::Protocol(protocol));
                }
            }
            [_] => return Err(ResponseError::NotOmaha),
            ["response", "app"] => {
                let id = value("appid")?;
                self.inside = bare(&id) == bare(app);
                if !self.inside {
                    self.other = Some(id);
                } else if self.ours.is_some() {
                    return Err(ResponseError::DuplicateApplication);
                } else {
                    self.ours = Some(Response { status: value("status")?, ..Response::default() });
                }
            }
            ["response", "app", rest @ ..] if self.inside => {
                if let Some(ours) = &mut self.ours {
                    inside(ours, rest, value)?;
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// An element of our application.
fn inside(
    ours: &mut Response,
    path: &[&str],
    value: impl Fn(&str) -> Result<String, ResponseError>,
) -> Result<(), ResponseError> {
    match (path, &mut ours.check) {
        (["event"], _) if value("status")? == "ok" => ours.heard += 1,
        (["updatecheck"], Some(_)) => return Err(ResponseError::DuplicateCheck),
        (["updatecheck"], check) => {
            let (status, wait) = (value("status")?, value("PollInterval")?.parse().ok());
            *check = Some(Check { status, wait, versions: Vec::new() });
        }
        (["updatecheck", "manifest"], Some(check)) => check.versions.push(value("version")?),
        _ => {}
    }
    Ok(())
}

/// An attribute; empty where there is none. Nothing but XML's own five entities is known.
fn value(element: &BytesStart<'_>, name: &str) -> Result<String, ResponseError> {
    let found = element.try_get_attribute(name).map_err(|error| not_xml(&error))?;
    let Some(found) = found else { return Ok(String::new()) };
    let value = found.normalized_value(XmlVersion::Explicit1_0).map_err(|error| not_xml(&error))?;
    Ok(value.into_owned())
}

/// An application's id, whether it is in braces or not.
fn bare(id: &str) -> String {
    id.trim_matches(['{', '}']).to_ascii_lowercase()
}

/// A word of the server's, if it is one.
fn shown(text: &str) -> String {
    let is_word = !text.is_empty() && text.len() <= LONGEST;
    if is_word && text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return format!("\"{text}\"");
    }
    "what is no word".to_owned()
}

/// An error that may quote the server.
fn not_xml(error: &dyn std::fmt::Display) -> ResponseError {
    ResponseError::NotXml(head(&error.to_string(), Replacement::Space, 200))
}

#[cfg(test)]
mod tests {
    use super::*;

    const APP: &str = "e96281a6-d1af-4bde-9a0a-97b76e56dc57";

    /// An answer with this status of the application, and this inside.
    fn answer(status: &str, inside: &str) -> String {
        format!(
            "<?xml version=\"1.0\"?><response protocol=\"3.0\" server=\"s\"><daystart elapsed_seconds=\"7\"/>\
             <app appid=\"{{{}}}\" status=\"{status}\">{inside}</app></response>",
            APP.to_ascii_uppercase()
        )
    }

    fn offer(text: &str) -> Result<Offer, ResponseError> {
        Response::parse(text.as_bytes(), APP)?.offer()
    }

    #[test]
    fn what_is_offered_is_found_and_nothing_else_of_it_matters() {
        let text = answer(
            "ok",
            "<ping status=\"ok\"/><event status=\"ok\"/><updatecheck status=\"ok\" PollInterval=\"900\">\
             <urls><url codebase=\"http://x.example.com/\"/></urls><manifest version=\"1.1.0\"><packages>\
             <package name=\"a&amp;b\" size=\"1\"/></packages></manifest></updatecheck>",
        );
        let found = Response::parse(text.as_bytes(), APP).unwrap();
        assert_eq!((found.heard, found.check.as_ref().unwrap().wait), (1, Some(900)));
        assert_eq!(found.offer(), Ok(Offer::Release(Version::new(1, 1, 0))));
    }

    #[test]
    fn to_be_held_back_is_no_failure_and_has_words() {
        let internal = "<updatecheck status=\"error-internal\"/>";
        for (word, why) in HELD {
            assert_eq!(offer(&answer(word, internal)), Ok(Offer::Nothing(Some(why))));
        }
        assert_eq!(offer(&answer(UNDERWAY, internal)), Ok(Offer::Underway));
        let nothing = answer("ok", "<updatecheck status=\"noupdate\"/>");
        assert_eq!(offer(&nothing), Ok(Offer::Nothing(None)));
    }

    #[test]
    fn what_does_not_say_which_release_is_next_is_refused() {
        let ok = |inside: &str| {
            answer("ok", &format!("<updatecheck status=\"ok\">{inside}</updatecheck>"))
        };
        let one = "<manifest version=\"1.1.0\"/>";
        let bomb = format!(
            "<!DOCTYPE r [<!ENTITY a \"aaaa\"><!ENTITY b \"&a;&a;&a;\">]>{}",
            ok("<manifest version=\"&b;\"/>")
        );
        for (text, why) in [
            ("", "about no application"),
            ("{}", "about no application"),
            ("<html><body>Sign in</body></html>", "no response of Omaha"),
            ("<response protocol=\"2.0\"/>", "of protocol \"2.0\""),
            ("<response protocol=\"3.0\"><app appid=\"x\"/></response>", "the application \"x\""),
            ("<response protocol=\"3.0\"><app", "no XML"),
            ("<response protocol=\"3.0\">", "breaks off"),
            ("<response protocol=\"3.0\"></app></response>", "no XML"),
            ("<response protocol=\"3.0\"/><response protocol=\"3.0\"/>", "more than one"),
            (&bomb, "document type"),
            (&ok("<manifest version=\"&b;\"/>"), "no XML"),
            (&ok(""), "does not say which"),
            (&ok("<manifest/>"), "no word, which is no version"),
            (&ok("<manifest version=\"newest\"/>"), "\"newest\", which is no version"),
            (&ok("<manifest version=\"\u{1b}[2J\"/>"), "what is no word, which is no version"),
            (&ok(&one.repeat(2)), "more than one update"),
            (&answer("ok", ""), "nothing of updates"),
            (&answer("ok", "<updatecheck/>"), "no word of updates"),
            (
                &answer("ok", "<updatecheck status=\"error-osnotsupported\"/>"),
                "\"error-osnotsupported\"",
            ),
            (&answer("error-noPackageFound", ""), "no release in this track"),
            (&answer("error-else", ""), "\"error-else\" of the application"),
            (&answer("", ""), "no word of the application"),
            (&"<a>".repeat(40), "no response of Omaha"),
            (&format!("<response protocol=\"3.0\">{}", "<a>".repeat(40)), "too deep"),
        ] {
            let said = offer(text).unwrap_err().to_string();
            assert!(said.contains(why), "{text}: {said}");
        }
    }
}
