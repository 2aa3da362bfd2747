//! Tests that need only the built programs, temporary files and loopback ports.

mod arguments;
mod channel;
mod config;
mod core_cases;
mod core_table;
mod fuzzing;
mod obstacles;
mod one_machine;
mod released;
mod stored_jobs;
