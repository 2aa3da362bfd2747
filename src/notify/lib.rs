//! Delivers notifications by webhook and mail, and pings a dead man's switch. The agent and the hub
//! run the same sender, in a background task that no update waits for.

mod courier;
mod desk;
mod lookout;
mod sender;

pub use self::{
    courier::{Courier, FileError, NotConfigured, read_url, validate_template},
    desk::problems,
    sender::Sender,
};
