//! Updates that are not planned, and why.

pub(super) mod alone;
pub(super) mod reasons;
