//! Parses `[[probe]]` entries: HTTP, TCP or command checks that a machine must pass to be healthy.

use std::{ops::RangeInclusive, path::PathBuf, time::Duration};

use serde_json::Value;
use toml::de::{DeTable, DeValue};

use super::{
    address,
    entries::{check_entry_keys_known, read_optional_key, read_required_key},
    error::ConfigErrorKind,
    origin::ValueWithOrigin,
    reader::{ConfigFileReader, TomlNode},
    show::{EffectiveValue, ToConfigValue},
    value::{self, ValueProblem, duration_reader, read_and_parse_string, string_list_reader},
};

const DEFAULT_PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const MIN_PROBE_TIMEOUT: Duration = Duration::from_millis(100);
const MAX_PROBE_TIMEOUT: Duration = Duration::from_secs(120);
/// The HTTP status codes that count as success if a probe does not set `status`.
const DEFAULT_HTTP_SUCCESS_STATUSES: RangeInclusive<u16> = 200..=299;

/// `[[probe]]`: a check that the machine must pass to be healthy.
#[derive(Clone, Debug, PartialEq)]
pub struct HealthProbe {
    /// The probe's unique name, matching `^[a-zA-Z0-9._-]+$`.
    pub name: String,
    pub target: ProbeTarget,
    /// The probe fails if it takes longer than this (default 5s).
    pub timeout: Duration,
}

/// The URL, address or command that a health probe tests.
#[derive(Clone, Debug, PartialEq)]
pub enum ProbeTarget {
    /// `http`: succeeds if a GET request returns one of the expected status codes.
    Http {
        /// An `http://` or `https://` URL.
        url: String,
        /// The status codes that count as success (default 200 to 299).
        status: RangeInclusive<u16>,
        /// CA certificates for verifying the server (default: the system's trust store).
        ca_file: Option<PathBuf>,
    },
    /// `tcp`: succeeds if a connection to `HOST:PORT` is accepted.
    Tcp(String),
    /// `command`: succeeds if the program exits with status 0. Holds the program's absolute path
    /// and its arguments.
    Command(Vec<String>),
}

/// A parsed `[[probe]]` entry, with the origin of each value.
#[derive(Clone)]
pub(super) struct ProbeEntry {
    pub(super) name: ValueWithOrigin<String>,
    http: ValueWithOrigin<Option<String>>,
    status: ValueWithOrigin<HttpStatusRange>,
    ca_file: ValueWithOrigin<Option<PathBuf>>,
    tcp: ValueWithOrigin<Option<String>>,
    command: ValueWithOrigin<Option<Vec<String>>>,
    timeout: ValueWithOrigin<Duration>,
    target: ProbeTarget,
}

#[derive(Clone)]
struct HttpStatusRange(RangeInclusive<u16>);

impl ProbeEntry {
    pub(super) const KEYS: &[&str] = &[
        "probe.name",
        "probe.http",
        "probe.status",
        "probe.ca_file",
        "probe.tcp",
        "probe.command",
        "probe.timeout",
    ];

    pub(super) fn effective_values(&self, prefix: &str) -> Vec<EffectiveValue> {
        let mut keys = vec![EffectiveValue::new(&format!("{prefix}.name"), &self.name)];
        match self.target {
            ProbeTarget::Http { .. } => keys.extend([
                EffectiveValue::new(&format!("{prefix}.http"), &self.http),
                EffectiveValue::new(&format!("{prefix}.status"), &self.status),
                EffectiveValue::new(&format!("{prefix}.ca_file"), &self.ca_file),
            ]),
            ProbeTarget::Tcp(_) => {
                keys.push(EffectiveValue::new(&format!("{prefix}.tcp"), &self.tcp));
            }
            ProbeTarget::Command(_) => {
                keys.push(EffectiveValue::new(&format!("{prefix}.command"), &self.command));
            }
        }
        keys.push(EffectiveValue::new(&format!("{prefix}.timeout"), &self.timeout));
        keys
    }

    pub(super) fn into_probe(self) -> HealthProbe {
        HealthProbe { name: self.name.value, target: self.target, timeout: self.timeout.value }
    }
}

/// Reads one `[[probe]]` entry.
pub(super) fn read_probe_entry(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
    table: &DeTable<'_>,
) -> Option<ProbeEntry> {
    let all_known = check_entry_keys_known(reader, key, table, ProbeEntry::KEYS);
    let name = read_required_key(reader, key, node, table, "name", read_probe_name);
    let http = read_optional_key(reader, key, table, "http", read_probe_url, |_| {
        ValueWithOrigin::built_in_default(None)
    });
    let status = read_optional_key(reader, key, table, "status", read_probe_http_status, |_| {
        ValueWithOrigin::built_in_default(HttpStatusRange(DEFAULT_HTTP_SUCCESS_STATUSES))
    });
    let ca_file =
        read_optional_key(reader, key, table, "ca_file", value::read_optional_path, |_| {
            ValueWithOrigin::built_in_default(None)
        });
    let tcp = read_optional_key(reader, key, table, "tcp", read_probe_tcp_address, |_| {
        ValueWithOrigin::built_in_default(None)
    });
    let command = read_optional_key(reader, key, table, "command", read_probe_command, |_| {
        ValueWithOrigin::built_in_default(None)
    });
    let timeout = read_optional_key(
        reader,
        key,
        table,
        "timeout",
        duration_reader(MIN_PROBE_TIMEOUT, MAX_PROBE_TIMEOUT),
        |_| ValueWithOrigin::built_in_default(DEFAULT_PROBE_TIMEOUT),
    );
    let (name, http, status) = (name?, http?, status?);
    let (ca_file, tcp, command, timeout) = (ca_file?, tcp?, command?, timeout?);
    if !all_known {
        return None;
    }
    let target = build_probe_target(reader, key, node, &http, &status, &ca_file, &tcp, &command)?;
    Some(ProbeEntry { name, http, status, ca_file, tcp, command, timeout, target })
}

/// Builds a probe's target. Reports an error unless exactly one of `http`, `tcp` and `command` is
/// set and the other keys apply to it.
#[expect(clippy::too_many_arguments, reason = "one argument per key of the entry")]
fn build_probe_target(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
    http: &ValueWithOrigin<Option<String>>,
    status: &ValueWithOrigin<HttpStatusRange>,
    ca_file: &ValueWithOrigin<Option<PathBuf>>,
    tcp: &ValueWithOrigin<Option<String>>,
    command: &ValueWithOrigin<Option<Vec<String>>>,
) -> Option<ProbeTarget> {
    let mut report = |subkey: &str, problem: &str, help: &str| {
        let key = if subkey.is_empty() { key.to_owned() } else { format!("{key}.{subkey}") };
        reader.report_error(ConfigErrorKind::Conflict, &key, node, problem, help.to_owned());
    };
    let target = match (&http.value, &tcp.value, &command.value) {
        (Some(url), None, None) => ProbeTarget::Http {
            url: url.clone(),
            status: status.value.0.clone(),
            ca_file: ca_file.value.clone(),
        },
        (None, Some(address), None) => ProbeTarget::Tcp(address.clone()),
        (None, None, Some(argv)) => ProbeTarget::Command(argv.clone()),
        _ => {
            report("", "needs exactly one target", "set one of http, tcp and command");
            return None;
        }
    };
    let url = http.value.as_deref().unwrap_or_default();
    if url.is_empty() && status.origin.location().is_some() {
        report("status", "has no effect without http", "remove this key");
        return None;
    }
    if ca_file.value.is_some() && !url.starts_with("https://") {
        report("ca_file", "has no effect without https", "use an https:// URL, or remove this key");
        return None;
    }
    Some(target)
}

fn read_probe_name(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<String> {
    read_and_parse_string(reader, key, node, |text| {
        let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        if !text.is_empty() && text.len() <= 64 && text.bytes().all(is_name_byte) {
            return Ok(text.to_owned());
        }
        let help = "use at most 64 letters, digits, \".\", \"_\" and \"-\"".to_owned();
        Err((format!("{text:?} is not a valid probe name"), Some(help)))
    })
}

#[expect(clippy::option_option, reason = "outer `None` means invalid, inner `None` unset")]
fn read_probe_url(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<Option<String>> {
    read_and_parse_string(reader, key, node, |text| {
        let is_valid = |url: &url::Url| {
            ["http", "https"].contains(&url.scheme())
                && url.username().is_empty()
                && url.password().is_none()
                && url.fragment().is_none()
        };
        if text.contains("://") && url::Url::parse(text).is_ok_and(|url| is_valid(&url)) {
            return Ok(Some(text.to_owned()));
        }
        let help = "write a URL such as \"http://127.0.0.1:8080/healthz\"".to_owned();
        Err((format!("{text:?} is not an HTTP or HTTPS URL"), Some(help)))
    })
}

/// Reads a probe's `status`: one code such as `200`, or a range such as `"200-399"`.
fn read_probe_http_status(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<HttpStatusRange> {
    if let DeValue::Integer(_) = node.get_ref() {
        let status = value::integer_reader(100, 599)(reader, key, node)?;
        let status = u16::try_from(status).ok()?;
        return Some(HttpStatusRange(status..=status));
    }
    read_and_parse_string(reader, key, node, |text| {
        let bad = || -> ValueProblem {
            let help = "write a status such as 204, or a range such as \"200-399\"".to_owned();
            (format!("{text:?} is not an HTTP status or range"), Some(help))
        };
        let number = |part: &str| {
            let digits = part.len() == 3 && part.bytes().all(|byte| byte.is_ascii_digit());
            let number = if digits { part.parse::<u16>().ok() } else { None };
            number.filter(|number| (100..=599).contains(number)).ok_or_else(bad)
        };
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let range = number(first.trim())?..=number(last.trim())?;
        if range.is_empty() { Err(bad()) } else { Ok(HttpStatusRange(range)) }
    })
}

#[expect(clippy::option_option, reason = "outer `None` means invalid, inner `None` unset")]
fn read_probe_tcp_address(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<Option<String>> {
    read_and_parse_string(reader, key, node, |text| {
        if address::is_host_and_port(text) {
            return Ok(Some(text.to_owned()));
        }
        let help = "write HOST:PORT, such as \"127.0.0.1:5432\" or \"[::1]:5432\"".to_owned();
        Err((format!("{text:?} is not an address"), Some(help)))
    })
}

#[expect(clippy::option_option, reason = "outer `None` means invalid, inner `None` unset")]
fn read_probe_command(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<Option<Vec<String>>> {
    let reject_nul = |text: &str| {
        let problem = || (format!("argument {text:?} contains a NUL character"), None);
        if text.contains('\0') { Err(problem()) } else { Ok(()) }
    };
    let argv = string_list_reader(reject_nul)(reader, key, node)?;
    if argv.first().is_some_and(|program| program.starts_with('/')) {
        return Some(Some(argv));
    }
    let help = "write a list such as [\"/usr/local/bin/check-db\", \"--fast\"]";
    reader.report_error(
        ConfigErrorKind::BadValue,
        key,
        node,
        "must begin with the absolute path of a program",
        help.to_owned(),
    );
    None
}

impl ToConfigValue for HttpStatusRange {
    fn to_config_value(&self) -> Value {
        let (first, last) = (self.0.start(), self.0.end());
        if first == last { Value::from(*first) } else { Value::String(format!("{first}-{last}")) }
    }
}

/// An unset command is shown as an empty list.
impl ToConfigValue for Option<Vec<String>> {
    fn to_config_value(&self) -> Value {
        self.clone().unwrap_or_default().to_config_value()
    }
}
