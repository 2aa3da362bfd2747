//! Messages to people: what is worth one, what it says, and how it looks as mail or in a chat.

pub mod digest;
pub mod mail;
pub mod message;
pub mod news;
pub mod outbox;
pub mod webhook;
