//! Records, forecasts and messages.

mod forecast;
mod made;
mod messages;
mod record;
