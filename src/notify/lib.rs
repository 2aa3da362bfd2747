//! Delivers notifications by webhook and mail, and pings a dead man's switch. The agent and the hub
//! run the same sender, in a background task that no update waits for.

mod delivery;
mod outbox_lease;
mod poller;
mod sender;

pub use self::{
    delivery::{
        DeliveryClient, NoTransportConfigured, NotifyFileError, read_url_from_file,
        validate_webhook_template,
    },
    outbox_lease::delivery_problems,
    sender::NotificationSender,
};
