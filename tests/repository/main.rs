//! Checks of the repository itself: its structure, documents, units and scripts.

mod architecture;
mod crates;
mod documents;
mod lab_command;
mod manual;
mod release;
mod scenario_parts;
mod test_long;
mod units;
