//! Sends messages. The agent and the hub run the same sender, in a task that nothing waits for.

mod courier;
mod desk;
mod lookout;
mod sender;

pub use self::{
    courier::{Courier, FileError, NotConfigured, read_url, validate_template},
    desk::problems,
    sender::Sender,
};
