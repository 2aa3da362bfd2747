//! The only part of the reboot lock that needs root: running the administrator's programs that
//! determine whether a slot holder is permanently gone.

pub(crate) mod gone;
