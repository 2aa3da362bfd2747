//! Readers of addresses: of servers, and of this machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use url::Url;

use super::{
    error::Kind,
    reader::{Node, Reader},
    value::{Complaint, parsed, texts},
};

/// `etcd.endpoints`
pub(super) fn endpoints(
    reader: &mut Reader<'_>,
    key: &str,
    node: &Node<'_>,
) -> Option<Vec<String>> {
    let endpoints = texts(endpoint)(reader, key, node)?;
    let bare = |url: &String| url.trim_end_matches('/').to_owned();
    let endpoints: Vec<String> = endpoints.iter().map(bare).collect();
    if endpoints.is_empty() {
        let help = "name at least one, such as \"http://192.0.2.10:2379\"".to_owned();
        reader.complain(Kind::BadValue, key, node, "has no endpoint", help);
        return None;
    }
    if uses_tls(&endpoints) && !endpoints.iter().all(|url| url.starts_with("https://")) {
        let help =
            "write all of them with https://, so that nothing goes over the network in clear";
        reader.complain(Kind::BadValue, key, node, "mixes http and https", help.to_owned());
        return None;
    }
    Some(endpoints)
}

/// A server's base URL: empty for none.
pub(super) fn base_url(reader: &mut Reader<'_>, key: &str, node: &Node<'_>) -> Option<String> {
    parsed(reader, key, node, |text| base("https://monitoring.example.com", text))
}

fn base(example: &str, text: &str) -> Result<String, Complaint> {
    let form = format!("write the base URL, such as {example:?}");
    let scheme = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    let odd = |letter: char| letter.is_whitespace() || letter.is_control();
    if text.is_empty() {
        return Ok(String::new());
    }
    let Some(rest) = scheme.filter(|rest| !rest.is_empty() && !rest.starts_with('/')) else {
        return Err((format!("{text:?} is not a URL of HTTP"), Some(form)));
    };
    if rest.contains(odd) || rest.contains(['?', '#', '@']) {
        return Err((format!("{text:?} is more than a base URL"), Some(form)));
    }
    Ok(text.to_owned())
}

/// One of `channel.urls`
pub(super) fn channel_url(text: &str) -> Result<(), Complaint> {
    let example = "https://www.example.com/channel";
    if text.is_empty() {
        let help = format!("write {example:?}, or [] for none");
        return Err(("an address is empty".to_owned(), Some(help)));
    }
    let base = base(example, text)?;
    Url::parse(&base).map(drop).map_err(|error| {
        (format!("{text:?} is not a URL: {error}"), Some(format!("write {example:?}")))
    })
}

/// `channel.graph_url`, `channel.omaha_url`: a whole address; empty for none.
pub(super) fn whole(
    example: &'static str,
) -> impl Fn(&mut Reader<'_>, &str, &Node<'_>) -> Option<String> {
    move |reader, key, node| {
        parsed(reader, key, node, |text| {
            let base = base(example, text)?;
            if base.is_empty() || Url::parse(&base).is_ok() {
                return Ok(base);
            }
            Err((format!("{text:?} is not a URL"), Some(format!("write {example:?}"))))
        })
    }
}

/// `fleet_lock.url`: empty for none.
pub(super) fn lock_url(reader: &mut Reader<'_>, key: &str, node: &Node<'_>) -> Option<String> {
    parsed(reader, key, node, |text| {
        let rest = &base("https://lock.example.com", text)?;
        if rest.trim_end_matches('/').ends_with("/v1") || rest.contains("/v1/") {
            let help = "leave out /v1 and what follows: it is the protocol's own".to_owned();
            return Err((format!("{text:?} is not the base URL"), Some(help)));
        }
        Ok(text.to_owned())
    })
}

/// Whether any of these endpoints is reached by https.
pub(super) fn uses_tls(endpoints: &[String]) -> bool {
    endpoints.iter().any(|url| url.starts_with("https://"))
}

fn endpoint(text: &str) -> Result<(), Complaint> {
    let form = || {
        let form =
            "write https://HOST:PORT or http://HOST:PORT, such as \"http://192.0.2.10:2379\"";
        Some(form.to_owned())
    };
    let Some(rest) = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://")) else {
        return Err((format!("{text:?} does not begin with http:// or https://"), form()));
    };
    let rest = rest.trim_end_matches('/');
    let Some((host, port)) = rest.rsplit_once(':').filter(|(_, port)| !port.contains(']')) else {
        return Err((format!("{text:?} has no port"), form()));
    };
    if !port.bytes().all(|byte| byte.is_ascii_digit())
        || !port.parse().is_ok_and(|port: u16| port > 0)
    {
        return Err((format!("{text:?} has no port from 1 to 65535 at its end"), form()));
    }
    if !is_host(host) {
        return Err((format!("{text:?} has no good host name or address"), form()));
    }
    Ok(())
}

/// `HOST:PORT`
pub(super) fn is_address(text: &str) -> bool {
    let parts = text.rsplit_once(':').filter(|(_, port)| !port.contains(']'));
    parts.is_some_and(|(host, port)| {
        let digits = port.bytes().all(|byte| byte.is_ascii_digit());
        digits && port.parse().is_ok_and(|port: u16| port > 0) && is_host(host)
    })
}

fn is_host(host: &str) -> bool {
    if let Some(inner) = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        return inner.parse::<Ipv6Addr>().is_ok();
    }
    if host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return host.parse::<Ipv4Addr>().is_ok();
    }
    let good = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    host.split('.').all(|label| {
        !label.is_empty() && label.len() <= 63 && label.bytes().all(good) && !label.starts_with('-')
    })
}

/// `balancer.address`: an IP address or a host name, without a port; empty for none.
#[expect(clippy::option_option, reason = "read or not, and set or not")]
pub(super) fn host(reader: &mut Reader<'_>, key: &str, node: &Node<'_>) -> Option<Option<String>> {
    parsed(reader, key, node, |text| {
        let plain = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
        if text.parse::<IpAddr>().is_ok() || text.chars().all(plain) {
            return Ok((!text.is_empty()).then(|| text.to_owned()));
        }
        let help = "write an IP address or a host name, without a port".to_owned();
        Err((format!("{text:?} is no address"), Some(help)))
    })
}
