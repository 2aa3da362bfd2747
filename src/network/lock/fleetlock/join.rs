//! The join string that `lockkeeper-hub init` prints and `rebootctl join` reads, and the machine
//! tokens that are derived from it.

use std::{fmt, net::Ipv6Addr, str::FromStr};

use hmac::{Hmac, KeyInit as _, Mac as _};
use lockkeeper_core::digest::{encode_hex, is_sha256};
use lockkeeper_host::node::is_shell_safe_name;
use sha2::{Digest as _, Sha256};

/// The beginning of every join string.
pub const JOIN_STRING_PREFIX: &str = "lockkeeper://";
/// Takes the place of the fingerprint if a CA vouches for the hub's certificate.
pub const VERIFIED_BY_CA: &str = "ca";
/// Minimum length of a token; a shorter one could eventually be guessed.
pub const MIN_TOKEN_LEN: usize = 16;

/// All that a machine needs to join a hub: `lockkeeper://HOST:PORT/FINGERPRINT/TOKEN`.
///
/// `Display` includes the secret token, `Debug` does not.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinString {
    /// `HOST:PORT`, with an IPv6 address in brackets.
    pub address: String,
    /// The hub's certificate, as [`certificate_fingerprint`] identifies it, or [`VERIFIED_BY_CA`].
    pub fingerprint: String,
    /// A line of the hub's `auth.join_token_file` or `auth.admin_token_file`. Empty in the string that
    /// tells a machine which has joined of the hub's new address.
    pub token: String,
}

/// Why a text is not a join string. No message quotes the text, because any part of a garbled
/// string may be the token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinStringError {
    #[error("a join string begins with {JOIN_STRING_PREFIX}; `lockkeeper-hub init` prints it")]
    Prefix,
    #[error(
        "the join string is incomplete: expected {JOIN_STRING_PREFIX}HOST:PORT/FINGERPRINT/TOKEN"
    )]
    Incomplete,
    #[error("the address in the join string is not HOST:PORT")]
    Address,
    #[error("the fingerprint in the join string is not 64 lower-case hex digits")]
    Fingerprint,
    #[error(
        "the token in the join string must have at least {MIN_TOKEN_LEN} characters, and only letters, digits and -._+/="
    )]
    Token,
}

impl FromStr for JoinString {
    type Err = JoinStringError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim_start_matches('\u{feff}').trim();
        let rest = text.strip_prefix(JOIN_STRING_PREFIX).ok_or(JoinStringError::Prefix)?;
        let (address, rest) = rest.split_once('/').ok_or(JoinStringError::Incomplete)?;
        let is_fingerprint = |text: &str| is_sha256(text) || text == VERIFIED_BY_CA;
        let (fingerprint, token) = match rest.split_once('/') {
            Some((fingerprint, token)) => (fingerprint, Some(token)),
            None if is_fingerprint(rest) => (rest, None),
            None => return Err(JoinStringError::Incomplete),
        };
        if !is_host_and_port(address) {
            return Err(JoinStringError::Address);
        }
        if !is_fingerprint(fingerprint) {
            return Err(JoinStringError::Fingerprint);
        }
        // Enough for hex and base64, and nothing that a shell interprets.
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._+/=".contains(&byte);
        if token.is_some_and(|token| token.len() < MIN_TOKEN_LEN || !token.bytes().all(is_plain)) {
            return Err(JoinStringError::Token);
        }
        Ok(Self {
            address: address.to_owned(),
            fingerprint: fingerprint.to_owned(),
            token: token.unwrap_or_default().to_owned(),
        })
    }
}

impl fmt::Display for JoinString {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { address, fingerprint, token } = self;
        let slash = if token.is_empty() { "" } else { "/" };
        write!(out, "{JOIN_STRING_PREFIX}{address}/{fingerprint}{slash}{token}")
    }
}

impl fmt::Debug for JoinString {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("JoinString")
            .field("address", &self.address)
            .field("fingerprint", &self.fingerprint)
            .finish_non_exhaustive()
    }
}

fn is_host_and_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(ipv6) => ipv6.parse::<Ipv6Addr>().is_ok(),
        None => is_shell_safe_name(host),
    };
    is_host && !port.starts_with('+') && port.parse::<u16>().is_ok_and(|port| port > 0)
}

/// Returns the SHA-256 digest of a DER certificate in lower-case hex.
#[must_use]
pub fn certificate_fingerprint(der: &[u8]) -> String {
    encode_hex(&Sha256::digest(der))
}

/// Derives the bearer token of one machine: `NODE_ID.HEX(HMAC-SHA256(join_token, node_id))`.
///
/// A machine stores only this, so a compromised machine cannot act as another.
#[must_use]
pub fn machine_token(join_token: &str, node_id: &str) -> String {
    format!("{node_id}.{}", hmac_hex(join_token, node_id))
}

/// Returns the HMAC-SHA256 of `text`.
#[must_use]
pub fn hmac_hex(key: &str, text: &str) -> String {
    // HMAC accepts keys of any length, so this cannot fail.
    let Ok(mut mac) = Hmac::<Sha256>::new_from_slice(key.as_bytes()) else { return String::new() };
    mac.update(text.as_bytes());
    encode_hex(&mac.finalize().into_bytes())
}

/// Returns the node id in `token` if that has the form of a machine token. Does not verify it.
#[must_use]
pub fn node_id_in_machine_token(token: &str) -> Option<&str> {
    let (node_id, mac) = token.rsplit_once('.')?;
    (!node_id.is_empty() && is_sha256(mac)).then_some(node_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "s3cret-s3cret+s3/cret=";

    fn join_text(address: &str, token: &str) -> String {
        format!("lockkeeper://{address}/{}/{token}", "0f".repeat(32))
    }

    #[test]
    fn a_join_string_round_trips_and_its_debug_output_has_no_token() {
        for address in ["hub.example.com:3333", "192.0.2.1:1", "[2001:db8::1]:65535"] {
            let text = join_text(address, TOKEN);
            let parsed: JoinString = format!("\u{feff} {text}\r\n").parse().unwrap();
            assert_eq!((parsed.address.as_str(), parsed.token.as_str()), (address, TOKEN));
            assert_eq!(parsed.to_string(), text);
            assert!(!format!("{parsed:?}").contains("s3cret"));
        }
    }

    #[test]
    fn the_error_names_the_wrong_part() {
        let error = |text: &str| text.parse::<JoinString>().unwrap_err();
        assert_eq!(error("https://hub:3333"), JoinStringError::Prefix);
        assert_eq!(error("lockkeeper://hub:3333/0f0f"), JoinStringError::Incomplete);
        for address in ["hub", ":1", "hub:0", "hub:+1", "hub:65536", "::1:1", "[a]:1", "a@b:1"] {
            assert_eq!(error(&join_text(address, TOKEN)), JoinStringError::Address, "{address}");
        }
        assert_eq!(
            error(&join_text("hub:1", TOKEN).replace("0f", "0F")),
            JoinStringError::Fingerprint
        );
        for token in ["", "short", "0123456789abcdef$HOME", "0123456789abcdef\nsecond-line"] {
            assert_eq!(error(&join_text("hub:1", token)), JoinStringError::Token, "{token}");
        }
    }

    /// Joined machines store the result, so it must never change. The values are from RFC 4231.
    #[test]
    fn a_machine_token_is_the_node_id_and_its_hmac() {
        let node = "what do ya want for nothing?";
        let token = machine_token("Jefe", node);
        let mac = "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843";
        assert_eq!(token, format!("{node}.{mac}"));
        assert_eq!(node_id_in_machine_token(&token), Some(node));
        assert_eq!(node_id_in_machine_token("an.ordinary-token-of-the-hub"), None);
    }
}
