//! The address at which machines reach the hub, as `--address` gives it.

use std::{fmt, net::IpAddr, str::FromStr};

use lockkeeper_host::node;
use rustls::pki_types::ServerName;

use super::error::InitError;

const PROXY_PREFIX: &str = "https://";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PublicAddress {
    /// A name or an IP address, without brackets.
    pub host: String,
    pub port: Option<u16>,
    /// A proxy answers there, with a certificate from a CA.
    pub is_proxy: bool,
}

impl PublicAddress {
    pub(crate) fn of_host(host: &str) -> Self {
        Self { host: host.to_owned(), port: None, is_proxy: false }
    }

    /// Returns how this differs from a hub that listens on the port `own`, on a machine with these `names`.
    pub(crate) fn mismatch(&self, own: u16, names: &[String]) -> Option<String> {
        let is_foreign = |ip: IpAddr| !ip.is_loopback() && !names.contains(&self.host);
        if self.is_proxy {
            None
        } else if self.host.parse().is_ok_and(is_foreign) {
            Some(format!(
                "machines are sent to {}, which is not an address of this machine",
                self.host
            ))
        } else {
            self.port.filter(|port| *port != own).map(|port| {
                format!(
                    "the hub listens on port {own}: forward port {port} to it, or change \
                     `listen` in hub.toml"
                )
            })
        }
    }

    /// Returns `HOST:PORT` for a hub that listens on the port `own`.
    pub(crate) fn with_port(&self, own: u16) -> String {
        host_and_port(&self.host, self.port.unwrap_or(if self.is_proxy { 443 } else { own }))
    }
}

pub(crate) fn host_and_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

impl FromStr for PublicAddress {
    type Err = InitError;

    fn from_str(text: &str) -> Result<Self, InitError> {
        let url =
            text.strip_prefix(PROXY_PREFIX).map(|rest| rest.strip_suffix('/').unwrap_or(rest));
        let (text, is_proxy) = (url.unwrap_or(text), url.is_some());
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) if host.ends_with(']') || !host.contains(':') => (
                host,
                Some(port.parse().ok().filter(|port| *port > 0).ok_or(InitError::InvalidAddress)?),
            ),
            _ => (text, None),
        };
        let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
        let host = match bare.parse::<IpAddr>() {
            Ok(address) if !address.is_unspecified() => address.to_string(),
            Err(_) if node::is_shell_safe_name(host) && ServerName::try_from(host).is_ok() => {
                host.trim_end_matches('.').to_ascii_lowercase()
            }
            _ => return Err(InitError::InvalidAddress),
        };
        Ok(Self { host, port, is_proxy })
    }
}

impl fmt::Display for PublicAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let address = self.port.map_or(self.host.clone(), |port| host_and_port(&self.host, port));
        write!(out, "{}{address}", if self.is_proxy { PROXY_PREFIX } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_the_hub_does_not_serve_is_pointed_out() {
        for (address, is_served) in [
            ("192.0.2.1:3333", true),
            ("hub.example.com", true),
            ("https://192.0.2.2:443", true),
            ("192.0.2.2", false),
            ("192.0.2.1:4444", false),
        ] {
            let mismatch =
                address.parse::<PublicAddress>().unwrap().mismatch(3333, &["192.0.2.1".to_owned()]);
            assert_eq!(mismatch.is_none(), is_served, "{address}");
        }
    }
}
