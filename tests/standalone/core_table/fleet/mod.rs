//! Tests the fleet overview: node records, duplicate machine ids, forecasts and notifications.

mod duplicates;
mod forecast;
mod made;
mod messages;
mod record;
