//! A web site that the baseline requests.

use core::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// Where a request goes, and which host it names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Site {
    pub address: SocketAddr,
    pub tls: bool,
    pub name: Option<String>,
}

impl Site {
    #[must_use]
    pub fn url(&self) -> String {
        let host = self.name.as_ref().map(|name| format!("{name}:{}", self.address.port()));
        format!(
            "{}://{}/",
            if self.tls { "https" } else { "http" },
            host.unwrap_or_else(|| self.address.to_string())
        )
    }

    /// Returns the name that `verify.ignore` takes: `http 80` or `http 443 shop.example.com`.
    #[must_use]
    pub fn fact_name(&self) -> String {
        let name = self.name.as_ref().map(|name| format!(" {name}"));
        format!("http {}{}", self.address.port(), name.unwrap_or_default())
    }

    /// Returns whether `is_exempt` accepts the name of this site's fact, or that of its port.
    #[must_use]
    pub fn is_exempted_by(&self, is_exempt: impl Fn(&str) -> bool) -> bool {
        is_exempt(&self.fact_name()) || is_exempt(&format!("port {}/tcp", self.address.port()))
    }
}
