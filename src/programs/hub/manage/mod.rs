//! The commands that root runs on a hub that has been set up. Each returns the text to print.

pub mod backup;
pub mod cli;
pub mod moving;
pub mod people;
pub mod status;
