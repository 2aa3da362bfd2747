//! Parses and validates configuration values that are URLs, host names or `HOST:PORT` addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use url::Url;

use super::{
    error::ConfigErrorKind,
    reader::{ConfigFileReader, TomlNode},
    value::{ValueProblem, read_and_parse_string, string_list_reader},
};

/// Reads `etcd.endpoints`: at least one URL, either all `http` or all `https`.
pub(super) fn read_etcd_endpoints(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<Vec<String>> {
    let endpoints = string_list_reader(validate_etcd_endpoint)(reader, key, node)?;
    let trim_slash = |url: &String| url.trim_end_matches('/').to_owned();
    let endpoints: Vec<String> = endpoints.iter().map(trim_slash).collect();
    if endpoints.is_empty() {
        let help = "list at least one, such as \"http://192.0.2.10:2379\"".to_owned();
        reader.report_error(ConfigErrorKind::BadValue, key, node, "has no endpoint", help);
        return None;
    }
    if any_endpoint_uses_tls(&endpoints) && !endpoints.iter().all(|url| url.starts_with("https://"))
    {
        let help = "use https:// for all endpoints, so that no traffic is unencrypted";
        reader.report_error(
            ConfigErrorKind::BadValue,
            key,
            node,
            "mixes http and https",
            help.to_owned(),
        );
        return None;
    }
    Some(endpoints)
}

/// Reads a server's base URL. An empty string means unset.
pub(super) fn read_base_url(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<String> {
    read_and_parse_string(reader, key, node, |text| {
        parse_base_url("https://monitoring.example.com", text)
    })
}

fn parse_base_url(example: &str, text: &str) -> Result<String, ValueProblem> {
    let help = format!("write the base URL, such as {example:?}");
    let scheme = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    let is_invalid = |letter: char| letter.is_whitespace() || letter.is_control();
    if text.is_empty() {
        return Ok(String::new());
    }
    let Some(rest) = scheme.filter(|rest| !rest.is_empty() && !rest.starts_with('/')) else {
        return Err((format!("{text:?} is not an HTTP or HTTPS URL"), Some(help)));
    };
    if rest.contains(is_invalid) || rest.contains(['?', '#', '@']) {
        return Err((
            format!("{text:?} must not contain credentials, a query, a fragment or whitespace"),
            Some(help),
        ));
    }
    Ok(text.to_owned())
}

/// Validates one entry of `channel.urls`.
pub(super) fn validate_channel_url(text: &str) -> Result<(), ValueProblem> {
    let example = "https://www.example.com/channel";
    if text.is_empty() {
        let help = format!("write {example:?}, or [] for none");
        return Err(("contains an empty URL".to_owned(), Some(help)));
    }
    let base = parse_base_url(example, text)?;
    Url::parse(&base).map(drop).map_err(|error| {
        (format!("{text:?} is not a URL: {error}"), Some(format!("write {example:?}")))
    })
}

/// Returns a reader for a full URL (`channel.graph_url`, `channel.omaha_url`). An empty string
/// means unset.
pub(super) fn full_url_reader(
    example: &'static str,
) -> impl Fn(&mut ConfigFileReader<'_>, &str, &TomlNode<'_>) -> Option<String> {
    move |reader, key, node| {
        read_and_parse_string(reader, key, node, |text| {
            let base = parse_base_url(example, text)?;
            if base.is_empty() || Url::parse(&base).is_ok() {
                return Ok(base);
            }
            Err((format!("{text:?} is not a URL"), Some(format!("write {example:?}"))))
        })
    }
}

/// Reads `fleet_lock.url`. An empty string means unset.
pub(super) fn read_fleet_lock_url(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<String> {
    read_and_parse_string(reader, key, node, |text| {
        let rest = &parse_base_url("https://lock.example.com", text)?;
        if rest.trim_end_matches('/').ends_with("/v1") || rest.contains("/v1/") {
            let help =
                "remove /v1 and everything after it; lockkeeper appends the protocol's paths"
                    .to_owned();
            return Err((format!("{text:?} is not the base URL"), Some(help)));
        }
        Ok(text.to_owned())
    })
}

/// Returns whether any of the endpoints uses HTTPS.
pub(super) fn any_endpoint_uses_tls(endpoints: &[String]) -> bool {
    endpoints.iter().any(|url| url.starts_with("https://"))
}

fn validate_etcd_endpoint(text: &str) -> Result<(), ValueProblem> {
    let help = || {
        let help =
            "write https://HOST:PORT or http://HOST:PORT, such as \"http://192.0.2.10:2379\"";
        Some(help.to_owned())
    };
    let Some(rest) = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://")) else {
        return Err((format!("{text:?} does not begin with http:// or https://"), help()));
    };
    let rest = rest.trim_end_matches('/');
    let Some((host, port)) = rest.rsplit_once(':').filter(|(_, port)| !port.contains(']')) else {
        return Err((format!("{text:?} has no port"), help()));
    };
    if !port.bytes().all(|byte| byte.is_ascii_digit())
        || !port.parse().is_ok_and(|port: u16| port > 0)
    {
        return Err((format!("{text:?} does not end in a port from 1 to 65535"), help()));
    }
    if !is_host_name_or_ip(host) {
        return Err((format!("{text:?} has an invalid host name or address"), help()));
    }
    Ok(())
}

/// Returns whether `text` has the form `HOST:PORT`.
pub(super) fn is_host_and_port(text: &str) -> bool {
    let parts = text.rsplit_once(':').filter(|(_, port)| !port.contains(']'));
    parts.is_some_and(|(host, port)| {
        let digits = port.bytes().all(|byte| byte.is_ascii_digit());
        digits && port.parse().is_ok_and(|port: u16| port > 0) && is_host_name_or_ip(host)
    })
}

fn is_host_name_or_ip(host: &str) -> bool {
    if let Some(inner) = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        return inner.parse::<Ipv6Addr>().is_ok();
    }
    if host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return host.parse::<Ipv4Addr>().is_ok();
    }
    let is_label_byte = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    host.split('.').all(|label| {
        !label.is_empty()
            && label.len() <= 63
            && label.bytes().all(is_label_byte)
            && !label.starts_with('-')
    })
}

/// Reads `balancer.address`: an IP address or a host name, without a port. An empty string means
/// unset.
#[expect(clippy::option_option, reason = "outer `None` means invalid, inner `None` unset")]
pub(super) fn read_balancer_address(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<Option<String>> {
    read_and_parse_string(reader, key, node, |text| {
        let is_host_char = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
        if text.parse::<IpAddr>().is_ok() || text.chars().all(is_host_char) {
            return Ok((!text.is_empty()).then(|| text.to_owned()));
        }
        let help = "write an IP address or a host name, without a port".to_owned();
        Err((format!("{text:?} is not a valid address"), Some(help)))
    })
}
