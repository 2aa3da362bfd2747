//! Delivers notifications by webhook and mail, and pings a dead man's switch. The agent and the hub
//! run the same sender, in a background task that no update waits for.

mod delivery;
mod fallback;
mod outbox_lease;
mod poller;
mod sender;
mod webhook;

pub use self::{
    delivery::{DeliveryClient, NoTransportConfigured},
    outbox_lease::{current_alarm, delivery_problems, has_fleet_sender},
    sender::NotificationSender,
    webhook::{
        NotifyFileError, read_headers_from_file, read_url_from_file, validate_webhook_template,
    },
};
