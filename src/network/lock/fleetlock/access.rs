//! What the hub tells a client about its access: its rights, and the hub's next address.

use lockkeeper_core::digest::encode_hex;
use lockkeeper_fleet::certificates::CertificateDates;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::join::hmac_hex;

/// The body of a request to [`HUB_ACCESS_URL_PATH`](super::wire::HUB_ACCESS_URL_PATH).
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct AccessRequest {
    /// Asks for the ordinary token of this machine. Only an administrator gets it.
    pub token_for: Option<String>,
}

/// The answer to an [`AccessRequest`]. It has no `Debug`, because it may hold a secret.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Access {
    pub is_administrator: bool,
    pub machine_token: Option<String>,
    pub next: Option<AnnouncedAddress>,
    /// The certificates on which the hub depends.
    pub certificates: Vec<CertificateDates>,
}

/// Where a hub answers, and how it is recognised.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HubAddress {
    pub url: String,
    /// The certificates to trust, as PEM. `None` for the system's CAs.
    pub trusted: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnnouncedAddress {
    pub address: HubAddress,
    /// [`HubAddress::proof`] for each administrator's token that root may have on the machine. Root
    /// finds the address in the agent's files, and must not send that token wherever the agent says.
    pub proofs: Vec<String>,
}

impl HubAddress {
    #[must_use]
    pub fn digest(&self) -> String {
        short_digest(&self.as_text())
    }

    /// Returns a signature that only the hub and the owner of `token` can make.
    #[must_use]
    pub fn proof(&self, token: &str) -> String {
        hmac_hex(token, &self.as_text())
    }

    fn as_text(&self) -> String {
        serde_json::json!([self.url, self.trusted]).to_string()
    }
}

/// Returns a name for `text` that does not reveal it.
#[must_use]
pub fn short_digest(text: &str) -> String {
    encode_hex(&Sha256::digest(text)[..8])
}
