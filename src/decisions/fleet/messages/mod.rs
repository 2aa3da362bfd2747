//! Notifications for administrators: which events cause one, its text, and its format as a mail or
//! webhook. The `lockkeeper-notify` crate delivers them.

pub mod alerts;
pub mod digest;
mod digest_of_one;
pub mod mail;
pub mod message;
pub mod outbox;
pub mod webhook;
