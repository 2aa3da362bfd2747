//! Parses an Omaha server's XML response and extracts the release that it offers.

use quick_xml::{
    Reader, XmlVersion,
    events::{BytesStart, Event as Part},
};
use semver::Version;

use super::PROTOCOL;
use crate::text::{Replacement, head};

/// The maximum nesting depth of XML elements. The Omaha protocol needs seven levels.
const DEEPEST: usize = 16;
/// The maximum length of a value from the server that is quoted in messages.
const LONGEST: usize = 64;

/// The part of an Omaha response that concerns the configured application.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Response {
    /// The `status` attribute of the `app` element.
    pub status: String,
    /// The number of events that the server acknowledged.
    pub heard: usize,
    /// The result of the update check, if the request contained one.
    pub check: Option<Check>,
}

/// The `updatecheck` element of an Omaha response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Check {
    /// The `status` attribute of the `updatecheck` element.
    pub status: String,
    /// Seconds until the next update check (`PollInterval`).
    pub wait: Option<u64>,
    /// The version of each `manifest` element in the update check.
    pub versions: Vec<String>,
}

/// The update that an Omaha server offers to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Offer {
    /// The node may install only the given release.
    Release(Version),
    /// The server offers no update, with an explanation if one is known.
    Nothing(Option<&'static str>),
    /// The server considers its earlier offer to be in progress on this node.
    Underway,
}

/// Why an Omaha server's response cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResponseError {
    #[error("the response is not valid UTF-8")]
    NotText,
    /// The response is malformed. Holds the XML parser's message, sanitized for printing.
    #[error("the response is not valid XML: {0}")]
    NotXml(String),
    /// The response has a document type declaration, which could define entities.
    #[error("the response has a document type declaration, which is not allowed")]
    DocumentType,
    #[error("the response has more than one root element")]
    SecondRoot,
    #[error("the response is nested too deeply")]
    TooDeep,
    #[error("the response is truncated")]
    Truncated,
    /// The root element is not `response`.
    #[error("the response is not an Omaha response")]
    NotOmaha,
    #[error("the response has the unsupported protocol version {}", shown(.0))]
    Protocol(String),
    #[error("the response is for a different application, {}", shown(.0))]
    OtherApplication(String),
    /// The response has no `app` element.
    #[error("the response names no application")]
    NoApplication,
    /// The response has two `app` elements with the configured application id.
    #[error("the response lists the application twice")]
    DuplicateApplication,
    #[error("the response has two update check results")]
    DuplicateCheck,
    /// The server reports an error status that has a known explanation.
    #[error("{meaning} ({status})")]
    KnownFault {
        status: String,
        meaning: &'static str,
    },
    #[error("the server reports the unknown application status {}", shown(.0))]
    ApplicationStatus(String),
    /// The response has no `updatecheck` element.
    #[error("the response has no update check result")]
    NoCheck,
    #[error("the server reports the unknown update check status {}", shown(.0))]
    CheckStatus(String),
    #[error("the server offers the invalid version {}", shown(.0))]
    InvalidVersion(String),
    /// The update check result has no `manifest` element.
    #[error("the server offers an update without a version")]
    NoVersion,
    /// The update check result has several `manifest` elements.
    #[error("the server offers more than one update at once")]
    SeveralVersions,
}

/// The application statuses with which Nebraska holds a node back, and their explanations.
const HELD: [(&str, &str); 4] = [
    ("error-maxUpdatesPerPeriodLimitReached", "the limit of updates per period is reached"),
    ("error-maxConcurrentUpdatesLimitReached", "the limit of concurrent updates is reached"),
    (
        "error-maxTimedOutUpdatesLimitReached",
        "too many updates of other nodes have timed out",
    ),
    ("error-updatesDisabled", "updates are currently disabled on the server"),
];

/// The application statuses that report an error, and their explanations.
const FAULTS: [(&str, &str); 8] = [
    ("error-unknownApplication", "the server does not know the application"),
    (
        "error-unknownApplicationOrGroup",
        "the server does not know the application or its track",
    ),
    ("error-invalidAppId", "the server rejects the application id as invalid"),
    ("error-restricted", "the server does not serve this node"),
    ("error-noPackageFound", "the server has no release in this track"),
    ("error-instanceRegistrationFailed", "the server could not register this node"),
    ("error-couldNotCheckUpdatesStats", "the server could not count the updates in progress"),
    ("error-failedToRetrieveUpdatePackageInfo", "the server could not determine the next release"),
];

/// Nebraska's status for a node that has reported a download but not the result of the update.
const UNDERWAY: &str = "error-updateInProgressOnInstance";

impl Response {
    /// Parses an Omaha response and returns the part about the application `app`.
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

    /// Returns the server's offer for this node. Fails if the server reports an error or an unknown
    /// status, or does not name exactly one valid version.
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
    /// The response for the configured application, once its `app` element was seen.
    ours: Option<Response>,
    /// The id of a different application that the response mentions.
    other: Option<String>,
    /// Whether the parser is inside the configured application's `app` element.
    inside: bool,
}

impl Found {
    /// Handles one XML element. `path` holds the element names from the root down to this element.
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

/// Handles an element inside the configured application's `app` element.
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

/// Returns the value of an attribute, or an empty string if it is missing. Only XML's five
/// predefined entities are resolved.
fn value(element: &BytesStart<'_>, name: &str) -> Result<String, ResponseError> {
    let found = element.try_get_attribute(name).map_err(|error| not_xml(&error))?;
    let Some(found) = found else { return Ok(String::new()) };
    let value = found.normalized_value(XmlVersion::Explicit1_0).map_err(|error| not_xml(&error))?;
    Ok(value.into_owned())
}

/// Strips the braces from an application id and converts it to lower case, for comparison.
fn bare(id: &str) -> String {
    id.trim_matches(['{', '}']).to_ascii_lowercase()
}

/// Quotes a value from the server for a message. An empty, overlong or unprintable value is
/// replaced with a placeholder.
fn shown(text: &str) -> String {
    let is_word = !text.is_empty() && text.len() <= LONGEST;
    if is_word && text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return format!("\"{text}\"");
    }
    "(empty or unprintable)".to_owned()
}

/// Wraps an XML parser error. The message is sanitized, because it may quote the server.
fn not_xml(error: &dyn std::fmt::Display) -> ResponseError {
    ResponseError::NotXml(head(&error.to_string(), Replacement::Space, 200))
}

#[cfg(test)]
mod tests {
    use super::*;

    const APP: &str = "e96281a6-d1af-4bde-9a0a-97b76e56dc57";

    /// Builds a response whose `app` element has the given status and content.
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
            ("", "names no application"),
            ("{}", "names no application"),
            ("<html><body>Sign in</body></html>", "not an Omaha response"),
            ("<response protocol=\"2.0\"/>", "protocol version \"2.0\""),
            ("<response protocol=\"3.0\"><app appid=\"x\"/></response>", "different application, \"x\""),
            ("<response protocol=\"3.0\"><app", "not valid XML"),
            ("<response protocol=\"3.0\">", "truncated"),
            ("<response protocol=\"3.0\"></app></response>", "not valid XML"),
            ("<response protocol=\"3.0\"/><response protocol=\"3.0\"/>", "more than one"),
            (&bomb, "document type"),
            (&ok("<manifest version=\"&b;\"/>"), "not valid XML"),
            (&ok(""), "without a version"),
            (&ok("<manifest/>"), "invalid version (empty or unprintable)"),
            (&ok("<manifest version=\"newest\"/>"), "invalid version \"newest\""),
            (&ok("<manifest version=\"\u{1b}[2J\"/>"), "invalid version (empty or unprintable)"),
            (&ok(&one.repeat(2)), "more than one update"),
            (&answer("ok", ""), "no update check result"),
            (&answer("ok", "<updatecheck/>"), "update check status (empty or unprintable)"),
            (
                &answer("ok", "<updatecheck status=\"error-osnotsupported\"/>"),
                "\"error-osnotsupported\"",
            ),
            (&answer("error-noPackageFound", ""), "no release in this track"),
            (&answer("error-else", ""), "application status \"error-else\""),
            (&answer("", ""), "application status (empty or unprintable)"),
            (&"<a>".repeat(40), "not an Omaha response"),
            (&format!("<response protocol=\"3.0\">{}", "<a>".repeat(40)), "nested too deeply"),
        ] {
            let said = offer(text).unwrap_err().to_string();
            assert!(said.contains(why), "{text}: {said}");
        }
    }
}
