//! Records, forecasts and messages.

mod duplicates;
mod forecast;
mod made;
mod messages;
mod record;
