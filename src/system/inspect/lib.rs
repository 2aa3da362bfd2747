//! Measures what a machine's services offer and what they depend on: ports, sockets, guests, modules and
//! configuration files. It changes nothing, and `lockkeeper_workloads` judges the results.

pub mod container_ports;
pub mod directory;
pub mod edited_config;
pub mod guests;
pub mod loader;
pub mod login_modules;
pub mod network;
pub mod sockets;
pub mod supervisor;
