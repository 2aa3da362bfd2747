//! Parses an Omaha server's XML response and extracts the release that it offers.

use lockkeeper_core::text::{ControlCharReplacement, sanitized_prefix};
use quick_xml::{
    Reader, XmlVersion,
    events::{BytesStart, Event as Part},
};
use semver::Version;

use super::OMAHA_PROTOCOL_VERSION;

/// The maximum nesting depth of XML elements. The Omaha protocol needs seven levels.
const MAX_XML_DEPTH: usize = 16;
/// The maximum length of a value from the server that is quoted in messages.
const MAX_QUOTED_LENGTH: usize = 64;

/// The part of an Omaha response that concerns the configured application.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OmahaResponse {
    /// The `status` attribute of the `app` element.
    pub status: String,
    /// The number of events that the server acknowledged.
    pub acknowledged_events: usize,
    /// The result of the update check, if the request contained one.
    pub check: Option<OmahaUpdateCheck>,
}

/// The `updatecheck` element of an Omaha response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OmahaUpdateCheck {
    /// The `status` attribute of the `updatecheck` element.
    pub status: String,
    /// Seconds until the next update check (`PollInterval`).
    pub poll_seconds: Option<u64>,
    /// The version of each `manifest` element in the update check.
    pub versions: Vec<String>,
}

/// The update that an Omaha server offers to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OmahaOffer {
    /// The node may install only the given release.
    Release(Version),
    /// The server offers no update, with an explanation if one is known.
    NoUpdate(Option<&'static str>),
    /// The server considers its earlier offer to be in progress on this node.
    InProgress,
}

/// Why an Omaha server's response cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum OmahaResponseError {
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
    #[error("the response has the unsupported protocol version {}", quote_untrusted(.0))]
    Protocol(String),
    #[error("the response is for a different application, {}", quote_untrusted(.0))]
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
    KnownError { status: String, meaning: &'static str },
    #[error("the server reports the unknown application status {}", quote_untrusted(.0))]
    ApplicationStatus(String),
    /// The response has no `updatecheck` element.
    #[error("the response has no update check result")]
    NoCheck,
    #[error("the server reports the unknown update check status {}", quote_untrusted(.0))]
    CheckStatus(String),
    #[error("the server offers the invalid version {}", quote_untrusted(.0))]
    InvalidVersion(String),
    /// The update check result has no `manifest` element.
    #[error("the server offers an update without a version")]
    NoVersion,
    /// The update check result has several `manifest` elements.
    #[error("the server offers more than one update at once")]
    SeveralVersions,
}

/// The application statuses with which Nebraska holds a node back, and their explanations.
const OMAHA_HOLD_STATUSES: [(&str, &str); 4] = [
    ("error-maxUpdatesPerPeriodLimitReached", "the limit of updates per period is reached"),
    ("error-maxConcurrentUpdatesLimitReached", "the limit of concurrent updates is reached"),
    ("error-maxTimedOutUpdatesLimitReached", "too many updates of other machines have timed out"),
    ("error-updatesDisabled", "updates are currently disabled on the server"),
];

/// The application statuses that report an error, and their explanations.
const OMAHA_ERROR_STATUSES: [(&str, &str); 8] = [
    ("error-unknownApplication", "the server does not know the application"),
    ("error-unknownApplicationOrGroup", "the server does not know the application or its track"),
    ("error-invalidAppId", "the server rejects the application id as invalid"),
    ("error-restricted", "the server does not serve this machine"),
    ("error-noPackageFound", "the server has no release in this track"),
    ("error-instanceRegistrationFailed", "the server could not register this machine"),
    ("error-couldNotCheckUpdatesStats", "the server could not count the updates in progress"),
    ("error-failedToRetrieveUpdatePackageInfo", "the server could not determine the next release"),
];

/// Nebraska's status for a node that has reported a download but not the result of the update.
const IN_PROGRESS_STATUS: &str = "error-updateInProgressOnInstance";

impl OmahaResponse {
    /// Parses an Omaha response and returns the part about the application `app`.
    pub fn parse(text: &[u8], app: &str) -> Result<Self, OmahaResponseError> {
        let text = std::str::from_utf8(text).map_err(|_| OmahaResponseError::NotText)?;
        let mut reader = Reader::from_str(text);
        let mut path: Vec<String> = Vec::new();
        let (mut has_root, mut parser) = (false, OmahaResponseParser::default());
        loop {
            let part = reader.read_event().map_err(|error| xml_error(&error))?;
            let (element, has_end_tag) = match &part {
                Part::Start(element) => (element, true),
                Part::Empty(element) => (element, false),
                Part::End(_) => {
                    path.pop();
                    continue;
                }
                Part::DocType(_) => return Err(OmahaResponseError::DocumentType),
                Part::Eof => break,
                _ => continue,
            };
            if path.is_empty() && has_root {
                return Err(OmahaResponseError::SecondRoot);
            }
            if path.len() == MAX_XML_DEPTH {
                return Err(OmahaResponseError::TooDeep);
            }
            has_root = true;
            path.push(element.name().as_ref().to_owned());
            parser.handle_element(&path, element, app)?;
            if !has_end_tag {
                path.pop();
            }
        }
        if !path.is_empty() {
            return Err(OmahaResponseError::Truncated);
        }
        match parser {
            OmahaResponseParser { own_app: Some(ours), .. } => Ok(ours),
            OmahaResponseParser { other_app_id: Some(other), .. } => {
                Err(OmahaResponseError::OtherApplication(other))
            }
            OmahaResponseParser { .. } => Err(OmahaResponseError::NoApplication),
        }
    }

    /// Returns the server's offer for this node. Fails if the server reports an error or an unknown
    /// status, or does not name exactly one valid version.
    pub fn offer(&self) -> Result<OmahaOffer, OmahaResponseError> {
        let explain_status = |statuses: &[(&str, &'static str)]| {
            statuses.iter().find(|(word, _)| *word == self.status).map(|(_, text)| *text)
        };
        if self.status == IN_PROGRESS_STATUS {
            return Ok(OmahaOffer::InProgress);
        }
        if let Some(why) = explain_status(&OMAHA_HOLD_STATUSES) {
            return Ok(OmahaOffer::NoUpdate(Some(why)));
        }
        if let Some(why) = explain_status(&OMAHA_ERROR_STATUSES) {
            return Err(OmahaResponseError::KnownError {
                status: self.status.clone(),
                meaning: why,
            });
        }
        if self.status != "ok" {
            return Err(OmahaResponseError::ApplicationStatus(self.status.clone()));
        }
        let check = self.check.as_ref().ok_or(OmahaResponseError::NoCheck)?;
        match (check.status.as_str(), check.versions.as_slice()) {
            ("noupdate", _) => Ok(OmahaOffer::NoUpdate(None)),
            ("ok", [version]) => Version::parse(version)
                .map(OmahaOffer::Release)
                .map_err(|_| OmahaResponseError::InvalidVersion(version.clone())),
            ("ok", []) => Err(OmahaResponseError::NoVersion),
            ("ok", _) => Err(OmahaResponseError::SeveralVersions),
            (status, _) => Err(OmahaResponseError::CheckStatus(status.to_owned())),
        }
    }
}

#[derive(Default)]
struct OmahaResponseParser {
    /// The response for the configured application, once its `app` element was seen.
    own_app: Option<OmahaResponse>,
    /// The id of a different application that the response mentions.
    other_app_id: Option<String>,
    /// Whether the parser is inside the configured application's `app` element.
    in_own_app: bool,
}

impl OmahaResponseParser {
    /// Handles one XML element. `path` holds the element names from the root down to this element.
    fn handle_element(
        &mut self,
        path: &[String],
        element: &BytesStart<'_>,
        app: &str,
    ) -> Result<(), OmahaResponseError> {
        let path: Vec<&str> = path.iter().map(String::as_str).collect();
        let value = |name: &str| attribute_value(element, name);
        match path.as_slice() {
            ["response"] => {
                let protocol = value("protocol")?;
                if protocol != OMAHA_PROTOCOL_VERSION {
                    return Err(OmahaResponseError::Protocol(protocol));
                }
            }
            [_] => return Err(OmahaResponseError::NotOmaha),
            ["response", "app"] => {
                let id = value("appid")?;
                self.in_own_app = normalize_app_id(&id) == normalize_app_id(app);
                if !self.in_own_app {
                    self.other_app_id = Some(id);
                } else if self.own_app.is_some() {
                    return Err(OmahaResponseError::DuplicateApplication);
                } else {
                    self.own_app = Some(OmahaResponse {
                        status: value("status")?,
                        ..OmahaResponse::default()
                    });
                }
            }
            ["response", "app", rest @ ..] if self.in_own_app => {
                if let Some(ours) = &mut self.own_app {
                    handle_omaha_app_child_element(ours, rest, value)?;
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// Handles an element inside the configured application's `app` element.
fn handle_omaha_app_child_element(
    response: &mut OmahaResponse,
    path: &[&str],
    value: impl Fn(&str) -> Result<String, OmahaResponseError>,
) -> Result<(), OmahaResponseError> {
    match (path, &mut response.check) {
        (["event"], _) if value("status")? == "ok" => response.acknowledged_events += 1,
        (["updatecheck"], Some(_)) => return Err(OmahaResponseError::DuplicateCheck),
        (["updatecheck"], check) => {
            let (status, poll_seconds) = (value("status")?, value("PollInterval")?.parse().ok());
            *check = Some(OmahaUpdateCheck { status, poll_seconds, versions: Vec::new() });
        }
        (["updatecheck", "manifest"], Some(check)) => check.versions.push(value("version")?),
        _ => {}
    }
    Ok(())
}

/// Returns the value of an attribute, or an empty string if it is missing. Only XML's five
/// predefined entities are resolved.
fn attribute_value(element: &BytesStart<'_>, name: &str) -> Result<String, OmahaResponseError> {
    let found = element.try_get_attribute(name).map_err(|error| xml_error(&error))?;
    let Some(found) = found else { return Ok(String::new()) };
    let value =
        found.normalized_value(XmlVersion::Explicit1_0).map_err(|error| xml_error(&error))?;
    Ok(value.into_owned())
}

/// Strips the braces from an application id and converts it to lower case, for comparison.
fn normalize_app_id(id: &str) -> String {
    id.trim_matches(['{', '}']).to_ascii_lowercase()
}

/// Quotes a value from the server for a message. An empty, overlong or unprintable value is
/// replaced with a placeholder.
fn quote_untrusted(text: &str) -> String {
    let has_valid_length = !text.is_empty() && text.len() <= MAX_QUOTED_LENGTH;
    if has_valid_length && text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return format!("\"{text}\"");
    }
    "(empty or unprintable)".to_owned()
}

/// Wraps an XML parser error. The message is sanitized, because it may quote the server.
fn xml_error(error: &dyn std::fmt::Display) -> OmahaResponseError {
    OmahaResponseError::NotXml(sanitized_prefix(
        &error.to_string(),
        ControlCharReplacement::Space,
        200,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE_OMAHA_APP_ID: &str = "e96281a6-d1af-4bde-9a0a-97b76e56dc57";

    /// Builds a response whose `app` element has the given status and content.
    fn sample_omaha_response_xml(status: &str, inside: &str) -> String {
        format!(
            "<?xml version=\"1.0\"?><response protocol=\"3.0\" server=\"s\"><daystart elapsed_seconds=\"7\"/>\
             <app appid=\"{{{}}}\" status=\"{status}\">{inside}</app></response>",
            SAMPLE_OMAHA_APP_ID.to_ascii_uppercase()
        )
    }

    fn parse_omaha_offer(text: &str) -> Result<OmahaOffer, OmahaResponseError> {
        OmahaResponse::parse(text.as_bytes(), SAMPLE_OMAHA_APP_ID)?.offer()
    }

    #[test]
    fn offered_version_is_extracted_and_other_elements_are_ignored() {
        let text = sample_omaha_response_xml(
            "ok",
            "<ping status=\"ok\"/><event status=\"ok\"/><updatecheck status=\"ok\" PollInterval=\"900\">\
             <urls><url codebase=\"http://x.example.com/\"/></urls><manifest version=\"1.1.0\"><packages>\
             <package name=\"a&amp;b\" size=\"1\"/></packages></manifest></updatecheck>",
        );
        let found = OmahaResponse::parse(text.as_bytes(), SAMPLE_OMAHA_APP_ID).unwrap();
        assert_eq!(
            (found.acknowledged_events, found.check.as_ref().unwrap().poll_seconds),
            (1, Some(900))
        );
        assert_eq!(found.offer(), Ok(OmahaOffer::Release(Version::new(1, 1, 0))));
    }

    #[test]
    fn hold_statuses_are_explained_and_are_not_errors() {
        let internal = "<updatecheck status=\"error-internal\"/>";
        for (word, why) in OMAHA_HOLD_STATUSES {
            assert_eq!(
                parse_omaha_offer(&sample_omaha_response_xml(word, internal)),
                Ok(OmahaOffer::NoUpdate(Some(why)))
            );
        }
        assert_eq!(
            parse_omaha_offer(&sample_omaha_response_xml(IN_PROGRESS_STATUS, internal)),
            Ok(OmahaOffer::InProgress)
        );
        let nothing = sample_omaha_response_xml("ok", "<updatecheck status=\"noupdate\"/>");
        assert_eq!(parse_omaha_offer(&nothing), Ok(OmahaOffer::NoUpdate(None)));
    }

    #[test]
    fn invalid_responses_are_rejected() {
        let ok = |inside: &str| {
            sample_omaha_response_xml(
                "ok",
                &format!("<updatecheck status=\"ok\">{inside}</updatecheck>"),
            )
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
            (
                "<response protocol=\"3.0\"><app appid=\"x\"/></response>",
                "different application, \"x\"",
            ),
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
            (&sample_omaha_response_xml("ok", ""), "no update check result"),
            (
                &sample_omaha_response_xml("ok", "<updatecheck/>"),
                "update check status (empty or unprintable)",
            ),
            (
                &sample_omaha_response_xml("ok", "<updatecheck status=\"error-osnotsupported\"/>"),
                "\"error-osnotsupported\"",
            ),
            (&sample_omaha_response_xml("error-noPackageFound", ""), "no release in this track"),
            (&sample_omaha_response_xml("error-else", ""), "application status \"error-else\""),
            (&sample_omaha_response_xml("", ""), "application status (empty or unprintable)"),
            (&"<a>".repeat(40), "not an Omaha response"),
            (&format!("<response protocol=\"3.0\">{}", "<a>".repeat(40)), "nested too deeply"),
        ] {
            let message = parse_omaha_offer(text).unwrap_err().to_string();
            assert!(message.contains(why), "{text}: {message}");
        }
    }
}
