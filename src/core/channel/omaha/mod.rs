//! Omaha, as Nebraska and other servers like `CoreUpdate` speak it: version 3.0 of the protocol
//! (<https://github.com/google/omaha/blob/main/doc/ServerProtocolV3.md>), one POST for each request.
//!
//! ```text
//! Request ─► server ─► Response ─► Offer ─► Course ─► what the node may have next
//! states before and after ─► News ─► Course ─► Event ─► server
//! ```

pub mod course;
pub mod event;
pub mod news;
pub mod request;
pub mod response;
pub mod when;

/// The version of the protocol.
pub(crate) const PROTOCOL: &str = "3.0";
