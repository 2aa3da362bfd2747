//! Newer images for running containers: which are pulled, and which containers are recreated.

pub mod beside;
pub mod name;
pub mod pull;
pub mod recreate;
pub mod rollback;
