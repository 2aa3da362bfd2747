//! Tests the fleet overview: node records, duplicate machine ids, forecasts and notifications.

mod builders;
mod duplicates;
mod forecast;
mod messages;
mod record;
