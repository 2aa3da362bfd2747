//! The lock's only job for root: the admin's programs that tell whether a holder is gone.

pub(crate) mod gone;
