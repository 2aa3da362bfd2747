//! Finds the available updates that are not in the plan, and explains why each is kept back.

pub(super) mod diagnose;
pub(super) mod reasons;
