//! The keys of `[[probe]]` entries: HTTP, TCP or command checks that a machine must pass to be
//! healthy.

use std::{ops::RangeInclusive, path::PathBuf, time::Duration};

use serde_json::Value;

use super::{
    address,
    entries::Entry,
    keys::keys,
    names::is_word,
    reader::{Input, ValueProblem},
    show::ToConfigValue,
    value::{
        MINUTE, SECOND, ValueType, accept_if, duration, invalid, optional_path, read_integer,
        read_list, text,
    },
};

keys! {
    struct ProbeKeys {
        /// The probe's name, which must be unique. Required.
        name: String = String::new(),
            text("at most 64 letters, digits, `.`, `_` and `-`", probe_name).example(r#""shop""#);
        /// Succeeds if a GET request returns an accepted status. Redirects are not followed.
        http: String = String::new(), text("URL, `http://` or `https://`", probe_url)
            .example(r#""http://127.0.0.1:8080/healthz""#);
        /// With `http`: the accepted statuses.
        status: RangeInclusive<u16> = 200..=299,
            ValueType::new("100 to 599, or a range such as `\"200-399\"`", read_statuses);
        /// With `http`: the CA of the server's certificate, instead of the system's CAs.
        ca_file: Option<PathBuf> = None, optional_path();
        /// Succeeds if the connection is accepted.
        tcp: String = String::new(),
            text("`HOST:PORT`", tcp_address).example(r#""127.0.0.1:5432""#);
        /// Succeeds if the program exits with status 0.
        command: Vec<String> = Vec::new(),
            ValueType::new("list: a program's absolute path, and its arguments", read_command)
                .example(r#"["/usr/local/bin/check-queue", "--fast"]"#);
        /// Time limit for the probe.
        timeout: Duration = 5 * SECOND, duration(Duration::from_millis(100), 2 * MINUTE);
    }
}

/// `[[probe]]`: a check that the machine must pass to be healthy.
#[derive(Clone, Debug, PartialEq)]
pub struct HealthProbe {
    /// The probe's unique name, matching `^[a-zA-Z0-9._-]+$`.
    pub name: String,
    pub target: ProbeTarget,
    /// The probe fails if it takes longer than this.
    pub timeout: Duration,
}

/// The URL, address or command that a health probe tests.
#[derive(Clone, Debug, PartialEq)]
pub enum ProbeTarget {
    /// `http`: succeeds if a GET request returns one of the expected status codes.
    Http {
        /// An `http://` or `https://` URL.
        url: String,
        /// The status codes that count as success.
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

pub(crate) fn build_probe(keys: ProbeKeys, entry: &mut Entry<'_>) -> Option<HealthProbe> {
    let ProbeKeys { name, http, status, ca_file, tcp, command, timeout } = keys;
    entry.require("name", "add name = \"shop\"");
    let input = entry.is_valid.then(|| entry.input.clone())?;
    if ["http", "tcp", "command"].into_iter().filter_map(|key| entry.given(key)).count() != 1 {
        return input.conflict("needs exactly one target", "set one of http, tcp and command");
    }
    if http.is_empty() && entry.given("status").is_some() {
        return input.subkey("status").conflict("has no effect without http", "remove this key");
    }
    if ca_file.is_some() && !address::is_https(&http) {
        let help = "use an https:// URL, or remove this key";
        return input.subkey("ca_file").conflict("has no effect without https", help);
    }
    entry.hide_defaults(&["http", "tcp", "command"]);
    let target = if http.is_empty() {
        entry.values.retain(|value| !matches!(&*value.key, "status" | "ca_file"));
        if command.is_empty() { ProbeTarget::Tcp(tcp) } else { ProbeTarget::Command(command) }
    } else {
        ProbeTarget::Http { url: http, status, ca_file }
    };
    Some(HealthProbe { name, target, timeout })
}

fn probe_name(text: &str) -> Result<String, ValueProblem> {
    let help = "use at most 64 letters, digits, \".\", \"_\" and \"-\"";
    accept_if(is_word(text, "._-") && text.len() <= 64, text, "is not a valid probe name", help)
}

fn probe_url(text: &str) -> Result<String, ValueProblem> {
    let is_plain = |url: url::Url| {
        ["http", "https"].contains(&url.scheme())
            && url.username().is_empty()
            && url.password().is_none()
            && url.fragment().is_none()
    };
    let is_valid = text.contains("://") && url::Url::parse(text).is_ok_and(is_plain);
    let help = "write a URL such as \"http://127.0.0.1:8080/healthz\"";
    accept_if(is_valid, text, "is not an HTTP or HTTPS URL", help)
}

fn read_statuses(input: &Input<'_>) -> Option<RangeInclusive<u16>> {
    if input.toml().is_integer() {
        let status = u16::try_from(read_integer(input, 100, 599)?).ok()?;
        return Some(status..=status);
    }
    let number = |part: &str| {
        let number = part.parse().ok().filter(|number| (100..=599).contains(number));
        number.filter(|_| part.len() == 3)
    };
    input.parse(|text| {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let help = "write a status such as 204, or a range such as \"200-399\"";
        match (number(first.trim()), number(last.trim())) {
            (Some(first), Some(last)) if first <= last => Ok(first..=last),
            _ => Err(invalid(text, "is not an HTTP status or range", help)),
        }
    })
}

fn tcp_address(text: &str) -> Result<String, ValueProblem> {
    let help = "write HOST:PORT, such as \"127.0.0.1:5432\" or \"[::1]:5432\"";
    accept_if(address::is_host_and_port(text), text, "is not an address", help)
}

fn read_command(input: &Input<'_>) -> Option<Vec<String>> {
    let argv = read_list(input, |text| {
        let problem = || (format!("argument {text:?} contains a NUL character"), None);
        if text.contains('\0') { Err(problem()) } else { Ok(text.to_owned()) }
    })?;
    if argv.first().is_some_and(|program| program.starts_with('/')) {
        return Some(argv);
    }
    let help = "write a list such as [\"/usr/local/bin/check-db\", \"--fast\"]";
    input.bad_value("must begin with the absolute path of a program", help)
}

/// A range of HTTP statuses.
impl ToConfigValue for RangeInclusive<u16> {
    fn to_config_value(&self) -> Value {
        let (first, last) = (self.start(), self.end());
        if first == last { Value::from(*first) } else { Value::String(format!("{first}-{last}")) }
    }
}
