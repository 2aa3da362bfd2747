//! Version 3.0 of the Omaha update protocol, as implemented by Nebraska and other servers like
//! `CoreUpdate` (<https://github.com/google/omaha/blob/main/doc/ServerProtocolV3.md>). Each request
//! is one POST. This module has the protocol logic; `lockkeeper-download` sends the requests.
//!
//! ```text
//! OmahaRequest ─► server ─► OmahaResponse ─► OmahaOffer ─► TrackedOffer ─► allowed releases
//! agent state change ─► UpdateProgress ─► TrackedOffer ─► OmahaEvent ─► server
//! ```

pub mod event;
pub mod progress;
pub mod request;
pub mod response;
pub mod timing;
pub mod tracking;

pub(crate) const OMAHA_PROTOCOL_VERSION: &str = "3.0";
